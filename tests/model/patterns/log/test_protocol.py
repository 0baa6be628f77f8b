"""The order, the window and the costs of a log, in virtual time and with planned faults."""

import contextlib
import math
from types import SimpleNamespace

import pytest

import pytikv
from pytikv import AsyncTransactionClient, CommitUndetermined, DeadlineExceeded, TransactionAborted
from pytikv.client.regions.features import Feature
from pytikv.client.txn.state.appends import WINDOW_MS
from pytikv.codec.tuples import decode
from pytikv.model.patterns import Log
from pytikv.model.patterns.log import numbering, pattern
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.txn_world import Fault, node, simulated

__all__ = ["node"]

EVENTS = Log("events")
WINDOW_S = WINDOW_MS / 1000
LONG_LOCKS = {"lock_ttl_ms": 60_000}


def client_of(node, stall=None):
    """Return a client of `node` that knows only its own timestamps. `stall(name)` is awaited before each request."""
    step, newest = node._step, [0]

    async def noting(name, *arguments):
        if stall is not None:
            await stall(name)
        answer = await step(name, *arguments)
        if name == "timestamp":
            newest[0] = answer
        return answer

    async def low_resolution_timestamp(max_age_s, deadline):
        return newest[0] if max_age_s == math.inf else node.store.now_ts()

    node._step, node.low_resolution_timestamp = noting, low_resolution_timestamp
    db = AsyncTransactionClient(SimpleNamespace(add=lambda client: None), node, is_owner=False)
    db._observe(None)
    return db


def other_client(node):
    """Return a client with its own timestamps and requests, in the process of `node`."""
    other = node.store.node()
    other.rt = node.rt
    return client_of(other)


async def values(db):
    entries = await EVENTS.read(db, limit=100_000)
    assert [entry.number for entry in entries] == list(range(1, len(entries) + 1))
    return [entry.value for entry in entries]


async def append_all(db, *entries, **options):
    async with db.begin(**options) as txn:
        for entry in entries:
            await EVENTS.append(txn, entry)


async def queued_keys(db):
    return [key async for key, _ in db.snapshot().scan_prefix(EVENTS._keys.queues)]


def has_pointer(node):
    return any(b"late" in one.key for request in node.requests("KvPrewrite") for one in request.mutations)


# --- order ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("causal", [False, True])
@pytest.mark.parametrize("options", [{}, {"fair_locking": True}, {"isolation": "SI"}], ids=str)
@simulated
async def test_an_older_pessimistic_transaction_follows_the_one_that_it_overwrites(node, options, causal):
    older, younger = client_of(node), other_client(node)
    txn = await older.begin(pessimistic=True, causal=causal, **options)
    await EVENTS.append(txn, b"overwrites")
    async with younger.begin() as first:
        await first.put(b"row", b"first")
        await EVENTS.append(first, b"is overwritten")
    await txn.put(b"row", b"second")
    await txn.commit()
    assert await values(older) == [b"is overwritten", b"overwrites"]


@simulated
async def test_a_read_committed_transaction_follows_the_one_that_it_has_seen(node):
    older, younger = client_of(node), other_client(node)
    async with older.begin(isolation="RC") as txn:
        await EVENTS.append(txn, b"sees")
        async with younger.begin() as first:
            await first.put(b"row", b"first")
            await EVENTS.append(first, b"is seen")
        assert await txn.get(b"row") == b"first"
    assert await values(older) == [b"is seen", b"sees"]


@simulated
async def test_retries_with_locks_keep_the_order_of_their_row(node, monkeypatch):
    monkeypatch.setattr("pytikv.client.txn.retries.plan.LOCK_AFTER_S", 0)

    async def event(txn):
        version = b"%d" % (int(await txn.get(b"row") or 0) + 1)
        await txn.put(b"row", version)
        await EVENTS.append(txn, version)

    async def write(db):
        for _ in range(5):
            await db.run(event)

    clients = [other_client(node) for _ in range(8)]
    await node.rt.gather(*map(write, clients))
    assert any(request.for_update_ts for db in clients for request in db._backend.requests("KvPrewrite"))
    assert await values(client_of(node)) == [b"%d" % version for version in range(1, 41)]


@pytest.mark.parametrize("size", [1, 100_000], ids=["in the window", "by a pointer"])
@simulated
async def test_a_later_commit_with_an_older_stamp_does_not_divide_a_transaction(node, size, monkeypatch):
    monkeypatch.setattr(numbering, "BATCH_ENTRIES", 2)
    db, entries = client_of(node), [bytes([number]) * size for number in range(5)]
    older = await other_client(node).begin()
    await EVENTS.append(older, b"older")
    await append_all(db, *entries)
    assert len(await EVENTS.read(db, limit=1)) == 1
    await older.commit()
    assert await values(db) == [*entries, b"older"]


@simulated
async def test_pointers_and_windows_are_merged_by_their_stamps(node, monkeypatch):
    monkeypatch.setattr(numbering, "_BATCH_POINTERS", 1)
    db, expected = client_of(node), []
    for number, is_slow in enumerate([True, False, True, True, True, False, False, True]):
        async with db.begin() as txn:
            await EVENTS.append(txn, b"%d" % number)
            await node.rt.sleep(2 if is_slow else 0)
        expected.append(b"%d" % number)
    assert await values(db) == expected
    assert await queued_keys(db) == []


# --- writers ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("pause_s", [0, 60], ids=["quick", "slow"])
@pytest.mark.parametrize("has_border", [False, True], ids=["1PC", "async commit"])
@pytest.mark.parametrize("options", [{}, {"causal": True}, {"pessimistic": True}, {"isolation": "SI"}], ids=str)
@simulated
async def test_an_entry_adds_no_round_trip(node, options, has_border, pause_s):
    node.store.split(*[b"r"] * has_border)
    node.known = list(node.store.places)
    db = client_of(node)

    async def seconds_of(write):
        async with db.begin(**options) as txn:
            await txn.put(b"row", await txn.get(b"row") or b"1")
            await node.rt.sleep(pause_s)
            began = node.rt.now()
            await write(txn)
        took = node.rt.now() - began
        await node.rt.sleep(0.1)
        return round(took, 6)

    assert await seconds_of(lambda txn: EVENTS.append(txn, b"entry")) == await seconds_of(lambda txn: txn.get(b"row"))
    prewrite = node.requests("KvPrewrite")[0]
    assert (prewrite.use_async_commit, prewrite.try_one_pc) == (True, not has_border)
    assert has_pointer(node) == bool(pause_s)
    assert await values(db) == [b"entry"]


@simulated
async def test_writers_do_not_conflict_with_each_other_or_with_readers(node):
    db = client_of(node)
    txns = [await db.begin(pessimistic=number % 2 == 1) for number in range(20)]
    for number, txn in enumerate(txns):
        await EVENTS.append(txn, b"%d" % number)
    for some in (txns[10:], txns[:10]):
        await node.rt.gather(EVENTS.last(db), *(txn.commit() for txn in some))
    assert sorted(map(int, await values(db))) == list(range(20))
    assert "KvPessimisticLock" not in node.names()


@pytest.mark.parametrize("stalled", ["KvPrewrite", "KvCommit"])
@pytest.mark.parametrize(
    "options",
    [{}, {"isolation": "SI"}, {"isolation": "RC"}, {"causal": True}, {"pessimistic": True}],
    ids=str,
)
@simulated
async def test_a_writer_that_misses_its_window_commits_all_the_same(node, options, stalled):
    other, stalls = other_client(node), [stalled]

    async def pause(name):
        if name in stalls:
            stalls.clear()
            await node.rt.sleep(2 * WINDOW_S)
            # The reader moves its floor past the stamp of the paused writer.
            await EVENTS.append(other, b"meanwhile")
            if stalled == "KvPrewrite" or options.get("isolation"):
                assert await values(other) == [b"meanwhile"]

    two_phases = {"async_commit": False, "one_pc": False} if stalled == "KvCommit" else {}
    async with client_of(node, pause).begin(**LONG_LOCKS, **two_phases, **options) as txn:
        await txn.put(b"row", b"written")
        await EVENTS.append(txn, b"paused")
    assert sorted(await values(other)) == [b"meanwhile", b"paused"]
    assert await queued_keys(other) == []
    assert has_pointer(node) == (stalled == "KvPrewrite" or "isolation" in options)


@pytest.mark.parametrize("row", [b"\x01before the log", b"row"])
@pytest.mark.parametrize("pause_s", [0, 2], ids=["in the window", "by a pointer"])
@pytest.mark.parametrize("options", [{}, {"isolation": "SI"}, {"async_commit": False}], ids=str)
@simulated
async def test_a_reader_does_not_roll_back_a_writer_that_waits_for_another_region(node, options, pause_s, row):
    node.store.split(b"\x02", b"r")
    node.known = list(node.store.places)
    db, reader, send = client_of(node), other_client(node), node.send

    async def send_slowly(rpc, region, request, *arguments):
        if rpc.name == "KvPrewrite" and request.mutations[0].key.endswith(row):
            await node.rt.sleep(2 * WINDOW_S)
        return await send(rpc, region, request, *arguments)

    async def write():
        async with db.begin(**options) as txn:
            await txn.put(row, b"written")
            await EVENTS.append(txn, b"waited")
            await node.rt.sleep(pause_s)

    node.send = send_slowly
    await node.rt.gather(write(), anext(EVENTS.follow(reader)))
    assert await values(reader) == [b"waited"]


@simulated
async def test_a_writer_that_waits_long_for_the_lock_of_a_commit_lets_the_readers_go_on(node):
    node.store.split(b"r")
    node.known = list(node.store.places)
    holder, reader = other_client(node), other_client(node)

    async def hold():
        async def pause(name):
            if name == "KvBatchRollback":
                await node.rt.sleep(2 * WINDOW_S)

        with pytest.raises(TransactionAborted):
            async with client_of(holder._backend, pause).begin(commit_ts_check=lambda _: False, **LONG_LOCKS) as txn:
                await txn.put(b"row", b"never")

    async def write():
        await node.rt.sleep(0.1)
        async with client_of(node).begin() as txn:
            await txn.put(b"row", b"written")
            await EVENTS.append(txn, b"waited")

    async def read():
        await node.rt.sleep(0.2)
        with pytikv.deadline(1.5 * WINDOW_S):
            assert await values(reader) == []

    await node.rt.gather(hold(), write(), read())
    assert await values(reader) == [b"waited"]


@simulated
async def test_a_commit_that_fails_after_it_has_left_its_window_leaves_nothing(node):
    async def pause(name):
        if name == "KvPrewrite" and not node.requests(name):
            await node.rt.sleep(2 * WINDOW_S)

    db, checks = client_of(node, pause), iter([True, False])
    with pytest.raises(TransactionAborted, match="commit_ts_check"):
        await append_all(db, b"never", commit_ts_check=lambda _: next(checks))
    await node.rt.sleep(0.1)
    assert has_pointer(node)
    assert node.store.locks() == 0
    assert await values(db) == []


@simulated
async def test_a_commit_that_withdraws_gets_a_new_stamp(node):
    node.store.split(b"r")
    node.known = list(node.store.places)
    db, holder = client_of(node), await other_client(node).begin(pessimistic=True)
    await holder.lock_keys([b"row"])

    async def give_up():
        await node.rt.sleep(2 * WINDOW_S)
        await holder.rollback()

    txn = await db.begin()
    await txn.put(b"row", b"written")
    await EVENTS.append(txn, b"entry")
    await node.rt.gather(txn.commit(), give_up())
    assert txn.id != txn.start_ts
    assert await values(db) == [b"entry"]


@simulated
async def test_a_pessimistic_transaction_appends_on_a_store_that_cannot_check_unlocked_keys(node):
    node.supports = lambda feature: feature is not Feature.CONSTRAINT_CHECK
    db = client_of(node)
    async with db.begin(pessimistic=True) as txn:
        await txn.put(b"row", b"written")
        await EVENTS.append(txn, b"entry")
    assert kvrpcpb.PrewriteRequest.DO_CONSTRAINT_CHECK not in node.requests("KvPrewrite")[0].pessimistic_actions
    assert await values(db) == [b"entry"]


@pytest.mark.parametrize("pessimistic", [False, True])
@simulated
async def test_a_late_duplicate_of_a_commit_does_not_append_again(node, pessimistic):
    node.faults.append(Fault("KvPrewrite", 1.0, nth=0))
    await append_all(client_of(node), b"once", pessimistic=pessimistic)
    reader = other_client(node)
    assert await values(reader) == [b"once"]
    await node.rt.sleep(2)
    assert await values(reader) == [b"once"]


# --- readers ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("death", ["die before", "die after"])
@pytest.mark.parametrize(("name", "nth"), [("KvPrewrite", 0), ("KvPrewrite", 1), ("KvCommit", 0), ("KvCommit", 1)])
@pytest.mark.parametrize("count", [3, 150], ids=["async commit", "2PC"])
@simulated
async def test_a_reader_may_be_killed_in_its_commit(node, count, name, nth, death):
    node.store.split(EVENTS._keys.queues)
    db, doomed, entries = client_of(node), node.store.node(), [b"%d" % number for number in range(count)]
    await append_all(db, *entries)
    doomed.faults.append(Fault(name, death, nth=nth))
    doomed.rt.spawn(EVENTS.read(client_of(doomed)), name="reader")
    await node.rt.sleep(0.1)
    assert len(doomed.requests(name)) > nth
    await EVENTS.append(db, b"later")
    assert await values(db) == [*entries, b"later"]


@simulated
async def test_a_reader_that_loses_still_returns_all_earlier_commits(node):
    db, rival, stalls = other_client(node), other_client(node), ["KvPrewrite"]
    await EVENTS.append(db, b"first")
    # The rival's snapshot has only the first entry, and its commit comes just before that of the reader.
    txn = await rival.begin(isolation="SI")
    await numbering.Numbering(rival._backend, EVENTS._keys, "events", 9)._number_batch(txn)
    await EVENTS.append(db, b"second")

    async def overtake(name):
        if name in stalls:
            stalls.clear()
            await txn.commit()

    assert await values(client_of(node, overtake)) == [b"first", b"second"]
    assert len(node.requests("KvPrewrite")) == 2


@pytest.mark.parametrize("is_applied", [False, True])
@simulated
async def test_a_reader_goes_on_after_an_undetermined_commit(node, is_applied, monkeypatch):
    db, commit = client_of(node), pytikv.AsyncTransaction.commit
    await append_all(db, b"a", b"b")

    async def lose(txn):
        monkeypatch.undo()
        await (commit(txn) if is_applied else txn.rollback())
        raise CommitUndetermined("the response was lost")

    monkeypatch.setattr(pytikv.AsyncTransaction, "commit", lose)
    assert await values(db) == [b"a", b"b"]


@simulated
async def test_an_idle_follower_polls_ten_times_a_second_and_writes_once(node):
    db = client_of(node)
    await EVENTS.append(db, b"only")
    entries = EVENTS.follow(db)
    await anext(entries)
    node.steps.clear()
    began = node.rt.now()
    # The wait is longer than the client's timeout.
    with pytest.raises(DeadlineExceeded), pytikv.deadline(15):
        await anext(entries)
    assert node.rt.now() - began == pytest.approx(15, abs=0.01)
    assert 100 < node.names().count("timestamp") <= 150
    assert len(node.requests("KvPrewrite")) == 1


@simulated
async def test_a_follower_that_has_caught_up_pauses_after_a_slow_poll_too(node):
    began_at, writer = [], other_client(node)

    async def slowly(name):
        began_at.append(node.rt.now())
        await node.rt.sleep(0.1)

    entries = EVENTS.follow(client_of(node, slowly))
    await append_all(writer, b"first")
    await anext(entries)
    ended_at = node.rt.now()
    began_at.clear()
    await append_all(writer, b"second")
    assert await anext(entries) == (2, b"second")
    assert began_at[0] - ended_at == pytest.approx(pattern._BUSY_POLL_S)


@simulated
async def test_followers_get_entries_within_a_tenth_of_a_second(node):
    async def write(db):
        for _ in range(40):
            await EVENTS.append(db, b"%f" % node.rt.now())
            await node.rt.sleep(0.01)

    async def follow(db):
        seen = []
        async with contextlib.aclosing(EVENTS.follow(db)) as entries:
            async for entry in entries:
                assert node.rt.now() - float(entry.value) < 0.15
                seen.append((entry, node.rt.now() - float(entry.value)))
                if entry.number == 160:
                    return [entry for entry, _ in seen], sorted(delay for _, delay in seen)[80]

    calls = [call(other_client(node)) for call in [follow] * 2 + [write] * 4]
    (first, delay), (second, _), *_ = await node.rt.gather(*calls)
    assert first == second
    assert delay < 0.08


@simulated
async def test_a_read_scans_only_the_last_window_however_old_the_log_is(node):
    db, costs = client_of(node), []
    for _ in range(5):
        for _ in range(10):
            await EVENTS.append(db, b"entry")
        last = await EVENTS.last(db)
        await EVENTS.trim(db, before=last)
        await node.rt.sleep(WINDOW_S)
        await EVENTS.last(db)
        ended_ts = node.store.now_ts() - ((WINDOW_MS + 100) << 18)
        await EVENTS.append(db, b"new")
        node.steps.clear()
        assert await EVENTS.read(db, after=last) == [(last + 1, b"new")]
        costs.append(len(node.steps))
        starts = [node.codec.decode_key(request.start_key) for request in node.requests("KvScan")]
        assert decode(starts[-1], len(EVENTS._keys.queues))[1] > ended_ts
        assert await EVENTS.read(db, after=last, limit=1) == [(last + 1, b"new")]
        assert node.codec.decode_key(node.requests("KvScan")[-1].start_key) == EVENTS._keys.entry(last + 1)
    assert len(set(costs)) == 1


@pytest.mark.parametrize(("limit", "most"), [("BATCH_ENTRIES", 10), ("BATCH_BYTES", 1000)])
@simulated
async def test_a_follower_holds_one_batch_of_a_backlog(node, limit, most, monkeypatch):
    for module in (numbering, pattern):
        monkeypatch.setattr(module, limit, most)
        monkeypatch.setattr(module, "FIRST_PAGE", 2)
    db = client_of(node)
    for _ in range(3):
        await append_all(db, *[b"x" * 100] * 50)
    node.steps.clear()
    follower = pattern._Follower(node, EVENTS._keys, "events", 0)
    sizes = []
    while sum(sizes) < 150:
        sizes.append(len(await follower.next_page()))
    assert max(sizes) < 20
    assert max(request.limit for request in node.requests("KvScan") if b"events" in request.start_key) <= 32
    assert max(len(request.mutations) for request in node.requests("KvPrewrite")) == 21


@simulated
async def test_a_reader_takes_one_timestamp_and_does_not_scan_the_entries_that_it_has_numbered(node):
    db = client_of(node)
    await append_all(db, b"a", b"b")
    assert await EVENTS.last(db) == 2
    await append_all(db, b"c", b"d", b"e")

    async def read(after, limit):
        node.steps.clear()
        found = [entry.value for entry in await EVENTS.read(db, after=after, limit=limit)]
        starts = [node.codec.decode_key(request.start_key) for request in node.requests("KvScan")]
        return found, node.names().count("timestamp"), sum(key.startswith(EVENTS._keys.entries) for key in starts)

    assert await read(after=3, limit=1) == ([b"d"], 1, 0)
    await append_all(db, b"f", b"g")
    assert await read(after=3, limit=3) == ([b"d", b"e", b"f"], 1, 1)
    assert await read(after=5, limit=2) == ([b"f", b"g"], 1, 1)
