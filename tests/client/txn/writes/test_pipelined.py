"""Pipelined transactions: flushes by generation, reads of flushed data, commit and rollback by range, and errors."""

from typing import Any

import pytest

import pytikv
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.for_tables.access import flush_portion
from pytikv.errors import InvalidArgument, KeyExists, Outcome, TransactionAborted, WriteConflict
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.txn_world import Fault, Store, error_of, simulated

SMALL: dict[str, Any] = {"pipelined": True, "flush_keys": 4, "flush_bytes": 8}
EACH_KEY: dict[str, Any] = {"pipelined": True, "flush_keys": 1, "flush_bytes": 1}


def test_a_transaction_larger_than_its_buffer(store: Store) -> None:
    store.split(b"k030", b"k060")
    node, reader = store.node(), store.node()
    written = {b"k%03d" % (number * 37 % 100): b"v%d" % number for number in range(300)}

    async def run() -> None:
        async with node.begin(**SMALL) as txn:
            for number in range(300):
                # Each key is written three times.
                await txn.put(b"k%03d" % (number * 37 % 100), b"v%d" % number)
            assert await reader.read(b"k000") == [None]
        assert txn.outcome is Outcome.APPLIED
        assert txn.commit_ts is not None
        generations = [request.generation for request in node.requests("KvFlush")]
        assert generations == sorted(generations)
        assert generations[-1] == 75
        assert await reader.read(*written) == list(written.values())
        commits = node.requests("KvCommit")
        # Only the primary is committed by its key. The other keys are committed by range.
        assert [len(request.keys) for request in commits] == [1]
        await Background.of(node).drain(node.rt.now() + 10)
        assert store.locks() == 0
        assert {request.commit_version for request in node.requests("KvResolveLock")} == {txn.commit_ts}

    store.run(run(), node)


def test_a_small_pipelined_transaction_is_committed_normally(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin(pipelined=True) as txn:
            await txn.put(b"a", b"1")
        assert node.names() == ["timestamp", "timestamp", "KvPrewrite"]
        assert txn.outcome is Outcome.APPLIED

    store.run(run(), node)


def test_reads_go_through_buffer_flushed_locks_and_snapshot(store: Store) -> None:
    store.split(b"f")
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            for key in (b"a", b"c", b"e", b"g", b"zz"):
                await txn.put(key, b"old")
        txn = await node.begin(**SMALL)
        await txn.put(b"a", b"new")
        await txn.delete(b"c")
        await txn.put(b"g", b"newer")
        await txn.put(b"h", b"1234")
        assert node.requests("KvFlush")
        await txn.put(b"a", b"buffered")
        assert [await txn.get(key) for key in (b"a", b"c", b"e", b"g", b"h", b"zz")] == [
            b"buffered",
            None,
            b"old",
            b"newer",
            b"1234",
            b"old",
        ]
        found = await txn.batch_get([b"zz", b"g", b"e", b"c", b"a", b"none"])
        assert list(found.items()) == [(b"zz", b"old"), (b"g", b"newer"), (b"e", b"old"), (b"a", b"buffered")]
        assert all(list(request.keys) == sorted(request.keys) for request in node.requests("KvBufferBatchGet"))
        asked = len(node.requests("KvBufferBatchGet"))
        # The key is above all flushed keys, so no request for flushed data is needed.
        assert await txn.get(b"zzz") is None
        assert len(node.requests("KvBufferBatchGet")) == asked
        await txn.commit()
        assert await node.read(b"a", b"c", b"g") == [b"buffered", None, b"newer"]

    store.run(run(), node)


def test_inserts_and_conflicts_show_at_the_flush(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"c", b"there")
        txn = await node.begin(**SMALL)

        async def insert() -> None:
            for key in (b"a", b"b", b"c", b"d", b"e"):
                await txn.insert(key, b"123")

        error = await error_of(insert())
        assert isinstance(error, KeyExists)
        assert error.key == b"c"
        for operation in (txn.put(b"x", b"1"), txn.commit()):
            # The failed flush ended the transaction.
            assert isinstance(await error_of(operation), TransactionAborted)
        assert txn.outcome is Outcome.NOT_APPLIED
        await Background.of(node).drain(node.rt.now() + 10)
        assert store.locks() == 0
        late = await node.begin(**SMALL)
        async with node.begin() as other:
            await other.put(b"b", b"2")

        async def write() -> None:
            for key in (b"a", b"b", b"c", b"d"):
                await late.put(key, b"123")

        assert isinstance(await error_of(write()), WriteConflict)
        await late.rollback()
        await Background.of(node).drain(node.rt.now() + 10)
        assert store.locks() == 0
        assert await node.read(b"a", b"b", b"c") == [None, b"2", b"there"]

    store.run(run(), node)


def test_inserting_over_flushed_writes(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"c", b"there")
        async with node.begin(**SMALL) as txn:
            await txn.put(b"a", b"123")
            await txn.put(b"b", b"123")
            await txn.delete(b"c")
            await txn.put(b"d", b"123")
            assert node.requests("KvFlush")
            with pytest.raises(KeyExists):
                await txn.insert(b"a", b"2")
            await txn.insert(b"c", b"again")
        assert await node.read(b"a", b"c") == [b"123", b"again"]

    store.run(run(), node)


def test_rollback_takes_the_flushed_locks_back(store: Store) -> None:
    store.split(b"c")
    node = store.node()

    async def run() -> None:
        txn = await node.begin(**SMALL)
        for key in (b"a", b"b", b"c", b"d", b"e"):
            await txn.put(key, b"123")
        assert store.locks() == 4
        await txn.rollback()
        await Background.of(node).drain(node.rt.now() + 10)
        assert store.locks() == 0
        assert await node.read(b"a", b"d") == [None, None]
        await node.rt.sleep(60)
        assert node.requests("KvTxnHeartBeat") == []

    store.run(run(), node)


def test_heartbeats_keep_the_primary_and_let_readers_pass(store: Store) -> None:
    node, reader = store.node(), store.node()

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"a", b"old")
        txn = await node.begin(**SMALL)
        for key in (b"a", b"b", b"c", b"d"):
            await txn.put(key, b"123")
        await node.rt.sleep(35)
        beats = node.requests("KvTxnHeartBeat")
        assert len(beats) == 3
        assert all(beat.min_commit_ts > txn.start_ts for beat in beats)
        began = node.rt.now()
        assert await reader.read(b"a", b"b") == [b"old", None]
        assert node.rt.now() - began < 0.1
        await txn.commit()
        assert await reader.read(b"a", b"b") == [b"123", b"123"]

    store.run(run(), node)


def test_a_lost_heartbeat_ends_the_transaction(store: Store) -> None:
    node, other = store.node(), store.node(timeout=60)

    async def run() -> None:
        txn = await node.begin(**SMALL)
        for key in (b"a", b"b", b"c", b"d"):
            await txn.put(key, b"123")
        node.faults = [Fault("KvTxnHeartBeat", "drop request")]

        async def take() -> None:
            async with other.begin(pessimistic=True) as rival:
                await rival.put(b"a", b"rival")

        await other.do(take())
        node.faults = []
        await node.rt.sleep(15)
        assert isinstance(await error_of(txn.put(b"x", b"1")), TransactionAborted)
        assert isinstance(await error_of(txn.commit()), TransactionAborted)
        assert await other.read(b"a", b"b") == [b"rival", None]

    store.run(run(), node)


def test_reads_of_lost_writes_are_refused(store: Store) -> None:
    """After a rollback by others, the flushed locks are gone, and reads would return older values."""
    node, other = store.node(), store.node(timeout=60)

    async def run() -> None:
        async with node.begin() as first:
            await first.put(b"a", b"old")
        txn = await node.begin(**SMALL)
        for key in (b"a", b"b", b"d", b"e"):
            await txn.put(key, b"123")
        # The key was never written, and the primary is still locked.
        assert await txn.get(b"c") is None
        node.faults = [Fault("KvTxnHeartBeat", "drop request")]

        async def take() -> None:
            async with other.begin(pessimistic=True) as rival:
                await rival.lock_keys([b"a"])

        await other.do(take())
        node.faults = []
        for key in (b"a", b"c"):
            assert isinstance(await error_of(txn.get(key)), TransactionAborted), key
        await txn.rollback()

    store.run(run(), node)


def test_regions_that_split_under_way(store: Store) -> None:
    node = store.node()
    node.faults = [
        Fault("KvFlush", lambda: store.split(b"b"), 1),
        Fault("KvBufferBatchGet", lambda: store.split(b"c"), 0),
        Fault("KvCommit", lambda: store.split(b"d"), 0),
        Fault("KvResolveLock", lambda: store.split(b"a", b"e"), 0),
    ]

    async def run() -> None:
        async with node.begin(**SMALL) as txn:
            for key in (b"a", b"b", b"c", b"d", b"e"):
                await txn.put(key, b"123")
            assert await txn.get(b"b") == b"123"
        assert await node.read(b"a", b"b", b"c", b"d", b"e") == [b"123"] * 5
        await Background.of(node).drain(node.rt.now() + 10)
        assert store.locks() == 0

    store.run(run(), node)


def test_unsupported_operations_of_pipelined_transactions(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(**SMALL)
        with pytest.raises(InvalidArgument, match="savepoints"):
            txn.savepoint()
        with pytest.raises(InvalidArgument, match="lock"):
            await txn.lock_keys([b"a"])
        with pytest.raises(InvalidArgument, match="empty value"):
            await txn.put(b"a", b"")
        # A scan is allowed before the first flush.
        assert [pair async for pair in txn.scan()] == []
        for key in (b"a", b"b", b"c", b"d"):
            await txn.put(key, b"123")
        with pytest.raises(InvalidArgument, match="scan"):
            await anext(txn.scan())
        await txn.rollback()

    store.run(run(), node)


def test_the_locks_of_a_dropped_transaction_expire(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(**EACH_KEY)
        await txn.put(b"a", b"1")
        with pytest.warns(ResourceWarning, match="neither committed nor rolled back"):
            del txn
        await node.rt.sleep(30)
        async with node.begin() as other:
            await other.put(b"a", b"2")
        assert not node.requests("KvTxnHeartBeat")

    store.run(run(), node)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_flush_that_outlives_its_block_leaves_no_lock(store: Store, is_first: bool) -> None:
    """`asyncio.gather` lets the other calls continue when one of them fails."""
    node = store.node()

    async def run() -> None:
        txn = await node.begin(**EACH_KEY)
        if not is_first:
            await txn.put(b"a", b"1")

        async def leave() -> None:
            await node.rt.sleep(0.01)
            await txn.__aexit__(ValueError, ValueError(), None)
            node.faults = []

        node.faults = [Fault("KvFlush", "drop request")]
        error, _ = await node.rt.gather(error_of(txn.put(b"b", b"1")), leave())
        assert isinstance(error, InvalidArgument)
        await node.rt.sleep(30)
        assert store.locks() == 0
        assert not node.requests("KvTxnHeartBeat")

    store.run(run(), node)


@pytest.mark.parametrize(
    ("sizes", "flushes"), [([4, 4], True), ([4, 3], False), ([8], False), ([63], False), ([64], True)]
)
@simulated
async def test_a_flush_needs_its_keys_and_bytes_or_eight_times_the_bytes(node, sizes, flushes):
    async with node.begin(pipelined=True, flush_keys=2, flush_bytes=8) as txn:
        for number, size in enumerate(sizes):
            await txn.put(b"%d" % number, b"v" * (size - 1))
        assert ("KvFlush" in node.names()) is flushes


@pytest.mark.parametrize(("chosen_ms", "ttl_ms"), [(None, 120_000), (500, 100_500)])
@simulated
async def test_the_primary_is_flushed_first_and_the_ttl_counts_from_a_given_start(node, chosen_ms, ttl_ms):
    start_ts = node.store.now_ts()
    await node.rt.sleep(100)
    async with node.begin(**SMALL, lock_ttl_ms=chosen_ms, start_ts=start_ts) as txn:
        await txn.batch_put(dict.fromkeys([b"d", b"c", b"b", b"a"], b"1"))
    flushes = node.requests("KvFlush")
    assert [[one.key[-1:] for one in flush.mutations] for flush in flushes] == [[b"a"], [b"b", b"c", b"d"]]
    for flush in flushes:
        assert (flush.generation, flush.min_commit_ts) == (1, start_ts + 1)
        assert flush.lock_ttl == pytest.approx(ttl_ms, abs=5)


@simulated
async def test_only_keys_between_the_flushed_ones_are_looked_up_in_the_locks(node):
    lookups = {
        b"a": ["KvGet"],
        b"b": ["KvBufferBatchGet"],
        b"c": ["KvBufferBatchGet", "KvTxnHeartBeat", "KvGet"],
        b"y": ["KvBufferBatchGet"],
        b"y\x00": ["KvGet"],
    }
    async with node.begin(**SMALL) as txn:
        await txn.batch_put(dict.fromkeys([b"k", b"l", b"m", b"n", b"b", b"o", b"p", b"y"], b"1"))
        for key, names in lookups.items():
            node.steps.clear()
            await txn.get(key)
            assert node.names() == names


@simulated
async def test_checks_wait_for_a_write_that_can_be_the_primary(node):
    async with node.begin(**SMALL) as txn:
        await txn.insert(b"a", b"1")
        await flush_portion(txn, {b"a": None})
        assert "KvFlush" not in node.names()
        await flush_portion(txn, {b"b": b"1"})
        assert node.requests("KvFlush")[0].primary_key.endswith(b"b")
    assert await node.read(b"a", b"b") == [None, b"1"]


@pytest.mark.parametrize("failing", ["KvFlush", "KvCommit"])
@simulated
async def test_a_failed_commit_takes_the_flushed_locks_back(node, failing):
    txn = await node.begin(**SMALL)
    await txn.batch_put(dict.fromkeys([b"a", b"b", b"c", b"d", b"e"], b"1"))
    node.faults = [Fault(failing, "fail")]
    assert (await error_of(txn.commit())).outcome is Outcome.NOT_APPLIED
    await node.rt.sleep(1)
    assert [one.commit_version for one in node.requests("KvResolveLock")] == [0]
    assert node.store.locks() == 0


@simulated
async def test_a_flush_does_not_wait_for_a_younger_transaction(node):
    txn = await node.begin(**EACH_KEY)
    async with node.begin(pessimistic=True) as younger:
        await younger.put(b"a", b"2")
        assert isinstance(await error_of(txn.put(b"a", b"1")), WriteConflict)
    await txn.rollback()


@simulated
async def test_a_lost_flush_has_applied_nothing_and_is_named_later(node):
    txn = await node.begin(**EACH_KEY)
    node.faults = [Fault("KvFlush", "drop request")]
    assert (await error_of(txn.put(b"a", b"1"))).outcome is Outcome.NOT_APPLIED
    with pytest.raises(TransactionAborted, match="the answer was lost"):
        await txn.commit()


@pytest.mark.parametrize("fields", [{"error": {"abort": "no"}}, {"pairs": [{"error": {"abort": "no"}}]}])
@simulated
async def test_a_flushed_key_that_cannot_be_read_is_not_missing(node, fields):
    async with node.begin(**EACH_KEY) as txn:
        await txn.put(b"a", b"1")
        node.respond("KvBufferBatchGet", kvrpcpb.BufferBatchGetResponse(**fields))
        assert str(await error_of(txn.get(b"a"))) == "no"


@simulated
async def test_a_flush_names_the_entry_that_is_too_large(node):
    def refuse():
        raise InvalidArgument("raft entry is too large")

    node.faults = [Fault("KvFlush", refuse)]
    with pytest.raises(pytikv.TransactionTooLarge, match="b'a' and its value"):
        async with node.begin(**EACH_KEY) as txn:
            await txn.put(b"a", b"1")
