"""Results and requests of commits: 2PC, async commit, 1PC, fallbacks, conflicts."""

from functools import partial
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.writes import committer
from pytikv.client.txn.writes.plan import mutation_key
from pytikv.errors import (
    AssertionFailed,
    InvalidArgument,
    KeyExists,
    Outcome,
    TransactionAborted,
    WriteConflict,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp
from tests.support.txn_world import Fault, Node, Store, error_of, simulated

pytestmark = pytest.mark.protobuf_runtime

TWO_PC = {"async_commit": False, "one_pc": False}
ASYNC = {"one_pc": False}
PROTOCOLS: list[dict[str, Any]] = [TWO_PC, ASYNC, {}, {"pessimistic": True}, {"pessimistic": True, **TWO_PC}]


async def write(node: Node, pairs: dict[bytes, bytes | None], **options: Any) -> Any:
    async with node.begin(**options) as txn:
        for key, value in pairs.items():
            await (txn.delete(key) if value is None else txn.put(key, value))
    return txn


@pytest.mark.parametrize("options", PROTOCOLS, ids=str)
@pytest.mark.parametrize("borders", [(), (b"b", b"c")], ids=["one region", "three regions"])
def test_a_commit_is_visible_completely_at_its_timestamp(
    store: Store, options: dict[str, Any], borders: tuple[bytes, ...]
) -> None:
    store.split(*borders)
    node, other = store.node(), store.node()

    async def run() -> None:
        await write(node, {b"a": b"0", b"b": b"0"})
        txn = await write(node, {b"a": b"1", b"b": None, b"c": b"3"}, **options)
        assert txn.outcome is Outcome.APPLIED
        assert txn.commit_ts > txn.start_ts
        assert await other.read(b"a", b"b", b"c") == [b"1", None, b"3"]
        before = node.begin(start_ts=txn.commit_ts - 1)
        at = node.begin(start_ts=int(txn.commit_ts))
        assert [await (await t).get(b"a") for t in (before, at)] == [b"0", b"1"]
        await node.rt.sleep(1)
        # Secondary keys are committed in the background.
        assert store.locks() == 0

    store.run(run(), node)


@pytest.mark.parametrize(
    ("options", "borders", "names"),
    [
        (TWO_PC, (b"b",), ["timestamp", "KvPrewrite", "KvPrewrite", "timestamp", "KvCommit"]),
        ({"causal": True, **TWO_PC}, (b"b",), ["timestamp", "KvPrewrite", "KvPrewrite", "timestamp", "KvCommit"]),
        (ASYNC, (b"b",), ["timestamp", "timestamp", "KvPrewrite", "KvPrewrite"]),
        ({"causal": True}, (b"b",), ["timestamp", "KvPrewrite", "KvPrewrite"]),
        ({}, (), ["timestamp", "timestamp", "KvPrewrite"]),
        ({"causal": True}, (), ["timestamp", "KvPrewrite"]),
    ],
    ids=["2PC", "2PC, causal", "async commit", "async commit, causal", "1PC", "1PC, causal"],
)
def test_round_trips(store: Store, options: dict[str, Any], borders: tuple[bytes, ...], names: list[str]) -> None:
    """The requests before `commit` returns. Two regions are prewritten at the same time."""
    store.split(*borders)
    node = store.node()

    async def run() -> float:
        began = node.rt.now()
        await write(node, {b"a": b"1", b"b": b"2"}, **options)
        took: float = node.rt.now() - began
        sent = node.names()
        assert sent[: len(names)] == names
        # These requests are sent after commit() has returned.
        assert set(sent[len(names) :]) <= {"KvCommit"}
        return took

    took = store.run(run(), node)
    trips = len(names) - names.count("KvPrewrite") + 1
    assert took == pytest.approx(trips * 0.001, rel=0.01)


@pytest.mark.parametrize(("options", "reads", "trips"), [({}, 1, 4), ({}, 2, 5), (TWO_PC, 1, 5)])
def test_each_read_adds_one_round_trip(store: Store, options: dict[str, Any], reads: int, trips: int) -> None:
    node = store.node()

    async def run() -> float:
        began = node.rt.now()
        async with node.begin(**options) as txn:
            for number in range(reads):
                await txn.get(b"%d" % number)
            await txn.put(b"a", b"1")
        return node.rt.now() - began

    assert store.run(run(), node) == pytest.approx(trips * 0.001, rel=0.01)
    assert [node.names().count(name) for name in ("KvGet", "KvPrewrite", "timestamp")] == [reads, 1, 2]


def test_a_transaction_that_wrote_nothing_sends_nothing(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            assert await txn.get(b"a") is None
        assert txn.outcome is Outcome.APPLIED
        assert txn.commit_ts is None
        assert node.names() == ["timestamp", "KvGet"]

    store.run(run(), node)


@pytest.mark.parametrize("options", PROTOCOLS[:3], ids=str)
def test_the_second_writer_conflicts_and_changes_nothing(store: Store, options: dict[str, Any]) -> None:
    store.split(b"b")
    node = store.node()

    async def run() -> None:
        late = await node.begin(**options)
        await late.put(b"a", b"late")
        await late.put(b"z", b"late")
        first = await write(node, {b"a": b"first"}, **options)
        error = await error_of(late.commit())
        assert isinstance(error, WriteConflict)
        assert error.key == b"a"
        assert error.conflict_commit_ts == first.commit_ts
        assert late.outcome is Outcome.NOT_APPLIED is error.outcome
        assert error.retryable
        await node.rt.sleep(1)
        # The prewritten keys are rolled back in the background.
        assert store.locks() == 0
        assert await node.read(b"a", b"z") == [b"first", None]

    store.run(run(), node)


def test_a_lock_that_was_noted_conflicts_as_a_write_does(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as first:
            await first.lock_keys([b"a"])
            await first.put(b"b", b"1")
        txn = await node.begin()
        await txn.get_for_update(b"a")
        await txn.put(b"c", b"1")
        await write(node, {b"a": b"2"})
        assert isinstance(await error_of(txn.commit()), WriteConflict)

    store.run(run(), node)


@pytest.mark.parametrize("options", PROTOCOLS[:3], ids=str)
def test_an_older_writer_never_waits_for_a_younger_lock(store: Store, options: dict[str, Any]) -> None:
    node, stuck = store.node(), store.node()
    stuck.faults = [Fault("KvCommit", "die before")]

    async def run() -> None:
        old = await node.begin(**options)
        await old.put(b"a", b"old")
        stuck.rt.spawn(write(stuck, {b"a": b"young"}, **TWO_PC), name="young")
        await node.rt.sleep(0.1)
        began = node.rt.now()
        error = await error_of(old.commit())
        assert isinstance(error, WriteConflict)
        assert node.rt.now() - began < 0.01

    store.run(run(), node)


@pytest.mark.parametrize("options", [TWO_PC, ASYNC, {}], ids=str)
def test_a_younger_writer_resolves_what_a_dead_client_left(store: Store, options: dict[str, Any]) -> None:
    node, dead = store.node(), store.node()
    dead.faults = [Fault("KvCommit", "die before")]

    async def run() -> None:
        dead.rt.spawn(write(dead, {b"a": b"dead", b"b": b"dead"}, **TWO_PC), name="dead")
        await node.rt.sleep(0.1)
        assert store.locks() == 2
        began = node.rt.now()
        txn = await write(node, {b"a": b"alive"}, **options)
        assert txn.outcome is Outcome.APPLIED
        # This is about the TTL of a small transaction.
        assert 2.5 < node.rt.now() - began < 4.5
        assert await node.read(b"a", b"b") == [b"alive", None]

    store.run(run(), node)


# --- insert, checks, assertions ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", PROTOCOLS, ids=str)
def test_an_insert_of_an_existing_key(store: Store, options: dict[str, Any]) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, {b"a": b"1"})
        txn = await node.begin(**options)

        async def insert() -> None:
            await txn.insert(b"a", b"2")
            await txn.commit()

        error = await error_of(insert())
        assert isinstance(error, KeyExists)
        assert error.key == b"a"
        assert not error.retryable
        assert txn.outcome is Outcome.NOT_APPLIED
        assert txn.is_open is bool(options.get("pessimistic"))  # still usable
        await txn.rollback()
        assert await node.read(b"a") == [b"1"]

    store.run(run(), node)


def test_inserts_against_own_writes(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, {b"there": b"1"})
        async with node.begin() as txn:
            await txn.put(b"new", b"1")
            with pytest.raises(KeyExists):
                await txn.insert(b"new", b"2")
            await txn.delete(b"there")
            # This transaction has deleted the key.
            await txn.insert(b"there", b"2")
        assert await node.read(b"new", b"there") == [b"1", b"2"]

    store.run(run(), node)


@pytest.mark.parametrize("options", [TWO_PC, ASYNC, {}, {"pessimistic": True}], ids=str)
def test_an_insert_that_was_deleted_again(store: Store, options: dict[str, Any]) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin(**options) as txn:
            await txn.insert(b"a", b"1")
            await txn.delete(b"a")
        assert txn.outcome is Outcome.APPLIED
        await node.rt.sleep(1)
        assert store.locks() == 0
        await write(node, {b"a": b"0"})
        if not options.get("pessimistic"):
            txn = await node.begin(**options)
            await txn.insert(b"a", b"1")
            await txn.delete(b"a")
            # The key existed at the insert.
            assert isinstance(await error_of(txn.commit()), KeyExists)

    store.run(run(), node)


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}], ids=str)
def test_assertions(store: Store, options: dict[str, Any]) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, {b"a": b"1"})
        async with node.begin(assertions="strict", **options) as txn:
            await txn.put(b"a", b"2")
            txn.assert_exists(b"a")
            await txn.put(b"b", b"2")
            txn.assert_not_exists(b"b")
        wrong = await node.begin(assertions="strict", **options)
        await wrong.put(b"b", b"3")
        wrong.assert_not_exists(b"b")
        error = await error_of(wrong.commit())
        assert isinstance(error, AssertionFailed)
        assert wrong.outcome is Outcome.NOT_APPLIED
        assert await node.read(b"a", b"b") == [b"2", b"2"]
        await node.rt.sleep(1)
        assert store.locks() == 0
        plain = await node.begin()
        with pytest.raises(InvalidArgument, match="assertions are off"):
            plain.assert_exists(b"a")
        strict = await node.begin(assertions="strict")
        with pytest.raises(InvalidArgument, match="has not been written"):
            strict.assert_exists(b"a")

    store.run(run(), node)


def test_an_assertion_that_contradicts_a_lock(store: Store) -> None:
    """If the store accepts the writes, the assertion is compared with what the locks returned."""
    node = store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True, assertions="fast")
        assert await txn.get_for_update(b"a") is None
        await txn.put(b"a", b"1")
        txn.assert_exists(b"a")
        error = await error_of(txn.commit())
        assert isinstance(error, AssertionFailed)
        assert error.key == b"a"
        await node.rt.sleep(1)
        assert store.locks() == 0

    store.run(run(), node)


# --- commit timestamps ------------------------------------------------------------------------------------------------


def test_a_commit_waits_for_the_oracle(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        until = int(store.now_ts()) + Timestamp.compose(300)
        for options in PROTOCOLS[:3]:
            txn = await write(node, {b"a": b"1"}, commit_wait_until=until, **options)
            assert txn.commit_ts > until
        later = int(store.now_ts()) + Timestamp.compose(5000)
        error = await error_of(write(node, {b"a": b"2"}, commit_wait_until=later))
        assert isinstance(error, TransactionAborted)
        assert await node.read(b"a") == [b"1"]

    store.run(run(), node)


def test_commit_ts_check_sees_the_timestamp_before_the_commit(store: Store) -> None:
    node = store.node()
    seen: list[int] = []

    async def run() -> None:
        txn = await write(node, {b"a": b"1"}, commit_ts_check=lambda ts: not seen.append(ts))
        assert seen == [txn.commit_ts]
        error = await error_of(write(node, {b"a": b"2"}, commit_ts_check=lambda ts: False))
        assert isinstance(error, TransactionAborted)
        assert await node.read(b"a") == [b"1"]
        await node.rt.sleep(1)
        assert store.locks() == 0

    store.run(run(), node)


@pytest.mark.parametrize("options", [ASYNC, {}], ids=str)
def test_a_store_that_needs_a_later_timestamp_causes_two_phases(store: Store, options: dict[str, Any]) -> None:
    store.split(b"b")
    node = store.node()

    async def run() -> None:
        txn = await node.begin(async_commit_window_ms=0, **options)
        await txn.put(b"a", b"1")
        if options:
            await txn.put(b"b", b"1")
        await node.rt.sleep(0.01)
        # This has the effect of a later read.
        store.storage.concurrency.update_max_ts(int(store.now_ts()) + Timestamp.compose(1000))
        await txn.commit()
        assert txn.outcome is Outcome.APPLIED
        assert "KvCommit" in node.names()
        assert await node.read(b"a") == [b"1"]

    store.run(run(), node)


def test_a_reader_that_pushed_the_commit_timestamp(store: Store) -> None:
    """The store requires a later commit_ts (CommitTsExpired), so that the reader's snapshot stays valid."""
    node, reader = store.node(), store.node()
    # The lost request lets the reader come before the commit.
    node.faults = [Fault("KvCommit", "drop request", 0)]

    async def run() -> None:
        await write(reader, {b"a": b"0"})
        txn = node.begin(**TWO_PC)

        async def commit() -> None:
            async with txn:
                await txn.put(b"a", b"1")

        task = node.rt.spawn(commit(), name="commit")
        await reader.rt.sleep(0.02)
        assert await reader.read(b"a") == [b"0"]
        while not task.done():
            await reader.rt.sleep(0.01)
        assert txn.outcome is Outcome.APPLIED
        # The first request was lost, the second refused, and the third accepted.
        assert len(node.requests("KvCommit")) == 3
        assert await reader.read(b"a") == [b"1"]

    store.run(run(), reader)


def test_a_start_timestamp_from_the_future_is_refused(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        future = int(store.now_ts()) + Timestamp.compose(30_000)
        txn = await node.begin(start_ts=future, **TWO_PC)
        await txn.put(b"a", b"1")
        error = await error_of(txn.commit())
        assert isinstance(error, InvalidArgument)
        assert "future" in str(error)

    store.run(run(), node)


def test_a_scan_with_a_limit_asks_for_the_keys_that_the_transaction_has_deleted_at_once(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            await txn.batch_put({b"%03d" % number: b"1" for number in range(50)})
        async with node.begin() as txn:
            while first := [key async for key, _ in txn.scan(limit=1)]:
                await txn.delete(first[0])
        assert len(node.requests("KvScan")) <= 52

    store.run(run(), node)


# --- batches and regions ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", PROTOCOLS, ids=str)
def test_many_keys_in_many_batches_and_regions(store: Store, options: dict[str, Any]) -> None:
    store.split(b"k0090", b"k0180")
    node = store.node()
    pairs: dict[bytes, bytes | None] = {b"k%04d" % n: b"v" * 250 for n in range(270)}

    async def run() -> None:
        txn = await write(node, pairs, **options)
        assert txn.outcome is Outcome.APPLIED
        prewrites = node.requests("KvPrewrite")
        assert len(prewrites) > 3
        assert sum(len(request.mutations) for request in prewrites) == 270
        assert {request.txn_size for request in prewrites} == {90}
        assert await node.read(*pairs) == list(pairs.values())
        await node.rt.sleep(5)
        assert store.locks() == 0

    store.run(run(), node)


@pytest.mark.parametrize(
    ("count", "borders", "with_primary"),
    [(16, (), 16), (20, (), 1), (20, (b"10",), 10)],
    ids=["one batch", "a full batch and another", "two small batches"],
)
def test_a_large_commit_waits_only_for_its_primary(
    store: Store, count: int, borders: tuple[bytes, ...], with_primary: int
) -> None:
    store.split(*borders)
    node = store.node()
    pairs: dict[bytes, bytes | None] = {(b"%02d" % n).ljust(1024, b"k"): b"v" for n in range(count)}

    async def run() -> None:
        await write(node, pairs, **TWO_PC)
        await node.rt.sleep(1)
        first, *others = node.requests("KvCommit")
        assert first.primary_key in first.keys
        assert len(first.keys) == with_primary
        assert sorted(key[-1024:] for request in (first, *others) for key in request.keys) == list(pairs)
        assert store.locks() == 0
        assert await node.read(*pairs) == list(pairs.values())

    store.run(run(), node)


@pytest.mark.parametrize("options", PROTOCOLS, ids=str)
@pytest.mark.parametrize("name", ["KvPrewrite", "KvCommit"])
def test_a_region_splits_before_a_step(store: Store, options: dict[str, Any], name: str) -> None:
    store.split(b"m")
    node = store.node()
    node.faults = [Fault(name, lambda: store.split(b"b", b"c", b"n"), 0)]

    async def run() -> None:
        pairs: dict[bytes, bytes | None] = {key: key * 2 for key in (b"a", b"b", b"c", b"m", b"n")}
        txn = await write(node, pairs, **options)
        assert txn.outcome is Outcome.APPLIED
        assert await node.read(*pairs) == list(pairs.values())
        await node.rt.sleep(2)
        assert store.locks() == 0
        if name == "KvPrewrite":
            again = [request for request in node.requests("KvPrewrite") if request.txn_size > 5]
            # After the split the size per region is unknown, so the transaction must seem large.
            assert again

    store.run(run(), node)


def test_a_region_is_split_before_a_very_large_write(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "pytikv.client.txn.writes.committer.split_keys", lambda items: [mutation_key(items[len(items) // 2])]
    )
    node = store.node()

    async def run() -> None:
        pairs: dict[bytes, bytes | None] = {b"k%04d" % n: b"v" for n in range(200)}
        await write(node, pairs, presplit_keys=100)
        assert len(node.requests("SplitRegion")) == 1
        assert node.requests("scatter") == [1, 2]
        assert len(store.places) == 2
        assert await node.read(*pairs) == list(pairs.values())

    store.run(run(), node)


@pytest.mark.parametrize("is_lost", [False, True], ids=["answered", "answer lost"])
def test_a_store_that_lost_a_committed_lock_is_reported(
    store: Store, is_lost: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """No error is reported if the lock was committed, and garbage collection has removed the record of the deletion."""
    store.split(b"m")
    node = store.node()
    key = store.codec.encode_key(b"z")

    def collect() -> None:
        store.storage.gc_step(int(store.now_ts()))

    def lose() -> None:
        store.storage.execute("KvResolveLock", kvrpcpb.ResolveLockRequest(start_version=txn.start_ts, keys=[key]))

    async def run() -> None:
        await txn
        await txn.put(b"a", b"1")
        await txn.delete(b"z")
        await txn.commit()
        await node.rt.sleep(1)
        assert node.names().count("KvCommit") == (3 if is_lost else 2)

    txn = node.begin(**TWO_PC)
    node.faults = [Fault("KvCommit", "drop answer", 1), Fault("KvCommit", collect, 2)]
    if not is_lost:
        node.faults = [Fault("KvCommit", lose, 1)]
    store.run(run(), node)
    errors = [record.message for record in caplog.records if record.levelname == "ERROR"]
    assert errors == (
        [] if is_lost else [f"transaction {txn.start_ts} is committed, but a store refused some of its keys"]
    )


# --- what the requests say --------------------------------------------------------------------------------------------


@simulated
async def test_the_times_of_a_prewrite_include_the_age_of_the_transaction(node):
    await node.rt.sleep(7)
    async with node.begin() as txn:
        await txn.put(b"a", b"1")
        await node.rt.sleep(100)
    (prewrite,) = node.requests("KvPrewrite")
    assert prewrite.lock_ttl == pytest.approx(103_000, abs=5)
    assert Timestamp(prewrite.max_commit_ts - txn.start_ts).physical_ms == pytest.approx(102_000, abs=5)


def test_a_transaction_can_commit_for_a_day(world, node):
    async def commit_after(seconds):
        async with node.begin() as txn:
            await txn.put(b"a", b"1")
            await node.rt.sleep(seconds)

    async def run():
        await commit_after(86_399)
        with pytest.raises(pytikv.TransactionAborted, match="began 24 hours ago"):
            await commit_after(86_401)
        assert len(node.requests("KvPrewrite")) == 1

    world.run(run(), 200_000, process=node.name)


@pytest.mark.parametrize("level", ["off", "fast", "strict"])
@simulated
async def test_a_prewrite_has_the_level_of_assertions(node, level):
    async with node.begin(assertions=level) as txn:
        await txn.put(b"a", b"1")
    assert node.requests("KvPrewrite")[0].assertion_level == kvrpcpb.AssertionLevel.Value(level.title())


@pytest.mark.parametrize(
    ("key", "claim"), [(b"old", "does not exist, but it does$"), (b"new", "exists, but it does not")]
)
@simulated
async def test_a_false_assertion_about_a_locked_key_is_explained(node, key, claim):
    async with node.begin() as txn:
        await txn.put(b"old", b"1")
    txn = await node.begin(pessimistic=True, assertions="fast")
    exists = await txn.exists_for_update(key)
    await txn.put(key, b"2")
    (txn.assert_not_exists if exists else txn.assert_exists)(key)
    with pytest.raises(pytikv.AssertionFailed, match=claim):
        await txn.commit()


@pytest.mark.parametrize("is_async", [True, False])
@simulated
async def test_commits_name_their_role_and_protocol(node, is_async):
    node.store.split(b"b")
    async with node.begin(async_commit=is_async) as txn:
        await txn.batch_put({b"a": b"1", b"b": b"1"})
    await node.rt.sleep(1)
    roles = {one.keys[0][-1:]: (one.commit_role, one.use_async_commit) for one in node.requests("KvCommit")}
    assert roles == {b"a": (kvrpcpb.Primary, is_async), b"b": (kvrpcpb.Secondary, is_async)}
    # After the split, the client does not know how many keys each region has.
    assert [one.txn_size for one in node.requests("KvPrewrite")] == [2, 2**64 - 1, 2**64 - 1]


@simulated
async def test_a_key_that_was_only_checked_is_not_committed(node):
    async with node.begin(one_pc=False) as txn:
        await txn.insert(b"a", b"1")
        await txn.delete(b"a")
        await txn.put(b"b", b"1")
    assert [list(one.keys) for one in node.requests("KvCommit")] == [[node.codec.encode_key(b"b")]]


@pytest.mark.parametrize(
    ("options", "failing", "cleanup"),
    [
        ({}, "KvPrewrite", []),
        ({"one_pc": False}, "timestamp", []),
        ({"one_pc": False}, "KvPrewrite", ["KvBatchRollback"]),
        ({"one_pc": False, "async_commit": False}, "KvCommit", ["KvBatchRollback"]),
        ({"pessimistic": True}, "KvPrewrite", ["KVPessimisticRollback"]),
        ({"pessimistic": True, "one_pc": False}, "timestamp", ["KVPessimisticRollback"]),
    ],
)
@simulated
async def test_a_commit_that_failed_for_certain_removes_only_what_it_may_have_left(node, options, failing, cleanup):
    txn = await node.begin(**options)
    await txn.put(b"a", b"1")
    node.steps, node.faults = [], [Fault(failing, "fail")]
    assert (await error_of(txn.commit())).outcome is txn.outcome is Outcome.NOT_APPLIED
    await node.rt.sleep(1)
    assert node.names()[node.names().index(failing) + 1 :] == cleanup
    assert node.store.locks() == 0


@pytest.mark.parametrize(("keys", "met"), [([b"a"], "a lock"), ([b"a", b"b"], "2 locks, the first")])
@simulated
async def test_a_commit_that_runs_out_of_time_names_the_locks_in_its_way(node, keys, met):
    async with node.begin(pessimistic=True) as holder:
        await holder.lock_keys(keys)
        txn = await node.begin()
        await txn.batch_delete(keys)
        with pytikv.deadline(0.5), pytest.raises(pytikv.KeyLocked, match=f"{met} on b'a' of .* {int(holder.start_ts)}"):
            await txn.commit()


@pytest.mark.parametrize("fault", [None, "stale", "fail"])
@simulated
async def test_only_regions_with_enough_writes_are_split_and_failures_are_ignored(node, monkeypatch, fault):
    monkeypatch.setattr(committer, "split_keys", partial(committer.split_keys, limit=1))
    node.store.split(b"c")
    node.known = list(node.store.places)
    node.faults = [Fault("SplitRegion", fault)]
    async with node.begin(presplit_keys=3) as txn:
        await txn.batch_delete([b"a", b"b", b"c", b"d", b"e"])
    assert [[key[-1:] for key in one.split_keys] for one in node.requests("SplitRegion")] == [[b"d", b"e"]]
    assert ("scatter" in node.names()) is (fault is None)
