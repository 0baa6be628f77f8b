"""The interface below transactions. It speaks kvproto messages and has two implementations.

`client.txn.remote.backend` sends the messages to stores, `pytikv.embedded.txn` passes them to a store in the process
without serializing them. Snapshots, two-phase commit and lock resolution are written once on top of this interface, so
both stores run the same recovery protocol.

Keys are in wire form here (`codec.api`: with mode byte and keyspace in API v2), in requests, responses and errors.
`codec` converts from and to users' keys. A `region` is an opaque value that `find`, `group` and `pieces` return and
`send` takes. `RegionStale` (`client.requests.sender`) says that keys must be located and grouped again; the wait for
this is already over.

Responses contain no region errors. Callers handle what a store says about keys (`error`, `errors`, `pairs[].error`).
`send` raises the TikvError that ends the call. If the response to a request was lost, its outcome is UNDETERMINED.
"""

from __future__ import annotations

import dataclasses
import importlib
from collections.abc import Callable, Coroutine, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from pytikv.client.lifetime import Backend
from pytikv.client.txn.backend.shared_state import Shared, Slot
from pytikv.observe.telemetry import Telemetry
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig, Priority, ReplicaRead
from pytikv.types import Consistency, Timestamp

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pytikv.client.connections.rpcs import Rpc
    from pytikv.client.regions.features import Feature
    from pytikv.client.requests.by_region import Piece
    from pytikv.client.requests.call import Call, FailedAttempt
    from pytikv.client.watch.feed import Feed
    from pytikv.client.watch.stores import Stores
    from pytikv.codec.api import KeyCodec
    from pytikv.proto.kvrpcpb_pb2 import PrewriteRequest
    from pytikv.settings.url import Target


WATCHES: Final[Slot[dict[Feed, None]]] = Slot()
"""Key in `TxnBackend.shared`: the feeds of the open watches, as the keys of a dictionary."""
STOP_SAFE_TIMESTAMP: Final[Slot[Callable[[], None]]] = Slot()
"""Key in `TxnBackend.shared`: ends the refresh of a cluster's safe timestamp. It is set at the first use."""


@dataclasses.dataclass(frozen=True, slots=True)
class RequestContext:
    """The fields of kvrpcpb.Context that a request sets beyond the client's options. Hashable, so it can be cached.

    If `replica_read` is None, the client's option applies. Writes always go to the leader. With `stale_read`, any
    replica may respond without a read index, and the leader is asked after DataIsNotReady.
    """

    isolation: int = 0
    """kvrpcpb.IsolationLevel: SI 0, RC 1, RCCheckTS 2."""
    priority: Priority | None = None
    not_fill_cache: bool = False
    replica_read: ReplicaRead | None = None
    stale_read: bool = False
    request_source: str | None = None
    resource_group_tag: bytes | None = None
    task_id: int = 0
    txn_source: int = 0
    disk_full_opt: int = 0
    resolved_locks: tuple[int, ...] = ()
    committed_locks: tuple[int, ...] = ()


DEFAULT_CONTEXT: Final = RequestContext()


@dataclasses.dataclass(frozen=True, slots=True)
class GcState:
    """PD's safe points. No transaction reads below `txn_safe_point`, and data below `gc_safe_point` may be gone."""

    txn_safe_point: int
    gc_safe_point: int
    blocker: str = ""
    """What kept the last advance from reaching its target, or empty."""
    is_keyspace_level: bool = False
    """Whether PD keeps separate safe points for this keyspace. Stores ignore them, so `gc_safe_point` is the cluster's,
    and `txn_safe_point` is the later one of the keyspace's and the cluster's."""


class GcBarrier(NamedTuple):
    """A barrier that keeps the data of `ts` for another `ttl_s` seconds."""

    name: str
    ts: int
    ttl_s: int
    keyspace_id: int | None = None
    """The keyspace, if PD keeps separate safe points for it. None for a barrier of the cluster."""


class FastWrites(Protocol):
    """Sends a 1PC request of a cluster on the fast path, without the state for retries."""

    def write_region(self, start_key: bytes, end_key: bytes) -> Any:
        """Return the region of a non-empty range if a write in that range can take the fast path, otherwise None."""
        ...

    def write_partners(self, region: Any, context: RequestContext) -> Hashable | None:
        """Return a value that is equal for calls that may share a request. None if the present call must not share."""
        ...

    def can_send_at_once(self, region: Any) -> bool:
        """Return True if a request to a region would not have to wait for a connection or in a queue."""
        ...

    async def prewrite_once(
        self, region: Any, request: PrewriteRequest, context: RequestContext, deadline: float
    ) -> Timestamp | FailedAttempt | None:
        """Make one attempt, and return the commit timestamp.

        Otherwise return the attempt for `Call.handed_over`, or None if none could be made.
        """
        ...


class TxnBackend(Backend, Protocol):
    """What transactions need from a cluster or an embedded store.

    All tasks and threads of a client may share a backend.
    """

    rt: Runtime
    """The runtime."""

    codec: KeyCodec
    """Converts users' keys to wire keys and back."""

    shared: Shared
    """Objects that all views of one connection share; see `shared_service`."""

    prewrite_bytes: int
    """Bytes of keys and values in one prewrite request. Writes that fit into one request can use 1PC."""

    @property
    def fast_writes(self) -> FastWrites | None:
        """None for an embedded store, which has no requests to save."""
        ...

    def with_config(self, config: ClientConfig) -> TxnBackend:
        """Return a view with other options that shares the connections."""
        ...

    async def timestamp(self, deadline: float) -> Timestamp:
        """Return a new timestamp from PD. Raises ConnectionFailed, ServerError."""
        ...

    async def read_timestamp(self, deadline: float) -> Timestamp:
        """Like `timestamp`, but concurrent callers may get the same one, so that their reads can share a request."""
        ...

    async def low_resolution_timestamp(self, max_age_s: float, deadline: float) -> Timestamp:
        """Return a timestamp that is at most `max_age_s` old."""
        ...

    async def safe_timestamp(self, deadline: float) -> Timestamp:
        """Return the newest timestamp that every replica can serve in a stale read."""
        ...

    async def validate_read_ts(self, read_ts: int, deadline: float) -> None:
        """Raise InvalidArgument for a read timestamp in the future."""

    def call(self, deadline: float | None = None) -> Call:
        """Return the state of a new call that ends at `deadline`. None: after `timeout`, or at the ambient deadline."""
        ...

    async def find(self, key: bytes, call: Call) -> Any:
        """Return the region that holds a key."""
        ...

    async def group[ItemT](
        self, items: Sequence[ItemT], key_of: Callable[[ItemT], bytes] | None, call: Call
    ) -> list[tuple[Any, Sequence[ItemT]]]:
        """Group items by region.

        There is at least one item, and keys are distinct. If `key_of` is None, the items are keys.
        """
        ...

    async def pieces(self, start_key: bytes, end_key: bytes, call: Call) -> list[Piece]:
        """Divide a non-empty range by region, in key order."""
        ...

    async def first_piece(self, start_key: bytes, end_key: bytes, call: Call, *, reverse: bool = False) -> Piece:
        """Return the part of a range that lies in its first region; with `reverse`, in its last."""
        ...

    async def get(
        self,
        key: bytes,
        version: int,
        call: Call | None,
        context: RequestContext = DEFAULT_CONTEXT,
        *,
        need_commit_ts: bool = False,
    ) -> Any:
        """Send KvGet to the key's region until a response arrives. This is the most frequent request.

        Return the value, or None if the key does not exist. After a key error, or with `need_commit_ts`, return the
        whole kvrpcpb.GetResponse. If `call` is None, a `Call` is created only when the fast path fails.
        """
        ...

    def fast_region(self, start_key: bytes, end_key: bytes, context: RequestContext) -> Any:
        """Return the region of a non-empty range if a read in that range can take the fast path, otherwise None.

        For such a region, `batch_get` and `scan` accept None as their `call`. If their single attempt fails, they
        return a `Call`. The caller then repeats the read with that `Call`, whose first request handles the failure.
        """
        ...

    async def batch_get(
        self,
        region: Any,
        keys: Sequence[bytes],
        version: int,
        call: Call | None,
        context: RequestContext = DEFAULT_CONTEXT,
    ) -> Any:
        """Like `send`, for KvBatchGet of at least one key in one region.

        Returns two lists `(keys, values)` if the response contains only pairs, otherwise (or if finding out is not
        cheap) the kvrpcpb.BatchGetResponse.
        """
        ...

    async def scan(self, region: Any, request: Any, call: Call | None, context: RequestContext) -> Any:
        """Like `send`, for KvScan. Returns `Columns` if the response contains only pairs, or the ScanResponse."""
        ...

    async def send(
        self, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext = DEFAULT_CONTEXT
    ) -> Any:
        """Send a request without a `context` to a region and return the response message."""
        ...

    def supports(self, feature: Feature) -> bool:
        """Return whether all stores are known to have a feature. `send` refuses requests that need a missing one."""
        ...

    async def send_to_all_stores(self, rpc: Rpc, request: Message, call: Call) -> list[tuple[str, Any]]:
        """Send a request to every store that is up; return (address, response message or TikvError) for each."""
        ...

    async def gc_state(self, deadline: float) -> GcState:
        """Return PD's safe points."""
        ...

    async def advance_txn_safe_point(self, target: int, deadline: float) -> GcState:
        """Raise the cluster's transaction safe point as far as barriers allow; return the new state."""
        ...

    async def advance_gc_safe_point(self, target: int, deadline: float) -> GcState:
        """Raise the cluster's GC safe point (at most to the transaction safe point); return the new state."""
        ...

    async def set_gc_barrier(self, barrier_id: str, barrier_ts: int, ttl_s: int, deadline: float) -> None:
        """Hold GC at `barrier_ts` for `ttl_s` seconds. Raises InvalidArgument below the transaction safe point."""

    async def delete_gc_barrier(self, barrier_id: str, deadline: float) -> None:
        """Remove a barrier. The barrier need not exist."""

    async def gc_barriers(self, deadline: float) -> list[GcBarrier]:
        """Return the barriers of all keyspaces that have not expired."""
        ...

    async def has_tidb(self, deadline: float) -> bool:
        """Return whether TiDB collects the garbage of the cluster."""
        ...

    async def scatter_region(self, region_id: int, deadline: float) -> bool:
        """Ask PD to spread a region's peers over the stores, which it does later. Return False if it declines.

        Raises ServerError if PD does not know the region.
        """
        ...

    async def is_scattered(self, region_id: int, deadline: float) -> bool:
        """Return whether PD has finished scattering a region."""
        ...

    def watched_stores(self, *, any_version: bool) -> Stores:
        """Return the regions and change streams for a new watch. `any_version`: see the option of `watch`."""
        ...

    async def first_raw_keys(self, start_key: bytes, end_key: bytes, limit: int) -> Sequence[bytes]:
        """With API v1, return up to `limit` keys of the column family `default` as stored, from a non-empty range.

        The result is empty only if the range has no key.
        """
        ...

    async def check_consistency(self) -> Consistency:
        """Check an embedded store's records against each other. Raises UnsupportedByServer for a cluster."""
        ...


def recorded_work[T](backend: TxnBackend, method: str, coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Wrap a background `coroutine` so that an observed client records it as a separate call named `method`."""
    telemetry = backend.shared.get(Telemetry)
    return coroutine if telemetry is None else telemetry.run(method, coroutine)


def shared_service[T](backend: TxnBackend, kind: type[T], make: Callable[[TxnBackend], T]) -> T:
    """Return the instance of `kind` that all views of one connection share. `make` creates it on first use."""
    found = backend.shared.get(kind)
    # Two threads get the same object, because `setdefault` is atomic.
    if found is None:
        found = backend.shared.setdefault(kind, make(backend))
    return found


async def open_txn_backend(rt: Runtime, target: Target, config: ClientConfig) -> TxnBackend:
    """Connect to the transactional data at `target`. Raises like `connect`."""
    # The client must not import the server statically, and a process should load only the backend that it uses.
    module = "pytikv.embedded.txn" if target.scheme == "embedded" else "pytikv.client.txn.remote.backend"
    backend: TxnBackend = await importlib.import_module(module).open_txn(rt, target, config)
    return backend
