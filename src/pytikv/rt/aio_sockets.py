"""Connections and listeners of the asyncio runtime (`rt.aio`), with and without TLS."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import socket
from collections.abc import Callable
from typing import Any, Final, cast

from pytikv.codec.address import join_address
from pytikv.rt import aio_timers
from pytikv.rt.interface import Runtime, StreamProtocol
from pytikv.rt.names import connect_to_name
from pytikv.rt.sockets import reset_on_close
from pytikv.rt.tls import TlsContext

logger: Final = logging.getLogger("pytikv")

_HIGH_WATER_BYTES: Final = 1 << 20
_BACKLOG: Final = 1024
_HANDSHAKE_TIMEOUT_S: Final = 10.0
_ACCEPT_PAUSE_S: Final = 0.1


class AioTransport(asyncio.BaseProtocol):
    """Both sides of a connection: a protocol for asyncio, and a `Transport` for our protocol.

    Nobody gets it as a `Transport` before `connection_made`.
    """

    _transport: asyncio.Transport

    def __init__(self, protocol: StreamProtocol) -> None:
        self._protocol = protocol
        self._full = False
        self.is_lost = False
        """Whether the connection has ended."""
        # An attribute of the instance, so that asyncio and uvloop call our protocol directly.
        self.data_received = protocol.data_received

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by asyncio when the connection, including TLS, is established."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES)
        self._write = self._transport.write
        raw = transport.get_extra_info("socket")
        if raw is not None and raw.family in (socket.AF_INET, socket.AF_INET6):
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._protocol.connection_made(self)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Called by asyncio when the connection has ended."""
        self.is_lost = True
        self._protocol.connection_lost(exc)

    def eof_received(self) -> bool:
        """Called by asyncio when the peer sends no more. Half-open streams are not supported."""
        return False

    def pause_writing(self) -> None:
        """Called by asyncio when the buffer exceeds its high-water mark."""
        self._full = True

    def resume_writing(self) -> None:
        """Called by asyncio when the buffer is below its low-water mark again."""
        self._full = False
        self._protocol.writable()

    def write(self, data: bytes) -> bool:
        """See `Transport.write`."""
        if not self.is_lost:
            self._write(data)
        return not self._full

    def close(self) -> None:
        """See `Transport.close`."""
        self._transport.close()

    def abort(self) -> None:
        """See `Transport.abort`."""
        # RuntimeError means that the loop is closed, which has closed the socket too.
        with contextlib.suppress(RuntimeError):
            self._transport.abort()

    def discard(self) -> None:
        """See `Transport.discard`."""
        if not self.is_lost:
            reset_on_close(self._transport.get_extra_info("socket"))
        self.abort()

    def pause_reading(self) -> None:
        """See `Transport.pause_reading`."""
        if not self.is_lost and self._transport.is_reading():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        """See `Transport.resume_reading`."""
        if not self._transport.is_closing():
            self._transport.resume_reading()

    @property
    def peer_name(self) -> str:
        """See `Transport.peer_name`."""
        name = self._transport.get_extra_info("peername")
        if isinstance(name, tuple) and len(name) >= 2:
            return join_address(str(name[0]), name[1])
        return str(name) if name else "?"

    @property
    def alpn(self) -> str | None:
        """See `Transport.alpn`."""
        tls = self._transport.get_extra_info("ssl_object")
        return None if tls is None else cast("str | None", tls.selected_alpn_protocol())


@dataclasses.dataclass(eq=False)
class AioListener:
    """A listening socket: an asyncio server, or for TLS a task that accepts, so that certificates are reloaded."""

    port: int
    _server: asyncio.Server | None
    _task: asyncio.Task[None] | None

    async def close(self) -> None:
        """See `Listener.close`."""
        if self._server is not None:
            self._server.close()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])


async def open_connection(
    rt: Runtime, host: str, port: int, protocol: StreamProtocol, deadline: float, tls: TlsContext | None
) -> AioTransport:
    """Implement `Runtime.connect` on the running loop."""
    left_s = deadline - rt.now()
    if left_s <= 0:
        raise TimeoutError
    options: dict[str, Any] = {}
    if tls is not None:
        options = {
            "ssl": tls.context(),
            "server_hostname": tls.server_name or host,
            "ssl_handshake_timeout": left_s,
        }

    async def connect(family: int, address: Any, until: float) -> AioTransport:
        adaptor = AioTransport(protocol)
        opening = asyncio.get_running_loop().create_connection(lambda: adaptor, address[0], address[1], **options)
        await rt.with_deadline(opening, until)
        return adaptor

    return await connect_to_name(host, port, deadline, rt.wait, connect)


async def listen(
    rt: Runtime, host: str, port: int, factory: Callable[[], StreamProtocol], tls: TlsContext | None
) -> AioListener:
    """Implement `Runtime.listen` on the running loop."""
    if tls is None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: AioTransport(factory()), host, port, backlog=_BACKLOG)
        return AioListener(server.sockets[0].getsockname()[1], server, None)
    tls.context()
    listening = socket.create_server((host, port), family=_family(host), backlog=_BACKLOG)
    listening.setblocking(False)
    task = rt.spawn(_accept_tls(rt, listening, factory, tls), name=f"accept on port {port}")
    return AioListener(listening.getsockname()[1], None, cast("asyncio.Task[None]", task))


async def _accept_tls(
    rt: Runtime, listening: socket.socket, factory: Callable[[], StreamProtocol], tls: TlsContext
) -> None:
    with listening:
        while True:
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(listening)
            except OSError as error:
                # The process may be out of file descriptors, for example, so accepting is tried again later.
                logger.warning("cannot accept a connection: %s", error)
                await aio_timers.sleep(_ACCEPT_PAUSE_S)
                continue
            rt.spawn(_do_handshake(connection, factory, tls), name="TLS handshake")


async def _do_handshake(connection: socket.socket, factory: Callable[[], StreamProtocol], tls: TlsContext) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: AioTransport(factory()),
            connection,
            ssl=tls.context(),
            ssl_handshake_timeout=_HANDSHAKE_TIMEOUT_S,
        )
    except (OSError, EOFError) as error:
        # SSLError and TimeoutError are OSErrors.
        connection.close()
        logger.info("a TLS handshake failed: %s", str(error) or "the other side closed the connection")


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET
