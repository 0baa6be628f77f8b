"""Random requests to every path of PD's HTTP API: each gets a response in JSON, and no bug in a handler shows."""

import asyncio
import inspect
import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.aio import AioRuntime
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.http import HttpRequest
from pytikv.server.metrics.counters import PdMetrics
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.http.api import _ROUTES, PdApi
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.settings import Settings

NAMES = [
    "name",
    "store_id",
    "region_id",
    "to_store_id",
    "from_store_id",
    "to_store_ids",
    "keys",
    "policy",
    "split_keys",
    "retry_limit",
    "regions_id",
    "rate",
    "type",
    "labels",
    "leader",
    "region",
    "delay",
    "start_key",
    "end_key",
    "config",
    "state",
    "max-replicas",
    "leader-schedule-limit",
    "location-labels",
    "max-store-down-time",
    "store-limit",
    "low-space-ratio",
    "cluster-version",
    "group",
    "1",
]
TEXTS = [
    "", "1", "61", "6g", "zone", "\ud800", "evict-leader-scheduler", "balance-leader-scheduler", "one",
    "transfer-leader", "transfer-region", "transfer-peer", "add-peer", "add-learner", "remove-peer", "split-region",
    "scatter-region", "scatter-regions", "usekey", "approximate", "ENABLED", "DISABLED", "1h", "Up", "Offline",
]  # fmt: skip
LEAVES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-2, 5),
    st.integers(),
    st.floats(),
    st.sampled_from(TEXTS),
    st.text(max_size=5),
)
VALUES = st.recursive(
    LEAVES,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=5),
    max_leaves=8,
)
BODIES = VALUES.map(json.dumps).map(str.encode) | st.binary(max_size=10) | st.just(b"[" * 5000)
QUERIES = st.lists(
    st.tuples(
        st.sampled_from(
            [
                "limit",
                "key",
                "end_key",
                "format",
                "type",
                "state",
                "startKey",
                "endKey",
                "id",
                "action",
                "ttlSecond",
                "from",
                "name",
                "value",
            ]
        ),
        st.sampled_from(["", "1", "-1", "x", "hex", "61", "(((", "%ff", "9" * 30, "99999999999"]),
    ),
    max_size=3,
).map(lambda pairs: "&".join(f"{name}={value}" for name, value in pairs).encode())
ALL = [(path, method) for path, methods in _ROUTES.items() for method in methods if path[-1] != b"log"]


@pytest.fixture
def loop():
    """A runner of coroutines, and its runtime."""
    with asyncio.Runner() as runner:
        rt = AioRuntime()
        yield runner, rt
        runner.run(rt.close())


def open_api(rt: AioRuntime) -> PdApi:
    """Return the API of a PD with a store and a region, in memory."""
    storage = EngineMeta(MemoryEngine())
    pd = PdServer(storage, time=lambda: 1e9, getrandbits=lambda bits: 5)
    pd.bootstrap(metapb.Store(id=1, address="a"), metapb.Region(id=2, peers=[metapb.Peer(id=3, store_id=1)]))
    changes = Settings(pd)
    return PdApi(rt, pd, changes, PdMetrics(rt.now), Coordinator(rt, pd, changes))


def refuse_constant(text: str) -> None:
    raise AssertionError(f"{text} is not JSON")


@pytest.mark.long
@settings(max_examples=200, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    requests=st.lists(
        st.tuples(st.sampled_from(ALL), st.lists(st.sampled_from(TEXTS[1:]), min_size=2, max_size=2), QUERIES, BODIES),
        min_size=1,
        max_size=4,
    )
)
def test_random_requests(loop, requests):
    check_responses(loop, requests)


@pytest.mark.long
@pytest.mark.parametrize("body", [b"", b"{}"])
def test_every_route_with_a_known_id_and_no_arguments(loop, body):
    for route in ALL:
        check_responses(loop, [(route, ["1", "1"], b"", body)])


def check_responses(loop, requests):
    async def send(api, route, parts, query, body):
        (pattern, method), texts = route, iter(parts)
        path = tuple(next(texts).encode("utf-8", "replace") if part is None else part for part in pattern)
        answer = api.handle(HttpRequest(method, path, b"/" + b"/".join(path), query, body=body))
        return await answer if inspect.isawaitable(answer) else answer

    async def main():
        api = open_api(loop[1])
        for request in requests:
            response = await send(api, *request)
            assert response.status in (200, 400, 404, 405, 410, 412, 500)
            if response.content_type.startswith("application/json"):
                json.loads(response.body, parse_constant=refuse_constant)
        for path in ("config", "stores", "schedulers", "labels", "stores/limit"):
            page = await send(api, ((b"pd", b"api", b"v1", *path.encode().split(b"/")), "GET"), (), b"", b"")
            assert page.status == 200
            json.loads(page.body, parse_constant=refuse_constant)

    loop[0].run(main())
