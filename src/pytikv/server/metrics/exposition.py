"""Metrics endpoints for Prometheus. The only module of the server that uses prometheus_client.

Each endpoint has its own registry, so that the endpoint does not show other metrics of the process, such as those of a
second server. The registry also has the metrics of the process itself (``process_*``).

The library adds ``_total`` to the names of counters. Some counters of TiKV and PD do not have this suffix: they keep
their names and get the type unknown, which makes no difference to Prometheus.

The library chooses the text format, or OpenMetrics if the `Accept` header requests it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from pytikv.server.http import HttpResponse, text_response
from pytikv.server.metrics.model import Family

if TYPE_CHECKING:
    from prometheus_client.metrics_core import Metric


REMEDY: Final = 'metrics need prometheus_client: pip install "pytikv[metrics]"'
_TOTAL: Final = "_total"


def metrics_page(families: Iterable[Family], accept: str = "") -> HttpResponse:
    """Return the response of ``/metrics`` for an `Accept` header. If the library is missing, 501 with the remedy."""
    try:
        from prometheus_client import CollectorRegistry, ProcessCollector
        from prometheus_client.exposition import choose_encoder
        from prometheus_client.metrics_core import Metric
        from prometheus_client.registry import Collector
    except ImportError:
        return text_response(REMEDY, 501)

    class Families(Collector):
        def collect(self) -> Iterable[Metric]:
            return (_metric(Metric, family) for family in families)

    registry = CollectorRegistry(auto_describe=False)
    ProcessCollector(registry=registry)
    registry.register(Families())
    encode, content_type = choose_encoder(accept)
    return HttpResponse(200, encode(registry), content_type)


def _metric(make: type[Metric], family: Family) -> Metric:
    name, kind = family.name, str(family.kind)
    if kind == "counter":
        name, kind = (name.removesuffix(_TOTAL), kind) if name.endswith(_TOTAL) else (name, "unknown")
    metric = make(name, family.help, kind)
    for suffix, labels, value in family.samples:
        metric.add_sample(family.name + suffix, dict(labels), value)
    return metric
