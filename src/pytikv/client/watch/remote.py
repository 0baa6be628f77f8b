"""Regions and streams of a cluster, for one watch.

Each stream has a connection of its own, so that a scan does not delay the client's other requests. The stream is an
EventFeedV2. A store without `Feature.DEREGISTER` gets an EventFeed, which cannot end single subscriptions.

Waking up for a small message costs several times more than the message, and takes that time from the client's other
calls. An ordered watch waits for resolved timestamps anyway, so it lets a trickle of rows collect. The longer the
trickle lasts, the longer the stream rests.

Source: TiKV components/cdc/src/service.rs.
"""

from typing import Final

from google.protobuf.message import DecodeError

from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pd.messages import peer_from, region_of
from pytikv.client.regions.features import Feature, require_safe_watch
from pytikv.client.requests.by_region import RegionMap
from pytikv.client.requests.cluster import Cluster
from pytikv.client.watch.stores import Place
from pytikv.codec.api import KeyCodec
from pytikv.errors import ConfigError, ConnectionFailed, RegionUnavailable, TikvError, UnsupportedByServer
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import MessageTooLarge, RpcError, Status

_FEED: Final = b"/cdcpb.ChangeData/EventFeed"
_FEED_V2: Final = b"/cdcpb.ChangeData/EventFeedV2"
_MULTIPLEXING: Final = (("features", "stream-multiplexing"),)
_PROTOCOL_VERSION: Final = "7.5.0"
"""Stores choose the features of a stream by the version of TiCDC that the requests name."""
_READ_OLD_VALUE: Final = b"\x40\x01"
"""The field `extra_op`, without which TiKV 5 sends no old values."""
_SHORTEST_REST_S: Final = 0.02
_LONGEST_REST_S: Final = 0.1
_TRICKLE_BYTES: Final = 32 << 10


class ClusterStores:
    """`Stores` for a cluster. `any_version`: do not refuse the versions of TiKV that a watch can crash."""

    def __init__(self, cluster: Cluster, codec: KeyCodec, *, any_version: bool) -> None:
        self._cluster = cluster
        self._codec = codec
        self._any_version = any_version
        self._border = RegionMap(cluster.rt, codec, cluster.regions, cluster.locator).border

    async def check(self, deadline: float) -> None:
        stores = await self._cluster.stores.refresh_all(deadline)
        if not self._any_version:
            require_safe_watch(stores)

    async def locate(self, key: bytes, end_key: bytes, deadline: float) -> Place:
        codec = self._codec
        region = await self._cluster.locator.locate(codec.region_key(key), deadline, codec.region_border(end_key))
        borders = self._border(region.start_key), self._border(region.end_key)
        store = region.leader.store
        counts_all_locks = Feature.WATCHED_LOCKS_BY_RANGE.is_missing_in(store.version, store.git_hash)
        return Place(region.id, *region.epoch, store.id, *borders, region, counts_all_locks)

    def moved(self, place: Place, error: cdcpb.Error | None) -> None:
        regions, now = self._cluster.regions, self._cluster.rt.now()
        if error is not None and error.not_leader.leader.store_id:
            regions.switch_leader(place.region, peer_from(error.not_leader.leader), now)
        elif error is not None and error.HasField("epoch_not_match"):
            current = [region_of(meta) for meta in error.epoch_not_match.current_regions]
            regions.apply_epoch_not_match(place.region, current, place.store_id, now)
        elif place.region.valid:
            regions.invalidate(place.region, now)

    async def open(self, store_id: int, deadline: float, *, is_urgent: bool) -> _Link:
        # The store may have joined, moved or got another version since the watch began.
        await self.check(deadline)
        store = await self._cluster.stores.resolve(store_id, deadline)
        if not store.address:
            raise RegionUnavailable(f"store {store_id} has left the cluster")
        # A stream passes no interceptors.
        if (assumed := self._cluster.assumed) is not None:
            await assumed.confirm(store.address, deadline)
        is_old = Feature.DEREGISTER.is_missing_in(store.version, store.git_hash)
        pool = self._cluster.connections
        channel = await pool.open_dedicated(store.address, deadline)
        # Watches keep their connections for days, so a few of them over many stores would leave none for calls.
        pool.exempt(channel)
        try:
            return _Link(pool, channel, self._cluster.cluster_id, is_old=is_old, is_urgent=is_urgent)
        except RpcError as error:
            pool.close_dedicated(channel)
            raise ConnectionFailed(str(error)) from None


class _Link:
    """A stream on its own connection. `is_old` opens an EventFeed instead of an EventFeedV2."""

    def __init__(
        self,
        pool: ConnectionPool,
        channel: ClientChannel,
        cluster_id: int,
        *,
        is_old: bool,
        is_urgent: bool,
    ) -> None:
        self.can_deregister = not is_old
        self._pool = pool
        self._channel = channel
        self._is_urgent = is_urgent
        self._burst_bytes = self._burst_messages = 0
        """The rows since the stream was last empty."""
        self._rest_s = _SHORTEST_REST_S
        header = cdcpb.Header(cluster_id=cluster_id, ticdc_version=_PROTOCOL_VERSION)
        self._header = cdcpb.ChangeDataRequest(header=header).SerializeToString()
        if is_old:
            self._header += _READ_OLD_VALUE
            self._stream = channel.stream(_FEED, deadline=None)
        else:
            self._stream = channel.stream(_FEED_V2, deadline=None, metadata=_MULTIPLEXING)

    def send(self, request: cdcpb.ChangeDataRequest) -> None:
        try:
            self._stream.send(self._header + request.SerializeToString())
        except RpcError as error:
            self._stream.fail(error)

    async def receive(self, deadline: float) -> cdcpb.ChangeDataEvent:
        if not self._is_urgent and self._stream.is_empty:
            await self._rest()
        try:
            data = await self._stream.recv(deadline)
        except RpcError as error:
            if not self._stream.done:
                raise TimeoutError from None
            raise self._error(error) from None
        if data is None:
            raise ConnectionFailed(f"{self._channel.address}: the store ended the stream of changes")
        try:
            message = cdcpb.ChangeDataEvent.FromString(data)
        except DecodeError:
            raise ConnectionFailed(f"{self._channel.address}: the store sent a malformed message") from None
        if message.events:
            self._burst_bytes += len(data)
            self._burst_messages += 1
        return message

    async def _rest(self) -> None:
        size, self._burst_bytes, transport = self._burst_bytes, 0, self._channel.transport
        is_steady, self._burst_messages = self._burst_messages >= 2 and size < _TRICKLE_BYTES, 0
        self._rest_s = min(2 * self._rest_s, _LONGEST_REST_S) if is_steady else _SHORTEST_REST_S
        if 0 < size < _TRICKLE_BYTES and transport is not None and not self._stream.done:
            transport.pause_reading()
            try:
                await self._channel.rt.sleep(self._rest_s)
            finally:
                transport.resume_reading()

    def _error(self, error: RpcError) -> TikvError:
        address = self._channel.address
        if isinstance(error, MessageTooLarge):
            return AnswerTooLarge(f"{address}: {error.details}")
        if error.status == Status.UNIMPLEMENTED:
            return UnsupportedByServer(f"the store at {address} has no change-data service, which a watch needs")
        if error.status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED):
            return ConfigError(f"the store at {address} refuses the watch: {error.details}; check the option tls")
        return ConnectionFailed(f"the stream of changes from {address} ended: {error}")

    def close(self) -> None:
        self._pool.close_dedicated(self._channel)
