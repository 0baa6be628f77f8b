"""Sends commands such as `pytikv cluster kill 2` to the launcher of a running cluster, over a Unix socket.

A connection carries one command as a line of JSON, ``{"command": "kill", "server": "2"}``. The response is a line with
`result` or `error`. Only users with access to the cluster's directory can connect. The launcher runs commands one after
the other in its own thread, so it needs no locks.
"""

import contextlib
import json
import os
import selectors
import shutil
import socket
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from pytikv.cluster.errors import ClusterError
from pytikv.errors import TikvError

_MAX_PATH: Final = 100  # the address of a Unix socket is limited to 108 bytes on Linux and 104 on macOS
_MAX_LINE: Final = 1 << 16
_LINE_S: Final = 5.0
_ANSWER_S: Final = 300.0


class Control:
    """Receives commands in the launcher. `handle` runs a command and returns its result."""

    def __init__(self, directory: Path, handle: Callable[[dict[str, Any]], Any]) -> None:
        self._handle = handle
        self._short: str | None = None
        path = directory / "control"
        if len(os.fsencode(path)) > _MAX_PATH:
            self._short = tempfile.mkdtemp(prefix="pytikv-")
            path = Path(self._short, "control")
        path.unlink(missing_ok=True)
        self.path = str(path)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.bind(self.path)
        self._socket.listen()

    def serve(self, seconds: float) -> None:
        """Run the next command if one arrives within `seconds`."""
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            if not selector.select(seconds):
                return
        connection, _ = self._socket.accept()
        # These errors mean that the sender has disconnected or sent invalid data.
        with connection, contextlib.suppress(OSError, ValueError):
            connection.settimeout(_LINE_S)
            connection.sendall(json.dumps(self._answer(json.loads(_line(connection)))).encode() + b"\n")

    def _answer(self, wanted: dict[str, Any]) -> dict[str, Any]:
        try:
            return {"result": self._handle(wanted)}
        except (TikvError, OSError) as error:
            return {"error": str(error)}

    def close(self) -> None:
        """Stop receiving commands. Idempotent."""
        self._socket.close()
        Path(self.path).unlink(missing_ok=True)
        if self._short is not None:
            shutil.rmtree(self._short, ignore_errors=True)


def _line(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as reader:
        line = reader.readline(_MAX_LINE)
    if not line.endswith(b"\n"):
        raise ConnectionError("the connection to the cluster's launcher was closed before its response")
    return line


def command(path: str, wanted: dict[str, Any]) -> Any:
    """Send a command to the launcher at `path` and return its result. Raises ClusterError."""
    if not path:
        raise ClusterError(
            "this cluster does not accept commands. If it is still starting, wait. If a Python program has started it, "
            "control it through that program's LocalCluster"
        )
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(_ANSWER_S)
            connection.connect(path)
            connection.sendall(json.dumps(wanted).encode() + b"\n")
            answer = json.loads(_line(connection))
    except OSError as error:
        raise ClusterError(f"the cluster's launcher does not answer: {error}") from error
    if "error" in answer:
        raise ClusterError(answer["error"])
    return answer["result"]
