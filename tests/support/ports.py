"""Ports for tests that must know a port before something listens on it."""

import contextlib
import os
import random
import socket

_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
# `make windows` runs beside the tests on Linux, and Wine shares their ports.
_FIRST, _END = (10_000, 20_000) if os.name == "posix" else (7_000, 10_000)

# `choose_ports` draws 200 candidates, so the step is limited to leave each worker that many ports.
OWN_PORTS = range(_FIRST + _WORKER, _END, min(_WORKERS, 48))
"""The ports that this test worker may use. Clusters started by a child process use ports from 20,000 up."""


def free_port() -> int:
    """Return a free port below the range of outgoing connections, so that it stays free until it is used."""
    while True:
        port = random.choice(OWN_PORTS)
        with socket.socket() as tried, contextlib.suppress(OSError):
            tried.bind(("127.0.0.1", port))
            return port
