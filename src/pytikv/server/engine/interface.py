"""The interface of storage engines: five ordered maps of bytes, atomic batches, snapshots, shared flushes.

*Column families*: ``default``, ``lock`` and ``write`` hold the same data as in TiKV, byte for byte. ``raft`` is for the
log of a cluster, ``meta`` for the data of PD and the store.

*Writing* has two steps. `write`, `put` and `delete` make a change visible to all readers and return a *ticket*, a
number that grows with each changed key. `flush(ticket)` returns when that change and all earlier changes will survive a
power failure. Threads that flush at the same time share one system call (`engine.rocks`). Without `flush`, a
crash may lose the last changes, but never an earlier change without the later changes.

*After a failed write or flush*, the engine is read-only, because the disk cannot be trusted any more. Later changes
raise StorageError (NOT_APPLIED), and reads continue. The failed change itself is UNDETERMINED.

*Reading*: `get` and `cursor` of the engine use the current state (a cursor: the state when the cursor was created). A
`Snapshot` has one state of all data column families. Cursors and snapshots must not be used by two threads at the same
time.

*Ranges* are half-open, `[start, end)`; `b""` is unbounded on either side. Keys and values are `bytes` and may be empty.

All methods of an engine are thread-safe. Sources: TiKV components/engine_traits.
"""

import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Final, NamedTuple, Protocol

CF_DEFAULT: Final = "default"
CF_LOCK: Final = "lock"
CF_WRITE: Final = "write"
CF_RAFT: Final = "raft"
CF_META: Final = "meta"
CFS: Final = (CF_DEFAULT, CF_LOCK, CF_WRITE, CF_RAFT, CF_META)

Modify = tuple[str, str, bytes, bytes]
"""One change: `(PUT, cf, key, value)`, `(DELETE, cf, key, b"")` or `(DELETE_RANGE, cf, start_key, end_key)`."""

PUT: Final = "put"
DELETE: Final = "delete"
DELETE_RANGE: Final = "delete_range"


class ScanTooLarge(Exception):
    """A scan has read more bytes than its caller allowed. The caller asks again for fewer pairs."""


class Buffers(NamedTuple):
    """The memory of an engine on disk: one cache for reads, and up to two write buffers for each column family."""

    cache_bytes: int = 64 << 20
    write_bytes: int = 28 << 20


class WriteBatch:
    """Changes to apply atomically, in order. Plain data without an engine, so that a log can store it."""

    __slots__ = ("modifies", "size_bytes")

    def __init__(self) -> None:
        self.modifies: list[Modify] = []
        self.size_bytes = 0

    def put(self, cf: str, key: bytes, value: bytes) -> None:
        """Set `key` to `value`."""
        self.modifies.append((PUT, cf, key, value))
        self.size_bytes += len(key) + len(value)

    def put_all(self, cf: str, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Set many keys."""
        self.modifies += [(PUT, cf, key, value) for key, value in pairs]
        self.size_bytes += sum(map(len, itertools.chain.from_iterable(pairs)))

    def put_columns(self, cf: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Like `put_all`, for keys and values in separate lists."""
        self.modifies += zip(itertools.repeat(PUT), itertools.repeat(cf), keys, values)
        self.size_bytes += sum(map(len, keys)) + sum(map(len, values))

    def delete(self, cf: str, key: bytes) -> None:
        """Remove `key` if it exists."""
        self.modifies.append((DELETE, cf, key, b""))
        self.size_bytes += len(key)

    def delete_range(self, cf: str, start_key: bytes, end_key: bytes) -> None:
        """Remove all keys in `[start_key, end_key)`. If `start_key` is above `end_key`, remove nothing."""
        self.modifies.append((DELETE_RANGE, cf, start_key, end_key))
        self.size_bytes += len(start_key) + len(end_key)

    def __len__(self) -> int:
        return len(self.modifies)


class Cursor(Protocol):
    """A position in one column family, within bounds. Invalid until the first seek, and after moving past the end.

    It only moves upwards; `Reader.scan` also reads downwards.

    Every method raises StorageError if the engine finds damage. `key` and `value` require a valid cursor.
    """

    def seek(self, key: bytes) -> bool:
        """Move to the first key at or above `key`, within the bounds. Return whether such a key exists."""
        ...

    def next(self) -> bool:
        """Move to the next key. Return whether such a key exists; False for an invalid cursor."""
        ...

    def key(self) -> bytes:
        """Return the key."""
        ...

    def value(self) -> bytes:
        """Return the value."""
        ...


class Reader(Protocol):
    """The read methods that snapshots and engines share."""

    def get(self, cf: str, key: bytes) -> bytes | None:
        """Return the value of `key`, or None. Raises StorageError."""
        ...

    def cursor(self, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> Cursor:
        """Return a cursor over `[start_key, end_key)` of the current state."""
        ...

    def scan(
        self, cf: str, start_key: bytes = b"", end_key: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over `[start_key, end_key)`, downwards with `reverse`. Raises StorageError for damaged data."""
        ...


class Snapshot(Reader, Protocol):
    """One state of the data column families. Close it soon, because it keeps old data on disk."""

    def close(self) -> None:
        """Release the data. Idempotent, and called when the snapshot is garbage-collected."""
        ...


class CommandEngine(Reader, Protocol):
    """What raw and transactional commands read and write: an `Engine`, or the `RegionEngine` of a leader."""

    def getter(self, cf: str) -> Callable[[bytes], bytes | None]:
        """Return a fast `get` for one column family. Convert its exceptions with `error`."""
        ...

    def seeker(self, cf: str) -> Callable[[bytes], tuple[bytes, bytes] | None]:
        """Return a fast `first` for one column family. Convert its exceptions with `error`."""
        ...

    def steady_seeker(self, cf: str) -> Callable[[bytes], tuple[bytes, bytes] | None]:
        """Like `seeker`, but faster for many keys that do not change meanwhile. For one thread."""
        ...

    def error(self, exception: Exception) -> Exception:
        """Convert an exception of a `getter` or `seeker` to a StorageError."""
        ...

    def multi_get(self, cf: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, or None, all from the same state."""
        ...

    def has_any_lock(self, keys: Sequence[bytes]) -> bool:
        """Return True if ``lock`` contains one of `keys`."""
        ...

    def first(self, cf: str, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the first pair at or above `key`, or None. Faster than a cursor."""
        ...

    def scan_uncached(self, cf: str, start_key: bytes, end_key: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, for background work: the data it reads does not replace other data in the cache."""
        ...

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        """Set one key and return the ticket. Faster than a batch."""
        ...

    def delete(self, cf: str, key: bytes) -> int:
        """Remove one key and return the ticket."""
        ...

    def write(self, batch: WriteBatch) -> int:
        """Apply `batch` atomically and return the ticket. Raises StorageError."""
        ...

    def when_visible(self, ticket: int, callback: Callable[..., object], *args: object) -> None:
        """Call `callback(*args)` when readers see the change with `ticket`: at once, or after its replication."""
        ...

    @property
    def ticket(self) -> int:
        """The ticket of the last change."""
        ...

    def exclusive(self) -> AbstractContextManager[object]:
        """Block all other writers during a `with` block, so that data read inside does not change."""
        ...

    def snapshot(self) -> Snapshot:
        """Return a snapshot of ``default``, ``lock`` and ``write``."""
        ...

    def drop_deleted(self, cf: str) -> None:
        """Start removing deleted keys in the background, because they slow down scans.

        Call this after many deletions.
        """
        ...


class Engine(CommandEngine, Protocol):
    """The interface of an engine, implemented by `MemoryEngine` and `RocksEngine`."""

    path: str
    """The directory; empty for an engine in memory."""

    def write(self, batch: WriteBatch, *, sync: bool = False) -> int:
        """Apply `batch` atomically, also for crashes, and return the ticket. With `sync`, flush the batch too.

        Raises StorageError: NOT_APPLIED if the engine is already read-only, otherwise UNDETERMINED.
        """
        ...

    def flush(self, ticket: int | None = None) -> None:
        """Block until the change with `ticket` (None: every change so far) is durable.

        Raises StorageError (UNDETERMINED) if the disk fails. The engine is then read-only.
        """
        ...

    @property
    def durable_ticket(self) -> int:
        """All changes up to this ticket are durable."""
        ...

    def approximate_size(self, cf: str) -> int:
        """Return the approximate size of the keys and values in a column family, in bytes."""
        ...

    def approximate_keys(self, cf: str) -> int:
        """Return the approximate number of keys in a column family."""
        ...

    def number(self, cf: str, name: str) -> int | None:
        """Return a numeric property of RocksDB, or None for other engines."""
        ...

    @property
    def flushes(self) -> int:
        """The number of disk flushes; 0 for an engine in memory."""
        ...

    def close(self) -> None:
        """Flush and release everything. Idempotent. Later calls raise StorageError."""
        ...
