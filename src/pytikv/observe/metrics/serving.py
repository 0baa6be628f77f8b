"""Metrics over HTTP: a WSGI application, an ASGI application, and a small server for other programs.

All three respond to every path with the metrics of a registry, in the format that the Accept header requests:
OpenMetrics (with exemplars) or Prometheus's text, compressed if accepted. With ``PROMETHEUS_MULTIPROC_DIR``, the
response is the sum over all processes.

The server runs in its own thread and handles each request in a further thread. `close` ends the server and frees the
port. By default it listens only on the loopback interface, because metrics reveal addresses and load to everyone who
can connect. Silent connections are dropped after a few seconds. A forked child closes its copy of the socket; the port
stays the parent's.
"""

import logging
import socket
import threading
from collections.abc import Callable
from socketserver import TCPServer, ThreadingMixIn
from typing import Any, Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from prometheus_client import REGISTRY, CollectorRegistry, make_asgi_app, make_wsgi_app
from prometheus_client.multiprocess import MultiProcessCollector

from pytikv.codec.address import join_address
from pytikv.errors import ConfigError, WrongType
from pytikv.observe.metrics.histogram import IS_MULTIPROCESS
from pytikv.observe.metrics.sink import install
from pytikv.rt.forks import in_child, notice_fork
from pytikv.rt.sockets import IS_REUSE_SAFE

_POLL_S: Final = 0.05
_SILENCE_S: Final = 3.0

logger: Final = logging.getLogger("pytikv")


def _scraped(registry: CollectorRegistry | None) -> CollectorRegistry:
    """Install the metrics and return the registry to serve."""
    install(registry)
    if registry is not None:
        return registry
    if not IS_MULTIPROCESS:
        return REGISTRY
    together = CollectorRegistry()
    MultiProcessCollector(together)  # type: ignore[no-untyped-call]  # it has no annotations
    return together


def wsgi_app(registry: CollectorRegistry | None = None) -> Callable[..., Any]:
    """Install the metrics and return a WSGI application that serves them. `registry`: see `install`."""
    app: Callable[..., Any] = make_wsgi_app(_scraped(registry))
    return app


def asgi_app(registry: CollectorRegistry | None = None) -> Callable[..., Any]:
    """Install the metrics and return an ASGI application that serves them. `registry`: see `install`."""
    app: Callable[..., Any] = make_asgi_app(_scraped(registry))
    return app


class _Handler(WSGIRequestHandler):
    """Does not log requests."""

    timeout = _SILENCE_S

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""


class _Server(ThreadingMixIn, WSGIServer):
    # `server_close` waits only for threads that are not daemons.
    daemon_threads = False
    allow_reuse_address = IS_REUSE_SAFE

    def server_bind(self) -> None:
        """Bind without looking up the host's name, which HTTPServer would do."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = str(self.server_address[0]), int(self.server_address[1])
        self.setup_environ()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log that a scraper disconnected or sent nothing."""
        logger.debug("a scrape of the metrics failed", exc_info=True)


class _Ipv6Server(_Server):
    address_family = socket.AF_INET6


class MetricsServer:
    """A running metrics server, created by `client.serve_metrics` or `serve`. Close it, or use it in a with statement.

    It belongs to the process and keeps running when clients are closed.
    """

    def __init__(self, port: int = 0, host: str = "127.0.0.1", registry: CollectorRegistry | None = None) -> None:
        """Use `client.serve_metrics` or `serve` instead."""
        if isinstance(port, bool) or not isinstance(port, int):
            raise WrongType(f"port must be a number between 0 and 65535, not {port!r}")
        if not isinstance(host, str):
            raise WrongType(f"host must be a string, not {type(host).__name__}")
        app = self._application(registry)
        kind = _Ipv6Server if ":" in host else _Server
        try:
            self._server = make_server(host, port, app, kind, _Handler)
        except (OSError, OverflowError) as error:
            text = getattr(error, "strerror", None) or str(error)
            raise ConfigError(f"metrics cannot be served at {host}:{port}: {text}") from error
        self.host = host
        self.port: int = self._server.server_port
        """The port that the server listens on."""
        self._thread: threading.Thread | None = threading.Thread(
            target=self._server.serve_forever, args=(_POLL_S,), name=f"pytikv metrics {self.port}", daemon=True
        )
        self._thread.start()
        in_child(self, MetricsServer._forget)

    def _application(self, registry: CollectorRegistry | None) -> Callable[..., Any]:
        """Return what responds to requests. A subclass may serve more than the client's metrics."""
        return wsgi_app(registry)

    @property
    def url(self) -> str:
        """The URL of the metrics."""
        return f"http://{join_address(self.host, self.port)}/metrics"

    def close(self) -> None:
        """Stop the server and free the port. Finishes running requests first. Idempotent."""
        notice_fork()
        thread, self._thread = self._thread, None
        if thread is not None:
            self._server.shutdown()
            thread.join()
            self._server.server_close()

    def _forget(self) -> None:
        """Close a forked child's copy of the socket. The thread exists only in the parent."""
        self._thread = None
        self._server.socket.close()

    def __enter__(self) -> MetricsServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def serve(port: int = 0, host: str = "127.0.0.1", registry: CollectorRegistry | None = None) -> MetricsServer:
    """Install the metrics and serve them at `http://HOST:PORT/metrics`. Port 0 selects a free port, see `.port`.

    Raises ConfigError if the server cannot listen there, WrongType if an argument has the wrong type.
    """
    return MetricsServer(port, host, registry)
