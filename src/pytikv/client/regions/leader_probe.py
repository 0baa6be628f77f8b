"""Finds the leader of a region by asking its stores, for tools that report a cluster's state.

After a restart, PD knows no leaders until each region reports again. An idle region of TiKV takes up to a minute for
that, although it serves requests. Source: TiKV `raftstore.pd-heartbeat-tick-interval`.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.errors import TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.types import Peer, Region
from pytikv.wire.errors import RpcError


class Channel(Protocol):
    """A connection to a store."""

    def unary(self, path: bytes, request: bytes, /, *, deadline: float) -> Awaitable[bytes]:
        """Make a call and return its response."""
        ...


async def probe_leader(
    rt: Runtime, region: Region, channel_to: Callable[[int], Awaitable[Channel]], deadline: float
) -> Peer | None:
    """Return the peer that serves a read of `region` before `deadline`, or None. Never raises for a store's failure.

    `channel_to(store_id)` returns a connection to a store.
    """

    async def leads(peer: Peer) -> bool:
        # A scan for locks needs no key, so it works with every API version and keyspace.
        request = kvrpcpb.ScanLockRequest(limit=1, max_version=0)
        context = request.context
        context.region_id, context.peer.id, context.peer.store_id = region.id, peer.id, peer.store_id
        context.region_epoch.conf_ver, context.region_epoch.version = region.conf_ver, region.version
        try:
            channel = await channel_to(peer.store_id)
            data = await channel.unary(b"/tikvpb.Tikv/KvScanLock", request.SerializeToString(), deadline=deadline)
        except TikvError, RpcError, OSError, TimeoutError:
            pass_interrupt()
            return False
        return not kvrpcpb.ScanLockResponse.FromString(data).HasField("region_error")

    results = await rt.gather(*map(leads, region.peers))
    return next((peer for peer, is_leader in zip(region.peers, results, strict=True) if is_leader), None)
