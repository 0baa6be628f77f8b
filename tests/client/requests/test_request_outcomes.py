"""Calls to stores that refuse, fail or do not respond: retries, waits, caches and errors."""

import dataclasses
import random

import pytest

from pytikv import (
    NO_EXPIRY,
    BatchError,
    ConfigError,
    ConnectionFailed,
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    Overloaded,
    RegionUnavailable,
    ServerError,
    TikvError,
    UnsupportedByServer,
    deadline,
)
from pytikv.client.regions.errors import TABLE, is_refusal
from pytikv.client.resilience.admission import StillQueued
from pytikv.client.resilience.guard import Refused
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.types import Store
from pytikv.wire.errors import ConnectFailed, ConnectionLost, MessageTooLarge, RpcError, Status
from tests.support.cases import only

pytestmark = pytest.mark.protobuf_runtime

LOST = "lost"


def error_of(kind: str, message: str = "x") -> errorpb.Error:
    error = errorpb.Error(message=message)
    if kind:
        getattr(error, kind).SetInParent()
    return error


def faults(model, *answers, only: str | None = None):
    """Respond to the first calls with `answers`, in order. None serves a call normally."""
    left = list(answers)

    def fault(address, name, request):
        if only is not None and name != only:
            return None
        return left.pop(0) if left else None

    model.fault = fault
    return left


def always(model, answer):
    """Respond to all requests with `answer`, except to the search for transactional data before a `delete_range`."""
    model.fault = lambda address, name, request: None if name == "RawScan" and request.cf else answer


@pytest.fixture(params=["cold", "warm"])
def kv(request, model):
    """A client that does not know the region yet, and a client that knows the region and takes the fast path.

    They repeat lost writes, because the tests follow the retries. Tests of the default make their own client.
    They leave the limit on keys to the store.
    """
    client = model.client(retry_lost_writes=True, max_key_size=1 << 20)
    if request.param == "warm":
        client.get(b"warm")
        model.calls.clear()
    return client


# --- region errors ----------------------------------------------------------------------------------------------------

ENDS_AT_ONCE = {"incompatible_request", "FlashbackInProgress", "FlashbackNotPrepared", "raft_entry_too_large"}


@pytest.mark.parametrize("kind", [*sorted(set(TABLE) - ENDS_AT_ONCE), ""])
@pytest.mark.parametrize(("kv", "operation"), [("warm", "get"), ("warm", "put"), ("cold", "scan")], indirect=["kv"])
def test_one_region_error_is_survived(model, kv, kind: str, operation: str) -> None:
    model.data[b"k"] = b"old"
    left = faults(model, error_of(kind))
    if operation == "get":
        assert kv.get(b"k") == b"old"
    elif operation == "put":
        kv.put(b"k", b"new")
        assert model.data[b"k"] == b"new"
    else:
        assert kv.scan() == [(b"k", b"old")]
    assert left == []
    assert len(model.calls) in (2, 3)
    assert sum(model.rt.slept) < 2.0


@pytest.mark.parametrize("kind", sorted(ENDS_AT_ONCE))
def test_some_region_errors_end_the_call(model, kv, kind: str) -> None:
    always(model, error_of(kind))
    with pytest.raises((RegionUnavailable, InvalidArgument, UnsupportedByServer)) as caught:
        kv.put(b"k", b"v")
    assert len(model.calls) == 1
    assert caught.value.outcome is Outcome.NOT_APPLIED


@only("kv", "cold")
@pytest.mark.parametrize("kind", [*sorted(set(TABLE) - ENDS_AT_ONCE), "", "deadline"])
def test_lasting_region_errors_end_within_the_budget(model, kv, kind: str) -> None:
    always(model, error_of("" if kind == "deadline" else kind, "Deadline is exceeded" if kind == "deadline" else "x"))
    start = model.rt.now()
    with pytest.raises(TikvError) as caught:
        kv.put(b"k", b"v")
    error = caught.value
    assert model.rt.now() - start <= 30.0
    assert len(model.calls) < 250
    # Each stale_command comes at once here, and so is a refusal.
    may_have_applied = kind in ("undetermined_result", "region_not_found")
    assert error.outcome is (Outcome.UNDETERMINED if may_have_applied else Outcome.NOT_APPLIED)
    assert error.retryable
    assert "last causes" in str(error)


def test_classes_at_the_end_of_the_budget(model) -> None:
    kv = model.client(timeout=2.0)
    always(model, error_of("server_is_busy"))
    with pytest.raises(Overloaded, match="busy"):
        kv.get(b"k")
    always(model, error_of("region_not_found"))
    with pytest.raises(RegionUnavailable):
        kv.get(b"k")
    always(model, RpcError(Status.UNAVAILABLE, "reset"))
    with pytest.raises(ConnectionFailed, match="reset"):
        kv.get(b"k")


def test_the_leader_named_is_asked_next_and_remembered(model) -> None:
    kv = model.client()
    kv.get(b"warm")
    model.calls.clear()
    model.regions[0].leader = 3
    kv.get(b"k")
    assert model.addresses() == ["store1", "store3"]
    model.calls.clear()
    kv.get(b"k")
    assert model.addresses() == ["store3"]
    assert model.rt.slept == []


def test_nobody_knows_the_leader(model, kv) -> None:
    faults(model, error_of("not_leader"), error_of("not_leader"))
    model.regions[0].leader = 3
    assert kv.get(b"k") is None
    assert set(model.addresses()) == {"store1", "store2", "store3"}
    assert model.rt.slept


def test_a_split_needs_no_wait(model, kv) -> None:
    model.split(b"m", leader=2)
    kv.put(b"a", b"1")
    kv.put(b"z", b"1")
    assert model.rt.slept == []
    assert model.names().count("RawPut") <= 4


def test_the_client_waits_for_an_outdated_store(model, kv) -> None:
    stale = model.regions[0].pb()
    model.split(b"m")
    kv.get(b"a")
    model.calls.clear()
    error = errorpb.Error(message="x")
    error.epoch_not_match.current_regions.append(stale)
    faults(model, error)
    kv.get(b"a")
    assert model.addresses() == ["store1", "store1"]
    assert model.rt.slept


def test_an_outdated_response_of_pd_does_not_restore_the_old_region(model) -> None:
    kv = model.client()
    kv.get(b"a")
    old = model.regions[0].meta()
    model.split(b"m")
    kv.get(b"z")
    always(model, None)
    faults(model, error_of("region_not_found"))
    model.pd_lag = [old, old]
    assert kv.get(b"a") is None
    assert model.rt.slept


def test_store_not_match_loads_the_store_again(model, kv) -> None:
    faults(model, error_of("store_not_match"))
    kv.get(b"k")
    assert model.forgotten == ["store1:20160"]


def test_a_busy_leader_is_doubted(model) -> None:
    """A failing store may respond only with "busy" after another store has become the leader."""
    kv = model.client()
    kv.get(b"k")
    model.regions[0].leader = 2
    model.fault = lambda address, name, request: error_of("server_is_busy") if address.startswith("store1") else None
    model.calls.clear()
    kv.put(b"k", b"v")
    assert model.addresses() == ["store1", "store1", "store2"]
    assert sum(model.rt.slept) < 1.0


# --- failures of the way ----------------------------------------------------------------------------------------------


def test_a_dead_idle_connection_causes_no_wait(model, kv) -> None:
    faults(model, ConnectionLost("closed by the peer", not_processed=True))
    assert kv.get(b"k") is None
    assert model.rt.slept == []


@pytest.mark.parametrize("not_processed", [True, False])
def test_reads_are_sent_again(model, kv, not_processed: bool) -> None:
    model.data[b"k"] = b"v"
    faults(model, *[ConnectionLost("reset", not_processed=not_processed)] * 3)
    assert kv.get(b"k") == b"v"


def test_a_lost_put_is_repeated_as_a_retry(model, kv) -> None:
    faults(model, LOST)
    kv.put(b"k", b"v")
    assert model.data[b"k"] == b"v"
    assert [request.context.is_retry_request for _, _, request in model.calls] == [False, True]


@pytest.mark.parametrize("operation", ["put", "delete"])
def test_a_lost_write_is_reported_where_that_is_wanted(model, operation: str) -> None:
    kv = model.client()
    for state in ("cold", "warm"):
        model.calls.clear()
        faults(model, LOST)
        with pytest.raises(ConnectionFailed) as caught:
            kv.put(b"k", b"v") if operation == "put" else kv.delete(b"k")
        assert caught.value.outcome is Outcome.UNDETERMINED, state
        assert len(model.calls) == 1


def test_a_write_that_was_not_processed_is_sent_again_always(model) -> None:
    kv = model.client()
    faults(model, *[ConnectionLost("refused stream", not_processed=True)] * 2)
    kv.put(b"k", b"v")
    assert not any(request.context.is_retry_request for _, _, request in model.calls)


def test_a_lost_write_stays_undetermined_whatever_follows(model, kv) -> None:
    """The response of the first request is lost, and region errors follow: the first request may have taken effect."""
    left = [LOST]
    model.fault = lambda address, name, request: left.pop() if left else error_of("server_is_busy")
    with pytest.raises(Overloaded) as caught:
        kv.put(b"k", b"v")
    assert caught.value.outcome is Outcome.UNDETERMINED
    left = [LOST]
    model.fault = lambda address, name, request: left.pop() if left else error_of("raft_entry_too_large")
    with pytest.raises(InvalidArgument) as caught:
        kv.put(b"k", b"v")
    assert caught.value.outcome is Outcome.UNDETERMINED


@pytest.mark.parametrize(
    "fault",
    [
        LOST,
        ConnectionLost("reset"),
        error_of("undetermined_result"),
        error_of("region_not_found"),
        error_of("region_not_found", "region 1 not found"),
    ],
)
def test_a_swap_is_never_sent_twice(model, kv, fault) -> None:
    always(model, fault)
    with pytest.raises(ConnectionFailed) as caught:
        kv.compare_and_swap(b"k", None, b"v")
    assert caught.value.outcome is Outcome.UNDETERMINED
    assert len(model.calls) == 1
    with pytest.raises(ConnectionFailed) as caught:
        kv.add(b"k", b"v")
    assert caught.value.outcome is Outcome.UNDETERMINED


@pytest.mark.parametrize("operation", ["put", "batch_put"])
def test_a_write_that_a_removed_peer_applied_is_sent_again(model, kv, operation: str) -> None:
    """A peer that is being removed may respond with region_not_found to writes that the other peers apply."""
    faults(model, error_of("region_not_found"))
    kv.put(b"k", b"v") if operation == "put" else kv.batch_put({b"k": b"v"})
    assert [request.context.is_retry_request for _, _, request in model.calls] == [False, True]


@pytest.mark.parametrize("pd_is_behind", [False, True])
@pytest.mark.parametrize("change", ["merged", "moved", "moved and merged", "split", "unknown"])
def test_a_removed_peer_leaves_a_swap_in_doubt_unless_its_region_was_merged(model, change, pd_is_behind) -> None:
    kv = model.client()
    kv.get(b"k")
    old = new = model.regions[0].meta()
    if "merged" in change or change == "split":
        new = dataclasses.replace(new, id=old.id + 100, end_key=b"c" if change == "split" else b"")
    if "moved" in change:
        new = dataclasses.replace(new, peers=tuple(peer for peer in old.peers if peer != old.leader))
    model.pd_lag = [old] * 3 * pd_is_behind + [new]
    faults(model, error_of("region_not_found", "region 1 not found"))
    if change != "merged":
        with pytest.raises(ConnectionFailed, match="region not found") as caught:
            kv.compare_and_swap(b"k", None, b"v")
        assert caught.value.outcome is Outcome.UNDETERMINED
    assert kv.compare_and_swap(b"k", None, b"v").swapped


RAW_WRITES = {
    "put": lambda kv: kv.put(b"k", b"v"),
    "delete": lambda kv: kv.delete(b"k"),
    "batch_put": lambda kv: kv.batch_put({b"k": b"v"}),
    "batch_delete": lambda kv: kv.batch_delete([b"k"]),
    "swap": lambda kv: kv.compare_and_swap(b"k", None, b"v"),
}
REFUSALS = [
    error_of("stale_command"),
    error_of("region_not_found", "region 1 is missing"),
    error_of("region_not_found", "region is not found"),
]


@pytest.mark.parametrize("write", RAW_WRITES)
def test_a_write_that_is_sent_once_finds_a_region_that_was_merged(model, write: str) -> None:
    kv = model.client(atomic=True, retry_lost_writes=False)
    kv.get(b"k")
    model.regions[0].id += 1
    model.calls.clear()
    RAW_WRITES[write](kv)
    assert [request.context.is_retry_request for _, _, request in model.calls] == [False, False]


@pytest.mark.parametrize("is_merged", [True, False])
def test_a_range_delete_that_is_sent_once_goes_on_only_if_its_region_was_merged(model, is_merged: bool) -> None:
    kv = model.client(atomic=True, retry_lost_writes=False)
    kv.put(b"k", b"v")

    def remove_peer(address, name, request):
        if name != "RawDeleteRange":
            return None
        model.fault = lambda *_: None
        model.regions[0].id += is_merged
        return error_of("region_not_found", "region 1 not found")

    model.fault = remove_peer
    if is_merged:
        kv.delete_prefix(b"k")
        assert kv.get(b"k") is None
    else:
        with pytest.raises(ConnectionFailed) as caught:
            kv.delete_prefix(b"k")
        assert caught.value.outcome is Outcome.UNDETERMINED


@pytest.mark.parametrize("seed", range(40))
def test_only_the_time_of_its_own_attempt_makes_a_refusal_doubtful(model, seed: int) -> None:
    rng = random.Random(seed)
    kv = model.client(atomic=True, retry_lost_writes=False, timeout=60, rpc_timeout=5)
    if rng.random() < 0.5:
        kv.get(b"k")
    model.calls.clear()
    times = [rng.choice([0.0, 1.5, 1.9, 2.1, 4.0]) for _ in range(rng.randint(1, 3))]
    late = [number for number, took_s in enumerate(times, 1) if took_s > 2]

    def respond(address, name, request):
        if not times:
            return None
        model.rt.clock += times.pop(0)
        return rng.choice(REFUSALS)

    model.fault = respond
    write = rng.choice(list(RAW_WRITES.values()))
    if late:
        with pytest.raises(TikvError) as caught:
            write(kv)
        assert (caught.value.outcome, len(model.calls)) == (Outcome.UNDETERMINED, late[0])
    else:
        write(kv)
        assert not times


@pytest.mark.parametrize("error", REFUSALS)
def test_a_forwarded_write_stays_in_doubt(error) -> None:
    assert is_refusal(error, 0.0, is_forwarded=False)
    assert not is_refusal(error, 0.0, is_forwarded=True)


@pytest.mark.parametrize("text", ["stale command", 'undetermined write result "callback is dropped"'])
def test_a_text_after_which_a_write_may_have_been_applied(model, kv, text: str) -> None:
    """A store that shuts down gives these responses to unfinished raw writes."""
    for name, operation in [
        ("RawPut", lambda: kv.put(b"k", b"v")),
        ("RawDelete", lambda: kv.delete(b"k")),
        ("RawDeleteRange", lambda: kv.delete_range(b"a", b"b")),
    ]:
        always(model, model.answer(name, error=text))
        with pytest.raises(ServerError) as caught:
            operation()
        assert caught.value.outcome is Outcome.UNDETERMINED
        assert caught.value.retryable


def test_reads_at_a_follower_in_flashback_move_to_the_leader(model) -> None:
    """A follower may not know yet that the flashback has ended."""
    kv = model.client(replica_read="follower")
    model.data[b"k"] = b"v"
    model.fault = lambda address, name, request: (
        error_of("FlashbackInProgress") if request.context.replica_read else None
    )
    assert kv.get(b"k") == b"v"
    assert model.addresses()[-1] == "store1"
    assert model.rt.slept == []


def test_a_swap_that_never_ran_is_sent_again(model, kv) -> None:
    faults(model, ConnectionLost("goaway", not_processed=True), error_of("not_leader"), error_of("server_is_busy"))
    assert kv.compare_and_swap(b"k", None, b"v").swapped


def test_a_swap_that_ran_out_of_time(model, kv) -> None:
    always(model, RpcError(Status.DEADLINE_EXCEEDED, "no answer within the deadline"))
    with pytest.raises(DeadlineExceeded) as caught:
        kv.compare_and_swap(b"k", None, b"v")
    assert caught.value.outcome is Outcome.UNDETERMINED


def test_other_replicas_are_asked_while_a_store_is_dead(model, kv) -> None:
    model.refused = {"store1:20160"}
    model.regions[0].leader = 2
    assert kv.get(b"k") is None
    assert model.addresses()[-1] == "store2"
    model.calls.clear()
    slept = sum(model.rt.slept)
    assert kv.get(b"k") is None
    assert model.addresses() == ["store2"]
    assert sum(model.rt.slept) == slept < 0.3


def test_a_single_store_restarts(make_model) -> None:
    model = make_model(stores=1)
    kv = model.client()
    kv.get(b"k")
    model.refused = {"store1:20160"}
    with pytest.raises(ConnectionFailed, match="refused") as caught:
        kv.put(b"k", b"v")
    assert caught.value.outcome is Outcome.NOT_APPLIED
    model.refused = set()
    kv.put(b"k", b"v")
    assert kv.get(b"k") == b"v"


def test_certificate_errors_are_not_retried(model, kv) -> None:
    async def channel(address, deadline):
        raise ConnectionFailed("store1: certificate verify failed") from ConnectFailed("x", reason="tls")

    model.channel = channel
    kv.core._backend._channel = channel
    with pytest.raises(ConnectionFailed, match="certificate"):
        kv.get(b"k")
    assert model.rt.slept == []


# --- statuses ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("status", "details", "kind", "outcome"),
    [
        (Status.UNIMPLEMENTED, "unknown", UnsupportedByServer, Outcome.NOT_APPLIED),
        (Status.INVALID_ARGUMENT, "Cluster ID mismatch: client_cluster_id 42", ConfigError, Outcome.NOT_APPLIED),
        (Status.INVALID_ARGUMENT, "bad", ServerError, Outcome.NOT_APPLIED),
        (Status.UNAUTHENTICATED, "who", ConfigError, Outcome.NOT_APPLIED),
        (Status.RESOURCE_EXHAUSTED, "too large", Overloaded, Outcome.UNDETERMINED),
        (Status.RESOURCE_EXHAUSTED, "Received message larger than max (9 vs. 4)", InvalidArgument, Outcome.NOT_APPLIED),
        (Status.DATA_LOSS, "oops", ServerError, Outcome.UNDETERMINED),
        (Status.FAILED_PRECONDITION, "oops", ServerError, Outcome.UNDETERMINED),
    ],
)
def test_statuses_that_end_a_call(model, kv, status, details, kind, outcome) -> None:
    always(model, RpcError(status, details))
    with pytest.raises(kind, match="store1") as caught:
        kv.put(b"k", b"v")
    # Other commands may have made the message too large, so the command is sent again by itself. A server that is not
    # the store may have its old address, so PD is asked for the present one.
    is_sent_twice = "larger than" in details or "Cluster" in details or status == Status.UNIMPLEMENTED
    assert len(model.calls) == (2 if is_sent_twice else 1)
    assert caught.value.outcome is outcome
    with pytest.raises(TikvError) as caught:
        kv.get(b"k")
    assert caught.value.outcome is Outcome.NOT_APPLIED


def test_an_unimplemented_batch_command_is_reported(model, kv) -> None:
    always(model, RpcError(Status.UNIMPLEMENTED, "empty answer", not_processed=True))
    with pytest.raises(UnsupportedByServer):
        kv.get(b"k")


@pytest.mark.parametrize("status", [1, 2, 4, 10, 13, 14])
def test_transient_statuses(model, kv, status: int) -> None:
    faults(model, RpcError(status, "x"))
    assert kv.get(b"k") is None


# --- messages that are too large --------------------------------------------------------------------------------------

TOO_LARGE = MessageTooLarge(Status.RESOURCE_EXHAUSTED, "a message of 9 bytes is larger than the limit of 4 bytes")


def test_responses_too_large_together_are_asked_for_one_by_one(model, kv) -> None:
    model.data[b"k"] = b"v"
    model.fault = lambda address, name, request: None if model.alone else TOO_LARGE
    assert kv.get(b"k") == b"v"
    assert [name for name, _ in model.alone] == ["RawGet"]
    model.alone.clear()
    kv.put(b"k", b"w")
    assert [request.context.is_retry_request for _, _, request in model.calls][-2:] == [False, True]
    assert model.data[b"k"] == b"w"
    assert model.rt.slept == []


def test_a_response_too_large_by_itself_ends_the_call(model, kv) -> None:
    always(model, TOO_LARGE)
    for operation, outcome in [
        (lambda: kv.get(b"k"), Outcome.NOT_APPLIED),
        (lambda: kv.compare_and_swap(b"k", None, b"v"), Outcome.UNDETERMINED),
    ]:
        with pytest.raises(ConfigError, match="max_message_bytes") as caught:
            operation()
        assert (caught.value.code, caught.value.outcome, caught.value.retryable) == ("ConfigError", outcome, False)


TIKV_CANNOT_SEND = RpcError(Status.INVALID_ARGUMENT, "Codec error: message is too large: 5000000000 > 4294967295")


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("too_large", [TOO_LARGE, TIKV_CANNOT_SEND])
def test_large_responses_are_asked_for_in_parts(model, kv, reverse: bool, too_large: RpcError) -> None:
    keys = [b"k%02d" % n for n in range(40)]
    model.data.update(dict.fromkeys(keys, b"v"))

    def fault(address, name, request):
        count = request.limit if name == "RawScan" else len(request.keys)
        return too_large if count > 6 else None

    model.fault = fault
    assert kv.scan(reverse=reverse) == [(key, b"v") for key in (reversed(keys) if reverse else keys)]
    assert kv.batch_get(keys) == dict.fromkeys(keys, b"v")


@pytest.mark.long
@only("kv", "cold")
def test_fewer_pairs_are_asked_for_after_a_large_response(model, kv) -> None:
    keys = [b"k%04d" % n for n in range(2000)]
    model.data.update(dict.fromkeys(keys, bytes(100_000)))
    assert len(kv.scan(limit=320)) == 320
    sizes = [request.limit for _, name, request in model.calls if name == "RawScan"]
    assert sizes[0] == 256
    # A scan aims at pages of 2 MiB, and a batch read at responses of at most 8 MiB.
    assert set(sizes[1:-1]) == {20}
    kv.batch_get(keys[:100])
    model.calls.clear()
    kv.batch_get(keys[:180])
    assert len(model.calls) == 3
    assert all(70 < len(request.keys) < 90 for _, _, request in model.calls[:-1])
    model.data.update(dict.fromkeys(keys, b"small"))
    for _ in range(5):
        kv.batch_get(keys[:500])
    model.calls.clear()
    kv.batch_get(keys[:500])
    assert len(model.calls) == 1


# --- refusals in the response -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("ttl is not enabled, but get put request with ttl", UnsupportedByServer),
        (
            "Api version in request does not match with TiKV storage, cmd: raw_put, storage: V2, request: V1",
            ConfigError,
        ),
        ("invalid cf name: nope", ValueError),
        ("max key size exceeded, size: 9000, limit: 8192", ValueError),
        ("something else", ServerError),
    ],
)
def test_refusals(model, kv, text: str, kind: type) -> None:
    for name, operation in [
        ("RawPut", lambda: kv.put(b"k", b"v")),
        ("RawDelete", lambda: kv.delete(b"k")),
        ("RawGet", lambda: kv.get(b"k")),
        ("RawCompareAndSwap", lambda: kv.compare_and_swap(b"k", None, b"v")),
        ("RawChecksum", lambda: kv.checksum()),
        ("RawDeleteRange", lambda: kv.delete_range(b"a", b"b")),
    ]:
        model.fault = lambda address, called, request, name=name: (
            model.answer(name, error=text) if called == name else None
        )
        with pytest.raises(kind) as caught:
            operation()
        assert caught.value.outcome is Outcome.NOT_APPLIED


def test_refusals_in_pairs(model, kv) -> None:
    text = 'Error(InvalidKeyMode { cmd: raw_batch_get, storage_api_version: V2, key: "HEX" })'
    pair = {"error": {"abort": text}}
    model.fault = lambda address, name, request: model.answer(name, **{"kvs" if name == "RawScan" else "pairs": [pair]})
    with pytest.raises(ConfigError):
        kv.batch_get([b"a"])
    with pytest.raises(ConfigError):
        kv.scan()


@pytest.mark.parametrize("answer", [b"\xff\xff", b"\x0a\xff", b"\x0a\x05\x0a\x7f", b"\x12\xff\xff\x03x", b"\x1a"])
def test_responses_that_are_not_protobuf(model, kv, answer: bytes) -> None:
    always(model, answer)
    for read in (
        lambda: kv.get(b"k"),
        lambda: kv.batch_get([b"k", b"l"]),
        lambda: kv.get_ttl(b"k"),
        lambda: kv.checksum(),
        lambda: kv.scan(),
    ):
        with pytest.raises(ServerError, match="not valid protobuf") as caught:
            read()
        assert caught.value.outcome is Outcome.NOT_APPLIED
        assert not caught.value.retryable
    for write in (
        lambda: kv.put(b"k", b"v"),
        lambda: kv.delete(b"k"),
        lambda: kv.delete_range(b"a", b"b"),
        lambda: kv.compare_and_swap(b"k", b"v", b"w", ttl=NO_EXPIRY),
        lambda: kv.batch_put({b"k": b"v", b"l": b"w"}),
        lambda: kv.batch_delete([b"k", b"l"]),
        lambda: kv.coprocessor("name", "1", [(b"a", b"b")], b""),
    ):
        with pytest.raises((ServerError, BatchError), match="not valid protobuf") as caught:
            write()
        assert caught.value.outcome is Outcome.UNDETERMINED


# --- reports ----------------------------------------------------------------------------------------------------------


def test_a_report_names_the_keys_at_fault_and_no_others(model, kv) -> None:
    model.split(b"m")
    long_key = b"z" * 9000
    pairs = {b"a%02d" % n: b"1" for n in range(20)} | {b"n%02d" % n: b"2" for n in range(20)} | {long_key: b"3"}
    with pytest.raises(BatchError) as caught:
        kv.batch_put(pairs)
    assert set(caught.value.failed) == {long_key}
    assert caught.value.failed[long_key].outcome is Outcome.NOT_APPLIED
    assert caught.value.outcome is Outcome.UNDETERMINED, "the other keys are written"
    assert model.data.keys() == pairs.keys() - {long_key}


def test_a_dead_region_fails_its_keys_only(make_model) -> None:
    model = make_model()
    model.split(b"m", leader=2)
    kv = model.client(timeout=2.0)
    model.fault = lambda address, name, request: error_of("server_is_busy") if request.context.region_id == 2 else None
    with pytest.raises(BatchError, match="1 of 2 keys") as caught:
        kv.batch_put({b"a": b"1", b"z": b"2"})
    assert set(caught.value.failed) == {b"z"}
    assert isinstance(caught.value.failed[b"z"], Overloaded)
    assert model.data == {b"a": b"1"}


def test_a_lost_batch_is_undetermined(model) -> None:
    kv = model.client()
    model.split(b"m")
    faults(model, LOST)
    with pytest.raises(BatchError) as caught:
        kv.batch_delete([b"a", b"z"])
    assert {error.outcome for error in caught.value.failed.values()} == {Outcome.UNDETERMINED}
    assert len(caught.value.failed) == 1


def test_a_range_half_deleted_is_undetermined(model) -> None:
    kv = model.client()
    model.split(b"m")
    model.data.update({b"a": b"1", b"z": b"1"})
    model.fault = lambda address, name, request: (
        error_of("raft_entry_too_large") if name == "RawDeleteRange" and request.start_key >= b"m" else None
    )
    with pytest.raises(InvalidArgument) as caught:
        kv.delete_range(b"a", b"zz")
    assert caught.value.outcome is Outcome.UNDETERMINED
    assert model.data == {b"z": b"1"}


# --- replica reads ----------------------------------------------------------------------------------------------------


def test_follower_reads(model) -> None:
    kv = model.client(replica_read="follower")
    model.data[b"k"] = b"v"
    for _ in range(8):
        assert kv.get(b"k") == b"v"
    assert set(model.addresses()) == {"store2", "store3"}
    assert all(request.context.replica_read for _, _, request in model.calls)
    model.calls.clear()
    kv.put(b"k", b"w")
    assert model.addresses() == ["store1"]
    assert not model.calls[0][2].context.replica_read


def test_an_unknown_tiflash_store_gets_no_request(model, monkeypatch) -> None:
    async def get_store(store_id: int, deadline: float) -> Store:
        return Store(store_id, f"store{store_id}:20160", labels=(("engine", "tiflash" if store_id == 2 else "tikv"),))

    monkeypatch.setattr(model, "get_store", get_store)
    kv = model.client(replica_read="follower")
    for _ in range(8):
        kv.get(b"k")
    assert set(model.addresses()) == {"store3"}
    assert model.rt.slept == []


def test_a_follower_that_is_not_ready_gives_way_to_the_leader(model) -> None:
    kv = model.client(replica_read="follower")
    faults(model, error_of("data_is_not_ready"))
    kv.get(b"k")
    assert model.addresses()[1] == "store1"
    assert model.rt.slept == []


def test_a_busy_follower_gives_way_at_once(model) -> None:
    kv = model.client(replica_read="follower")
    faults(model, error_of("server_is_busy"))
    kv.get(b"k")
    assert len(set(model.addresses())) == 2
    assert model.rt.slept == []


def test_errors_hold_no_values(model, kv) -> None:
    always(model, ConnectionLost("reset"))
    for operation in (
        lambda: kv.put(b"k", b"s3cr3t-value"),
        lambda: kv.compare_and_swap(b"k", b"s3cr3t-value", b"s3cr3t-value"),
        lambda: kv.batch_put({b"k": b"s3cr3t-value"}),
    ):
        with pytest.raises(TikvError) as caught:
            operation()
        assert "s3cr3t" not in repr(caught.value)


# --- batches on the fast path -----------------------------------------------------------------------------------------


def warm(client):
    client.get(b"a")
    return client


def test_a_warm_batch_of_one_region_is_one_message(model, kv) -> None:
    warm(kv)
    model.calls.clear()
    kv.batch_put({b"a": b"1", b"b": b"22"})
    assert kv.batch_get([b"b", b"a"]) == {b"a": b"1", b"b": b"22"}
    kv.batch_delete([b"a", b"b"])
    assert model.names() == ["RawBatchPut", "RawBatchGet", "RawBatchDelete"]
    assert model.rt.slept == []


def test_a_warm_batch_outlives_a_split_and_a_region_error(model, kv) -> None:
    warm(kv)
    model.split(b"m", leader=2)
    kv.batch_put({b"z": b"1", b"a": b"2"})
    assert model.data == {b"z": b"1", b"a": b"2"}
    faults(model, error_of("server_is_busy"))
    assert kv.batch_get([b"z", b"a"]) == {b"z": b"1", b"a": b"2"}


def test_a_warm_batch_divides_by_regions_that_are_known(model, kv) -> None:
    model.split(b"m", leader=2)
    warm(kv)
    kv.get(b"z")
    model.calls.clear()
    kv.batch_put({b"n": b"1", b"z": b"2"})  # both keys in the second region
    kv.batch_put({b"n": b"1", b"a": b"2"})
    assert sorted(request.context.region_id for _, _, request in model.calls) == [1, 2, 2]


def test_a_lost_warm_batch(model, kv) -> None:
    warm(kv)
    model.calls.clear()
    faults(model, LOST)
    kv.batch_put({b"a": b"1"})
    assert [request.context.is_retry_request for _, _, request in model.calls] == [False, True]
    once = warm(model.client())
    model.calls.clear()
    faults(model, LOST)
    with pytest.raises(BatchError) as caught:
        once.batch_put({b"a": b"1", b"b": b"2"})
    assert {key: error.outcome for key, error in caught.value.failed.items()} == dict.fromkeys(
        [b"a", b"b"], Outcome.UNDETERMINED
    )
    assert len(model.calls) == 1


def test_a_failing_warm_batch_is_halved_until_the_bad_key_is_found(model, kv) -> None:
    warm(kv)
    long_key = b"z" * 9000
    pairs = {b"a%02d" % n: b"1" for n in range(20)} | {long_key: b"3"}
    with pytest.raises(BatchError) as caught:
        kv.batch_put(pairs)
    assert set(caught.value.failed) == {long_key}
    assert model.data.keys() == pairs.keys() - {long_key}


def test_a_connection_that_fails_delays_a_warm_batch(model, kv) -> None:
    warm(kv)
    faults(model, ConnectionLost("refused stream", not_processed=True))
    kv.batch_put({b"a": b"1"})
    assert model.data == {b"a": b"1"}


# --- which replica is next, and when ----------------------------------------------------------------------------------


@pytest.mark.parametrize("changes", [3, 4])
@pytest.mark.parametrize("what", ["leader", "version"])
def test_only_three_changes_of_a_region_are_followed_without_a_wait(make_model, what: str, changes: int) -> None:
    model = make_model(5)

    def change(address, name, request):
        setattr(model.regions[0], what, 1 + min(len(model.calls), changes))

    model.fault = change
    model.client().get(b"k")
    assert (len(model.calls), len(model.rt.slept)) == (changes + 1, changes - 3)


def test_a_changed_epoch_without_the_new_regions_is_waited_for(model, kv) -> None:
    faults(model, error_of("epoch_not_match"))
    kv.get(b"k")
    assert len(model.rt.slept) == 1


@pytest.mark.parametrize(
    ("failures", "stores"),
    [
        ([RpcError(Status.UNAVAILABLE, "reset")], "11"),
        ([RpcError(Status.UNAVAILABLE, "reset")] * 2, "112"),
        ([RpcError(Status.DEADLINE_EXCEEDED, "late")], "12"),
        ([error_of("region_not_found")], "11"),
        ([error_of("region_not_found")] * 2, "112"),
        ([error_of("not_leader")], "12"),
    ],
)
def test_the_other_replica_is_asked_only_if_the_leader_is_in_trouble(make_model, failures, stores: str) -> None:
    model = make_model(2)
    faults(model, *failures, b"")
    model.client(retry_lost_writes=True).put(b"k", b"v")
    assert model.addresses() == [f"store{number}" for number in stores]


@pytest.mark.parametrize(
    ("failure", "seconds"), [(error_of("server_is_busy"), 2), (RpcError(Status.DEADLINE_EXCEEDED, "x"), 15)]
)
def test_reads_avoid_a_busy_store_briefly_and_a_late_one_for_longer(model, failure, seconds: int) -> None:
    kv, began = model.client(replica_read="prefer_leader"), model.rt.now()
    faults(model, failure)
    kv.get(b"k")
    # This shows that the store is alive.
    kv.put(b"k", b"v")
    for offset in (-0.5, 0.5):
        model.rt.clock = began + seconds + offset
        kv.get(b"k")
        assert (model.addresses()[-1] == "store1") is (offset > 0)


def test_a_store_that_refuses_connections_is_tried_at_least_twice_a_second(make_model) -> None:
    model = make_model(1)
    model.refused.add("store1:20160")
    with pytest.raises(ConnectionFailed):
        model.client(timeout=3.0).get(b"k")
    assert max(model.rt.slept) == 0.5


@pytest.mark.parametrize(("timeout", "is_blamed"), [(1.0, False), (5.0, True)])
def test_a_store_is_blamed_only_for_an_attempt_that_had_its_whole_time(model, kv, timeout, is_blamed) -> None:
    def hang(address, name, request):
        model.rt.clock += timeout
        return RpcError(Status.DEADLINE_EXCEEDED, "late")

    model.fault = hang
    with pytest.raises(DeadlineExceeded, match="late"):
        kv.with_options(timeout=timeout, rpc_timeout=5.0).get(b"k")
    assert bool(model.cluster.stores.entry(1).failures) is is_blamed


def test_nothing_is_sent_at_the_deadline(model, kv) -> None:
    async def put() -> None:
        with deadline(0):
            await kv.core.put(b"k", b"v")

    with pytest.raises(DeadlineExceeded):
        model.rt.run(put())
    assert not model.calls


@pytest.mark.parametrize("waited_s", [5.0, 10.0])
def test_a_request_stays_in_the_queue_of_the_client_until_its_deadline(model, kv, waited_s: float) -> None:
    def queue(address, name, request):
        model.rt.clock += waited_s
        return StillQueued("queued")

    model.fault = queue
    with pytest.raises(StillQueued):
        kv.with_options(timeout=10.0).get(b"k")
    assert len(model.calls) == 10 / waited_s


def test_a_read_that_the_limits_of_the_client_refuse_goes_to_another_replica_if_it_may(model, kv) -> None:
    model.fault = lambda address, name, request: Refused(Overloaded("full")) if address.startswith("store1") else None
    with pytest.raises(Overloaded, match="full"):
        kv.get(b"k")
    assert kv.with_options(replica_read="prefer_leader").get(b"k") is None
    assert (len(model.calls), model.rt.slept) == (3, [])


@pytest.mark.parametrize(
    ("trouble", "reason", "seconds"),
    [
        ("silent", "health check", 5),
        ("leader", "another leader", 5),
        ("address", "another leader", 5),
        ("pd", "health", 15),
    ],
)
def test_a_late_store_is_waited_for_while_it_lives_and_may_lead(model, trouble, reason, seconds) -> None:
    async def shows_life(way, until):
        if trouble == "address":
            model.cluster.stores.put(Store(1, "store1:9"))
        return trouble != "silent" and until < began + 15

    async def fail(*arguments):
        raise ConnectionFailed("PD is down")

    kv, began = model.client(rpc_timeout=5.0), model.rt.now()
    kv.get(b"k")
    model.shows_life = shows_life
    if trouble == "leader":
        model.regions[0].leader = 2
    elif trouble == "pd":
        model.get_region = fail
    region = model.cluster.regions.locate(b"k", began)
    assert reason in str(model.rt.run(kv.core._backend._sender._watch(region, region.leader.store)))
    assert model.rt.now() - began == seconds
