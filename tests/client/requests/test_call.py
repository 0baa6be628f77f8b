"""The state of a call, and the time and context that each of its attempts gets."""

import contextlib
from functools import partial

import pytest

import pytikv
from pytikv import Outcome
from pytikv.calls.outcome import WriteCount
from pytikv.client.connections import rpcs
from pytikv.client.connections.backoff import Backoffer
from pytikv.client.requests.attempt_time import attempt_deadline, second_replica_delay_s
from pytikv.client.requests.call import Call, RegionStale, Request
from pytikv.client.requests.contexts import NO_EXTRA, ContextMaker, Extra
from pytikv.codec import api
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.client_config import ClientConfig


def new_call(model, seconds=100.0, **fields):
    return Call(Backoffer(model.rt, model.rt.now() + seconds), **fields)


def new_request(model, rpc, call):
    model.client().get(b"k")
    return Request(rpc, model.cluster.regions.locate(b"k", model.rt.now()), b"", call, NO_EXTRA, False)


@pytest.mark.parametrize(
    ("rpc", "seconds", "late_stores", "allowed"),
    [
        (rpcs.RAW_GET, 100, (), 5),
        (rpcs.RAW_GET, 3, (), 3),
        (rpcs.RAW_GET, 100, (2,), 5),
        (rpcs.RAW_GET, 100, (1,), 90),
        (rpcs.RAW_GET, 5.25, (1,), 5),
        (rpcs.RAW_SCAN, 100, (), 100),
        (rpcs.RAW_COMPARE_AND_SWAP, 100, (1,), 100),
    ],
)
def test_the_time_of_an_attempt(model, rpc, seconds, late_stores, allowed):
    request = new_request(model, rpc, new_call(model, seconds, late_stores=late_stores))
    assert attempt_deadline(request, 1, model.rt.now(), 5) - model.rt.now() == allowed


@pytest.mark.parametrize(
    ("rpc", "stores", "seconds", "delay"),
    [
        (rpcs.RAW_SCAN, 2, 100, 50),
        (rpcs.RAW_SCAN, 2, 8, 5),
        (rpcs.RAW_SCAN, 1, 100, None),
        (rpcs.RAW_GET, 2, 100, None),
    ],
)
def test_a_scan_goes_to_a_second_replica_after_half_of_its_time(make_model, rpc, stores, seconds, delay):
    model = make_model(stores)
    assert second_replica_delay_s(new_request(model, rpc, new_call(model, seconds)), model.rt.now(), 5) == delay


@pytest.mark.parametrize(("lost", "explained", "is_in_doubt"), [(0, 0, False), (2, 2, False), (2, 1, True)])
def test_a_part_of_a_call_is_in_doubt_while_a_lost_write_is_unexplained(model, lost, explained, is_in_doubt):
    part, error = new_call(model, lost=lost, explained=explained).fork(), pytikv.ConnectionFailed("x")
    part.settle(error)
    assert part.is_in_doubt is (error.outcome is Outcome.UNDETERMINED) is is_in_doubt


@pytest.mark.parametrize(
    ("error", "lost", "writes"),
    [
        (RegionStale(), 0, 0),
        (RegionStale(), 1, 1),
        (pytikv.ServerError("x", outcome=Outcome.NOT_APPLIED), 0, 0),
        (pytikv.ServerError("x", outcome=Outcome.UNDETERMINED), 0, 1),
        (SystemExit(), 0, 1),
    ],
)
def test_a_failed_write_counts_unless_all_its_attempts_were_refused(model, error, lost, writes):
    call, count = new_call(model), WriteCount()
    with count, contextlib.suppress(type(error)), call.writing():
        call.lost += lost
        raise error
    assert count.writes == writes


@pytest.mark.parametrize(("seconds", "sent_ms"), [(5.0, 5000), (4.9995, 5000), (4.5, 4500), (5.5, 5500), (0.0001, 1)])
def test_a_context_has_the_time_that_is_left(model, seconds, sent_ms):
    region = new_request(model, rpcs.RAW_GET, new_call(model)).region
    maker = ContextMaker(ClientConfig(rpc_timeout=5.0, keyspace="shop"), api.v2(7, is_raw=True), 42)
    context = kvrpcpb.RawGetRequest.FromString(maker.make(region.meta, region.leader, seconds)).context
    assert (context.max_execution_duration_ms, context.is_retry_request) == (sent_ms, False)
    assert (context.keyspace_id, context.keyspace_name) == (7, "shop")


def test_a_route_keeps_its_recent_contexts_but_not_all(model):
    region = new_request(model, rpcs.RAW_GET, new_call(model)).region
    make = partial(ContextMaker(ClientConfig(rpc_timeout=5.0), api.raw_v1(), 42).make, region.meta, region.leader, 5.0)
    first = make()
    make(Extra(b"other"))
    assert make() is first
    for number in range(100):
        make(Extra(b"%d" % number))
    assert make() is not first
    assert make() == first
