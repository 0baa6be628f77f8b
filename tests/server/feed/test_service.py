"""The change feed of `pytikv serve`. `tests/conformance/test_feeds.py` compares its rows with those of a real TiKV."""

import json
import math
from types import SimpleNamespace

import pytest

from pytikv.codec import memcomparable
from pytikv.errors import StorageError
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_WRITE
from pytikv.server.feed import subscription
from pytikv.server.feed.service import feed_families
from pytikv.server.mvcc.keys import data_key
from pytikv.wire.errors import RpcError, Status
from tests.support.feed_calls import errors_of, play, resolved_of, rows_of, told

INITIALIZED = ("INITIALIZED", b"", b"", b"")
MEGABYTE = b"v" * (1 << 20)


def clear_records(scene):
    """Remove what is no record, because `watch_witness` reads the versions of every watched store."""
    engine = scene.store.engine
    for key, _ in list(engine.scan(CF_WRITE)):
        engine.delete(CF_WRITE, key)


def in_scene(**options):
    """Run an asynchronous test with a `Scene`."""

    def wrap(test):
        def run():
            play(test, **options)

        run.__doc__ = test.__doc__
        return run

    return wrap


@in_scene()
async def test_only_the_range_gives_rows_and_holds_the_resolved_timestamp(scene):
    scene.put((b"a", b"0"), (b"b", b"0"), (b"c", b"0"))
    scene.prewrite([(b"a0", b"held")])
    call = await scene.watch(0, b"b", b"c")
    scene.prewrite([(b"c0", b"held")])
    commit_ts = scene.put((b"a", b"1"), (b"b", b"1"), (b"c", b"1"))
    await call.read()
    assert told(call.messages) == [("COMMITTED", b"b", b"0", b""), INITIALIZED, ("COMMITTED", b"b", b"1", b"0")]
    assert resolved_of(call.messages)[-1] > commit_ts


@pytest.mark.parametrize("bound", ["start_key", "end_key"])
@pytest.mark.parametrize("value", [b"", b"not encoded"])
def test_a_bound_that_is_not_encoded_gives_the_whole_region(bound, value):
    async def test(scene):
        scene.put((b"a", b"0"), (b"c", b"0"), (b"z", b"0"))
        scene.split(b"m")
        call, request = await scene.open(), scene.request(0, b"b", b"c")
        setattr(request, bound, value)
        call.send(request)
        assert [row.key for row in rows_of(await call.read())] == [b"a", b"c", b""]

    play(test)


@in_scene()
async def test_hidden_transactions_give_no_rows_but_old_values(scene):
    for value, source in ((b"0", 0), (b"1", 7), (b"2", 256), (b"3", 0)):
        scene.prewrite([(b"a", value)], try_one_pc=True, txn_source=source)
    start_ts, _ = scene.prewrite([(b"b", b"0")], txn_source=7)
    call = await scene.watch(filter_loop=True)
    assert resolved_of(call.messages)[-1] == start_ts
    commit_ts = scene.commit([b"b"], start_ts)
    await call.read()
    assert told(call.messages) == [("COMMITTED", b"a", b"3", b"2"), ("COMMITTED", b"a", b"0", b""), INITIALIZED]
    assert resolved_of(call.messages)[-1] > commit_ts


@in_scene()
async def test_a_row_leaves_after_its_write_is_on_disk(scene):
    call, engine = await scene.watch(), scene.store.engine
    scene.put((b"a", b"1"))
    ticket = engine.ticket
    assert engine.durable_ticket < ticket
    assert told([await call.next(scene.rt.now() + 1)]) == [("COMMITTED", b"a", b"1", b"")]
    assert engine.durable_ticket >= ticket


@in_scene()
async def test_later_one_phase_commits_are_above_the_resolved_timestamp(scene):
    start_ts = scene.ts()
    call = await scene.watch()
    response = scene.prewrite([(b"a", b"1")], start_ts, try_one_pc=True)[1]
    assert response.one_pc_commit_ts > resolved_of(call.messages)[-1] > start_ts


@in_scene()
async def test_a_lock_in_a_deleted_range_counts_until_its_rollback(scene):
    call = await scene.watch()
    deleted_ts, _ = scene.prewrite([(b"a", b"1")])
    kept_ts, _ = scene.prewrite([(b"b", b"1")])
    assert resolved_of(await call.read())[-1] == deleted_ts
    scene.execute("KvDeleteRange", kvrpcpb.DeleteRangeRequest(start_key=b"a", end_key=b"b"))
    assert resolved_of(await call.read())[-1] == deleted_ts
    scene.rollback([b"a"], deleted_ts)
    assert resolved_of(await call.read())[-1] == kept_ts


@in_scene()
async def test_a_long_scan_goes_in_steps_between_live_rows(scene):
    keys = [b"k%04d" % number for number in range(3 * subscription._STEP_RECORDS)]
    scene.put(*((key, b"old") for key in keys))
    start_ts, _ = scene.prewrite([(keys[-1], b"new")])
    call = await scene.open()
    engine, commit_ts = scene.store.engine, scene.ts()

    def snapshot_and_commit():
        del engine.snapshot
        scene.rt.call_soon(lambda: scene.commit([keys[-1]], start_ts, commit_ts))
        return engine.snapshot()

    engine.snapshot = snapshot_and_commit
    call.send(scene.request())
    await call.read()
    kinds = [kind for kind, *_ in told(call.messages)]
    assert kinds.index("COMMIT") < kinds.index("PREWRITE") < kinds.index("INITIALIZED")
    assert [row.key for row in rows_of(call.messages) if row.type == cdcpb.Event.COMMITTED] == keys
    assert max(len(rows_of([message])) for message in call.messages) <= 2 * subscription._STEP_RECORDS
    assert resolved_of(call.messages)[-1] > commit_ts


@pytest.mark.long
@in_scene()
async def test_messages_are_cut_near_six_megabytes(scene):
    for key in (b"a", b"b", b"c", b"d", b"e", b"f", b"g"):
        scene.put((key, MEGABYTE))
    call = await scene.watch()
    # With its old values, this one commit has 14 MB.
    scene.put(*((key, MEGABYTE) for key in (b"a", b"b", b"c", b"d", b"e", b"f", b"g")))
    await call.read(5.0)
    assert len(rows_of(call.messages)) == 15
    assert max(message.ByteSize() for message in call.messages) < 8.1 * 2**20


@pytest.mark.long
@in_scene(memory_quota_bytes=4 << 20)
async def test_a_client_that_does_not_read_is_congested_and_others_are_not(scene):
    slow, prompt = await scene.watch(), await scene.watch()
    for number in range(24):
        scene.put((b"%d" % number, MEGABYTE))
        await prompt.read(0.1)
        assert scene.hub.queued_bytes <= 4 << 20
    await prompt.read(5.0)
    assert (errors_of(prompt.messages), len(rows_of(prompt.messages))) == ([], 25)
    await slow.read(5.0)
    assert errors_of(slow.messages) == errors_of(slow.messages[-1:]) == [(1, "congested")]


@in_scene(scan_limit=2)
async def test_too_many_scans_are_refused(scene):
    call = await scene.open()
    for request_id in (1, 2, 3):
        call.send(scene.request(request_id=request_id))
    assert errors_of(await call.read()) == [(3, "server_is_busy")]
    call.send(scene.request(request_id=3))
    assert told(await call.read()) == [INITIALIZED]


@in_scene()
async def test_a_split_ends_only_the_subscriptions_of_its_region(scene):
    scene.split(b"m")
    call = await scene.watch(0, b"a", b"m")
    call.send(scene.request(0, b"m", b"z", request_id=2))
    await call.read()
    scene.split(b"c")
    (event,) = [event for message in await call.read() for event in message.events]
    assert event.request_id == 1
    assert list(event.error.epoch_not_match.current_regions) == [scene.region(b"a").meta, scene.region(b"c").meta]
    scene.put((b"a", b"1"), (b"n", b"1"))
    assert told(await call.read()) == [("COMMITTED", b"n", b"1", b"")]


@in_scene()
async def test_a_failed_write_ends_the_subscriptions(scene):
    call = await scene.watch()
    scene.store.engine.writes_left = 0
    with pytest.raises(StorageError):
        scene.prewrite([(b"a", b"1")])
    scene.store.engine.writes_left = math.inf
    assert errors_of(await call.read()) == [(1, "region_not_found")]


@in_scene()
async def test_a_damaged_record_ends_only_its_subscription(scene):
    scene.store.engine.put(CF_WRITE, data_key(memcomparable.encode(b"a"), 5), b"?")
    call = await scene.watch(0, b"a", b"b")
    call.send(scene.request(0, b"b", b"c", request_id=2))
    await call.read()
    assert (errors_of(call.messages), told(call.messages)) == ([(1, "region_not_found")], [INITIALIZED])
    clear_records(scene)


@in_scene()
async def test_api_v1_has_none_of_the_faults_of_tikv(scene):
    """A real TiKV ends its process at such raw puts, and loses keys that begin with r (recordings s22 and s23)."""

    def put_raw():
        for cf in ("default", "lock", "write"):
            scene.store.raw.batch_put([(b"ab", b"P"), (b"user_00000001", b"P")], cf=cf)

    put_raw()
    scene.put((b"record_1", b"lost\x01"))
    call = await scene.watch()
    put_raw()
    commit_ts = scene.put((b"record_1", b"resetx"))
    await call.read()
    rows = [
        ("COMMITTED", b"record_1", b"lost\x01", b""),
        INITIALIZED,
        ("COMMITTED", b"record_1", b"resetx", b"lost\x01"),
    ]
    assert (told(call.messages), errors_of(call.messages)) == (rows, [])
    assert resolved_of(call.messages)[-1] > commit_ts
    clear_records(scene)


@pytest.mark.parametrize(("api_version", "text"), [("1", "6.2.0"), ("2", "no feed of raw data")])
def test_a_feed_of_raw_data_is_refused(api_version, text):
    async def test(scene):
        (message,) = (await scene.watch(kv_api="RawKV")).messages
        assert text in message.events[0].error.compatibility.required_version

    play(test, api_version)


@pytest.mark.parametrize("version", ["", "4.0.7", "eight"])
def test_old_clients_get_resolved_timestamps_as_from_tikv(version):
    async def test(scene):
        multiplexed = await scene.watch(version=version)
        assert [told([message]) for message in multiplexed.messages] == [[INITIALIZED]]
        call = await scene.open("EventFeed", [])
        request = scene.request(version=version)
        request.header.cluster_id = 0
        call.send(request)
        assert (await call.read())[-1].events[0].resolved_ts > 0

    play(test)


@pytest.mark.parametrize(
    ("features", "message", "status"),
    [
        ("stream-multiplexing, compression", None, Status.UNIMPLEMENTED),
        pytest.param("stream-multiplexing", b"\xff", Status.INTERNAL, marks=pytest.mark.breaks_protocol),
        # This is NotifyTxnStatus, which ends a real TiKV.
        ("stream-multiplexing", b"\x52\x00", Status.INVALID_ARGUMENT),
    ],
)
def test_bad_input_ends_the_stream(features, message, status):
    async def test(scene):
        call = await scene.open("EventFeedV2", [("features", features)])
        if message is not None:
            call.send(scene.request())
            await call.read()
            call.stream.send(message)
        with pytest.raises(RpcError) as caught:
            await call.read()
        assert caught.value.status == status
        assert not scene.hub.queues

    play(test)


@pytest.mark.parametrize(("start", "end"), [(b"b", b"a"), (b"b", b""), (b"", b"")])
def test_a_range_without_keys_ends_the_stream(start, end):
    """TiKV does not take an encoded empty key for an open end, and a reversed range crashes it."""

    async def test(scene):
        with pytest.raises(RpcError, match="start_key must be below end_key") as caught:
            await scene.watch(0, start, end)
        assert caught.value.status == Status.INVALID_ARGUMENT

    play(test)


@pytest.mark.parametrize("is_one_phase", [True, False])
@pytest.mark.parametrize("is_passed", [True, False])
def test_a_row_whose_old_value_may_be_collected_ends_the_subscription(is_one_phase, is_passed):
    async def test(scene):
        scene.put((b"a", b"1"))
        call, before = await scene.watch(), scene.ts()
        start_ts, _ = scene.prewrite([(b"a", None)], try_one_pc=is_one_phase)
        if not is_one_phase:
            scene.commit([b"a"], start_ts)
        scene.txn.gc_step(scene.ts() if is_passed else before)
        messages = await call.read()
        assert errors_of(messages) == ([(1, "region_not_found")] if is_passed else [])
        assert [old for *_, old in told(messages)][:1] == ([] if is_passed else [b"1"])

    play(test)


@in_scene()
async def test_the_end_of_the_requests_ends_the_stream(scene):
    call = await scene.watch()
    call.stream.end()
    while await call.stream.recv(scene.rt.now() + 1) is not None:
        continue
    assert not scene.hub.queues


@in_scene()
async def test_a_stopping_server_ends_the_stream_at_once(scene):
    call, began = await scene.watch(), scene.rt.now()
    await scene.server.stop()
    with pytest.raises(RpcError) as caught:
        await call.read()
    assert caught.value.status == Status.UNAVAILABLE
    assert scene.rt.now() - began < 2.0


@in_scene()
async def test_the_status_endpoints_show_the_feeds(scene):
    call = await scene.watch()
    await scene.watch()
    await call.read()
    config = scene.server._status_handler(scene.store, (), 1.0)(SimpleNamespace(method="GET", segments=(b"config",)))
    assert json.loads(config.body)["cdc"]["min-ts-interval"] == "100ms"
    values = {family.name: [sample[-1] for sample in family.samples] for family in feed_families(scene.hub)}
    assert values["tikv_cdc_captured_region_total"] == [1]
    assert values["tikv_cdc_scan_tasks"] == values["tikv_cdc_sink_memory_bytes"] == [0]
    assert len(values["tikv_cdc_grpc_message_sent_bytes"]) == 2
