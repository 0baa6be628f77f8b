"""What a watch needs from a cluster or an embedded store, and the implementation for a store with one region."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.types import Timestamp


class Place(NamedTuple):
    """A region and its leader. The borders are wire keys; an empty `end_key` means no limit."""

    region_id: int
    version: int
    conf_ver: int
    store_id: int
    start_key: bytes
    end_key: bytes
    region: Any = None
    """For the `Stores` that found the region."""
    counts_all_locks: bool = False
    """Whether locks outside the watched range hold the region's resolved timestamp back too."""


class Link(Protocol):
    """A stream of the change-data service, to one store."""

    can_deregister: bool
    """Whether the store can end a single subscription of the stream."""

    def send(self, request: cdcpb.ChangeDataRequest) -> None:
        """Queue a request. If the stream is broken, `receive` raises the error."""

    async def receive(self, deadline: float) -> cdcpb.ChangeDataEvent:
        """Return the next message. Raises TimeoutError at `deadline`, and a TikvError when the stream has ended."""
        ...

    def close(self) -> None:
        """End the stream with all its subscriptions."""


class Stores(Protocol):
    """Finds regions and opens streams, for one watch."""

    async def check(self, deadline: float) -> None:
        """Raise UnsupportedByServer if a watch can crash one of the stores."""

    async def locate(self, key: bytes, end_key: bytes, deadline: float) -> Place:
        """Return the region of a wire key. The watch continues up to `end_key`."""
        ...

    def moved(self, place: Place, error: cdcpb.Error | None) -> None:
        """Note that a place is outdated. `error` may name the new regions or the new leader."""

    async def open(self, store_id: int, deadline: float, *, is_urgent: bool) -> Link:
        """Open a stream. Unless `is_urgent`, rows may wait for a tenth of a second. Raises like `check`."""
        ...


class Holder(NamedTuple):
    """A transaction whose lock holds a region's resolved timestamp back."""

    start_ts: int
    key: bytes
    """The user's form of the locked key."""
    expires_in_s: float


class History(Protocol):
    """The time, the safe point and the locks of a cluster or an embedded store. Each call has the client's timeout."""

    async def now(self) -> Timestamp:
        """Return a new timestamp."""
        ...

    async def safe_point(self) -> int:
        """Return the timestamp below which garbage collection may have removed versions."""
        ...

    async def restore_ended_after(self, start_key: bytes, end_key: bytes, ts: int) -> bool:
        """Return whether a restore or copy into a range was unfinished at `ts`, and has ended since."""
        ...

    async def last_restore(self, start_key: bytes, end_key: bytes) -> int:
        """Return the timestamp of the last restore or copy into a range of wire keys, or 0."""
        ...

    async def range_delete_since(self, start_key: bytes, end_key: bytes, ts: int) -> str:
        """Describe a range delete that has bypassed transactions in a range of wire keys after `ts`, or return ""."""
        ...

    async def set_barrier(self, name: str, ts: int, ttl_s: int) -> None:
        """Hold garbage collection at `ts`. Raises InvalidArgument if the safe point is already later."""

    async def resolve_expired(self, start_key: bytes, end_key: bytes, ts: int) -> Holder | int:
        """Resolve the expired locks in a range of wire keys.

        Return a transaction that began at `ts` or before: a running one, or else one whose locks were just resolved.
        Otherwise return a timestamp up to which the range has all its commits: the start_ts of the oldest lock that was
        found, or the time of the call.
        """
        ...

    async def record_rollbacks(self, locks: Sequence[tuple[int, bytes]]) -> None:
        """Make the store record the rollback of locks (start_ts, wire key) that were removed without a record."""


class OneStore:
    """`Stores` for an embedded store."""

    def __init__(self, open_link: Callable[[], Link]) -> None:
        self._open_link = open_link

    async def check(self, deadline: float) -> None:
        pass

    async def locate(self, key: bytes, end_key: bytes, deadline: float) -> Place:
        return Place(1, 1, 1, 1, b"", b"")

    def moved(self, place: Place, error: cdcpb.Error | None) -> None:
        pass

    async def open(self, store_id: int, deadline: float, *, is_urgent: bool) -> Link:
        return self._open_link()
