"""Forwards requests to another store, for clients that cannot reach that store themselves.

A call with the metadata `tikv-forwarded-host` goes to that address, without the metadata, so it takes one hop at most.
As in TiKV, the address is not compared with those of the cluster, and only BatchCommands and the RPCs in `_FORWARDED`
are forwarded. The store serves other calls itself, whatever their metadata says.

If the target cannot be reached within three seconds, or a forwarded stream breaks, the call ends with CANCELLED. This
says nothing about whether the target ran a request. A forwarded unary call passes on the target's status.

Source: TiKV src/server/proxy.rs, src/server/service/kv.rs.
"""

from collections.abc import Awaitable, Mapping
from typing import Final

from pytikv.codec.address import split_address
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SingleFlight
from pytikv.rt.tls import TlsContext
from pytikv.wire.batch_commands import BATCH_COMMANDS_PATH
from pytikv.wire.calls import ClientStream
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Route, ServerStream, StreamHandler, Streaming, Unary
from pytikv.wire.ways import FORWARDED_HOST

_FORWARDED: Final = frozenset(
    b"/tikvpb.Tikv/" + name
    for name in b"""
    KvGet KvScan KvPrewrite KvPessimisticLock KVPessimisticRollback KvCommit KvCleanup KvBatchGet KvBatchRollback
    KvTxnHeartBeat KvCheckTxnStatus KvCheckSecondaryLocks KvScanLock KvResolveLock KvDeleteRange KvFlush
    KvBufferBatchGet MvccGetByKey MvccGetByStartTs RawGet RawBatchGet RawScan RawBatchScan RawPut RawBatchPut RawDelete
    RawBatchDelete RawDeleteRange RawGetKeyTTL RawCompareAndSwap RawChecksum Coprocessor SplitRegion
    """.split()
)
_CONNECT_S: Final = 3.0
_RETRY_S: Final = 0.25
_UNARY_S: Final = 600.0
"""The time limit of a forwarded call whose client has set none."""
_MAX_WAITING_BYTES: Final = 16 << 20
_DRAIN_S: Final = 0.01


def _target(info: CallInfo) -> str:
    """Return the address to which a call must be forwarded, or an empty string."""
    for name, value in info.metadata:
        if name == FORWARDED_HOST:
            return value.decode("utf-8", "replace")
    return ""


def _cancelled(reason: object) -> RpcError:
    return RpcError(Status.CANCELLED, f"the call could not be forwarded: {reason}")


class Forwarder:
    """The connections of one store to the targets of forwarded calls."""

    def __init__(self, rt: Runtime, tls: TlsContext | None) -> None:
        self.rt = rt
        self._tls = tls
        self._channels: dict[str, ClientChannel] = {}
        self._dials = SingleFlight(rt)
        self._is_closed = False

    def around(self, routes: Mapping[bytes, Route]) -> dict[bytes, Route]:
        """Return `routes`, with forwarding for the calls that ask for it."""
        forwarding = dict(routes)
        for path, route in routes.items():
            if isinstance(route, Unary) and path in _FORWARDED:
                forwarding[path] = self._unary(route)
            elif isinstance(route, Streaming) and path == BATCH_COMMANDS_PATH:
                forwarding[path] = self._streaming(route)
        return forwarding

    def _unary(self, local: Unary) -> Unary:
        def handle(request: bytes, info: CallInfo) -> bytes | Awaitable[bytes]:
            target = _target(info)
            return self._forward(target, request, info) if target else local.handler(request, info)

        return Unary(handle)

    def _streaming(self, local: Streaming) -> Streaming:
        def open_stream(stream: ServerStream) -> StreamHandler:
            target = _target(stream.info)
            return _Bridge(self, target, stream) if target else local.factory(stream)

        return Streaming(open_stream)

    async def _forward(self, target: str, request: bytes, info: CallInfo) -> bytes:
        channel = await self.channel(target)
        return await channel.unary(info.path, request, deadline=info.deadline or self.rt.now() + _UNARY_S)

    async def channel(self, target: str) -> ClientChannel:
        """Return a connection to `target`. Raises RpcError CANCELLED."""
        deadline = self.rt.now() + _CONNECT_S
        while (channel := self._channels.get(target)) is None or not channel.usable:
            if self._is_closed or self.rt.now() >= deadline:
                raise _cancelled(f"{target} cannot be reached")
            try:
                await self._dials.run(target, lambda: self._dial(target, deadline), deadline)
            except RpcError, TimeoutError:
                await self.rt.sleep(min(_RETRY_S, max(0.0, deadline - self.rt.now())))
            except ValueError as error:
                raise _cancelled(error) from None
        return channel

    async def _dial(self, target: str, deadline: float) -> None:
        channel = ClientChannel(self.rt, address=target)
        await channel.connect(*split_address(target), deadline, self._tls)
        self._channels = {address: one for address, one in self._channels.items() if one.usable}
        self._channels[target] = channel
        if self._is_closed:
            self.close()

    def close(self) -> None:
        """Abort all connections. Idempotent."""
        self._is_closed = True
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            channel.abort("the forwarding store stops")


class _Bridge(StreamHandler):
    """Copies the messages of a client's stream to a stream to the target, and back."""

    def __init__(self, forwarder: Forwarder, target: str, inbound: ServerStream) -> None:
        self._rt = forwarder.rt
        self._inbound = inbound
        self._outbound: ClientStream | None = None
        self._early: list[bytes] = []  # messages that arrived before the target was reached
        self._early_bytes = 0
        self._is_half_closed = False
        self._rt.spawn(self._run(forwarder, target), name="forwarded stream")

    def on_message(self, message: bytes) -> None:
        if self._outbound is not None:
            try:
                self._outbound.send(message)
            except RpcError as error:
                self._fail(error)
        elif self._early_bytes > _MAX_WAITING_BYTES:
            self._fail("too much data waits for the connection")
        else:
            self._early.append(message)
            self._early_bytes += len(message)

    def on_half_close(self) -> None:
        self._is_half_closed = True
        if self._outbound is not None:
            self._outbound.end()

    def on_cancel(self) -> None:
        if self._outbound is not None:
            self._outbound.cancel()

    def on_shutdown(self) -> None:
        self.on_cancel()
        super().on_shutdown()

    def _fail(self, reason: object) -> None:
        # The target's status must not reach the client, which takes UNIMPLEMENTED as proof that nothing was run.
        self._inbound.finish_with(_cancelled(reason))
        self.on_cancel()

    async def _run(self, forwarder: Forwarder, target: str) -> None:
        try:
            channel = await forwarder.channel(target)
            if not self._inbound.done:
                await self._copy_responses(self._open(channel))
        except RpcError as error:
            self._fail(error.details)
        else:
            self._inbound.finish()

    def _open(self, channel: ClientChannel) -> ClientStream:
        outbound = self._outbound = channel.stream(BATCH_COMMANDS_PATH, deadline=None)
        early, self._early = self._early, []
        for message in early:
            outbound.send(message)
        if self._is_half_closed:
            outbound.end()
        return outbound

    async def _copy_responses(self, outbound: ClientStream) -> None:
        # The wait ends with either stream. The keepalive of the connections notices a silent peer.
        while (message := await outbound.recv(None)) is not None:
            self._inbound.send(message)
            while self._inbound.waiting_bytes > _MAX_WAITING_BYTES and not self._inbound.done:
                await self._rt.sleep(_DRAIN_S)
