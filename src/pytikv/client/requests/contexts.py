"""Encodes the `kvrpcpb.Context` of requests, mostly in advance.

A context has three parts, which are serialized separately and joined: region, epoch and peer; the client's options; and
the fields that change with each call, max_execution_duration_ms and is_retry_request. Most calls have the whole
`rpc_timeout` left. For these, the complete context is cached with the route to the replica, up to `_MAX_CONTEXTS` per
route. For others, only the first two parts (the `head`) are cached.

Fields from `pytikv.context`, and then those of a transaction's request (`Extra`), follow the options, because the later
value of a field counts.

Requests contain the cluster id, so that a store of another cluster at the same address refuses them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from pytikv.calls.context import CallContext
from pytikv.client.regions.replica_selector import ReadAs
from pytikv.codec.api import KeyCodec
from pytikv.codec.envelope import varint
from pytikv.codec.hot_raw import context_field
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.client_config import ClientConfig, ReplicaRead
from pytikv.types import Peer, Region

if TYPE_CHECKING:
    from pytikv.client.regions.cache import Route


DEFAULT_REQUEST_SOURCE: Final = "external_pytikv"
_MAX_CONTEXTS: Final = 16
_ROUNDING_S: Final = 0.001
PRIORITIES: Final = {"normal": kvrpcpb.Normal, "low": kvrpcpb.Low, "high": kvrpcpb.High}
_MAX_EXECUTION_MS: Final = b"\x70"  # field 14, varint
_IS_RETRY: Final = b"\xa0\x01\x01"  # field 20, true


# Each request needs this. Looking up a member of an enum is slow.
_AS_LEADER: Final = ReadAs.LEADER


class Extra(NamedTuple):
    """Additions to the client's options for one request: serialized fields, and the choice of replicas."""

    fields: bytes = b""
    replica_read: ReplicaRead | None = None
    """None: the client's option."""
    is_stale_read: bool = False
    is_kept: bool = True
    """Whether the encoded context should be cached."""


NO_EXTRA: Final = Extra()


def rpc_timeout_s(config: ClientConfig) -> float:
    """Return the time limit of one RPC, which is not more than that of the call."""
    return min(config.rpc_timeout, config.timeout)


def encode_options(config: ClientConfig, codec: KeyCodec, cluster_id: int) -> bytes:
    """Return the serialized fields of a context that follow from a client's options."""
    context = kvrpcpb.Context(
        api_version=kvrpcpb.V2 if codec.api_version == 2 else kvrpcpb.V1,
        cluster_id=cluster_id,
        keyspace_id=codec.keyspace_id,
        priority=PRIORITIES[config.priority],
        request_source=config.request_source or DEFAULT_REQUEST_SOURCE,
        resource_group_tag=config.resource_group_tag,
    )
    if codec.api_version == 2 and config.keyspace:
        context.keyspace_name = config.keyspace
    if config.disk_full == "almost_full":
        context.disk_full_opt = kvrpcpb.AllowedOnAlmostFull
    if config.resource_group:
        context.resource_control_context.resource_group_name = config.resource_group
    return context.SerializeToString()


class ContextMaker:
    """Makes the contexts for one set of options. Thread-safe."""

    def __init__(self, config: ClientConfig, codec: KeyCodec, cluster_id: int, usual_s: float | None = None) -> None:
        self.usual_s = rpc_timeout_s(config) if usual_s is None else usual_s
        """The time limit in the cached contexts."""
        self._options = encode_options(config, codec, cluster_id)
        self._head_key = b"head" + self._options
        self._usual = _MAX_EXECUTION_MS + varint(max(1, int(self.usual_s * 1000)))
        self.key = self._options + self._usual
        """The key of these options in the caches of routes, for requests to the leader."""

    def kept(self, region: Region, route: Route, extra: bytes = b"") -> bytes:
        """Return the context field of a normal request to the leader, from the route's cache if possible."""
        key = (self.key, extra) if extra else self.key
        context = route.contexts.get(key)
        if context is not None:
            return context
        context = context_field(_encode_place(region, route.peer) + self._options + self._usual + extra)
        return self._put(route, key, context)

    @staticmethod
    def _put(route: Route, key: object, data: bytes) -> bytes:
        if len(route.contexts) >= _MAX_CONTEXTS:
            route.contexts.clear()
        route.contexts[key] = data
        return data

    def make(
        self,
        region: Region,
        route: Route,
        seconds: float,
        extra: Extra = NO_EXTRA,
        whose: CallContext | None = None,
        read_as: ReadAs = _AS_LEADER,
        is_retry: bool = False,
    ) -> bytes:
        """Return the context field of a request with `seconds` left and the call context `whose`."""
        more = extra.fields if read_as is _AS_LEADER else read_as.value + extra.fields
        if whose is None:
            # Cached contexts have the usual time.
            if extra.is_kept and not is_retry and -_ROUNDING_S <= seconds - self.usual_s <= _ROUNDING_S:
                return self.kept(region, route, more)
        else:
            more = whose.fields + more
        return context_field(self._head(region, route) + self._changing(seconds, is_retry) + more)

    def _head(self, region: Region, route: Route) -> bytes:
        head = route.contexts.get(self._head_key)
        if head is None:
            head = self._put(route, self._head_key, _encode_place(region, route.peer) + self._options)
        return head

    def make_for_store(self, seconds: float, *, is_retry: bool, whose: CallContext | None = None) -> bytes:
        """Return the context field of a request to a whole store."""
        return context_field(self._options + self._changing(seconds, is_retry) + (whose.fields if whose else b""))

    @staticmethod
    def _changing(seconds: float, is_retry: bool) -> bytes:
        return _MAX_EXECUTION_MS + varint(max(1, int(seconds * 1000))) + (_IS_RETRY if is_retry else b"")


def _encode_place(region: Region, peer: Peer) -> bytes:
    place = kvrpcpb.Context(region_id=region.id)
    place.region_epoch.conf_ver, place.region_epoch.version = region.conf_ver, region.version
    place.peer.id, place.peer.store_id = peer.id, peer.store_id
    place.peer.role = peer.role  # type: ignore[assignment]  # the stub knows the enum's members only
    return place.SerializeToString()
