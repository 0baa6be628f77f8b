"""Profiles of older releases of TiKV and PD, and a pytest plugin that runs the clients' main tests under each.

Under a profile, servers inside the test's process report the release's version and lack its missing calls. They do not
see request fields that the release does not know, and do not send such response fields. `older_behaviour` has what else
differs. A test fails if a store gets

* a request that the real release does not survive,
* a call or a value of an enum that the release does not know, or
* an unknown field that is not listed in `HARMLESS`, because a store skips such a field without an error.

`pytest --tikv 7.5 FILE` runs any tests under one profile.

Source: kvproto at the commits that the release tags of TiKV name in Cargo.lock.
"""

import functools
import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

from pytikv.client.regions.features import Feature
from pytikv.cluster.binaries import version_of
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Streaming, Unary
from tests.support import older_behaviour

# For each release: its version, and the calls, fields and enum values that it lacks besides those above it.
RELEASES = {
    "8.5": (
        "8.5.7",
        """GetGCState GetAllKeyspacesGCStates AdvanceTxnSafePoint AdvanceGCSafePoint SetGCBarrier DeleteGCBarrier
        LoadKeyspaceByID RawCASRequest.delete CommitRequest.commit_role CommitRequest.primary_key
        CommitRequest.use_async_commit ResolveLockRequest.is_async Context.keyspace_name Context.trace_id
        Context.trace_control_flags KeyError.txn_lock_not_found KeyError.debug_info KeyError.lock_upgrade_conflict
        KeyError.shared_lock_lost Error.undetermined_result ExecDetailsV2.ru_v2 ScanDetailV2.total_versions_size
        BatchCommandsRequest.client_send_time_ns BatchCommandsResponse.tikv_send_time_ns Error.incompatible_request""",
    ),
    "7.5": (
        "7.5.7",
        """BatchScanRegions QueryRegion KvFlush KvBufferBatchGet GetHealthFeedback BroadcastTxnStatus Request.Flush
        Request.BufferBatchGet Request.GetHealthFeedback Request.BroadcastTxnStatus GetRequest.need_commit_ts
        BatchGetRequest.need_commit_ts TxnHeartBeatRequest.min_commit_ts Context.cluster_id Context.request_origin
        Deadlock.deadlock_key LockInfo.shared_lock_infos SplitRegionResponse.errors
        BatchCommandsResponse.health_feedback TimeDetailV2.kv_grpc_process_time_ns TimeDetailV2.kv_grpc_wait_time_ns
        Op.SharedLock Op.SharedPessimisticLock""",
    ),
    "6.5": (
        "6.5.12",
        """GetClusterInfo GetMinTS GetAllKeyspaces PrewriteRequest.for_update_ts_constraints Context.keyspace_id
        Context.buckets_version Context.busy_threshold_ms Context.resource_control_context Context.source_stmt
        ExecDetailsV2.time_detail_v2 LockInfo.duration_to_last_update_ms ServerIsBusy.estimated_wait_ms
        ServerIsBusy.applied_index Error.mismatch_peer_id Error.is_witness Error.bucket_version_not_match
        EventFeedV2""",
    ),
    "6.1": (
        "6.1.7",
        """LoadKeyspace PessimisticLockRequest.lock_only_if_exists PessimisticLockRequest.wake_up_mode
        WriteConflict.reason Context.request_source Context.txn_source CheckTxnStatusRequest.verify_is_primary
        PessimisticAction.DO_CONSTRAINT_CHECK""",
    ),
    "5.4": ("5.4.3", "Context.trace_context IsolationLevel.RCCheckTS"),
}

HARMLESS = {
    # Hints and checks: the store does the same without them.
    *("CommitRequest.commit_role", "CommitRequest.primary_key", "CommitRequest.use_async_commit"),
    *("Context.cluster_id", "Context.keyspace_id", "Context.keyspace_name", "Context.busy_threshold_ms"),
    *("Context.resource_control_context", "Context.trace_id", "Context.trace_control_flags"),
    *("ResolveLockRequest.is_async", "BatchCommandsRequest.client_send_time_ns"),
    *("Context.request_source", "Context.txn_source"),
    # No request can replace this check. versions.md tells users to upgrade.
    "CheckTxnStatusRequest.verify_is_primary",
    # The client notices that the response lacks the timestamp.
    *("GetRequest.need_commit_ts", "BatchGetRequest.need_commit_ts"),
}

_SCATTER = b"/pdpb.PD/ScatterRegion"

MAIN_RELEASES = ("6.5", "7.5", "8.5")
MAIN_TESTS = {
    "client/raw/test_same_results.py": ("kv", ("served", "2"), "single_keys|batches|reports|ttl|atomic|column"),
    "client/txn/reads/test_served.py": (
        *("db", "1"),
        "the_latest|test_rc|commit_timestamps|all_or_nothing|writers_resolve|many_leftover|safe_point",
    ),
    "client/txn/writes/test_real_stores.py": (
        *("place", "server v2"),
        "day_in_the_life|conflicts_and_locks|lost_lock|handed_over",
    ),
    "client/txn/admin/test_administration.py": (
        *("place", "served v1"),
        "test_gc|snapshot_too_old|a_barrier|safe_point|locks|range|regions|versions",
    ),
}
"""The tests that also run under `MAIN_RELEASES`. For each file: a fixture, its parameter, and a pattern of names."""


class Profile:
    """One release. After `install`, the servers that this process starts behave like it."""

    def __init__(self, release: str) -> None:
        names = list(RELEASES)
        self.release = release
        self.version = RELEASES[release][0]
        self._numbers = _numbers(release)
        self.missing = {name for newer in names[: names.index(release) + 1] for name in RELEASES[newer][1].split()}
        self.faults: set[str] = set()
        """What clients have sent and must not send to this release."""
        self.pd = older_behaviour.OldSafePoints()

    def install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        from pytikv.server import serve, store_host

        pd_routes, tikv_routes, feed_routes = serve.pd_routes, serve.tikv_routes, serve.feed_routes

        def of_pd(rt: Any, pd: Any, *more: Any) -> dict[bytes, Any]:
            routes = {path: route for path, route in pd_routes(rt, pd, *more).items() if self._knows(path)}
            if self._numbers < (8, 0):
                routes[_SCATTER] = older_behaviour.scatter_route(routes[_SCATTER], pd)
            return routes | self.pd.routes(rt, pd)

        self.pd.show_in_http_api(monkeypatch)
        if self._numbers < (6, 6):
            # Regions do not begin at the borders of keyspaces yet.
            monkeypatch.setattr(serve, "split_at", lambda store, borders: None)
            older_behaviour.remove_http_paths(monkeypatch, b"pd/api/v2/keyspaces")
        if self._numbers < (7, 3):
            older_behaviour.remove_http_paths(monkeypatch, b"pd/api/v1/hotspot/buckets")
        if self._numbers < (8, 5):
            older_behaviour.count_locks_of_whole_regions(monkeypatch)
        monkeypatch.setattr(store_host, "VERSION", self.version)
        monkeypatch.setattr(serve, "pd_routes", of_pd)
        monkeypatch.setattr(serve, "tikv_routes", lambda *arguments: self._of_store(tikv_routes(*arguments)))
        monkeypatch.setattr(serve, "feed_routes", lambda *arguments: self._of_store(feed_routes(*arguments)))

    def _knows(self, path: bytes) -> bool:
        return _method(path) not in self.missing

    def _of_store(self, routes: dict[bytes, Any]) -> dict[bytes, Any]:
        return {
            path: self._older(path, route) if self._knows(path) else self._unknown(path, route)
            for path, route in routes.items()
        }

    def _unknown(self, path: bytes, route: Any) -> Any:
        def refuse(*_: Any) -> Any:
            self.faults.add(f"it lacks the call {_method(path)}")
            raise RpcError(Status.UNIMPLEMENTED, "")

        return type(route)(refuse)

    def _older(self, path: bytes, route: Any) -> Any:
        """Return the route with the requests and responses of the release."""
        name = _method(path).removeprefix("Kv").removeprefix("KV").replace("CompareAndSwap", "CAS")
        module = tikvpb if name == "BatchCommands" else kvrpcpb
        if not hasattr(module, f"{name}Request"):
            return route

        def request(data: bytes) -> bytes:
            return self._older_request(getattr(module, f"{name}Request").FromString(data))

        def response(data: bytes) -> bytes:
            return self._older_response(getattr(module, f"{name}Response").FromString(data))

        if isinstance(route, Streaming):
            return Streaming(
                lambda stream: _Filtered(route.factory(_Filtered(stream, "send", response)), "on_message", request)
            )

        async def handle(data: bytes, info: Any) -> bytes:
            result = route.handler(request(data), info)
            return response(await result if inspect.isawaitable(result) else result)

        return Unary(handle)

    def _older_request(self, message: Any) -> bytes:
        for part in _parts(message):
            if crash := older_behaviour.crash_by(part, self._numbers):
                self.faults.add(f"it crashes on {crash}")
            self.faults |= {f"it skips the field {name}" for name in self._remove_unknown(part) - HARMLESS}
            self.faults |= {f"it does not know the value {name}" for name in _enum_values(part) & self.missing}
        return message.SerializeToString()

    def _older_response(self, message: Any) -> bytes:
        for part in _parts(message):
            self._remove_unknown(part)
            older_behaviour.change_response(part, self._numbers)
        return message.SerializeToString()

    def _remove_unknown(self, part: Any) -> set[str]:
        """Clear the fields that the release does not know, and return their names."""
        unknown = {f"{part.DESCRIPTOR.name}.{field.name}" for field, _ in part.ListFields()} & self.missing
        for name in unknown:
            part.ClearField(name.partition(".")[2])
        return unknown


def _parts(message: Any) -> Iterator[Any]:
    """Yield a message, and then the messages that are still in it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for inner in [value] if hasattr(value, "ListFields") else value:
                yield from _parts(inner)


def _enum_values(part: Any) -> set[str]:
    found = set()
    for field, value in part.ListFields():
        if field.enum_type is not None:
            numbers = [value] if isinstance(value, int) else value
            found |= {f"{field.enum_type.name}.{field.enum_type.values_by_number[one].name}" for one in numbers}
    return found


def _method(path: bytes) -> str:
    return path.decode().rpartition("/")[2]


class _Filtered:
    """An object of which one method gets converted messages."""

    def __init__(self, inner: Any, method: str, convert: Callable[[bytes], bytes]) -> None:
        self._inner = inner
        setattr(self, method, lambda data: getattr(inner, method)(convert(data)))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


# --- the plugin -------------------------------------------------------------------------------------------------------


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tikv", choices=list(RELEASES), help="run servers in the process as this release of TiKV")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "tikv(*releases): run under the profiles of these releases; None is the newest")
    config.addinivalue_line("markers", "needs(feature): skipped on a TiKV that lacks this `Feature` or `Later`")


def _main_tests_of(node: Any) -> tuple[str, Any, str] | None:
    """Return the entry of `MAIN_TESTS` that names a test."""
    entry = MAIN_TESTS.get(node.nodeid.partition("::")[0].removeprefix("tests/"))
    return entry if entry is not None and re.search(entry[2], node.originalname) else None


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    mark = metafunc.definition.get_closest_marker("tikv")
    if mark is not None:
        metafunc.parametrize("tikv_profile", mark.args, indirect=True, ids=lambda name: f"tikv {name or 'newest'}")
    elif _main_tests_of(metafunc.definition) and not metafunc.config.getoption("tikv"):
        ids = [pytest.HIDDEN_PARAM, *(f"tikv {release}" for release in MAIN_RELEASES)]
        metafunc.parametrize("tikv_profile", [None, *MAIN_RELEASES], indirect=True, ids=ids)


@pytest.hookimpl(specname="pytest_generate_tests", wrapper=True)
def pytest_narrow_main_tests(metafunc: pytest.Metafunc) -> Iterator[None]:
    """Under an older release, keep only the cases with the parameter that `MAIN_TESTS` names."""
    yield
    entry = _main_tests_of(metafunc.definition)
    if entry is not None and not metafunc.definition.get_closest_marker("tikv"):
        fixture, value, _ = entry
        cases = metafunc._calls
        cases[:] = [one for one in cases if not one.params.get("tikv_profile") or one.params.get(fixture) == value]


@pytest.fixture(autouse=True)
def tikv_profile(request: pytest.FixtureRequest) -> Iterator[Profile | None]:
    """The profile of this test, or None if its servers behave like the newest release."""
    release = getattr(request, "param", request.config.getoption("tikv"))
    if release is None:
        yield None
        return
    profile = Profile(release)
    with pytest.MonkeyPatch.context() as monkeypatch:
        profile.install(monkeypatch)
        yield profile
    assert not profile.faults, f"requests that are not for TiKV {profile.version}: {sorted(profile.faults)}"


class Later(NamedTuple):
    """What came with a later release of TiKV or PD, and is no `Feature` because the client sends the same to all."""

    since: str
    title: str

    def is_missing_in(self, version: str, git_hash: str) -> bool:
        return _numbers(version) < _numbers(self.since)


KEYSPACES = Later("6.6.0", "keyspaces other than the default one, and regions that begin at their borders")
OWN_REGIONS = Later("6.6.0", "a keyspace for each test; without one, a test gets the regions that others have split")


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.partition("-")[0].split(".")))


def _has(node: Any, feature: Feature | Later) -> bool:
    """Return whether the servers of a test have a feature."""
    config = node.config
    if (binaries := config.getoption("--pytikv-binaries")) is not None:
        return not feature.is_missing_in(version_of(binaries), "a real build")
    given = node.callspec.params if hasattr(node, "callspec") else {}
    release = given.get("tikv_profile", config.getoption("tikv"))
    return release is None or not feature.is_missing_in(RELEASES[release][0], "")


def _is_pipelined_case(item: Any) -> bool:
    """Return whether a case names the feature in its id or its options. Many tests have one for each kind."""
    if not hasattr(item, "callspec") or item.get_closest_marker("tikv") is not None:
        return False
    options = [value for value in item.callspec.params.values() if isinstance(value, dict)]
    return "pipelined" in item.callspec.id or any(one.get("pipelined") for one in options)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    features = [mark.args[0] for mark in item.iter_markers("needs")]
    if _is_pipelined_case(item):
        features.append(Feature.PIPELINED)
    for feature in features:
        if not _has(item, feature):
            pytest.skip(f"needs TiKV {feature.since}: {feature.title}")


@pytest.fixture
def tikv_has(request: pytest.FixtureRequest) -> Callable[[Feature | Later], bool]:
    """`tikv_has(feature)`, for a test of which only a part needs a feature. Otherwise use the mark `needs`."""
    return functools.partial(_has, request.node)
