"""What a watch needs from a cluster or an embedded store, and the implementation for a store with one region."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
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


class DeletionNote(NamedTuple):
    """The note of a range delete. `start` and `end` are user keys; an empty end means no limit."""

    due_ts: int
    """The timestamp by which the note should commit."""
    ts: int
    """The start_ts of the note's transaction."""
    start: bytes
    end: bytes

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Return True if the deleted range has a key in common with a range of user keys."""
        return (not end or self.start < end) and (not self.end or start < self.end)


class SeenNotes:
    """The notes that existed at `ts`. Of these, `notes` must include all that are due after `ts`."""

    def __init__(self, ts: int, notes: Iterable[DeletionNote]) -> None:
        self.ts = ts
        self._notes = frozenset(notes)

    def new_among(self, notes: Iterable[DeletionNote]) -> list[DeletionNote]:
        """Return those of `notes` that are due after `ts`, and did not exist then."""
        return [note for note in notes if note.due_ts > self.ts and note not in self._notes]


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

    async def notes_due_after(self, after_ts: int, ts: int) -> list[DeletionNote]:
        """Return the notes of range deletes that are due after `after_ts`, as of `ts`."""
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
