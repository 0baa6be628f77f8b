"""Programs on connections of their own notice changes of a table's indexes in time. The clock is simulated."""

import contextlib
import dataclasses
import itertools

import pytest

from pytikv import deadline
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import DeadlineExceeded, TikvError, TransactionAborted
from pytikv.model import Index, SchemaError, Table, UniqueViolation, columns
from pytikv.model.schema.catalog.leases import LEASE_S, Leases
from tests.support.model_simulation import Work, run
from tests.support.two_clients import PROTOCOLS, simulated


@dataclasses.dataclass
class User:
    id: int
    city: str
    email: str | None = None


@dataclasses.dataclass
class Wider(User):
    age: int = 0


TOWN = columns(User).city.lower()


def declared(*index):
    return Table("leased", User, key="id", index=index)


PLAIN, BY_CITY, BY_TOWN = declared(), declared("city"), declared(Index(TOWN, name="town"))


async def ids(table, db, **query):
    return [row.id async for row in table.select(**query).iter(db.snapshot())]


def test_a_writer_learns_of_a_new_index_before_it_is_built():
    async def test(rt, old, new):
        await old.run(PLAIN.put, User(1, "Oslo"))
        began = rt.now()
        await BY_CITY.build_index(new, "city")
        assert LEASE_S <= rt.now() - began < LEASE_S + 0.5
        await old.run(PLAIN.put, User(1, "Rome"))
        assert (await ids(BY_CITY, new, city="Rome"), await ids(BY_CITY, new, city="Oslo")) == ([1], [])

    simulated(test)


@pytest.mark.parametrize("options", PROTOCOLS.values(), ids=PROTOCOLS)
def test_a_commit_after_the_lease_checks_again(options):
    async def test(rt, old, new):
        await old.run(PLAIN.put, User(1, "Oslo"))
        async with old.begin(**options) as txn:
            await PLAIN.put(txn, User(2, "Oslo"))
            await rt.sleep(LEASE_S + 1)
        txn = await old.begin(**options)
        await PLAIN.put(txn, User(3, "Oslo"))
        await BY_CITY.build_index(new, "city")
        with pytest.raises(TransactionAborted, match="the schema of table 'leased' changed") as raised:
            await txn.commit()
        assert raised.value.retryable
        assert await ids(BY_CITY, new, city="Oslo") == await ids(PLAIN, new) == [1, 2]

    simulated(test)


@pytest.mark.parametrize("protocol", ["1PC", "async commit", "2PC"])
def test_a_prewrite_that_arrives_after_the_lease_does_not_commit(protocol, monkeypatch):
    from pytikv.client.txn.remote.backend import RemoteTxn
    from pytikv.client.txn.writes.prewrite import Prewrite

    owner, name = (RemoteTxn, "prewrite_once") if protocol == "1PC" else (Prewrite, "run")

    async def test(rt, old, new):
        await old.run(PLAIN.put, User(1, "Oslo"))
        txn = await old.begin(async_commit_window_ms=60_000, **PROTOCOLS[protocol])
        await PLAIN.put(txn, User(2, "Oslo"))

        async def late(self, *arguments):
            monkeypatch.undo()
            await BY_CITY.build_index(new, "city")
            return await getattr(self, name)(*arguments)

        monkeypatch.setattr(owner, name, late)
        with pytest.raises(TransactionAborted, match="changed while the transaction ran"):
            await txn.commit()
        assert await ids(PLAIN, new) == [1]

    simulated(test)


def test_a_long_transaction_that_declares_the_index_is_repeated_after_the_build():
    async def test(rt, one, other):
        await one.run(PLAIN.put, User(1, "Oslo"))
        txn = await one.begin()
        await BY_CITY.put(txn, User(2, "Oslo"))
        await BY_CITY.build_index(other, "city")
        with pytest.raises(TransactionAborted, match="the indexes of table 'leased' changed"):
            await txn.commit()
        await one.run(BY_CITY.put, User(2, "Oslo"), attempts=1)
        assert await ids(BY_CITY, one, city="Oslo") == [1, 2]

    simulated(test)


@pytest.mark.parametrize("isolation", ["SI", "RC"])
def test_a_query_raises_after_another_program_dropped_its_index(isolation):
    async def test(rt, old, new):
        await old.run(BY_CITY.put, User(1, "Oslo"))
        async with old.begin(isolation=isolation) as txn:
            assert await BY_CITY.select(city="Oslo").count(txn) == 1
            await PLAIN.drop_index(new, "city")
            with contextlib.suppress(SchemaError):
                assert await BY_CITY.select(city="Oslo").count(txn) == 1
        with pytest.raises(SchemaError, match="index 'city' of table 'leased' is missing"):
            await ids(BY_CITY, old, city="Oslo")

    simulated(test)


def test_a_writer_maintains_an_expression_index_that_it_does_not_declare():
    async def test(rt, old, new):
        await new.run(BY_TOWN.put, User(1, "Oslo"))
        await old.run(PLAIN.put, User(2, "Oslo"))
        assert await BY_TOWN.select(TOWN == "oslo").values("id").all(new) == [1, 2]

    simulated(test)


def test_a_writer_with_short_deadlines_gets_through():
    async def test(rt, old, new):
        await old.run(PLAIN.put, User(1, "Oslo"))
        wider = Table("leased", Wider, key="id")
        for attempt in itertools.count():
            assert attempt < 10
            with contextlib.suppress(DeadlineExceeded), deadline(LEASE_S / 4):
                await new.run(wider.put, Wider(2, "Oslo"), attempts=1)
                break
        assert attempt > 2

    simulated(test)


def test_a_build_includes_a_write_during_its_wait():
    async def test(rt, old, new):
        await old.run(PLAIN.put_many, [User(at, "Oslo") for at in range(4)])

        async def write():
            await rt.sleep(LEASE_S * 0.9)
            await old.run(PLAIN.put, User(0, "Rome"))

        await rt.gather(write(), BY_TOWN.build_index(new, "town"))
        assert await BY_TOWN.select(TOWN == "rome").values("id").all(new) == [0]

    simulated(test)


def test_a_table_is_used_again_after_all_keys_were_deleted():
    async def test(rt, db, other):
        await db.run(BY_CITY.put, User(1, "Oslo"))
        async with db.begin() as txn:
            async for key, _ in db.snapshot().scan():
                await txn.delete(key)
        await db.run(BY_CITY.put, User(2, "Oslo"))
        await rt.sleep(LEASE_S)
        assert await ids(BY_CITY, db, city="Oslo") == [2]
        # Reads never write, so only this write stores the catalog row again.
        await db.run(BY_CITY.put, User(3, "Rome"))
        assert await ids(BY_CITY, other, city="Oslo") == [2]

    simulated(test)


@pytest.mark.long
def test_the_catalog_is_read_about_once_in_a_lease(monkeypatch):
    reads, note = [], Leases._note
    monkeypatch.setattr(Leases, "_note", lambda *args: reads.append(1) or note(*args))

    async def test(rt, db, other):
        await db.run(BY_CITY.put, User(0, "Oslo"))
        reads.clear()

        async def work(key):
            for _ in range(20):
                await db.run(BY_CITY.put, User(key, "Oslo"), attempts=1)
                await BY_CITY.select(city="Rome").count(db.snapshot())
                await rt.sleep(LEASE_S / 5)

        await rt.gather(*map(work, range(5)))
        assert 3 <= len(reads) <= 6

    simulated(test)


class Changing(Work):
    """Releases with different indexes write, build and drop under faults. Readers compare indexes with the rows."""

    tables = (PLAIN, declared("city", Index("email", unique=True)), BY_TOWN)

    def __init__(self):
        self.wrong = []

    async def prepare(self, db):
        await db.run(PLAIN.put_many, [User(at, "Oslo") for at in range(4)])

    async def client(self, db, name, rt, rng):
        # Writers run no queries, because a refused query reads the catalog again.
        step = {"client-0": self.maintain, "client-1": self.read}.get(name, self.write)
        end = rt.now() + 12 * LEASE_S
        while rt.now() < end:
            with contextlib.suppress(TikvError):
                await step(db, rt, rng)
            await rt.sleep(rng.random())

    async def maintain(self, db, rt, rng):
        table = rng.choice(self.tables[1:])
        name = rng.choice(list(table.schema.indexes))
        if (await table.index_states(db))[name] == "ready":
            await PLAIN.drop_index(db, name, batch=3)
        else:
            await table.build_index(db, name, batch=3)
        await rt.sleep(LEASE_S)

    async def read(self, db, rt, rng):
        await self.finish(db)

    async def write(self, db, rt, rng):
        async with db.begin(pessimistic=rng.random() < 0.3) as txn:
            user = User(rng.randrange(6), rng.choice(["Oslo", "Rome"]), rng.choice([None, None, None, "a"]))
            with contextlib.suppress(UniqueViolation):
                await rng.choice([PLAIN, *self.tables]).put(txn, user)
            await rt.sleep(rng.choice([0, 0, 0, 0, 0, 3]))

    async def finish(self, db):
        snapshot = db.snapshot()
        rows = [row async for row in PLAIN.select().iter(snapshot)]
        for table, name in [(one, index) for one in self.tables for index in one.schema.indexes]:
            with contextlib.suppress(SchemaError):
                found = [row async for row in table.select().using(name).only("id").iter(snapshot)]
                self.achieved += 1
                if sorted(row["id"] for row in found) != [row.id for row in rows]:
                    self.wrong.append(name)
                column = TOWN if name == "town" else table.c[name]
                values = [row.city.lower() if name == "town" else getattr(row, name) for row in rows]
                for value in dict.fromkeys(values):
                    if await table.select(column == value).count(snapshot) != values.count(value):
                        self.wrong.append(name)


def played(seed):
    work = Changing()
    run(seed, work, clients=4)
    return work


@pytest.mark.long
def test_indexes_are_right_or_refused_under_faults():
    runs = [played(seed) for seed in (1, 3, 5)]
    assert any(work.achieved for work in runs)
    assert not any(work.wrong for work in runs)


@pytest.mark.sim
@pytest.mark.long
def test_some_seed_finds_a_change_that_does_not_wait(monkeypatch):
    async def hurry(self, backend, step=None):
        self.revoke()

    monkeypatch.setattr(Leases, "wait_for_expiry", hurry)
    assert any(played(seed).wrong for seed in range(1, 30))


def test_a_wait_takes_one_lease_and_continues_only_for_the_same_step():
    async def test(rt, one, other):
        leases, backend = Leases(b"key"), backend_of(one)
        with pytest.raises(DeadlineExceeded), deadline(0.5):
            await leases.wait_for_expiry(backend, "first")
        for step, wanted_s in [("first", 1.5), ("first", 0), ("second", 2), (None, 2), (None, 2)]:
            began = rt.now()
            with deadline(wanted_s + 0.5):
                await leases.wait_for_expiry(backend, step)
            assert rt.now() - began == pytest.approx(wanted_s, abs=0.1)

    simulated(test)
