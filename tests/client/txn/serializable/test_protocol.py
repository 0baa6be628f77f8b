"""The check among other clients and faults, request by request in virtual time."""

import pytest

from pytikv import CommitUndetermined, Outcome, ReadConflict, TikvError, WriteConflict
from pytikv.client.txn.serializable import decisions
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp
from tests.client.txn.serializable.transactions import put
from tests.support.txn_world import LATENCY_S, Fault

BOTH = pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])


async def reads_and_writes(node, read, write, **options):
    """Return an open serializable transaction that has read one key and written another."""
    txn = await node.begin(isolation="serializable", **options)
    await txn.get(read)
    await txn.put(write, b"own")
    return txn


async def outcome_of(commit):
    try:
        await commit
    except TikvError as error:
        return error
    return None


@BOTH
def test_the_check_stands_between_the_commit_timestamp_and_the_commit(store, node, pessimistic):
    async def run():
        txn = await reads_and_writes(node, b"a", b"b", pessimistic=pessimistic, causal=True)
        node.steps.clear()
        await txn.commit()
        assert node.names() == ["KvPrewrite", "timestamp", "KvGet", "KvCommit"]
        [prewrite], [get] = node.requests("KvPrewrite"), node.requests("KvGet")
        assert (prewrite.min_commit_ts, prewrite.try_one_pc, prewrite.use_async_commit) == (0, False, False)
        assert (get.version, list(get.context.resolved_locks)) == (txn.commit_ts, [txn.start_ts])

    store.run(run(), node)


@BOTH
def test_readers_wait_for_the_check_and_do_not_push_it(store, node, pessimistic):
    reader = store.node()

    async def run():
        txn = await reads_and_writes(node, b"a", b"b", pessimistic=pessimistic)
        node.faults.append(Fault("KvGet", "drop request", when=lambda _: not reader.requests("KvCheckTxnStatus")))
        commit = node.rt.spawn(txn.commit(), name="commit")
        await node.rt.sleep(3 * LATENCY_S)
        assert await reader.read(b"b") == [b"own"]
        commit.result()
        assert reader.requests("KvCheckTxnStatus")
        assert {request.commit_version for request in node.requests("KvCommit")} == {txn.commit_ts}

    store.run(run(), node)


@pytest.mark.parametrize("changes", [False, True])
def test_a_new_commit_timestamp_gets_a_new_check(store, node, changes):
    other = store.node()

    async def run():
        txn = await reads_and_writes(node, b"a", b"b")
        soon = store.now_ts() + Timestamp.compose(200)
        expired = kvrpcpb.CommitTsExpired(attempted_commit_ts=txn.start_ts, min_commit_ts=soon)
        node.respond("KvCommit", kvrpcpb.CommitResponse(error=kvrpcpb.KeyError(commit_ts_expired=expired)))
        commit = node.rt.spawn(outcome_of(txn.commit()), name="commit")
        await node.rt.sleep(0.05)
        assert node.requests("KvCommit")
        if changes:
            await other.do(put(other, {b"a": b"new"}))
        await node.rt.sleep(2)
        assert isinstance(commit.result(), ReadConflict) == changes
        assert await other.read(b"b") == [None if changes else b"own"]

    store.run(run(), node)
    assert store.locks() == 0


@pytest.mark.parametrize("older_first", [True, False])
def test_of_two_checks_that_meet_the_older_one_commits_at_once(store, older_first):
    nodes = store.node(), store.node()

    async def run():
        older = await nodes[0].do(reads_and_writes(nodes[0], b"a", b"b"))
        younger = await nodes[1].do(reads_and_writes(nodes[1], b"b", b"a"))
        commits = [nodes[0].do(outcome_of(older.commit())), nodes[1].do(outcome_of(younger.commit()))]
        began = store.driver.now()
        await store.driver.gather(*(commits if older_first else commits[::-1]))
        assert (older.outcome, younger.outcome) == (Outcome.APPLIED, Outcome.NOT_APPLIED)
        assert store.driver.now() - began < 0.05

    store.run(run(), store.node())


def test_a_check_and_a_prewrite_that_wait_for_each_other_end_long_before_the_locks_expire(store):
    checker, writer = store.node(), store.node()
    store.split(b"b")

    async def run():
        txn = await checker.do(reads_and_writes(checker, b"a", b"b"))
        other = await writer.do(writer.begin()._begin())
        await writer.do(other.batch_put({b"a": b"new", b"b": b"new"}))
        # The writer locks `a` and then waits for `b`, before the checker has its commit timestamp.
        checker.faults.append(Fault("timestamp", "drop request", nth=1))

        async def write():
            await writer.rt.sleep(LATENCY_S)
            await other.commit()

        began = store.driver.now()
        error, _ = await store.driver.gather(checker.do(outcome_of(txn.commit())), writer.do(write()))
        assert isinstance(error, ReadConflict)
        assert (error.key, error.conflict_start_ts) == (b"a", other.start_ts)
        assert store.driver.now() - began < 2.5

    store.run(run(), store.node())


@pytest.mark.parametrize(
    ("options", "fault", "is_conflict"),
    [
        ({"async_commit": False}, Fault("KvPrewrite", "die after"), False),
        ({"async_commit": False}, Fault("KvCommit", "die after", nth=0), True),
        ({}, Fault("KvCommit", "die before"), True),
    ],
    ids=["not committed and pushed", "committed at its primary", "async commit"],
)
def test_the_locks_of_a_dead_writer_count_as_what_it_has_committed(store, node, options, fault, is_conflict):
    writer = store.node()
    writer.faults.append(fault)
    if fault.name == "KvCommit":
        store.split(b"1")

    async def run():
        txn = await reads_and_writes(node, b"a", b"b")
        writer.rt.spawn(put(writer, {b"0": b"new", b"a": b"new"}, one_pc=False, **options), name="writer")
        await node.rt.sleep(0.1)
        assert store.locks()
        assert isinstance(await outcome_of(txn.commit()), ReadConflict) == is_conflict
        assert await node.read(b"a", b"b") == ([b"new", None] if is_conflict else [None, b"own"])

    store.run(run(), node)


def test_a_client_that_dies_in_its_check_has_written_nothing(store):
    dying, reader = store.node(), store.node()
    dying.faults.append(Fault("KvGet", "die after", nth=1))

    async def commit():
        await (await reads_and_writes(dying, b"a", b"b")).commit()

    async def run():
        dying.rt.spawn(commit(), name="commit")
        await reader.rt.sleep(0.1)
        assert store.locks() == 1
        assert await reader.read(b"b") == [None]

    store.run(run(), reader)


@pytest.mark.parametrize(
    ("request_name", "outcome"), [("KvGet", Outcome.NOT_APPLIED), ("KvCommit", Outcome.UNDETERMINED)]
)
def test_only_a_lost_commit_leaves_the_outcome_open(store, node, request_name, outcome):
    async def run():
        txn = await reads_and_writes(node, b"a", b"b")
        node.faults.append(Fault(request_name, "drop answer"))
        began = node.rt.now()
        error = await outcome_of(txn.commit())
        assert (error.outcome, txn.outcome) == (outcome, outcome)
        assert isinstance(error, CommitUndetermined) == (outcome is Outcome.UNDETERMINED)
        assert node.rt.now() - began <= node.config.timeout + 0.1
        node.faults.clear()
        assert await node.read(b"b") == [b"own" if outcome is Outcome.UNDETERMINED else None]

    store.run(run(), node)


def test_a_key_that_was_inserted_and_deleted_must_be_missing_at_the_commit(store, node):
    other = store.node()

    async def run():
        txn = await node.begin(isolation="serializable")
        await txn.insert(b"a", b"own")
        await txn.delete(b"a")
        await txn.put(b"b", b"own")
        node.faults.append(Fault("timestamp", "drop request", nth=1))
        commit = node.rt.spawn(outcome_of(txn.commit()), name="commit")
        await node.rt.sleep(2 * LATENCY_S)
        await other.do(put(other, {b"a": b"new"}))
        await node.rt.sleep(2)
        assert isinstance(commit.result(), ReadConflict)

    store.run(run(), node)


def test_a_commit_lies_above_the_version_that_its_lock_has_met(store, node):
    async def run():
        txn = await reads_and_writes(node, b"a", b"b", pessimistic=True)
        # A store may have computed the last commit's timestamp, ahead of PD.
        ahead = txn._writes.locks.for_update_ts = store.now_ts() + Timestamp.compose(5)
        await txn.commit()
        assert txn.commit_ts > ahead

    store.run(run(), node)


def test_the_locks_outlive_a_long_check(store, monkeypatch):
    monkeypatch.setattr(decisions, "READ_BATCH_BYTES", 1)
    node, reader = store.node(timeout=100), store.node(timeout=100)

    async def run():
        txn = await reads_and_writes(node, b"a", b"b")
        await txn.get(b"c")
        node.faults.append(Fault("KvGet", "drop request", when=lambda _: node.rt.now() < 30))
        commit = node.rt.spawn(outcome_of(txn.commit()), name="commit")
        await node.rt.sleep(0.1)
        assert await reader.read(b"b") == [b"own"]
        assert commit.result() is None

    store.run(run(), node)


@pytest.mark.parametrize("request_name", ["KvScan", "KvBatchGet"])
def test_the_locks_outlive_a_check_of_many_reads_that_found_nothing(store, request_name):
    node, reader = store.node(timeout=100), store.node(timeout=100)

    async def run():
        txn = await reads_and_writes(node, b"a", b"b")
        if request_name == "KvScan":
            for number in range(40):
                assert not [pair async for pair in txn.scan_prefix(b"k%02d/" % number)]
        else:
            await txn.batch_get([b"k%d" % number for number in range(1100)])
        until = node.rt.now() + 8
        node.faults.append(Fault(request_name, "drop request", when=lambda _: node.rt.now() < until))
        commit = node.rt.spawn(outcome_of(txn.commit()), name="commit")
        await node.rt.sleep(0.1)
        assert await reader.read(b"b") == [b"own"]
        assert commit.result() is None

    store.run(run(), node)


def test_a_read_of_a_written_key_is_an_ordinary_write_conflict(store, node):
    async def run():
        txn = await reads_and_writes(node, b"a", b"a")
        await put(node, {b"a": b"new"})
        assert type(await outcome_of(txn.commit())) is WriteConflict

    store.run(run(), node)
