"""The status of `maintain` over HTTP. Needs the extra `metrics`.

    /metrics   for Prometheus
    /health    200 while the process works, also during an outage of the store, which a restart would not cure
    /ready     200 if the last attempt of each task has succeeded

The metrics of the client's calls are left out: a garbage collection is one call of minutes, and would raise the alerts
about slow calls.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv.observe.metrics import MetricsServer

# The import above explains a missing extra, so it comes first.
# isort: split
from prometheus_client import CollectorRegistry, make_wsgi_app
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from pytikv.rt.interface import Runtime
from pytikv.tools.doctor.findings import Kind, Severity
from pytikv.tools.maintain.status import Status

_BEAT_S: Final = 5.0
_HUNG_S: Final = 60.0


class Collector:
    """Reports a status at each scrape. Every series has the label `target`."""

    def __init__(self, status: Status) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """Return the current metrics."""
        status, findings = self._status, self._status.all_findings()
        active = {(): bool(status.is_active)}
        yield self._gauge("active", "1 if this process collects garbage and sweeps, 0 if it stands by.", [], active)
        failing = {(task,): bool(error) for task, error in status.errors.copy().items()}
        yield self._gauge("failing", "1 if the last attempt of a task has failed.", ["task"], failing)

        levels = {(str(one.kind), one.subject): one.severity - Severity.INFO for one in findings}
        yield self._gauge("finding", "Overdue maintenance: 1 warning, 2 critical.", ["kind", "subject"], levels)
        counts = Counter(one.kind for one in findings)
        yield self._gauge(
            "findings", "The number of findings.", ["kind"], {(str(kind),): counts[kind] for kind in Kind}
        )

        if status.safe_point_s is not None:
            moment = {(): status.safe_point_s}
            yield self._gauge("safe_point_timestamp_seconds", "The Unix time of the GC safe point.", [], moment)
        swept = CounterMetricFamily("pytikv_maintain_swept_rows", "Expired rows deleted.", labels=["target", "table"])
        for table, rows in status.swept_rows.copy().items():
            swept.add_metric([status.target, table], rows)
        yield swept

    def _gauge(self, name: str, text: str, labels: list[str], values: Mapping[Any, float]) -> Metric:
        family = GaugeMetricFamily(f"pytikv_maintain_{name}", text, labels=["target", *labels])
        for given, value in values.items():
            family.add_metric([self._status.target, *given], value)
        return family


class Endpoints(MetricsServer):
    """The server of one copy. Run `beat` beside the maintainer. Raises ConfigError if it cannot listen."""

    def __init__(self, status: Status, port: int, host: str) -> None:
        self._status = status
        self._beat_at = time.monotonic()
        registry = CollectorRegistry()
        registry.register(Collector(status))
        self._metrics: Callable[..., Iterable[bytes]] = make_wsgi_app(registry)
        super().__init__(port, host)

    async def beat(self, rt: Runtime) -> None:
        """Update a heartbeat until cancelled, so that `/health` can tell that the event loop is running."""
        while True:
            self._beat_at = time.monotonic()
            await rt.sleep(_BEAT_S)

    def _application(self, registry: CollectorRegistry | None) -> Callable[..., Any]:
        return self._respond

    def _respond(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        path = environ.get("PATH_INFO", "")
        if path == "/metrics":
            return self._metrics(environ, start_response)
        if path not in ("/health", "/ready"):
            start_response("404 Not Found", [("Content-Type", "text/plain")])
            return [b"the paths are /metrics, /health and /ready\n"]
        failures = self._status.failures()
        is_well = time.monotonic() < self._beat_at + _HUNG_S
        if path == "/ready":
            is_well = is_well and not failures and self._status.is_active is not None
        start_response("200 OK" if is_well else "503 Service Unavailable", [("Content-Type", "application/json")])
        return [json.dumps({"active": bool(self._status.is_active), "failing": failures}).encode()]
