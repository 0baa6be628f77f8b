"""A long-lived stream to PD's leader, for one caller at a time from any thread or task.

The stream (Tso, QueryRegion) is opened on first use and kept. PD responds in order, and the stream carries one request
at a time. `rt.shared.Combiner` collects the requests of all callers, and one of them uses the stream.

In shared mode the stream uses the pool's channel to the leader. In exclusive mode the stream outlives the calls, so it
has a dedicated connection: each exchange attaches that connection to the current call and detaches it afterwards.

Every error closes the stream, also a deadline or a cancellation, because a late response must not be taken for the next
response. The next exchange opens a new stream to the current leader. An exchange does the same if the stream was idle
for the pool's `idle_timeout_s`, because a firewall may have dropped the connection silently, and if the token has
changed. An idle client has no open stream.

With forwarding, the stream may lead to a follower. It is replaced when the way to the leader changes.
"""

import contextlib
from collections.abc import Coroutine
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from pytikv.client.connections.backoff import Backoffer
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.slots import Owner
from pytikv.client.pd.members import OtherCluster, Way
from pytikv.client.pd.messages import region_from
from pytikv.client.pd.status import accuses_leader, check_header
from pytikv.client.resilience.guard import Guards, Refused
from pytikv.errors import ClientClosed, ConnectionFailed, ServerError
from pytikv.observe.telemetry import as_step
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime, Timer
from pytikv.rt.shared import Combiner
from pytikv.types import Region
from pytikv.wire.calls import ClientStream
from pytikv.wire.channel import ClientChannel, Metadata
from pytikv.wire.errors import ConnectionLost, RpcError


class PdSource(Protocol):
    """The part of `PdClient` that its streams and their owners use."""

    header: pdpb.RequestHeader

    def check_cluster(self, address: str, header: pdpb.ResponseHeader) -> None:
        """See `PdClient`."""

    async def way(self, deadline: float) -> Way: ...

    async def leave_other_cluster(self, error: OtherCluster, backoffer: Backoffer) -> None:
        """See `PdClient`."""

    def leader_failed(self, address: str) -> None:
        """See `PdClient`."""


class _Opened(NamedTuple):
    """An open stream."""

    channel: ClientChannel
    stream: ClientStream
    way: Way
    metadata: Metadata
    owner: Owner


class PdStream:
    """The stream for one method. Only one `exchange` may run at a time."""

    def __init__(
        self,
        rt: Runtime,
        pool: ConnectionPool,
        source: PdSource,
        path: bytes,
        guards: Guards | None = None,
        *,
        is_forwarded: bool = True,
    ) -> None:
        """`is_forwarded`: whether PD's followers forward the method. If not, an exchange fails during a detour."""
        self._is_forwarded = is_forwarded
        self._rt = rt
        self._pool = pool
        self._source = source
        self._path = path
        self._guards = guards
        # There is at most one idle stream. It is kept in a list because `pop` is atomic.
        self._idle: list[_Opened] = []
        self._heard_at = 0.0
        self._closed = False
        self._is_watched = False
        self._timer: Timer | None = None
        self._idle_timeout_s = pool.idle_timeout_s

    def exchange(self, request: bytes, deadline: float) -> Coroutine[Any, Any, bytes]:
        """Send a message and return the response. Does not retry.

        Raises RpcError (Refused, if the client's own limits refuse the request) and ConnectionFailed. Then the next
        request looks for the leader, unless only the caller's deadline was too short.
        """
        if self._guards is None:
            return self._exchange(request, deadline)
        return self._exchange_guarded(self._guards, request, deadline)

    async def _exchange_guarded(self, guards: Guards, request: bytes, deadline: float) -> bytes:
        address = (await self._source.way(deadline)).address
        try:
            return await guards.of(address).run(lambda: self._exchange(request, deadline), deadline)
        except Refused:
            self._source.leader_failed(address)
            raise

    async def _exchange(self, request: bytes, deadline: float) -> bytes:
        self._rt.check_loop()
        way = await self._source.way(deadline)
        if not self._is_forwarded:
            way.need_direct()
        if self._pool.tokens is not None:
            await self._pool.tokens.ready(deadline)
        opened = self._pick_up(way)
        try:
            if opened is None:
                opened = await self._open(way, deadline)
            asking = opened.stream.ask(request, deadline)
            if way.metadata:
                asking = as_step(self._rt.now, "forward", way.address, asking, store=way.leader)
            answer = await asking
            if answer is None:
                raise ConnectionLost(f"{way.address}: PD closed the stream")
        except BaseException as error:
            if opened is not None:
                self._end(opened)
            is_failure = isinstance(error, (RpcError, ConnectionFailed, self._rt.Cancelled))
            if is_failure and accuses_leader(error, self._rt.now() - self._heard_at, is_detour=bool(way.metadata)):
                self._source.leader_failed(way.address)
            raise
        self._heard_at = self._rt.now()
        self._put_down(opened)
        return answer

    async def _open(self, way: Way, deadline: float) -> _Opened:
        owner = Owner()
        try:
            if not self._rt.exclusive_connections:
                channel = await self._pool.channel(way.address, deadline)
            else:
                channel = await self._pool.open_dedicated(way.address, deadline, owner)
        except ConnectionFailed as error:
            raise ConnectionFailed(f"could not connect to PD: {error}") from error
        metadata = () if self._pool.tokens is None else self._pool.tokens.metadata
        stream = channel.stream(self._path, deadline=None, metadata=way.metadata)
        if not self._rt.exclusive_connections:
            self._pool.count_streams(channel, 1)
        return _Opened(channel, stream, way, metadata, owner)

    def _pick_up(self, way: Way) -> _Opened | None:
        """Return the idle stream, attached to the current call. Close an unusable stream and return None."""
        try:
            opened = self._idle.pop()
        except IndexError:
            return None
        is_wanted = opened.way == way and self._idle_left_s() > 0
        if is_wanted and self._pool.tokens is not None:
            is_wanted = opened.metadata == self._pool.tokens.metadata
        if self._pool.attach(opened.channel) and is_wanted and opened.channel.usable and not opened.stream.done:
            return opened
        self._end(opened)
        return None

    def _put_down(self, opened: _Opened) -> None:
        if self._closed or self._idle:
            self._end(opened)
            return
        if opened.channel.transport is not None:
            self._rt.detach(opened.channel.transport)
        self._idle.append(opened)
        if not self._is_watched:
            self._watch()

    def _end(self, opened: _Opened) -> None:
        opened.stream.cancel()
        if self._rt.exclusive_connections:
            self._pool.close_dedicated(opened.channel)
        else:
            self._pool.count_streams(opened.channel, -1)

    def _idle_left_s(self) -> float:
        return self._heard_at + self._idle_timeout_s - self._rt.now()

    def _watch(self) -> None:
        self._is_watched = True
        if not self._rt.exclusive_connections:
            self._timer = self._rt.call_at(self._rt.now() + self._idle_left_s(), self._on_timer)
            return
        with contextlib.suppress(ClientClosed):
            self._rt.spawn(self._tend(), name="idle stream to PD")

    def _on_timer(self) -> None:
        self._is_watched = False
        if self._idle and self._idle_left_s() > 0:
            self._watch()
        else:
            self._end_idle()

    async def _tend(self) -> None:
        try:
            while not self._closed and (left_s := self._idle_left_s()) > 0:
                await self._rt.sleep(left_s)
            self._end_idle()
        finally:
            self._is_watched = False

    def _end_idle(self) -> None:
        with contextlib.suppress(IndexError):
            opened = self._idle.pop()
            self._pool.attach(opened.channel)
            self._end(opened)

    def close(self) -> None:
        """Close the stream, after a running exchange. May be called again."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._end_idle()


# --- region queries ---------------------------------------------------------------------------------------------------
# Region look-ups of many callers in one request, over the stream QueryRegion.
#
# The first caller sends the queries of all that arrived meanwhile, by key or by the key after the region, as with
# timestamps. The response has for each key the id of its region, in the order of the request (0: none), and each region
# once.
#
# PD up to 8.5 does not have the method (UNIMPLEMENTED); then unary look-ups are used from then on. After other
# failures, too, the caller falls back to a unary look-up, which can find another leader.
#
# Source: pd client/clients/router.

QUERY_PATH: Final = b"/pdpb.PD/QueryRegion"
_MAX_BATCH: Final = 1000


RegionQuery = tuple[bytes, bool]
"""A key, and whether the region before the key's region is wanted."""


class RegionQueries:
    """Combines the region look-ups of concurrent callers into one request. Safe for threads and tasks."""

    def __init__(self, rt: Runtime, pool: ConnectionPool, source: PdSource, *, timeout_s: float) -> None:
        self._rt = rt
        self._source = source
        self._timeout_s = timeout_s
        self._stream = PdStream(rt, pool, source, QUERY_PATH, is_forwarded=False)
        self._combiner: Combiner[RegionQuery, Region | None] = Combiner(rt, self._flush, max_batch=_MAX_BATCH)

    async def get(self, query: RegionQuery, deadline: float) -> Region | None:
        """Return a region, or None. Does not retry.

        Raises RpcError, ConnectionFailed, TimeoutError, and ServerError or ConfigError for an unusable response.
        """
        return await self._combiner.submit(query, deadline)

    def close(self) -> None:
        """Close the stream. May be called again."""
        self._stream.close()
        self._combiner.close()

    async def _flush(self, queries: list[RegionQuery]) -> list[Region | None]:
        request = pdpb.QueryRegionRequest(
            header=self._source.header,
            keys=[key for key, is_prev in queries if not is_prev],
            prev_keys=[key for key, is_prev in queries if is_prev],
        )
        data = await self._stream.exchange(request.SerializeToString(), self._rt.now() + self._timeout_s)
        try:
            response = pdpb.QueryRegionResponse.FromString(data)
        except DecodeError:
            raise ServerError("PD's answer is not a valid QueryRegionResponse") from None
        self._source.check_cluster("the leader", response.header)
        check_header(response.header, "QueryRegion")
        if len(response.key_id_map) != len(request.keys) or len(response.prev_key_id_map) != len(request.prev_keys):
            raise ServerError("PD's answer to QueryRegion does not match the request")
        by_key, by_prev = iter(response.key_id_map), iter(response.prev_key_id_map)
        found = {region_id: region_from(region) for region_id, region in response.regions_by_id.items()}
        return [found.get(next(by_prev if is_prev else by_key)) for _, is_prev in queries]
