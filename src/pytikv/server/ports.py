"""A listening port and its connections: how many are allowed, and how they are closed.

Until `serve` is called, connections are closed at once, because the server is not ready; so a server can announce its
addresses internally first. `close` accepts no new connections: gRPC connections get GOAWAY and finish their requests,
and all are aborted at the deadline. At most `MAX_CONNECTIONS` are open; further connections are closed at once.
"""

import errno
import ipaddress
from collections.abc import Callable
from typing import Final, Protocol

from pytikv.codec.address import is_loopback_host, join_address, split_address
from pytikv.errors import ConfigError
from pytikv.rt.interface import Future, Listener, Runtime, StreamProtocol, Transport, wake
from pytikv.rt.sockets import socket_error
from pytikv.rt.tls import TLS, TlsContext, load_server_tls
from pytikv.settings.kinds import text

MAX_CONNECTIONS: Final = 4096


class Connection(StreamProtocol, Protocol):
    """A connection that can be shut down."""

    async def shutdown(self, deadline: float) -> None:
        """Accept no more requests, let running requests finish until `deadline`, then close."""


Factory = Callable[[], Connection]


def checked_address(option: str, value: object) -> str:
    """Return the value of an option that must be ``host:port``. Raises ConfigError."""
    address: str = text(option, value)
    try:
        split_address(address)
    except ValueError as error:
        raise ConfigError(f"{option}: {error}") from None
    return address


def check_exposure(option: str, address: str, *, tls: TLS | None, insecure: bool, advertise: str | None) -> None:
    """Raise ConfigError for an address without a host, or for a public one that admits everyone without `insecure`.

    `advertise`: the option that sets another address for clients, or None if that option is set.
    """
    host, _ = split_address(address)
    if not host:
        raise ConfigError(f"{option}: {address!r} has no host: use 127.0.0.1{address}, or 0.0.0.0{address}")
    checks_clients = tls is not None and tls.ca is not None
    if not (checks_clients or insecure or is_loopback_host(host)):
        raise ConfigError(
            f"{option}: other machines can reach {host}, and the server would admit everyone: use TLS with a CA for "
            "the clients' certificates, or allow it with --insecure"
        )
    if advertise is not None and _is_wildcard(host):
        raise ConfigError(f"{option}: clients cannot connect to {host}: set --{advertise}")


def _is_wildcard(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


async def open_port(rt: Runtime, address: str | None, default: tuple[str, int], tls: TLS | None = None) -> Port:
    """Listen on `address`. None: on `default`, or another free port if that is used. Raises OSError, ConfigError.

    `tls` encrypts connections. If `tls` has a `ca`, clients need a certificate.
    """
    host, port = default if address is None else split_address(address)
    context = None if tls is None else load_server_tls(tls, require_client_cert=tls.ca is not None)
    try:
        return await Port.open(rt, host, port, or_any=address is None, tls=context)
    except OSError as error:
        reason = error.strerror or str(error)
        if error.errno is not None and error.errno > 0:
            # The text from asyncio would repeat the address.
            reason = str(socket_error(error.errno).strerror)
        raise OSError(error.errno, f"cannot listen on {join_address(host, port)}: {reason}") from error


class Port:
    """One listening port. Create it with `open_port`."""

    def __init__(self, host: str) -> None:
        self.host = host
        self._listener: Listener
        self._factory: Factory | None = None
        # The order of a set depends on memory addresses, and simulations must be repeatable.
        self._members: dict[_Member, None] = {}

    @classmethod
    async def open(cls, rt: Runtime, host: str, port: int, *, or_any: bool, tls: TlsContext | None) -> Port:
        """Listen. With `or_any`, use another free port if `port` is used. Raises OSError."""
        self = cls(host)
        try:
            self._listener = await rt.listen(host, port, lambda: _Member(self, rt), tls=tls)
        except OSError as error:
            if not or_any or error.errno != errno.EADDRINUSE:
                raise
            self._listener = await rt.listen(host, 0, lambda: _Member(self, rt), tls=tls)
        return self

    @property
    def port(self) -> int:
        """The port that the server listens on."""
        return self._listener.port

    @property
    def address(self) -> str:
        """`host:port`, with brackets around an IPv6 address."""
        return join_address(self.host, self.port)

    def serve(self, factory: Factory) -> None:
        """Serve new connections with protocols created by `factory`."""
        self._factory = factory

    def _join(self, member: _Member) -> Connection | None:
        """Add a connection and return its protocol, or None to close the connection."""
        if self._factory is None or len(self._members) >= MAX_CONNECTIONS:
            return None
        self._members[member] = None
        return self._factory()

    async def close(self, rt: Runtime, deadline: float) -> None:
        """Stop accepting, let connections finish until `deadline`, then abort them."""
        self._factory = None
        await self._listener.close()
        await rt.gather(*(member.close(rt, deadline) for member in list(self._members)))


class _Member(StreamProtocol):
    """A connection of a port: forwards all events to its protocol, and tells the port about the end.

    The connection joins the port when it is established, not when it is accepted, because a protocol is not told of a
    failed TLS handshake.
    """

    def __init__(self, port: Port, rt: Runtime) -> None:
        self._port = port
        self._lost: Future[None] = rt.create_future()
        self._inner: Connection | None = None
        self._transport: Transport

    def connection_made(self, transport: Transport) -> None:
        self._transport = transport
        self._inner = self._port._join(self)
        if self._inner is None:
            transport.abort()
        else:
            self._inner.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._inner is not None:
            self._inner.data_received(data)

    def connection_lost(self, error: BaseException | None) -> None:
        if self._inner is not None:
            self._inner.connection_lost(error)
        self._port._members.pop(self, None)
        wake(self._lost)

    def writable(self) -> None:
        if self._inner is not None:
            self._inner.writable()

    async def close(self, rt: Runtime, deadline: float) -> None:
        assert self._inner is not None
        await self._inner.shutdown(deadline)
        try:
            await rt.wait(self._lost, deadline)
        except TimeoutError:
            self._transport.abort()
