"""A store's status port, with TiKV's endpoints: ``/status``, ``/config`` and ``/metrics``.

* ``/status`` (empty, 200): the store is alive.
* ``/config``: clients read a store's API version and TTL support here (`storage.api-version`, `storage.enable-ttl`).
  The field `pytikv` identifies this implementation. Sizes and durations are strings like TiKV's. Options that do not
  exist here are missing.
* ``/metrics``: Prometheus' text format, or OpenMetrics if requested. Without prometheus_client, 501 with the remedy.

Other paths return 404. Only GET and HEAD are accepted. Requests are timed by path; all unknown paths count as one, so
that they cannot fill the memory. Source: TiKV src/server/status_server and a real store's response.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from pytikv._version import __version__
from pytikv.server.cleanup import ROUND_S
from pytikv.server.config import StoreOptions
from pytikv.server.http import HttpRequest, HttpResponse, PageHandler, json_response, text_response
from pytikv.server.metrics.exposition import metrics_page
from pytikv.server.metrics.model import Family
from pytikv.server.metrics.store import StoreMetrics
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.limits import MAX_ENTRY_BYTES, MAX_KEY_BYTES
from pytikv.server.storage.lock_waiting import MAX_WAIT_S, WAKE_UP_DELAY_S
from pytikv.server.traffic import REPORT_S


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
