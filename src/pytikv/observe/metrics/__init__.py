"""Metrics for Prometheus, under stable names for dashboards and alerts.

    pytikv.metrics.install()                      # count from now on, into prometheus_client's own registry
    client.serve_metrics(port=9100)               # the same, and serve it
    app = pytikv.metrics.wsgi_app()               # or asgi_app(): mount it at /metrics of a web application

Only this package uses prometheus_client (``pip install "pytikv[metrics]"``). `sink` counts calls and their steps when
they end; `gauges` reports the state of clients at the moment of a scrape.

* *One `Metrics` per registry*: `install` returns the existing object, so several clients, or an application that is
  loaded twice, count into the same series.
* *Forks*: a forked child starts with its own counts, all zero.
* *Several processes* (``PROMETHEUS_MULTIPROC_DIR``, needed for gunicorn's workers): prometheus_client keeps the counts
  in files, and nothing is registered. The applications here, and any registry with a MultiProcessCollector, return the
  sum over all processes. Gauges are written one second after a call has ended, and summed, or the maximum is used where
  a sum is meaningless. Exemplars are not kept, because the files have no place for them.
* *Exemplars*: if a call has a trace id (of a span, or of `pytikv.context`), its histogram bucket refers to the trace.
  Only the OpenMetrics format contains them, which Prometheus requests if its exemplar storage is enabled.
* *Errors* in this package never affect a call: see `observe.telemetry`.
"""

from pytikv.errors import ConfigError

try:
    from pytikv.observe.metrics.histogram import DEFAULT_BUCKETS
    from pytikv.observe.metrics.serving import MetricsServer, asgi_app, serve, wsgi_app
    from pytikv.observe.metrics.sink import Metrics, install, uninstall
except ModuleNotFoundError as error:
    if (error.name or "").partition(".")[0] != "prometheus_client":
        raise
    raise ConfigError('metrics need prometheus_client: pip install "pytikv[metrics]"') from error

__all__ = ["DEFAULT_BUCKETS", "Metrics", "MetricsServer", "asgi_app", "install", "serve", "uninstall", "wsgi_app"]
