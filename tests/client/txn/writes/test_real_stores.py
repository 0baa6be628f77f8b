"""Transactions with real stores: embedded in memory and on disk, and servers with API v1 and v2 on sockets.

These tests use the blocking client, with its threads, housekeeper and connections. To simulate a crash, the client's
backend stops sending requests.
"""

import contextlib
import gc
import random
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.client.connections.rpcs import KV_PESSIMISTIC_ROLLBACK
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.errors import (
    ClientClosed,
    CommitUndetermined,
    InvalidArgument,
    KeyExists,
    KeyLocked,
    LockTimeout,
    Outcome,
    TikvError,
    TransactionAborted,
    WriteConflict,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import MAX_TIMESTAMP
from tests.support import places
from tests.support.cases import in_turn, only
from tests.support.waiting import until

PLACES = [*(pytest.param(kind, marks=places.EMBEDDED) for kind in ("memory", "disk")), "server v1", "server v2"]
MEMORY, DISK = PLACES[:2]
TWO_PC = {"async_commit": False, "one_pc": False}
KINDS: dict[str, dict[str, Any]] = {
    "2PC": TWO_PC,
    "async commit": {"one_pc": False},
    "1PC": {},
    "pessimistic 2PC": {"pessimistic": True, **TWO_PC},
    "pessimistic async commit": {"pessimistic": True, "one_pc": False},
    "pessimistic 1PC": {"pessimistic": True},
    "fair": {"pessimistic": True, "fair_locking": True},
    "pipelined": {"pipelined": True, "isolation": "SI", "flush_keys": 2, "flush_bytes": 1},
}
LOCKING = [{}, {"pessimistic": True}, {"pessimistic": True, "fair_locking": True}]


class Place:
    """A store and its clients."""

    def __init__(self, store: places.Place) -> None:
        self.store = store
        self.url, self.options, self.server, self.split = store.url, store.options, store.server, store.split
        self.clients: list[pytikv.TransactionClient] = []

    def client(self, **options: Any) -> pytikv.TransactionClient:
        self.clients.append(self.store.connect(**options))
        return self.clients[-1]

    def close(self) -> None:
        for client in self.clients:
            client.close()


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest, new_place: places.NewPlace, tmp_path: Path) -> Iterator[Place]:
    kind = request.param
    if kind == "disk":
        store = places.Place(f"embedded://{tmp_path}/db", {})
    else:
        store = new_place(
            "embedded" if kind == "memory" else f"served v{kind[-1]}", stores=3 if kind == "server v2" else 1
        )
    with contextlib.closing(Place(store)) as made:
        # This client keeps an embedded store open.
        first = made.client()
        yield made
        if not store.has_regions:
            report = first.check_consistency()
            assert report.is_sound, str(report)
    if store.server is not None:
        store.server.server.store.txn.check_consistency().raise_for_damage()


class Dying:
    """A backend that stops working at request number `at`, before or after the request is served."""

    def __init__(self, inner: Any, at: int, *, served: bool) -> None:
        self._inner = inner
        self._at = at
        self._served = served
        self.sent = 0
        self.is_dead = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def timestamp(self, deadline: float) -> Any:
        return await self._step(lambda: self._inner.timestamp(deadline))

    async def send(self, rpc: Any, region: Any, request: Any, call: Any, *context: Any) -> Any:
        return await self._step(lambda: self._inner.send(rpc, region, request, call, *context))

    @property
    def fast_writes(self) -> Any:
        return self._inner.fast_writes and self

    async def prewrite_once(self, *arguments: Any) -> Any:
        return await self._step(lambda: self._inner.prewrite_once(*arguments))

    async def _step(self, do: Callable[[], Any]) -> Any:
        if self.is_dead:
            raise ClientClosed("it is dead")
        number, self.sent = self.sent, self.sent + 1
        if number != self._at:
            return await do()
        if self._served:
            await do()
        self.is_dead = True
        raise ClientClosed("it dies")


def write(client: Any, pairs: dict[bytes, bytes], **options: Any) -> Any:
    with client.begin(**options) as txn:
        for key, value in pairs.items():
            txn.put(key, value)
    return txn


# --- what programs do -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("place", "kind"),
    [
        *in_turn([MEMORY, DISK], KINDS),
        *in_turn(["server v1"], ["async commit", "pessimistic 2PC", "pessimistic 1PC"]),
        *in_turn(["server v2"], ["2PC", "1PC", "pessimistic async commit", "fair", "pipelined"]),
    ],
    indirect=["place"],
)
def test_a_day_in_the_life(place: Place, kind: str) -> None:
    place.split(b"c")
    db, options = place.client(), KINDS[kind]
    write(db, {b"a": b"1", b"b": b"1", b"d": b"1"})
    with db.begin(**options) as txn:
        assert txn.get(b"a") == b"1"
        txn.put(b"a", b"2")
        txn.delete(b"b")
        txn.insert(b"c", b"2")
        assert txn.batch_get([b"d", b"c", b"b", b"a"]) == {b"d": b"1", b"c": b"2", b"a": b"2"}
        if kind != "pipelined":
            txn.get_for_update(b"d")
            assert list(txn.scan()) == [(b"a", b"2"), (b"c", b"2"), (b"d", b"1")]
            with txn.savepoint() as block:
                txn.put(b"e", b"2")
                block.rollback()
        assert db.snapshot().get(b"a") == b"1"
    assert txn.outcome is Outcome.APPLIED
    assert txn.commit_ts is not None
    assert list(db.snapshot().scan(reverse=True)) == [(b"d", b"1"), (b"c", b"2"), (b"a", b"2")]
    assert db.snapshot(txn.commit_ts - 1).get(b"a") == b"1"
    with pytest.raises(InvalidArgument, match="has been committed"):
        txn.get(b"a")
    with pytest.raises(ZeroDivisionError), db.begin(**options) as failed:
        failed.put(b"a", b"%d" % (1 // 0))
    assert db.snapshot().get(b"a") == b"2"


@only("place", MEMORY, "server v2")
def test_conflicts_and_locks(place: Place) -> None:
    db, other = place.client(), place.client()
    write(db, {b"a": b"1"})
    late = db.begin()
    late.put(b"a", b"late")
    write(other, {b"a": b"2"})
    with pytest.raises(WriteConflict):
        late.commit()
    assert late.outcome is Outcome.NOT_APPLIED
    with db.begin() as txn:
        txn.put(b"b", b"1")
        txn.put(b"a", b"3")
    held = db.begin(pessimistic=True)
    assert held.get_for_update(b"a") == b"3"
    with other.begin(pessimistic=True) as txn:
        with pytest.raises(KeyLocked) as met:
            txn.lock_keys([b"a"], wait=0)
        assert met.value.lock_ts == held.start_ts
        with pytest.raises(LockTimeout):
            txn.get_for_update(b"a", wait=0.1)
        with pytest.raises(KeyExists):
            txn.insert(b"b", b"1")
        txn.put(b"b", b"2")
    held.rollback()
    assert db.snapshot().batch_get([b"a", b"b"]) == {b"a": b"3", b"b": b"2"}


@pytest.mark.parametrize(
    ("place", "fair", "key"),
    [
        *in_turn([MEMORY, "server v1"], [False, True], [b"none", b"there"]),
        *in_turn(["server v2"], [False, True], [b"there", b"none"]),
    ],
    indirect=["place"],
)
def test_a_lost_lock_is_not_taken_again(place: Place, fair: bool, key: bytes) -> None:
    db, other = place.client(), place.client()
    write(db, {b"there": b"1"})
    txn = db.begin(pessimistic=True, fair_locking=fair)
    txn.lock_keys([key])
    backend = db._core._backend
    wire = [backend.codec.encode_key(key)]

    async def unlock(region: Any, keys: Any, call: Any) -> None:
        request = kvrpcpb.PessimisticRollbackRequest(start_version=txn.start_ts, for_update_ts=MAX_TIMESTAMP, keys=keys)
        await backend.send(KV_PESSIMISTIC_ROLLBACK, region, request, call)

    db._rt.run(for_each_batch(backend, wire, backend.call(), unlock))
    write(other, {key: b"other"})
    assert txn.exists_for_update(key) is (key == b"there")
    if key == b"none":
        txn.insert(key, b"mine")
    else:
        with pytest.raises(KeyExists):
            txn.insert(key, b"mine")
        txn.put(key, b"mine")
    with pytest.raises(TransactionAborted):
        txn.commit()
    assert txn.outcome is Outcome.NOT_APPLIED
    assert db.snapshot().get(key) == b"other"


@only("place", MEMORY, "server v2")
def test_a_lock_is_handed_over_between_threads(place: Place) -> None:
    db = place.client()
    held = db.begin(pessimistic=True)
    held.put(b"a", b"1")
    found: list[bytes | None] = []

    def wait() -> None:
        with db.begin(pessimistic=True) as txn:
            found.append(txn.get_for_update(b"a"))
            txn.put(b"a", b"2")

    thread = threading.Thread(target=wait)
    thread.start()
    held.commit()
    thread.join(10)
    assert found == [b"1"]
    assert db.snapshot().get(b"a") == b"2"


@pytest.mark.parametrize(
    ("place", "options"),
    [*in_turn([MEMORY, DISK], LOCKING), *in_turn(["server v2", "server v1"], LOCKING)],
    indirect=["place"],
    ids=str,
)
def test_transfers_keep_the_total(place: Place, options: dict[str, Any]) -> None:
    place.split(b"account 3")
    db = place.client()
    accounts = [b"account %d" % number for number in range(6)]
    write(db, dict.fromkeys(accounts, b"100"))
    failures: list[BaseException] = []

    def transfer(txn: Any, source: bytes, target: bytes, amount: int) -> None:
        read = txn.get_for_update if options else txn.get
        have = {key: int(read(key)) for key in sorted((source, target))}
        txn.put(source, b"%d" % (have[source] - amount))
        txn.put(target, b"%d" % (have[target] + amount))

    def work(seed: int) -> None:
        rng = random.Random(seed)
        try:
            for _ in range(10):
                source, target = rng.sample(accounts, 2)
                db.run(transfer, source, target, rng.randrange(1, 20), attempts=1000, **options)
                assert sum(map(int, db.snapshot().batch_get(accounts).values())) == 600
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=work, args=(seed,)) for seed in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert failures == []
    assert sum(int(value) for _, value in db.snapshot().scan()) == 600


@only("place", DISK, "server v2")
@pytest.mark.long
def test_large_transactions(place: Place) -> None:
    place.split(b"k01200")
    db = place.client()
    pairs = {b"k%05d" % number: b"v%d" % number * 10 for number in range(2000)}
    txn = write(db, pairs)
    assert txn.outcome is Outcome.APPLIED
    assert dict(db.snapshot().scan(batch_size=1000)) == pairs
    newer = dict.fromkeys(pairs, b"new")
    txn = write(db, newer, pipelined=True, isolation="SI", flush_keys=500, flush_bytes=1)
    assert txn.outcome is Outcome.APPLIED
    assert dict(db.snapshot().scan(batch_size=1000)) == newer
    with db.begin(pessimistic=True) as locked:
        assert len(locked.batch_get_for_update(list(pairs)[:1000])) == 1000
        for key in list(pairs)[:1000]:
            locked.delete(key)
    assert len(list(db.snapshot().scan(keys_only=True))) == 1000


# --- threads, interruption, closing -----------------------------------------------------------------------------------


@only("place", MEMORY, "server v2")
def test_two_threads_on_one_transaction_are_refused(place: Place) -> None:
    db = place.client()
    held = db.begin(pessimistic=True)
    held.lock_keys([b"a"])
    txn = db.begin(pessimistic=True)
    ended: list[BaseException | None] = []

    def wait() -> None:
        try:
            txn.lock_keys([b"a"], wait=5)
            ended.append(None)
        except TikvError as error:
            ended.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    # This waits until the thread has started.
    until(lambda: not txn._core._lifecycle.token)
    for operation in (lambda: txn.get(b"b"), lambda: txn.put(b"b", b"1"), txn.commit, txn.rollback):
        with pytest.raises(InvalidArgument, match="still running"):
            operation()
    held.rollback()
    thread.join(10)
    assert ended == [None]
    txn.rollback()


@only("place", MEMORY, "server v2")
def test_ctrl_c_in_a_commit_keeps_the_outcome(place: Place) -> None:
    db = place.client()

    def interrupt(_: int) -> bool:
        raise KeyboardInterrupt

    txn = db.begin(commit_ts_check=interrupt)
    txn.put(b"a", b"1")
    with pytest.raises(KeyboardInterrupt):
        txn.commit()
    assert txn.outcome is Outcome.NOT_APPLIED
    write(db, {b"a": b"2"})
    assert db.snapshot().get(b"a") == b"2"


@pytest.mark.long(on_tikv=True)
@only("place", MEMORY, "server v2")
@pytest.mark.filterwarnings("ignore:transaction .* was neither:ResourceWarning")
def test_closing_lets_secondaries_finish_and_open_transactions_fail(place: Place) -> None:
    place.split(b"b")
    db, reader = place.client(), place.client()
    txn = write(db, {b"a": b"1", b"c": b"1"}, **TWO_PC)
    left = db.begin()
    left.put(b"a", b"2")
    db.close()
    with pytest.raises(ClientClosed):
        left.commit()
    assert left.outcome is Outcome.NOT_APPLIED
    del left
    # The warning about the open transaction comes here.
    gc.collect()
    assert reader.snapshot(txn.commit_ts).batch_get([b"a", b"c"]) == {b"a": b"1", b"c": b"1"}


# --- a client that dies -----------------------------------------------------------------------------------------------

KEYS = [b"a", b"b", b"c", b"d"]


# Over sockets, each case takes longer: expiry is judged by a timestamp up to two seconds old. Some kinds must do.
DEATHS = [
    *in_turn(["memory", "disk"], [kind for kind in KINDS if kind != "1PC"], [True, True, False]),  # 1PC sends nothing
    *in_turn(["server v1"], ["2PC", "pipelined"], [True]),
    *in_turn(["server v2"], ["async commit", "1PC", "pessimistic async commit"], [True, True, False]),
    *((place, "2PC", served) for place in ("disk", "server v2") for served in (False, True)),
]


@pytest.mark.parametrize(("place", "kind", "served"), DEATHS, indirect=["place"])
def test_the_next_reader_sees_all_or_nothing(place: Place, kind: str, served: bool) -> None:
    """The client crashes at its first request, then at its second and so on. Locks expire after 30 ms."""
    place.split(b"c")
    db = place.client()
    write(db, dict.fromkeys(KEYS, b"0"))
    last, steps = b"0", 0
    options = {**KINDS[kind], "lock_ttl_ms": 30}
    if kind == "pipelined":
        return _pipelined_dies(place, db, served)
    while True:
        victim, value = place.client(), b"%d" % (steps + 1)
        dying = Dying(victim._core._backend, steps, served=served)
        victim._core._backend = dying  # type: ignore[assignment]
        outcome = None
        with contextlib.suppress(TikvError):
            outcome = write(victim, dict.fromkeys(KEYS, value), **options).outcome
        seen = db.snapshot().batch_get(KEYS)
        assert set(seen.values()) in ({last}, {value}), f"partly visible after a crash at request {steps}"
        if outcome is Outcome.APPLIED:
            assert set(seen.values()) == {value}
        last = seen[KEYS[0]]
        assert db.snapshot().batch_get(KEYS) == seen
        # No lock blocks the write beyond the TTL.
        write(db, seen)
        victim.close()
        place.clients.remove(victim)
        if not dying.is_dead:
            break
        steps += 1
    assert steps >= 2
    assert last == b"%d" % (steps + 1)


def _pipelined_dies(place: Place, db: Any, served: bool) -> None:
    """Flushed locks expire only after 20 s, so this checks reads, which can ignore them, but no writes."""
    for step in range(8):
        keys = [b"%d %d" % (step, number) for number in range(4)]
        victim = place.client()
        dying = Dying(victim._core._backend, step, served=served)
        victim._core._backend = dying  # type: ignore[assignment]
        with contextlib.suppress(TikvError):
            write(victim, dict.fromkeys(keys, b"1"), **KINDS["pipelined"])
        assert len(db.snapshot().batch_get(keys)) in (0, 4)
        victim.close()
        place.clients.remove(victim)


# --- responses that the wire loses ------------------------------------------------------------------------------------


@pytest.mark.parametrize("place", ["server v2"], indirect=True)
@pytest.mark.breaks_protocol
@pytest.mark.own_server("drops a response inside the store")
@pytest.mark.parametrize(
    ("kind", "times"), [("2PC", 1), ("async commit", 1), ("1PC", 1), ("1PC", 1000), ("pessimistic 2PC", 1000)]
)
def test_the_response_that_commits_is_lost_on_the_wire(
    place: Place, kind: str, times: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The store executes the request, but the RPC fails with gRPC's INTERNAL."""
    place.split(b"c")
    db, reader = place.client(), place.client()
    write(db, dict.fromkeys(KEYS, b"old"))
    assert db._rt.run(Background.of(db._core._backend).drain(db._rt.now() + 100))
    name = "KvCommit" if "2PC" in kind else "KvPrewrite"
    left = [times]
    storage = place.server.server.store.txn
    execute = storage.execute

    def lose(called: str, *arguments: Any) -> Any:
        answer = execute(called, *arguments)
        if called == name and left[0] > 0:
            left[0] -= 1
            raise RuntimeError("the answer was lost")
        return answer

    monkeypatch.setattr(storage, "execute", lose)
    keys = KEYS[:2] if kind == "1PC" else KEYS

    def begun() -> pytikv.Transaction:
        txn = db.begin(**KINDS[kind])
        for key in keys:
            txn.put(key, b"new")
        return txn

    if times == 1:
        (txn := begun()).commit()
        assert txn.outcome is Outcome.APPLIED
    else:
        # On a busy machine, a short deadline may end before the request that commits is sent.
        for seconds in (1, 8, 64):
            txn = begun()
            with pytikv.deadline(seconds), pytest.raises(pytikv.TikvError) as caught:
                txn.commit()
            if left[0] < times:
                break
        assert isinstance(caught.value, CommitUndetermined)
        assert txn.outcome is Outcome.UNDETERMINED
    assert left[0] < times
    left[0] = 0
    assert reader.snapshot().batch_get(keys) == dict.fromkeys(keys, b"new")
