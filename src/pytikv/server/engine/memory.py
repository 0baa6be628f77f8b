"""An engine in memory. Each column family is a table of sorted keys.

*Crashes*: with `keep_durable=True`, the engine keeps the state of the last flush, and `after_crash` returns an engine
with that state. Simulations use this as their disk.

One lock protects everything. It is held for one change or look-up at a time. Ctrl-C, and other signal handlers that
raise an exception, may end a change after any call. So a batch that was interrupted is applied again, in full.
"""

import dataclasses
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import chain

from pytikv.errors import StorageError
from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import CF_LOCK, CFS, DELETE, PUT, Snapshot, WriteBatch


class _MemorySnapshot:
    def __init__(self, views: dict[str, View]) -> None:
        self._views = views

    def _view(self, cf: str) -> View:
        try:
            return self._views[cf]
        except KeyError:
            raise StorageError(f"the snapshot has no column family {cf!r}, or is closed") from None

    def get(self, cf: str, key: bytes) -> bytes | None:
        return self._view(cf).get(key)

    def cursor(self, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> Cursor:
        return Cursor(self._view(cf), start_key, end_key)

    def scan(
        self, cf: str, start_key: bytes = b"", end_key: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return scan_view(self._view(cf), start_key, end_key, reverse)

    def close(self) -> None:
        self._views = {}


def _apply(tables: list[Table], batch: WriteBatch) -> None:
    for table, (kind, _, key, value) in zip(tables, batch.modifies, strict=True):
        if kind == PUT:
            table.put(key, value)
        elif kind == DELETE:
            table.delete(key)
        else:
            table.delete_range(key, value)


class MemoryEngine:
    """An engine that keeps its data in memory. `Engine` describes the methods."""

    path = ""
    flushes = 0
    """Nothing is written to disk."""

    def __init__(self, *, keep_durable: bool = False) -> None:
        self._lock = mutex()
        self._tables = {cf: Table() for cf in CFS}
        self._is_closed = False
        self.ticket = 0
        self._durable_ticket = 0
        self._keep_durable = keep_durable
        self._durable = {cf: table.share() for cf, table in self._tables.items()} if keep_durable else {}

    def _table(self, cf: str) -> Table:
        if self._is_closed:
            raise StorageError("the engine is closed")
        try:
            return self._tables[cf]
        except KeyError:
            raise StorageError(f"there is no column family {cf!r}") from None

    def getter(self, cf: str) -> Callable[[bytes], bytes | None]:
        table = self._table(cf)

        def get(key: bytes) -> bytes | None:
            with self._lock:
                if self._is_closed:
                    raise StorageError("the engine is closed")
                return table.view.get(key)

        return get

    def seeker(self, cf: str) -> Callable[[bytes], tuple[bytes, bytes] | None]:
        table = self._table(cf)

        def first(key: bytes) -> tuple[bytes, bytes] | None:
            with self._lock:
                if self._is_closed:
                    raise StorageError("the engine is closed")
                return table.view.first(key)

        return first

    steady_seeker = seeker

    def error(self, exception: Exception) -> Exception:
        """Return `exception`, which is already a StorageError."""
        return exception

    def get(self, cf: str, key: bytes) -> bytes | None:
        with self._lock:
            return self._table(cf).view.get(key)

    def multi_get(self, cf: str, keys: Sequence[bytes]) -> list[bytes | None]:
        with self._lock:
            get = self._table(cf).view.get
            return [get(key) for key in keys]

    def has_any_lock(self, keys: Sequence[bytes]) -> bool:
        with self._lock:
            return any(map(self._table(CF_LOCK).view.get, keys))

    def first(self, cf: str, key: bytes) -> tuple[bytes, bytes] | None:
        with self._lock:
            return self._table(cf).view.first(key)

    def _share(self, cf: str) -> View:
        with self._lock:
            return self._table(cf).share()

    def cursor(self, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> Cursor:
        return Cursor(self._share(cf), start_key, end_key)

    def scan(
        self, cf: str, start_key: bytes = b"", end_key: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return scan_view(self._share(cf), start_key, end_key, reverse)

    scan_uncached = scan

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        with self._lock:
            self._table(cf).put(key, value)
            self.ticket += 1
            return self.ticket

    def delete(self, cf: str, key: bytes) -> int:
        with self._lock:
            self._table(cf).delete(key)
            self.ticket += 1
            return self.ticket

    def write(self, batch: WriteBatch, *, sync: bool = False) -> int:
        with self._lock:
            # An unknown column family must raise before anything is applied.
            tables = [self._table(cf) for _, cf, _, _ in batch.modifies]
            self.ticket += len(batch) or 1
            try:
                _apply(tables, batch)
            except BaseException:
                # Ctrl-C must not leave a part of a transaction, so the batch is applied again.
                _apply(tables, batch)
                raise
            if sync:
                self.flush()
            return self.ticket

    def when_visible(self, ticket: int, callback: Callable[..., object], *args: object) -> None:
        callback(*args)

    def flush(self, ticket: int | None = None) -> None:
        """See `Engine.flush`. With `keep_durable`, save the current state for `after_crash`."""
        with self._lock:
            if self._keep_durable and not self._is_closed:
                self._durable = {cf: table.share() for cf, table in self._tables.items()}
            self._durable_ticket = self.ticket

    def durable(self) -> Snapshot:
        """Return the state of the last flush. Requires `keep_durable`."""
        return _MemorySnapshot(self._durable)

    def after_crash(self) -> MemoryEngine:
        """Close this engine and return a new engine with the state of the last flush. Requires `keep_durable`."""
        assert self._keep_durable, "made without keep_durable"
        with self._lock:
            self._is_closed = True
            survivor = type(self)(keep_durable=True)
            survivor._tables = {cf: Table(view) for cf, view in self._durable.items()}
            survivor.flush()
            return survivor

    @property
    def durable_ticket(self) -> int:
        """See `Engine.durable_ticket`. Without `keep_durable` there is no crash to lose changes in."""
        return self._durable_ticket if self._keep_durable else self.ticket

    def exclusive(self) -> AbstractContextManager[object]:
        return self._lock

    def snapshot(self) -> Snapshot:
        """See `Engine.snapshot`. Contains all column families."""
        with self._lock:
            return _MemorySnapshot({cf: self._table(cf).share() for cf in self._tables})

    def approximate_size(self, cf: str) -> int:
        """Return the size of a column family, estimated from a sample of its keys."""
        return approximate_size(self._share(cf))

    def approximate_keys(self, cf: str) -> int:
        """Return the exact number of keys."""
        return self._table(cf).keys

    def number(self, cf: str, name: str) -> int | None:
        """Return None, because this is not RocksDB."""
        return None

    def drop_deleted(self, cf: str) -> None:
        """Do nothing: deleted keys are already gone."""

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            for table in self._tables.values():
                table.view = empty_view()


# --- sorted table -----------------------------------------------------------------------------------------------------
# A table of sorted keys in memory, with copy-on-write chunks.
#
# It is a list of chunks with up to `_CHUNK` keys, and a list of their first keys (`b""` for the first chunk). Finding a
# key takes two binary searches; inserting one moves at most one chunk.
#
# *Snapshots* cost nothing: they keep both lists, which the table marks as shared. The next change copies the lists and
# takes a new `owner` token. A chunk with another token is copied before it changes. Cursors and scans use such a frozen
# view too.
#
# A table is not thread-safe. `memory` protects it with its lock.

_CHUNK = 512


@dataclasses.dataclass(slots=True, eq=False)
class _Chunk:
    keys: list[bytes]
    values: list[bytes]
    owner: object


@dataclasses.dataclass(frozen=True, slots=True)
class View:
    """The content of a table at one moment. Never changes."""

    firsts: list[bytes]
    chunks: list[_Chunk]

    def locate(self, key: bytes) -> tuple[int, int]:
        """Return chunk and position of the first key at or above `key`. The position may be the chunk's length."""
        at = bisect_right(self.firsts, key) - 1
        return at, bisect_left(self.chunks[at].keys, key)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        at, i = self.locate(key)
        chunk = self.chunks[at]
        return chunk.values[i] if i < len(chunk.keys) and chunk.keys[i] == key else None

    def first(self, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the first pair at or above `key`."""
        at, i = self.locate(key)
        while i == len(self.chunks[at].keys):
            at, i = at + 1, 0
            if at == len(self.chunks):
                return None
        chunk = self.chunks[at]
        return chunk.keys[i], chunk.values[i]


def empty_view() -> View:
    """Return a view without keys."""
    return View([b""], [_Chunk([], [], None)])


class Table:
    """One column family, protected by the engine's lock."""

    def __init__(self, view: View | None = None) -> None:
        self.owner = object()
        self.view = view or empty_view()
        self.is_shared = True
        self.keys = sum(len(chunk.keys) for chunk in self.view.chunks)

    def share(self) -> View:
        """Return the present content. The next change makes a copy."""
        self.is_shared = True
        return self.view

    def _own(self) -> None:
        """Copy the outer lists after a snapshot. Chunks are copied when they change."""
        self.view = View(self.view.firsts.copy(), self.view.chunks.copy())
        self.owner = object()
        self.is_shared = False

    def _own_chunk(self, at: int) -> _Chunk:
        chunk = self.view.chunks[at]
        if chunk.owner is not self.owner:
            chunk = _Chunk(chunk.keys.copy(), chunk.values.copy(), self.owner)
            self.view.chunks[at] = chunk
        return chunk

    def put(self, key: bytes, value: bytes) -> None:
        """Insert or replace a pair."""
        if self.is_shared:
            self._own()
        at, i = self.view.locate(key)
        chunk = self._own_chunk(at)
        if i < len(chunk.keys) and chunk.keys[i] == key:
            chunk.values[i] = value
            return
        self.keys += 1
        try:
            chunk.keys.insert(i, key)
            chunk.values.insert(i, value)
        except BaseException:
            # Ctrl-C may have come between the two inserts.
            if len(chunk.values) < len(chunk.keys):
                chunk.values.insert(i, value)
            raise
        if len(chunk.keys) > _CHUNK:
            half = _CHUNK // 2
            upper = _Chunk(chunk.keys[half:], chunk.values[half:], self.owner)
            del chunk.keys[half:], chunk.values[half:]
            # Slices are used instead of `insert`, because Ctrl-C may come after any call.
            self.view.chunks[at + 1 : at + 1] = (upper,)
            self.view.firsts[at + 1 : at + 1] = (upper.keys[0],)

    def delete(self, key: bytes) -> None:
        """Delete a key, if it exists."""
        at, i = self.view.locate(key)
        keys = self.view.chunks[at].keys
        if i < len(keys) and keys[i] == key:
            self._cut(at, i, i + 1)

    def delete_range(self, start_key: bytes, end_key: bytes) -> None:
        """Delete the keys from `start_key` to below `end_key` (`b""`: all that follow)."""
        if end_key and start_key >= end_key:
            return
        while True:
            at, i = self.view.locate(start_key)
            keys = self.view.chunks[at].keys
            stop = bisect_left(keys, end_key) if end_key else len(keys)
            if i < stop:
                self._cut(at, i, stop)
                # The chunk may have been removed, so the search starts again.
                continue
            # Nothing here: continue with the next chunk if it starts below the end.
            if at + 1 == len(self.view.firsts) or (end_key and self.view.firsts[at + 1] >= end_key):
                return
            start_key = self.view.firsts[at + 1]

    def _cut(self, at: int, start: int, stop: int) -> None:
        if self.is_shared:
            self._own()
        chunk = self._own_chunk(at)
        del chunk.keys[start:stop], chunk.values[start:stop]
        self.keys -= stop - start
        if not chunk.keys and len(self.view.chunks) > 1:
            del self.view.chunks[at], self.view.firsts[at]
            self.view.firsts[0] = b""


class Cursor:
    """A position in a frozen view: the pair that it has found last."""

    __slots__ = ("_end_key", "_key", "_start_key", "_valid", "_value", "_view")

    def __init__(self, view: View, start_key: bytes, end_key: bytes) -> None:
        self._view = view
        self._start_key = start_key
        self._end_key = end_key
        self._key = self._value = b""
        self._valid = False

    def seek(self, key: bytes) -> bool:
        found = self._view.first(max(key, self._start_key))
        if found is None:
            self._valid = False
        else:
            self._key, self._value = found
            self._valid = not self._end_key or self._key < self._end_key
        return self._valid

    def next(self) -> bool:
        return self._valid and self.seek(self._key + b"\x00")

    def key(self) -> bytes:
        return self._key

    def value(self) -> bytes:
        return self._value


def scan_view(view: View, start_key: bytes, end_key: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the pairs of a range."""
    return chain.from_iterable(_pairs(_spans(view, start_key, end_key, reverse), reverse))


def _pairs(spans: Iterator[tuple[_Chunk, int, int]], reverse: bool) -> Iterator[Iterator[tuple[bytes, bytes]]]:
    """Iterate over the pairs of each part of a chunk. Nothing is copied, because most callers want only a few."""
    for chunk, start, stop in spans:
        places = range(stop - 1, start - 1, -1) if reverse else range(start, stop)
        yield zip(map(chunk.keys.__getitem__, places), map(chunk.values.__getitem__, places), strict=False)


def _spans(view: View, start_key: bytes, end_key: bytes, reverse: bool) -> Iterator[tuple[_Chunk, int, int]]:
    """Iterate over the chunks of a range, each with the positions at which the range starts and stops in it."""
    first = bisect_right(view.firsts, start_key) - 1
    after = bisect_left(view.firsts, end_key) if end_key else len(view.chunks)
    for at in range(after - 1, first - 1, -1) if reverse else range(first, after):
        chunk = view.chunks[at]
        start = bisect_left(chunk.keys, start_key)
        stop = bisect_left(chunk.keys, end_key) if end_key else len(chunk.keys)
        if start < stop:
            yield chunk, start, stop


def approximate_size(view: View) -> int:
    """Return the size of all pairs, estimated from a sample."""
    total = 0
    for chunk in view.chunks:
        sample = range(0, len(chunk.keys), max(1, len(chunk.keys) // 25))
        sampled = sum(len(chunk.keys[i]) + len(chunk.values[i]) for i in sample)
        total += sampled * len(chunk.keys) // max(1, len(sample))
    return total
