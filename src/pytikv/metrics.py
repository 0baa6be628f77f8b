"""Metrics for Prometheus. Needs the extra ``metrics``.

    client.serve_metrics(port=9464)          # an endpoint for Prometheus
    application = pytikv.metrics.wsgi_app()  # the same in a web application, mounted at /metrics; or asgi_app()
    pytikv.metrics.install()                 # only count, into the default registry of prometheus_client

The metrics cover all clients of the process.
"""

from pytikv.observe.metrics import (
    DEFAULT_BUCKETS,
    Metrics,
    MetricsServer,
    asgi_app,
    install,
    serve,
    uninstall,
    wsgi_app,
)

__all__ = ["DEFAULT_BUCKETS", "Metrics", "MetricsServer", "asgi_app", "install", "serve", "uninstall", "wsgi_app"]
