"""Tells a store that is down from a store that only this machine cannot reach: other stores forward a request to it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pytikv.client.connections.rpcs import KV_SCAN_LOCK
from pytikv.errors import TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.site import Site
from pytikv.wire.errors import RpcError
from pytikv.wire.ways import join_way

_FORWARDERS: Final = 3
_RESPONSE_S: Final = 1.5


async def with_forwarder(site: Site, store: ev.Endpoint, others: Sequence[str], deadline: float) -> ev.Endpoint:
    """Return the endpoint of a store, with `reached_by` if it has an error and one of `others` reaches it."""
    if not store.error:
        return store
    pool, until = site.need_cluster().pool, min(deadline, site.rt.now() + _RESPONSE_S)
    # Health checks are not forwarded, so this reads a region that does not exist.
    request = kvrpcpb.ScanLockRequest(limit=1)
    request.context.peer.store_id = store.store_id

    async def tried(forwarder: str) -> str:
        try:
            channel = await pool.channel(join_way(store.address, forwarder), until)
            data = await channel.unary(KV_SCAN_LOCK.path, request.SerializeToString(), deadline=until)
            return "" if KV_SCAN_LOCK.read(data).region_error.HasField("store_not_match") else forwarder
        except (TikvError, RpcError):
            return ""

    found = await site.rt.gather(*map(tried, others[:_FORWARDERS]))
    return store._replace(reached_by=next(filter(None, found), ""))
