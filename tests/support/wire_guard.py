"""Finds faults on the wire that a retry would hide. `conftest.py` applies it to every test.

A test fails after any of these:

* **A protocol error.** A server got invalid HTTP/2, gRPC or protobuf, or one of its handlers crashed. A server in
  another process shows this in its responses, and a `ServerProcess` also in its log. A test that sends such input on
  purpose has the mark `breaks_protocol`.
* **A request that would crash a real TiKV.** Our server only refuses it, and the client may drop that error in the
  background. The tests of the server and the recorded scenarios may send one; others need `breaks_protocol`.
* **A reconnect that no fault explains.** A client lost a connection or a BatchCommands stream and opened another. A
  fault is a signal to a process, Ctrl-C, a server's shutdown, or an action of `FaultProxy` or of the simulated world.
  A `ServerProcess` that logs an unanswered keepalive ping counts too: on a busy machine, one garbage collection can
  stop the test's process for that long. A test that ends connections in another way has the mark
  `breaks_connections`.
"""

import functools
import mmap
import os
import re
import subprocess
import weakref
from collections.abc import Callable
from typing import Any

import pytest

from pytikv.rt.caller import CallLoop
from pytikv.rt.guard import Guard
from pytikv.rt.sockets import SocketTransport
from pytikv.server.storage.concurrency import InvalidMaxTsUpdate
from pytikv.server.storage.errors import FatalRequest
from pytikv.testing.proxy import FaultProxy
from pytikv.testing.server import ServerProcess
from pytikv.testing.sim import World
from pytikv.testing.sim_network import Network, SimTransport
from pytikv.wire import grpc
from pytikv.wire.batch_commands import BatchStream
from pytikv.wire.client_connection import ClientConnection
from pytikv.wire.errors import Status
from pytikv.wire.http2.connection import Connection
from pytikv.wire.http2.frames import ErrorCode
from pytikv.wire.server import ServerConnection
from pytikv.wire.server_calls import ServerCall
from tests.support.windows import IS_WINDOWS

MARKS = {
    "breaks_protocol": "sends invalid HTTP/2, gRPC or protobuf, or crashes a handler, on purpose",
    "breaks_connections": "ends connections or streams on purpose, in a way that the wire guard does not see",
}
_FAULTS = {
    **({subprocess.Popen: ("kill", "terminate"), Guard: ("terminate",)} if IS_WINDOWS else {os: ("kill", "killpg")}),
    CallLoop: ("_interrupted",),
    FaultProxy: ("_change", "_stop"),
    Network: ("partition", "break_connections", "process_crashed"),
    SimTransport: ("reset",),
    World: ("pause",),
    ServerConnection: ("shutdown",),
}
_INVALID_INPUT = re.compile(r"malformed|the request is not a|compressed|inside a message|unary call got|internal error")
_LOGGED = re.compile(rb"broke the protocol: (?!the peer did not send the HTTP/2 preface).*|a handler of .* failed.*")


class WireGuard:
    """Watches all clients and servers of this process, from `install` on."""

    def __init__(self) -> None:
        self._protocol_errors: list[str] = []
        self._fatal_requests: list[str] = []
        self._reconnects: list[str] = []
        self._losses: dict[str, str] = {}
        """Why the last connection or stream to an address ended, if no fault explains it."""
        self._has_fault = False
        self._has_stalled = False
        self._untouched: weakref.WeakSet[ClientConnection] = weakref.WeakSet()
        """The connections that were opened after the last fault. Older ones may notice it in a later test."""
        self._log_read: weakref.WeakKeyDictionary[ServerProcess, int] = weakref.WeakKeyDictionary()

    def install(self, patch: pytest.MonkeyPatch) -> None:
        def before(owner: Any, name: str, look: Callable[..., None]) -> None:
            original = getattr(owner, name)

            @functools.wraps(original)
            def watched(*args: Any, **options: Any) -> Any:
                look(*args)
                return original(*args, **options)

            patch.setattr(owner, name, watched)

        for owner, names in _FAULTS.items():
            for name in names:
                before(owner, name, self.note_fault)
        before(ServerConnection, "_protocol_error", self._on_connection_error)
        before(Connection, "_stream_error", lambda _, __, ___, reason: self._protocol_errors.append(reason))
        before(ServerCall, "finish_with", lambda _, error: error and self._on_status(error.status, error.details))
        before(grpc, "status_from_trailers", self._on_trailers)
        before(FatalRequest, "__init__", lambda _, what: self._fatal_requests.append(what))
        before(InvalidMaxTsUpdate, "__init__", lambda _, ts, limit: self._fatal_requests.append(f"{ts} is too late"))
        before(ServerProcess, "start", lambda server: self._log_read.setdefault(server, 0))
        before(ServerProcess, "close", self._read_log)
        # A closing runtime closes the sockets that its background tasks still had, without telling their connections.
        before(SocketTransport, "close", lambda transport: self._untouched.discard(transport.protocol))
        before(ClientConnection, "on_goaway", self._on_goaway)
        before(ClientConnection, "connection_made", self._on_connect)
        before(ClientConnection, "connection_lost", lambda client, error: self._on_loss(client, error or "closed"))
        before(ClientConnection, "_protocol_error", lambda client, error, _: self._on_loss(client, error))
        before(ClientConnection, "_check_alive", self._on_keepalive)
        before(BatchStream, "__init__", lambda _, client, *__: self._on_reopen(getattr(client, "address", "")))
        before(BatchStream, "fail_all", self._on_stream_end)

    def findings(self, marks: set[str], *, tests_the_server: bool = False) -> list[str]:
        """Return what happened since the last call and is not excused by `marks`, and start again."""
        for server in list(self._log_read):
            self._read_log(server)
        errors, self._protocol_errors = self._protocol_errors, []
        fatal_requests, self._fatal_requests = self._fatal_requests, []
        reconnects, self._reconnects = self._reconnects, []
        has_stalled, self._has_stalled = self._has_stalled, False
        if marks & MARKS.keys() or has_stalled:
            self.note_fault()
        self._losses.clear()
        self._has_fault = False
        if "breaks_protocol" in marks:
            return []
        found = [f"protocol error: {text}" for text in errors]
        if not tests_the_server:
            found += [f"a request that would crash a real TiKV: {text}" for text in fatal_requests]
        if "breaks_connections" not in marks and not has_stalled:
            found += [f"reconnect without a fault: {text}" for text in reconnects]
        return list(dict.fromkeys(found))

    def note_fault(self, *_: object) -> None:
        self._has_fault = True
        self._untouched = weakref.WeakSet()

    # --- protocol errors ----------------------------------------------------------------------------------------------

    def _on_connection_error(self, server: ServerConnection, error: Exception) -> None:
        # Before the preface, the peer speaks another protocol, such as TLS on a plaintext port.
        if not server.engine._preface_left:
            self._protocol_errors.append(str(error))

    def _on_status(self, status: int, text: str) -> None:
        if status == Status.INTERNAL and _INVALID_INPUT.search(text):
            self._protocol_errors.append(text)

    def _on_trailers(self, headers: list[tuple[bytes, bytes]]) -> None:
        fields = dict(headers)
        if fields.get(b"grpc-status") == b"%d" % Status.INTERNAL:
            self._on_status(Status.INTERNAL, fields.get(b"grpc-message", b"").decode(errors="replace"))

    def _on_goaway(self, client: ClientConnection, _: int, code: int, debug: bytes) -> None:
        if code in (ErrorCode.NO_ERROR, ErrorCode.ENHANCE_YOUR_CALM):
            self._on_loss(client, f"GOAWAY {ErrorCode.name_of(code)}")
        else:
            self._protocol_errors.append(debug.decode(errors="replace") or ErrorCode.name_of(code))

    def _read_log(self, server: ServerProcess) -> None:
        if server._log.closed:
            return
        descriptor, start = server._log.fileno(), self._log_read.get(server, 0)
        text = _read_from(descriptor, start)
        self._log_read[server] = start + len(text)
        self._protocol_errors += [line.decode(errors="replace") for line in _LOGGED.findall(text)]
        self._has_stalled |= b"did not answer a keepalive ping" in text

    # --- reconnects ---------------------------------------------------------------------------------------------------

    def _on_loss(self, client: ClientConnection, reason: object) -> None:
        # A client that has closed its connection has an error already. Without SETTINGS, it never had a connection.
        is_loss = client._error is None and client.engine.settings_seen
        if is_loss and not self._has_fault and client in self._untouched:
            self._losses[client.address] = str(reason)

    def _on_keepalive(self, client: ClientConnection, now: float) -> None:
        if client._keepalive.is_lost(now):
            self._on_loss(client, "no response to a keepalive ping")

    def _on_stream_end(self, stream: BatchStream, error: Any) -> None:
        if isinstance(stream._owner, ClientConnection) and stream._owner._batch is stream:
            self._on_loss(stream._owner, error)

    def _on_connect(self, client: ClientConnection, _: object) -> None:
        self._untouched.add(client)
        self._on_reopen(client.address)

    def _on_reopen(self, address: str) -> None:
        reason = self._losses.pop(address, None)
        if reason is not None:
            self._reconnects.append(f"{address}: {reason}")


def _read_from(descriptor: int, start: int) -> bytes:
    """Return the rest of a file without moving its position, at which a server writes."""
    size = os.fstat(descriptor).st_size
    if size <= start:
        return b""
    with mmap.mmap(descriptor, size, access=mmap.ACCESS_READ) as view:
        return view[start:]
