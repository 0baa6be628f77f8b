"""One connection to each store beside the pool and outside `max_connections`, for requests that must not queue.

These are lock waits (`txn.writes.lock_requests`), heartbeats, and the primary's prewrite in a large commit.

They all share the connection, also in a blocking client. So a background task owns it, and each request runs as another
background task. The connection is opened on first use and closed soon after its last request.
"""

import dataclasses
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from pytikv._support.interrupts import ignore_timeout, pass_interrupt
from pytikv.client.connections.connector import Connector
from pytikv.client.connections.tokens import TokenSource
from pytikv.errors import ConnectionFailed, TikvError
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture, settle_with
from pytikv.rt.tracebacks import to_keep, to_raise
from pytikv.wire.channel import ClientChannel, Metadata
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.progress import Leeway
from pytikv.wire.shared_commands import Partners

_LINGER_S: Final = 1.5  # longer than the period of a quick heartbeat
_MARGIN_S: Final = 0.1

_Send = Callable[[ClientChannel], Awaitable[bytes]]


@dataclasses.dataclass(slots=True)
class _Connection:
    """A connection, or the attempt to open it. Only background tasks use it, which all run in one thread."""

    generation: int
    opened: SharedFuture[ClientChannel | TikvError] = dataclasses.field(default_factory=SharedFuture)
    requests: int = 0

    @property
    def has_ended(self) -> bool:
        if not self.opened.done():
            return False
        result = self.opened.result()
        return isinstance(result, TikvError) or not result.usable

    async def catch_up(self) -> None:
        """See `ClientChannel.catch_up`."""
        if self.opened.done() and not isinstance(channel := self.opened.result(), TikvError):
            await channel.catch_up()


class SideChannel:
    """The shared channel to one address. It has `batch` and `unary` like a `ClientChannel`. Thread-safe."""

    opened_at = -math.inf
    """It counts as old, so that one broken connection is not taken for many failures of the store."""

    def __init__(
        self, rt: Runtime, connector: Connector, address: str, tokens: TokenSource | None, connect_timeout_s: float
    ) -> None:
        self._rt = rt
        self._connector = connector
        self._address = connector.address(address)
        self._tokens = tokens
        self._connect_timeout_s = connect_timeout_s
        self._connection: _Connection | None = None

    async def batch(
        self, slot: int, request: bytes, deadline: float, leeway: Leeway = None, partners: Partners | None = None
    ) -> bytes:
        """See `ClientChannel.batch`, but nothing is shared here. Also raises the errors of `ConnectionPool.channel`."""
        return await self._relay(lambda channel: channel.batch(slot, request, deadline, leeway), deadline, leeway)

    async def unary(
        self,
        path: bytes,
        request: bytes,
        *,
        deadline: float,
        metadata: Metadata = (),
        max_bytes: int | None = None,
        leeway: Leeway = None,
    ) -> bytes:
        """See `ClientChannel.unary`. Also raises the errors of `ConnectionPool.channel`."""

        def send(channel: ClientChannel) -> Awaitable[bytes]:
            return channel.unary(
                path, request, deadline=deadline, metadata=metadata, max_bytes=max_bytes, leeway=leeway
            )

        return await self._relay(send, deadline, leeway)

    async def _relay(self, send: _Send, deadline: float, leeway: Leeway) -> bytes:
        """Let a background task send a request, and wait for its response."""
        if self._tokens is not None:
            await self._tokens.ready(deadline)
        response: SharedFuture[bytes] = SharedFuture()
        task = self._rt.spawn(settle_with(response, partial(self._send, send, deadline)), name="side request")
        try:
            # The margin lets the task report its own timeout, which says whether the request was sent.
            with ignore_timeout():
                return await self._rt.wait(response, (deadline if leeway is None else leeway[1]) + _MARGIN_S)
        finally:
            task.cancel()
        raise RpcError(Status.DEADLINE_EXCEEDED, f"{self._address.name}: no answer within the deadline")

    # --- in background tasks ------------------------------------------------------------------------------------------

    async def _send(self, send: _Send, deadline: float) -> bytes:
        if self._connection is not None:
            await self._connection.catch_up()
        connection, generation = self._connection, self._address.generation
        if connection is None or connection.has_ended or connection.generation != generation:
            connection = self._connection = _Connection(generation)
            self._rt.spawn(self._keep_open(connection), name="side channel")
        connection.requests += 1
        try:
            return await send(await self._channel_of(connection, deadline))
        finally:
            connection.requests -= 1

    async def _channel_of(self, connection: _Connection, deadline: float) -> ClientChannel:
        try:
            result = await self._rt.wait(connection.opened, deadline)
        except TimeoutError:
            pass_interrupt()
            raise ConnectionFailed(f"{self._address.name}: could not connect in time") from None
        if isinstance(result, TikvError):
            raise to_raise(result)
        if self._tokens is not None:
            result.authorize(self._tokens.metadata)
        return result

    async def _keep_open(self, connection: _Connection) -> None:
        try:
            channel = await self._connector.connect_uncounted(self._address, self._rt.now() + self._connect_timeout_s)
        except TikvError as error:
            connection.opened.set_result(to_keep(error))
            return
        connection.opened.set_result(channel)
        try:
            while connection.requests or self._rt.now() < channel.used_at + _LINGER_S:
                await self._rt.sleep(_LINGER_S)
        finally:
            self._connector.discard(channel, "closed because it was idle")
