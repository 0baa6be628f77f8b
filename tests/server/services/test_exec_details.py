"""The execution details of responses, and requests after their client's deadline."""

import itertools
from collections.abc import Callable
from typing import Any

import pytest

from pytikv.codec import envelope, hot_txn, memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.services import response_metrics
from pytikv.server.services.batch_commands import BatchCommands
from pytikv.server.services.errors import Blocking
from pytikv.server.services.tikv import AsyncKvService
from pytikv.server.services.txn import DETAILS
from pytikv.server.storage.request_cost import DeadlineExceeded, RequestCost
from tests.server.services.txn_calls import Kv, ask, in_world
from tests.support.performing import execute, handle

MS = 1_000_000  # nanoseconds
SLOT_GET = 1


def stepping_clock() -> Callable[[], float]:
    """Return a clock that advances by a millisecond with every call."""
    counter = itertools.count(1000)
    return lambda: next(counter) / 1000


def about(ns: int) -> Any:
    # Seconds are floats, so the result is not exact.
    return pytest.approx(ns, abs=1000)


class Sent:
    """A stream that records messages."""

    def __init__(self) -> None:
        self.messages: list[bytes] = []

    def send(self, message: bytes) -> None:
        self.messages.append(message)

    def finish(self, *status: Any) -> None:
        """Do nothing."""


# --- costs ------------------------------------------------------------------------------------------------------------


def test_gets_report_time_and_versions_on_both_paths() -> None:
    kv = Kv(now=stepping_clock())
    kv.put(b"key", b"v" * 300)
    ts = kv.ts()
    size = len(memcomparable.encode(b"key")) + 300
    for key, processed, bytes_ in ((b"key", 1, size), (b"none", 0, 0)):
        # The first request takes the slow path.
        for _ in range(2):
            details = kv.call("KvGet", key=key, version=ts).exec_details_v2
            scan, times = details.scan_detail_v2, details.time_detail_v2
            assert (scan.processed_versions, scan.total_versions, scan.processed_versions_size) == (
                processed,
                1,
                bytes_,
            )
            assert times.total_rpc_wall_time_ns >= MS - 1000
            assert times.kv_read_wall_time_ns == times.total_rpc_wall_time_ns
            assert times.process_wall_time_ns + times.wait_wall_time_ns == times.total_rpc_wall_time_ns
            assert details.time_detail.total_rpc_wall_time_ns == times.total_rpc_wall_time_ns
    last = kv.call("KvGet", key=b"key", version=ts).exec_details_v2.time_detail_v2
    assert last.total_rpc_wall_time_ns == about(MS)  # between two readings of the clock


def test_gets_of_one_message_share_the_time() -> None:
    sent: Any = Sent()
    answers = {}

    async def body(rt: Any, kv: Kv, on_loop: AsyncKvService) -> None:
        kv.put(b"a", b"1")
        kv.service.clock.now = stepping_clock()
        ts = kv.ts()
        keys = [b"a", b"none", b"a", b"a"]
        asked = [
            (SLOT_GET, kv.message("KvGet", key=key, version=ts).SerializeToString(), i) for i, key in enumerate(keys)
        ]
        # The first message takes the slow path.
        BatchCommands(on_loop, sent).on_message(envelope.encode(asked))
        BatchCommands(on_loop, sent).on_message(envelope.encode(asked))
        for slot, data, ident in envelope.decode(sent.messages[-1]):
            assert slot == SLOT_GET
            answers[ident] = kvrpcpb.GetResponse.FromString(data)
            assert hot_txn.decode_get(data) == (answers[ident].value or None)

    in_world(body)
    assert [answers[i].value for i in range(4)] == [b"1", b"", b"1", b"1"]
    for answer in answers.values():
        times = answer.exec_details_v2.time_detail_v2
        assert times.total_rpc_wall_time_ns == about(MS)
        assert times.process_wall_time_ns == about(MS // 4)
        assert times.wait_wall_time_ns == about(MS * 3 // 4)


def test_batches_report_the_versions_they_read() -> None:
    kv = Kv(now=stepping_clock())
    keys = [b"k%d" % i for i in range(4)]
    for key in keys[:3]:
        kv.put(key, b"v" * 10)
    start_ts = kv.ts()
    kv.call("KvPrewrite", **kv.prewrite_fields(start_ts, {keys[0]: b"x"}))
    answer = kv.call("KvBatchGet", keys=keys, version=kv.ts())
    scan = answer.exec_details_v2.scan_detail_v2
    assert (scan.total_versions, scan.processed_versions) == (4, 2)  # one is locked, one missing
    assert scan.processed_versions_size == 2 * (9 + 10)
    assert answer.exec_details_v2.time_detail_v2.process_wall_time_ns > 0


def test_writes_report_latch_engine_and_processing_time() -> None:
    kv = Kv(now=stepping_clock())
    details = kv.call("KvPrewrite", **kv.prewrite_fields(kv.ts(), {b"a": b"1"})).exec_details_v2
    # The clock is read on arrival, at the start, around the latch and the engine, at the end, and on sending.
    assert details.time_detail_v2.wait_wall_time_ns == about(MS)
    assert details.write_detail.latch_wait_nanos == about(MS)
    assert details.write_detail.apply_log_nanos == about(MS)
    assert details.time_detail_v2.process_wall_time_ns == about(4 * MS)
    assert details.write_detail.process_nanos == about(3 * MS)
    assert details.time_detail_v2.total_rpc_wall_time_ns == about(7 * MS)
    assert details.time_detail.total_rpc_wall_time_ns == about(7 * MS)


def test_a_lock_wait_is_reported_separately() -> None:
    async def body(rt: Any, kv: Kv, on_loop: AsyncKvService) -> None:
        await ask(on_loop, kv, "KvPessimisticLock", **kv.lock_fields(kv.ts(), b"a"))
        answer = await ask(on_loop, kv, "KvPessimisticLock", **kv.lock_fields(kv.ts(), b"a", wait_timeout=300))
        details = answer.exec_details_v2
        assert details.write_detail.pessimistic_lock_wait_nanos == pytest.approx(300 * MS, rel=0.02)
        assert details.time_detail_v2.total_rpc_wall_time_ns == pytest.approx(300 * MS, rel=0.02)
        assert details.time_detail_v2.process_wall_time_ns < MS
        assert kv.service.metrics.waits.count == 1

    in_world(body)


def test_work_in_a_thread_reports_its_wait() -> None:
    async def body(rt: Any, kv: Kv, on_loop: AsyncKvService) -> None:
        rt.blocking_max_s = 0.5
        answer = await ask(on_loop, kv, "KvResolveLock", start_version=kv.ts(), commit_version=0)
        times = answer.exec_details_v2.time_detail_v2
        assert 0 < times.wait_wall_time_ns < times.total_rpc_wall_time_ns <= 1000 * MS

    in_world(body)


@pytest.mark.parametrize("rpc", sorted(DETAILS))
def test_errors_report_their_time(rpc: str) -> None:
    kv = Kv(now=stepping_clock())
    answer = kv.call(rpc, context=kvrpcpb.Context(region_id=999, peer=kv.context().peer))
    assert answer.region_error.HasField("region_not_found")
    assert answer.exec_details_v2.time_detail_v2.total_rpc_wall_time_ns > 0


def test_all_rpcs_with_details_are_covered() -> None:
    with_field = {
        name
        for name in dir(kvrpcpb)
        if name.endswith("Response") and response_metrics.details_field(getattr(kvrpcpb, name))
    }
    assert {f"{rpc[2:]}Response" for rpc in DETAILS} == with_field


def test_too_large_times_are_capped() -> None:
    details = kvrpcpb.ExecDetailsV2.FromString(response_metrics.tail(1e6))
    assert details.time_detail_v2.total_rpc_wall_time_ns == (1 << 35) - 1


def test_cached_and_new_times_have_the_same_resolution() -> None:
    cost = RequestCost(float, 1.0)
    for ns in (0, 255, 256, 1000, 77_000, 10**6, 123_456_789, 9 * 10**9):
        cost.process_s, cost.write_s, cost.began = ns / 1e9, ns / 4e9, 1.0 + ns / 2e9
        for _ in range(2):
            assert kvrpcpb.ExecDetailsV2.FromString(
                response_metrics.tail(ns / 1e9)
            ).time_detail.total_rpc_wall_time_ns == pytest.approx(ns, abs=257)
            details = kvrpcpb.ExecDetailsV2.FromString(response_metrics.write_parts(cost))
            assert details.time_detail_v2.process_wall_time_ns == pytest.approx(ns, abs=257)
            assert details.time_detail_v2.wait_wall_time_ns == pytest.approx(ns / 2, abs=257)
            assert details.write_detail.apply_log_nanos == pytest.approx(ns / 4, abs=257)
            assert details.write_detail.process_nanos == pytest.approx(ns * 3 / 4, abs=514)
            assert not details.write_detail.latch_wait_nanos
    for ticks in range(20_000):
        assert len(response_metrics.tail(ticks / response_metrics.TICKS_PER_S)) == len(response_metrics.tail(0))
    # The cache is limited.
    assert len(response_metrics.TAILS) < 20_000


# --- deadlines --------------------------------------------------------------------------------------------------------


def assert_too_late(answer: Any) -> None:
    assert answer.region_error.server_is_busy.reason == "deadline is exceeded"
    assert answer.region_error.message == "Deadline is exceeded"


def test_expired_requests_are_not_executed() -> None:
    async def body(rt: Any, kv: Kv, on_loop: AsyncKvService) -> None:
        rt.blocking_max_s = 10.0
        start_ts = kv.ts()
        many = {b"%04d" % i: b"v" for i in range(1100)}
        in_time, late = kv.context(max_execution_duration_ms=60_000), kv.context(max_execution_duration_ms=1)
        answer = await ask(on_loop, kv, "KvPrewrite", context=late, **kv.prewrite_fields(start_ts, many))
        assert_too_late(answer)
        assert kv.engine.approximate_keys("lock") == 0
        assert kv.service.metrics.too_late == {"prewrite": 1}
        assert_too_late(await ask(on_loop, kv, "KvScan", context=late, version=kv.ts(), limit=5000))
        assert_too_late(await ask(on_loop, kv, "RawScan", context=late, limit=5000))
        answer = await ask(on_loop, kv, "KvPrewrite", context=in_time, **kv.prewrite_fields(start_ts, many))
        assert not answer.HasField("region_error")
        assert kv.engine.approximate_keys("lock") == 1100

    in_world(body)


def test_hot_commands_have_a_deadline() -> None:
    times = [0.0]
    kv = Kv(now=lambda: times[0])
    kv.put(b"a", b"1")
    context = kv.context(max_execution_duration_ms=50)
    raw = kvrpcpb.RawPutRequest(context=context, key=b"r", value=b"v").SerializeToString()
    calls = {
        "RawPut": (raw, kvrpcpb.RawPutResponse),
        "RawGet": (kvrpcpb.RawGetRequest(context=context, key=b"r").SerializeToString(), kvrpcpb.RawGetResponse),
        "KvGet": (
            kvrpcpb.GetRequest(context=context, key=b"a", version=kv.ts()).SerializeToString(),
            kvrpcpb.GetResponse,
        ),
    }
    service = kv.service
    for rpc, (data, response) in calls.items():
        for waited_s, is_late in ((0.0, False), (0.0, False), (0.049, False), (0.05, True), (9.0, True), (0.0, False)):
            service.clock.arrive()
            times[0] += waited_s  # time for the earlier commands of the message
            outcome = service.handlers[rpc](data)
            assert isinstance(outcome, bytes)
            answer = response.FromString(service.answer_metrics.finish(rpc, outcome, service.clock.arrived))
            assert answer.region_error.HasField("server_is_busy") == is_late


def test_a_deadline_that_expires_while_waiting_for_latches() -> None:
    kv = Kv()
    request = kv.message("KvPrewrite", **kv.prewrite_fields(kv.ts(), {b"a": b"1"}))
    times = iter([0.01, 0.02, 0.5])  # at the start, before the latch, with the latch
    cost = RequestCost(lambda: next(times), 0.0, 400)
    cost.begin()
    with pytest.raises(DeadlineExceeded):
        kv.store.txn.execute("KvPrewrite", request, cost=cost)
    assert kv.engine.approximate_keys("lock") == 0
    assert cost.latch_wait_s == pytest.approx(0.48)


def test_a_call_cancelled_before_its_turn_is_not_executed() -> None:
    async def body(rt: Any, kv: Kv, on_loop: AsyncKvService) -> None:
        rt.blocking_max_s = 10.0
        many = {b"%04d" % i: b"v" for i in range(1100)}
        request = kv.message("KvPrewrite", **kv.prewrite_fields(kv.ts(), many)).SerializeToString()
        assert isinstance(execute(kv.service, "KvPrewrite", request), Blocking)
        with pytest.raises(TimeoutError):  # like the server after grpc-timeout
            await rt.with_deadline(handle(on_loop, "KvPrewrite", request), rt.now() + 0.001)
        await rt.sleep(30)
        assert kv.engine.approximate_keys("lock") == 0

    in_world(body)


def test_an_unfinished_response_cannot_be_sent() -> None:
    kv = Kv()
    body = execute(kv.service, "KvScanLock", kv.message("KvScanLock").SerializeToString())
    assert isinstance(body, Blocking)
    data = body.run()
    assert isinstance(data, bytes)
    with pytest.raises(Exception, match=r"parsing|Error"):
        kvrpcpb.ScanLockResponse.FromString(data)
    assert kvrpcpb.ScanLockResponse.FromString(data + response_metrics.tail(0.5)).HasField("exec_details_v2")
