"""Concurrent gets and raw puts share a batch request, and no caller can tell."""

import itertools

import pytest

import pytikv
from pytikv import AsyncRawClient, DeadlineExceeded, InvalidArgument, KeyLocked, Outcome, TikvError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.crowds import TRIP_S, in_simulation
from tests.support.recording_sink import recorder
from tests.support.tapped_streams import sim, tap

__all__ = ["recorder", "sim", "tap"]

KEYS = [b"key %d" % number for number in range(8)]


async def raw(sim, tap, **options):
    kv = await AsyncRawClient._open(sim.rt, "tikv://server:2379", {"api_version": 2, **options})
    sim._clients.append(kv)
    await kv.get(b"warm-up")
    tap.names()
    return kv


async def result_of(call):
    try:
        return await call
    except TikvError as error:
        return error


async def results_of(sim, calls):
    return await sim.rt.gather(*map(result_of, calls))


async def within(block, call):
    with block:
        return await call


@in_simulation
async def test_puts_and_gets_take_one_request_each(sim, tap):
    kv = await raw(sim, tap)
    pairs = {**{key: key * 40 for key in KEYS}, b"empty": b""}
    await sim.rt.gather(*(kv.put(key, value) for key, value in pairs.items()))
    asked = [*pairs, b"missing", KEYS[0]]
    assert await sim.rt.gather(*map(kv.get, asked)) == [pairs.get(key) for key in asked]
    assert tap.names() == {"RawBatchPut": 1, "RawBatchGet": 1}


@in_simulation
async def test_a_pair_among_many_other_requests_is_not_joined(sim, tap):
    kv = await raw(sim, tap)
    others = [kv.with_options(request_source=f"source {number}").get(b"a") for number in range(22)]
    await sim.rt.gather(kv.get(b"a"), kv.get(b"b"), *others)
    assert tap.names() == {"RawGet": 24}


@in_simulation
async def test_puts_keep_their_options(sim, tap):
    kv = await raw(sim, tap)
    quick = kv.with_options(atomic=False)
    calls = [kv.put(key, b"1", ttl=100) for key in KEYS[:2]] + [kv.put(key, b"1") for key in KEYS[2:5]]
    await sim.rt.gather(*calls, *(quick.put(key, b"1") for key in KEYS[5:]))
    batches = {(len(one.pairs), one.for_cas, *one.ttls) for one in tap.requests("RawBatchPut")}
    assert batches == {(2, True, 100, 100), (3, True), (3, False)}
    assert [0 < await kv.get_ttl(key) <= 100 for key in KEYS[:2]] == [True, True]


@in_simulation
async def test_a_second_put_of_a_key_and_a_large_put_go_alone(sim, tap):
    kv = await raw(sim, tap)
    await sim.rt.gather(kv.put(b"a", b"1"), kv.put(b"a", b"2"), kv.put(b"b", b"3"), kv.put(b"c", bytes(5000)))
    assert tap.names() == {"RawBatchPut": 1, "RawPut": 2}


@pytest.mark.parametrize(
    "calls", list(itertools.permutations(["put 1", "put 2", "put other", "delete"])), ids=", ".join
)
@in_simulation
async def test_the_writes_of_a_key_keep_their_order(sim, tap, calls):
    kv = await raw(sim, tap)
    writes = {"put 1": (b"k", b"1"), "put 2": (b"k", b"2"), "put other": (b"other", b"3"), "delete": (b"k", None)}
    pairs = [writes[name] for name in calls]
    await sim.rt.gather(*(kv.delete(key) if value is None else kv.put(key, value) for key, value in pairs))
    assert await kv.get(b"k") == dict(pairs)[b"k"]


@in_simulation
async def test_deadlines_traces_and_records_do_not_prevent_sharing(sim, tap, recorder):
    kv = await raw(sim, tap)
    recorder.clear()
    blocks = [pytikv.deadline(1), pytikv.deadline(3), pytikv.context(trace_id="1" * 32), pytikv.context(tenant_id="t")]
    await sim.rt.gather(*(within(block, kv.get(key)) for block, key in zip(blocks, KEYS, strict=False)))
    [batch] = tap.requests("RawBatchGet")
    assert (len(batch.keys), batch.context.max_execution_duration_ms) == (4, 5000)
    assert recorder.methods() == ["raw_get"] * 4


@in_simulation
async def test_only_equal_contexts_share(sim, tap):
    kv = await raw(sim, tap)
    low = [within(pytikv.context(priority="low"), kv.get(key)) for key in KEYS[:2]]
    other = [kv.with_options(request_source="report").get(key) for key in KEYS[2:5]]
    await sim.rt.gather(*low, *other, kv.get(KEYS[5]))
    batches = {(len(one.keys), one.context.priority, one.context.request_source) for one in tap.requests("RawBatchGet")}
    assert batches == {(2, kvrpcpb.Low, "external_pytikv"), (3, kvrpcpb.Normal, "report")}


async def passing(rpc, proceed):
    return await proceed(rpc)


@pytest.mark.parametrize("options", [{"share_requests": False}, {"interceptors": passing}], ids=["off", "interceptor"])
@in_simulation
async def test_nothing_is_shared(sim, tap, options):
    kv, db = await raw(sim, tap, **options), await sim.connect(**options)
    tap.names()
    for client in (kv, db):
        await sim.rt.gather(*(client.put(key, b"1") for key in KEYS))
        await sim.rt.gather(*map(client.get, KEYS))
    assert tap.names() == dict.fromkeys(["RawPut", "RawGet", "KvPrewrite", "KvGet"], len(KEYS))


@in_simulation
async def test_only_the_put_that_is_refused_gets_the_error(sim, tap):
    kv = await raw(sim, tap, atomic=False, max_key_size=1 << 20)
    tap.faults["RawBatchPut"] = lambda _: kvrpcpb.RawBatchPutResponse(error="KeyTooLarge").SerializeToString()
    tap.faults["RawPut"] = lambda _: kvrpcpb.RawPutResponse(error="KeyTooLarge").SerializeToString()
    results = await results_of(sim, [kv.put(key, b"1") for key in KEYS[:3]])
    assert sorted(type(result).__name__ for result in results) == [InvalidArgument.__name__, "NoneType", "NoneType"]
    assert tap.names() == {"RawBatchPut": 1, "RawPut": 3}


UNKNOWN = {
    "lost": None,
    "unreadable": b"\xff\xff",
    "text": kvrpcpb.RawBatchPutResponse(error="undetermined write result").SerializeToString(),
    "region error": kvrpcpb.RawBatchPutResponse(
        region_error=errorpb.Error(undetermined_result=errorpb.UndeterminedResult())
    ).SerializeToString(),
}


@pytest.mark.parametrize("response", UNKNOWN)
@in_simulation
async def test_puts_that_may_be_applied_are_not_sent_again(sim, tap, response):
    kv = await raw(sim, tap)
    tap.faults["RawBatchPut"] = lambda _: UNKNOWN[response]
    errors = await results_of(sim, [kv.put(key, b"1") for key in KEYS])
    assert [error.outcome for error in errors] == [Outcome.UNDETERMINED] * len(KEYS)
    assert len(set(map(id, errors))) == len(KEYS)
    assert tap.names() == {"RawBatchPut": 1}


@in_simulation
async def test_after_a_split_each_call_goes_on_alone(sim, tap):
    kv, other = await raw(sim, tap), await raw(sim, tap)
    await other.split([KEYS[4]])
    await sim.rt.gather(*(kv.put(key, key) for key in KEYS))
    assert tap.names() == {"RawBatchPut": 1, "RawPut": len(KEYS)}
    assert await sim.rt.gather(*map(kv.get, KEYS)) == KEYS
    assert tap.names() == {"RawBatchGet": 2}


@in_simulation
async def test_each_member_keeps_its_deadline(sim, tap):
    kv = await raw(sim, tap)
    await kv.put(b"b", b"1")
    tap.faults["RawBatchGet"] = 1.0

    async def hurried():
        began = sim.rt.now()
        with pytest.raises(DeadlineExceeded), pytikv.deadline(0.1):
            await kv.get(b"a")
        return round(sim.rt.now() - began, 2)

    assert await sim.rt.gather(hurried(), kv.get(b"b")) == [0.1, b"1"]


@in_simulation
async def test_close_does_not_wait_for_a_batch_whose_callers_have_gone(sim, tap):
    kv = await raw(sim, tap)
    tap.faults["RawBatchGet"] = lambda _: None
    with pytest.raises(TimeoutError):
        await sim.rt.with_deadline(sim.rt.gather(*map(kv.get, KEYS)), sim.rt.now() + 0.1)
    assert await sim.seconds_of(kv.close()) < 0.1


@in_simulation
async def test_an_error_without_a_key_is_found_by_asking_alone(sim, tap):
    kv = await raw(sim, tap)
    await kv.put(b"a", b"1")
    broken = kvrpcpb.RawBatchGetResponse(pairs=[kvrpcpb.KvPair(error=kvrpcpb.KeyError(abort="bad block"))])
    tap.faults["RawBatchGet"] = lambda _: broken.SerializeToString()
    assert await sim.rt.gather(kv.get(b"a"), kv.get(b"b")) == [b"1", None]


# --- one-line reads ---------------------------------------------------------------------------------------------------


async def busy(sim, tap):
    """Return a client whose next calls get their timestamps in one response."""
    db = await sim.connect()
    await sim.rt.gather(*(db.put(key, key) for key in KEYS), db.put(b"empty", b""))
    tap.names()
    return db


@in_simulation
async def test_one_line_reads_share_a_request(sim, tap):
    db = await busy(sim, tap)
    assert await sim.rt.gather(*map(db.get, [*KEYS, b"empty", b"missing"])) == [*KEYS, b"", None]
    assert tap.names() == {"KvBatchGet": 1}


@in_simulation
async def test_each_member_has_the_time_of_the_store(sim, tap, recorder):
    db = await busy(sim, tap)
    details = kvrpcpb.ExecDetailsV2(time_detail_v2=kvrpcpb.TimeDetailV2(total_rpc_wall_time_ns=500_000))
    tap.faults["KvBatchGet"] = lambda data: data + kvrpcpb.BatchGetResponse(exec_details_v2=details).SerializeToString()
    recorder.clear()
    assert await sim.rt.gather(*map(db.get, [KEYS[0], b"empty", b"missing"])) == [KEYS[0], b"", None]
    responses = [kvrpcpb.GetResponse.FromString(step.detail[1]) for _, step in recorder.steps if step.name == "KvGet"]
    assert [one.exec_details_v2.time_detail_v2.total_rpc_wall_time_ns for one in responses] == [500_000] * 3


@in_simulation
async def test_snapshots_and_transactions_keep_their_own_timestamps(sim, tap):
    db = await busy(sim, tap)
    snapshots = [db.snapshot() for _ in KEYS]
    await sim.rt.gather(*(snapshot.get(key) for snapshot, key in zip(snapshots, KEYS, strict=True)))
    assert len({snapshot.ts for snapshot in snapshots}) == len(KEYS)


@in_simulation
async def test_a_locked_key_delays_only_its_own_caller(sim, tap):
    db, other = await busy(sim, tap), await sim.connect()

    async def blocking_readers():
        # The locks of a serializable commit make readers wait.
        async with other.begin() as txn:
            await txn.get(b"unrelated")
            await txn.put(KEYS[0], b"new")

    tap.faults["KvCommit"] = 2.0
    sim.rt.spawn(blocking_readers(), name="writer")
    await sim.rt.sleep(20 * TRIP_S)

    async def timed(key):
        began = sim.rt.now()
        with pytikv.deadline(0.5):
            return await result_of(db.get(key)), sim.rt.now() - began

    (error, _), *others = await sim.rt.gather(*map(timed, KEYS))
    assert isinstance(error, KeyLocked)
    assert [value for value, _ in others] == KEYS[1:]
    assert max(seconds for _, seconds in others) < 2.5 * TRIP_S
    await sim.rt.sleep(3)
