"""Ports for tests that must know a port before something listens on it."""

from __future__ import annotations

import contextlib
import random
import socket


def free_port() -> int:
    """Return a free port below the range of outgoing connections, so that it stays free until it is used."""
    while True:
        port = random.randrange(20_000, 32_000)
        with socket.socket() as tried, contextlib.suppress(OSError):
            tried.bind(("127.0.0.1", port))
            return port
