"""`get`, `put` and `delete` of the transaction client."""

import contextlib
import itertools

import pytest

import pytikv
from pytikv import InvalidArgument, TikvError, WrongType
from pytikv.testing import linearizability
from pytikv.testing.history import History, Kind, Status
from tests.support.model_drivers import DRIVERS
from tests.support.model_simulation import Work, run
from tests.support.places import place
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate, trips_of

pytestmark = pytest.mark.python_version

__all__ = ["place"]

CALLS = {
    "get": lambda db: db.get(b"k"),
    "put": lambda db: db.put(b"k", b"new"),
    "delete": lambda db: db.delete(b"k"),
}


@pytest.mark.parametrize("driver", DRIVERS)
def test_each_call_is_a_transaction(place, driver):
    with contextlib.closing(DRIVERS[driver](place.url)) as client:
        db, do = client.db, client.do
        assert do(db.get(b"k")) is None
        assert do(db.put(b"k", b"1")) is None
        past = db.snapshot(do(db.current_timestamp()))
        do(db.put(b"k", b""))
        assert (do(db.get(b"k")), do(past.get(b"k"))) == (b"", b"1")
        for _ in range(2):
            assert do(db.delete(b"k")) is None
            assert do(db.get(b"k")) is None


@pytest.mark.parametrize(
    "call",
    [lambda db: db.get("k"), lambda db: db.put("k", b""), lambda db: db.put(b"k", None), lambda db: db.delete(1)],
)
def test_keys_and_values_must_be_bytes(db, call):
    with pytest.raises(WrongType):
        call(db)


@pytest.mark.parametrize("name", CALLS)
def test_a_call_takes_two_round_trips(name):
    async def work(db, rt):
        await db.put(b"k", b"old")
        await db.get(b"k")
        return await trips_of(rt, CALLS[name](db))

    assert simulate(work) == 2


@pytest.mark.parametrize("name", CALLS)
def test_a_call_is_refused_inside_a_transaction(db, name):
    db.put(b"k", b"old")
    message = f"{name} was called on the client inside a transaction.*the transaction's {name}"
    with db.begin(), pytest.raises(InvalidArgument, match=message):
        CALLS[name](db)
    assert db.get(b"k") == b"old"
    with db.begin(), pytest.warns(UserWarning, match="was called on the client"):
        CALLS[name](db.with_options(strict=False))
    assert db.get(b"k") == {"get": b"old", "put": b"new", "delete": None}[name]


@pytest.mark.parametrize("name", CALLS)
def test_asyncio_refuses_it_too(name):
    async def work(db, rt):
        await db.put(b"k", b"old")
        with pytest.raises(InvalidArgument, match="was called on the client"):
            await db.run(lambda txn: CALLS[name](db))
        return await db.get(b"k")

    assert simulate(work) == b"old"


@pytest.mark.parametrize(("name", "left"), [("put", b"new"), ("delete", None)])
def test_a_write_is_retried_after_a_conflict(name, left):
    async def work(db, rt):
        timestamp, overtaken = db._backend.timestamp, []

        async def overtaken_once(deadline):
            db._backend.timestamp = timestamp
            start_ts = await timestamp(deadline)
            with as_rival():
                await db.put(b"k", b"other")
            overtaken.append(start_ts)
            return start_ts

        db._backend.timestamp = overtaken_once
        await CALLS[name](db)
        assert overtaken
        return await db.get(b"k")

    assert simulate(work) == left


def test_a_closed_client_refuses_the_calls():
    db = pytikv.connect("embedded://:memory:")
    db.close()
    for call in CALLS.values():
        with pytest.raises(pytikv.ClientClosed):
            call(db)


class Registers(Work):
    keys = (b"a", b"b", b"c")
    borders = keys[1:]

    def __init__(self):
        self.history = History()
        self._numbers = itertools.count()

    async def client(self, db, name, rt, rng):
        process = next(self._numbers)
        for _ in range(60):
            with contextlib.suppress(TikvError):
                await self._call(db, process, rng.choice([Kind.GET, Kind.GET, Kind.PUT, Kind.PUT, Kind.DELETE]), rng)
            await rt.sleep(rng.random() * 0.05)

    async def _call(self, db, process, kind, rng):
        key, value = rng.choice(self.keys), b"%d" % next(self._numbers) if kind is Kind.PUT else None
        operation = self.history.invoke(process, kind, key, value=value)
        if kind is Kind.GET:
            self.history.ok(operation, await db.get(key))
        else:
            await self.history.call(operation, db.put(key, value) if kind is Kind.PUT else db.delete(key))

    async def finish(self, db):
        linearizability.check(self.history).raise_for_violation()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_histories_under_faults_are_linearizable(seed):
    work = Registers()
    assert run(seed, work, gc=False, clients=4)
    assert any(op.kind is Kind.GET and op.status is Status.OK and op.read for op in work.history)
