"""Open connections for the blocking API: resolve the name, connect without blocking, do the TLS handshake."""

from __future__ import annotations

import errno
import socket
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from pytikv.codec.address import join_address
from pytikv.rt.clock import monotonic
from pytikv.rt.forks import in_child
from pytikv.rt.interface import StreamProtocol
from pytikv.rt.names import connect_to_name
from pytikv.rt.polling import Connecting, SocketLoop
from pytikv.rt.sockets import SocketTransport, socket_error
from pytikv.rt.tls import TlsContext

if TYPE_CHECKING:
    from pytikv.rt.tls_sockets import TlsSocketTransport


_IN_PROGRESS: Final = (errno.EINPROGRESS, errno.EWOULDBLOCK)


async def open_connection(
    loop: SocketLoop, host: str, port: int, protocol: StreamProtocol, deadline: float, tls: TlsContext | None
) -> SocketTransport:
    """Connect and attach the transport to `loop`. Raises OSError, ssl.SSLError or TimeoutError."""
    if deadline <= monotonic():
        raise TimeoutError
    raw = await connect_to_name(host, port, deadline, loop.wait_outside, partial(_connect, loop))
    peer_name = join_address(host, port)
    if tls is None:
        transport = SocketTransport(raw, protocol, peer_name)
        transport.owner = loop
        loop.adopt(transport)
        protocol.connection_made(transport)
        return transport
    try:
        from pytikv.rt.tls_sockets import TlsSocketTransport

        encrypted = TlsSocketTransport(raw, protocol, peer_name, tls.context(), tls.server_name or host)
    except BaseException:
        raw.close()
        raise
    await _do_handshake(loop, encrypted, deadline)
    return encrypted


async def _connect(loop: SocketLoop, family: int, address: Any, until: float) -> socket.socket:
    raw = socket.socket(family, socket.SOCK_STREAM)
    try:
        # A copy in a child would keep the connection open after this process has closed it.
        in_child(raw, type(raw).close)
        raw.setblocking(False)
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        error = raw.connect_ex(address)
        if error in _IN_PROGRESS:
            await _until_writable(loop, raw, until)
            error = raw.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise socket_error(error)
        return raw
    except BaseException:
        raw.close()
        raise


async def _until_writable(loop: SocketLoop, raw: socket.socket, until: float) -> None:
    connecting = Connecting(raw)
    loop.adopt(connecting)
    try:
        connecting.done.deadline = until
        await connecting.done
    finally:
        loop.drop(connecting)


async def _do_handshake(loop: SocketLoop, transport: TlsSocketTransport, deadline: float) -> None:
    transport.owner = loop
    loop.adopt(transport)
    transport.do_handshake()
    try:
        transport.handshake.deadline = deadline
        await transport.handshake
    except BaseException:
        transport.abort()
        raise
