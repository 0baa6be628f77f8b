"""Reads a few keys for `connect`, with one request to PD and one to a store.

Like the request for a store's API version, this is no call of the application. So it bypasses the region cache and
the middleware of the stores' connections, and does not wait for a store that is down.
"""

from collections.abc import Sequence
from typing import Any, Final

from pytikv.calls.current import effective
from pytikv.client.connections.rpcs import KV_BATCH_GET, RAW_BATCH_GET
from pytikv.client.requests.cluster import Cluster
from pytikv.client.requests.contexts import encode_options
from pytikv.codec.api import KeyCodec
from pytikv.codec.hot_raw import context_field
from pytikv.errors import ConnectionFailed, RegionUnavailable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.client_config import ClientConfig
from pytikv.types import MAX_TIMESTAMP, Peer, Region
from pytikv.wire.errors import RpcError

_PATIENCE_S: Final = 2.0
_PAUSE_S: Final = 0.05
"""After a split or an election, PD needs a moment to learn of it."""


async def peek(
    cluster: Cluster, config: ClientConfig, codec: KeyCodec, keys: Sequence[bytes], *, is_raw: bool
) -> list[bytes]:
    """See `Backend.peek`. `codec` is that of the keys."""
    if cluster.assumed is not None:
        raise ConnectionFailed("no store has reported its API version")
    now = cluster.rt.now()
    # The caller's next calls may share its deadline.
    until = now + min(_PATIENCE_S, (effective(now, config.timeout) - now) / 2)
    options = encode_options(config, codec, cluster.cluster_id)
    unread = [codec.encode_key(key) for key in keys]
    values: list[bytes] = []
    named_leader = 0
    while unread:
        region = await cluster.pd.get_region(codec.region_key(unread[0]), until)
        if region is None or not region.peers or not region.contains(codec.region_key(unread[0])):
            await _pause(cluster, until)
            continue
        # A restore moves leaders, which the stores know before PD does.
        peer = next((one for one in region.peers if one.id == named_leader), region.leader or region.peers[0])
        inside = [key for key in unread if region.contains(codec.region_key(key))]
        if is_raw:
            request: Any = kvrpcpb.RawBatchGetRequest(keys=inside, cf=config.cf)
        else:
            request = kvrpcpb.BatchGetRequest(keys=inside, version=MAX_TIMESTAMP)
        body = context_field(_context(region, peer) + options) + request.SerializeToString()
        response = await _send(cluster, peer, body, until, is_raw=is_raw)
        if response.HasField("region_error"):
            was_named, named_leader = named_leader, response.region_error.not_leader.leader.id
            if was_named or not named_leader:
                await _pause(cluster, until)
            continue
        values += [pair.value for pair in response.pairs if not pair.HasField("error")]
        unread = [key for key in unread if key not in inside]
    return values


async def _pause(cluster: Cluster, until: float) -> None:
    if cluster.rt.now() + _PAUSE_S >= until:
        raise RegionUnavailable("no store has responded for the region of these keys")
    await cluster.rt.sleep(_PAUSE_S)


def _context(region: Region, peer: Peer) -> bytes:
    context = kvrpcpb.Context(region_id=region.id, isolation_level=kvrpcpb.RC)
    context.region_epoch.conf_ver = region.conf_ver
    context.region_epoch.version = region.version
    context.peer.id = peer.id
    context.peer.store_id = peer.store_id
    return context.SerializeToString()


async def _send(cluster: Cluster, peer: Peer, body: bytes, until: float, *, is_raw: bool) -> Any:
    rpc = RAW_BATCH_GET if is_raw else KV_BATCH_GET
    store = await cluster.stores.resolve(peer.store_id, until)
    if not store.address:
        raise ConnectionFailed(f"store {store.id} has left the cluster")
    try:
        channel = await cluster.connections.channel(store.way, until)
        return rpc.read(await channel.unary(rpc.path, body, deadline=until))
    except (RpcError, ValueError) as error:
        raise ConnectionFailed(f"store {store.id} has not responded: {error}") from None
