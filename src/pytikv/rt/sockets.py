"""Socket transports for `rt.polling.SocketLoop`, which runs in the calling thread.

`write` sends at once what the socket accepts; the rest is queued and sent when the loop finds the socket writable. The
loop that the transport is attached to reads in one of two ways:

* `receive`: after `poll` reported data; never blocks.
* `take`: the loop waits for this socket only, so it calls `recv` without `poll` and saves a system call.
  SO_RCVTIMEO ends the wait. That timeout is changed rarely and may be shorter than the remaining time, because the loop
  checks its clock and waits again.

On Linux, the socket stays in blocking mode, and calls that must not block use MSG_DONTWAIT. Windows lacks that flag,
and macOS ignores it in `send`. There the socket never blocks, and `take` is not used. TLS works on memory buffers, so
an encrypted transport reads and writes its socket in the same two ways.

A transport belongs to the loop in `owner`. Without an owner, nobody reads the transport or sends its queue.
`connection_lost` is called once, from the loop.
"""

import _socket
import contextlib
import logging
import os
import socket
import struct
import sys
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import StreamProtocol

logger: Final = logging.getLogger("pytikv")

_HIGH_WATER_BYTES: Final = 1 << 20
READ_BYTES: Final = 1 << 16
_LARGE_READ_BYTES: Final = 1 << 20
_MAY_BLOCK: Final = sys.platform == "linux"
_RECEIVE_NOW: Final[int] = getattr(socket, "MSG_DONTWAIT", 0)
_NOW: Final[int] = _RECEIVE_NOW | getattr(socket, "MSG_NOSIGNAL", 0)
_SLICE_S: Final = 1.0
_TIMEVAL: Final = struct.Struct("ll")
_NO_LINGER: Final = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
_WINSOCK_TEXTS: Final = {
    10013: "Permission denied",
    10048: "Address already in use",
    10049: "Cannot assign requested address",
    10051: "Network is unreachable",
    10054: "Connection reset by peer",
    10060: "Connection timed out",
    10061: "Connection refused",
    10065: "No route to host",
}

IS_REUSE_SAFE: Final = sys.platform != "win32"
"""Whether a server may set SO_REUSEADDR. On Windows, the option lets it bind a port on which another one listens."""

DIRECT_FROM_S: Final = 0.02
"""Shorter waits use `poll`, because the kernel rounds SO_RCVTIMEO to its ticks of up to 10 ms."""


def reset_on_close(raw: socket.socket | None) -> None:
    """Make the closing of a socket discard its unsent data and send RST. The socket may be closed already."""
    if raw is not None:
        with contextlib.suppress(OSError):
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


def socket_error(code: int) -> OSError:
    """Return the exception for an error code of a socket. On Windows, `os.strerror` does not know these codes."""
    return OSError(code, _WINSOCK_TEXTS.get(code) or os.strerror(code))


class TransportOwner(Protocol):
    """The methods of a loop that its transports use."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run `callback` in this turn of the loop."""
        ...

    def interest_changed(self, transport: Any) -> None:
        """Called when `wants_read` or `wants_write` has changed, or the transport was closed."""
        ...


class SocketTransport:
    """A TCP connection. See `Transport`; the other methods are for loops."""

    def __init__(self, raw: socket.socket, protocol: StreamProtocol, peer_name: str) -> None:
        # gevent replaces Python's sockets with its own, which wait in its loop unless their timeout is 0.
        self._is_blocking = _MAY_BLOCK and type(raw).recv is _socket.socket.recv
        raw.settimeout(None if self._is_blocking else 0.0)
        self.socket = raw
        self.fd = raw.fileno()
        self.owner: TransportOwner | None = None
        self.closed = False
        self.idle_since = 0.0
        self.protocol = protocol
        self._recv = raw.recv
        self._send = raw.send
        self.peer_name = peer_name
        self.alpn: str | None = None
        self._queue: deque[bytes | memoryview] = deque()
        self._queued_bytes = 0
        self._full = False
        self._paused = False
        self._closing = False
        self.direct = self._is_blocking
        """Whether the loop may wait in `take` if nothing else is pending."""
        self._slice_s = 0.0
        self._read_bytes = READ_BYTES

    # --- for users of the transport ---

    def write(self, data: bytes) -> bool:
        if self._queue or self.closed:
            return self._enqueue(data)
        try:
            sent = self._send(data, _NOW)
        except BlockingIOError, InterruptedError:
            sent = 0
        except OSError as error:
            pass_interrupt()
            self._broken(error)
            return True
        return True if sent == len(data) else self._enqueue(memoryview(data)[sent:])

    def close(self) -> None:
        if self._closing or self.closed:
            return
        self._closing = True
        if not self._queue:
            self.abort()

    def abort(self) -> None:
        if not self.closed:
            self._end_soon(lambda: self._lose(None))

    def discard(self) -> None:
        reset_on_close(self.socket)
        self.abort()

    def pause_reading(self) -> None:
        self._paused = True
        self._interest_changed()

    def resume_reading(self) -> None:
        self._paused = False
        self._interest_changed()

    # --- for the loop ---

    @property
    def wants_read(self) -> bool:
        """Whether the loop should wait for data."""
        return not self._paused and not self.closed

    @property
    def wants_write(self) -> bool:
        """Whether the loop should wait until the socket accepts more data."""
        return bool(self._queue) and not self.closed

    def take(self, timeout: float) -> bytes:
        """Wait at most about `timeout` seconds for data, and return it for `deliver`. Return b"" if none came."""
        slice_s = self._slice_s
        if slice_s > timeout or (timeout > 4 * slice_s and slice_s != _SLICE_S):
            # Less than the remaining time, so that the next call with the same timeout need not change it again.
            self._set_slice(min(0.75 * timeout, _SLICE_S))
        try:
            data = self._recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return b""
        except OSError as error:
            pass_interrupt()
            self._lose(error)
            return b""
        if not data:
            self._lose(None)
        return data

    def deliver(self, data: bytes) -> None:
        """Pass received data to the protocol."""
        try:
            self.protocol.data_received(data)
        except Exception as error:
            pass_interrupt()
            self._failed(error)

    def receive(self) -> bool:
        """Deliver available data. Return True if there was any, or if the connection has ended."""
        if self.closed:
            return False
        try:
            data = self._recv(self._read_bytes, _RECEIVE_NOW)
        except BlockingIOError, InterruptedError:
            return False
        except OSError as error:
            pass_interrupt()
            self._lose(error)
            return True
        # Each read lets another thread take the GIL, so a large message is read in large parts.
        self._read_bytes = _LARGE_READ_BYTES if len(data) >= READ_BYTES else READ_BYTES
        if not data:
            self._lose(None)
        elif data := self._plain(data):
            self.deliver(data)
        return True

    def flush(self) -> None:
        """Send as much of the queue as the socket accepts."""
        queue = self._queue
        while queue and not self.closed:
            data = queue[0]
            try:
                sent = self._send(data, _NOW)
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                pass_interrupt()
                self._broken(error)
                return
            self._queued_bytes -= sent
            if sent < len(data):
                queue[0] = memoryview(data)[sent:]
                return
            queue.popleft()
        self._interest_changed()
        if self._closing:
            self._lose(None)
        elif self._full:
            self._full = False
            try:
                self.protocol.writable()
            except Exception as error:
                pass_interrupt()
                self._failed(error)

    def _plain(self, data: bytes) -> bytes:
        """Decrypt received data."""
        return data

    def _failed(self, error: Exception) -> None:
        logger.exception("the protocol of %s raised an exception; closing the connection", self.peer_name)
        self._lose(error)

    def _enqueue(self, data: bytes | memoryview) -> bool:
        if self.closed or self._closing:
            return True
        self._queue.append(data)
        self._queued_bytes += len(data)
        if len(self._queue) == 1:
            self._interest_changed()
        self._full = self._full or self._queued_bytes > _HIGH_WATER_BYTES
        return not self._full

    def _broken(self, error: OSError) -> None:
        """Sending failed: deliver what the peer sent before (for example GOAWAY), then end the connection."""

        def end() -> None:
            while not self.closed and self.receive():
                pass
            self._lose(error)

        self._end_soon(end)

    def _end_soon(self, end: Callable[[], None]) -> None:
        """Send nothing more, and let the loop run `end`."""
        self._queue.clear()
        self._closing = True
        self._interest_changed()
        self._soon(end)

    def _soon(self, callback: Callable[[], None]) -> None:
        if self.owner is None:  # called outside of any loop
            callback()
        else:
            self.owner.call_soon(callback)

    def _lose(self, error: BaseException | None) -> None:
        if self.closed:
            return
        self.closed = True
        self._queue.clear()
        self._interest_changed()
        self.socket.close()
        self._report_end(error)

    def _report_end(self, error: BaseException | None) -> None:
        try:
            self.protocol.connection_lost(error)
        except Exception:
            pass_interrupt()
            logger.exception("the protocol of %s raised an exception in connection_lost", self.peer_name)

    def _interest_changed(self) -> None:
        self.direct = self._is_blocking and not (self._paused or self._queue or self.closed)
        if self.owner is not None:
            self.owner.interest_changed(self)

    def _set_slice(self, seconds: float) -> None:
        micros = int(seconds * 1e6)
        value = _TIMEVAL.pack(micros // 1_000_000, micros % 1_000_000)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, value)
        self._slice_s = seconds
