"""What `pytikv serve` and `pytikv tikv-server` share: the engine, the ports and the background work of a store.

The store's port serves gRPC, its status port HTTP/1.1. Connections that arrive before the store serves are closed at
once. A server is used by one event loop, and only once.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv._version import __version__
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Future, Runtime, wake
from pytikv.rt.tls import load_client_tls
from pytikv.server.cleanup import ROUND_S
from pytikv.server.config import StoreOptions
from pytikv.server.engine.interface import Buffers, Engine
from pytikv.server.engine.opening import open_engine
from pytikv.server.feed.hub import FeedHub
from pytikv.server.feed.service import feed_families
from pytikv.server.health import health_routes
from pytikv.server.http import HttpRequest, HttpResponse, PageHandler, json_response, text_response
from pytikv.server.main import BaseServer
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.metrics.exposition import metrics_page
from pytikv.server.metrics.model import Family
from pytikv.server.pd.store_service import VERSION
from pytikv.server.ports import open_port
from pytikv.server.services.forwarding import Forwarder
from pytikv.server.splits import SplitLimits
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.limits import MAX_ENTRY_BYTES, MAX_KEY_BYTES
from pytikv.server.storage.lock_waiting import MAX_WAIT_S, WAKE_UP_DELAY_S
from pytikv.server.store import Store
from pytikv.server.store_families import store_families
from pytikv.server.traffic import REPORT_S
from pytikv.wire.server import Route, ServerConnection

_HOST: Final = "127.0.0.1"
_DEFAULT_PORTS: Final = {"pd": 2379, "store": 20160, "status": 20180}


class StoreHost[C: StoreOptions](BaseServer[C]):
    """A server with a store."""

    def __init__(self, rt: Runtime, config: C, engine: Engine | None) -> None:
        super().__init__(rt, config, engine)
        self.metrics = StoreMetrics()
        self.feeds = FeedHub(config.feed)
        self._split_limits = SplitLimits(config.region_split_size_bytes, config.region_split_keys)
        self._forwarder: Forwarder | None = None
        self._started_s = int(rt.time())
        self._stopping: Future[None] = rt.create_future()

    @abstractmethod
    def _advertised(self, name: str) -> str:
        """Return the address that others get for the port `name`."""

    async def _open(self, addresses: Mapping[str, str | None], buffers: Buffers | None = None) -> Engine:
        """Open the engine, which locks the directory, and then the ports. None means the default address."""
        config = self.config
        if self.engine is None:
            self.engine = await self.rt.run_blocking(open_engine, config.path, config.sync, buffers)
        for name, address in addresses.items():
            self.ports[name] = await open_port(self.rt, address, (_HOST, _DEFAULT_PORTS[name]), config.tls)
        return self.engine

    def _store_meta(self, store_id: int) -> metapb.Store:
        """Return the description of the store for PD."""
        return metapb.Store(
            id=store_id,
            address=self._advertised("store"),
            peer_address=self._advertised("store"),
            status_address=self._advertised("status"),
            version=VERSION,
            start_timestamp=self._started_s,
        )

    def _serve_store(self, routes: Mapping[bytes, Route]) -> None:
        """Serve `routes`, forwarded calls and gRPC's health service on the store's port."""
        tls = self.config.tls
        forwarder = self._forwarder = Forwarder(self.rt, None if tls is None else load_client_tls(tls))
        served = {**forwarder.around(routes), **health_routes()}
        self.ports["store"].serve(lambda: ServerConnection(self.rt, served))

    def _status_handler(self, store: Store, pd_endpoints: tuple[str, ...], heartbeat_s: float) -> PageHandler:
        """Return the handler of ``/status``, ``/config`` and ``/metrics``."""
        addr, status_addr = self._advertised("store"), self._advertised("status")
        started_at_s = self.rt.time()
        config = shown_config(self.config, store.api_version, addr, status_addr, pd_endpoints, heartbeat_s)

        def families() -> Iterator[Family]:
            yield from store_families(store, self.metrics, VERSION, started_at_s)
            yield from feed_families(self.feeds)

        return status_handler(config, families, self.metrics, self.rt.now)

    async def _stop_serving(self) -> None:
        """Accept no new connections, and give requests and then the background work `stop_timeout` to end."""
        wake(self._stopping)
        await self._close_ports(self.rt.now() + self.config.stop_timeout)
        if self._forwarder is not None:
            self._forwarder.close()
        await self._wait_for_background(self.rt.now() + self.config.stop_timeout)


# --- status -----------------------------------------------------------------------------------------------------------
# A store's status port, with TiKV's endpoints: ``/status``, ``/config`` and ``/metrics``.
#
# * ``/status`` (empty, 200): the store is alive.
# * ``/config``: clients read a store's API version and TTL support here (`storage.api-version`, `storage.enable-ttl`).
#   The field `pytikv` identifies this implementation. Sizes and durations are strings like TiKV's. Options that do not
#   exist here are missing.
# * ``/metrics``: Prometheus' text format, or OpenMetrics if requested. Without prometheus_client, 501 with the remedy.
#
# Other paths return 404. Only GET and HEAD are accepted. Requests are timed by path; all unknown paths count as one, so
# that they cannot fill the memory. Source: TiKV src/server/status_server and a real store's response.


def status_handler(
    config: dict[str, Any], families: Callable[[], Iterable[Family]], metrics: StoreMetrics, now: Callable[[], float]
) -> PageHandler:
    """Return the handler for a store's status port, with a timer for each method and path."""

    def respond(request: HttpRequest) -> tuple[str, HttpResponse]:
        if request.segments == (b"status",):
            return "/status", HttpResponse(200, b"")
        if request.segments == (b"config",):
            return "/config", json_response(config)
        if request.segments == (b"metrics",):
            return "/metrics", metrics_page(families(), request.accept)
        return "unknown", text_response("path not found", 404)

    def handle(request: HttpRequest) -> HttpResponse:
        began = now()
        path, response = respond(request)
        metrics.status_requests[request.method, path].observe(now() - began)
        return response

    return handle


def _size(size_bytes: int) -> str:
    return _with_unit(size_bytes, "B", {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10})


def _duration(seconds: float) -> str:
    return _with_unit(round(seconds * 1000), "ms", {"h": 3_600_000, "m": 60_000, "s": 1000})


def _with_unit(number: int, unit: str, larger: dict[str, int]) -> str:
    """Format a number of `unit` like TiKV: as a whole number of the largest possible unit."""
    for name, factor in larger.items():
        if number % factor == 0 and number:
            return f"{number // factor}{name}"
    return f"{number}{unit}"


def shown_config(
    options: StoreOptions, api: ApiVersion, addr: str, status_addr: str, pd: tuple[str, ...], heartbeat_s: float
) -> dict[str, Any]:
    """Return the contents of a store's `/config`. `addr` and `status_addr` are the addresses that others get."""
    return {
        "pytikv": __version__,
        "log-level": "info",
        "log": {"level": "info", "format": "text"},
        "server": {
            "addr": addr,
            "advertise-addr": addr,
            "status-addr": status_addr,
            "advertise-status-addr": status_addr,
            "grpc-compression-type": "none",
        },
        "cdc": {
            "min-ts-interval": _duration(options.feed.min_ts_interval_s),
            "sink-memory-quota": _size(options.feed.memory_quota_bytes),
            "incremental-scan-concurrency-limit": options.feed.scan_limit,
        },
        "storage": {
            "data-dir": options.path or "",
            "engine": "raft-kv",
            "api-version": 2 if api is ApiVersion.V2 else 1,
            "enable-ttl": api.has_ttl,
            "ttl-check-poll-interval": _duration(ROUND_S),
            "max-key-size": MAX_KEY_BYTES,
        },
        "pd": {"endpoints": list(pd)},
        "raftstore": {
            "sync-log": options.sync,
            "pd-heartbeat-tick-interval": _duration(REPORT_S),
            "pd-store-heartbeat-tick-interval": _duration(heartbeat_s),
            "raft-entry-max-size": _size(MAX_ENTRY_BYTES),
        },
        "coprocessor": {
            "region-split-size": _size(options.region_split_size_bytes),
            "region-split-keys": options.region_split_keys,
        },
        "pessimistic-txn": {
            "wait-for-lock-timeout": _duration(MAX_WAIT_S),
            "wake-up-delay-duration": _duration(WAKE_UP_DELAY_S),
        },
        "security": {"redact-info-log": False, "tls": options.tls is not None},
    }
