"""An engine in memory. Each column family is a table of sorted keys (`sorted_table`).

*Crashes*: with `keep_durable=True`, the engine keeps the state of the last flush, and `after_crash` returns an engine
with that state. Simulations use this as their disk.

One lock protects everything. It is held for one change or look-up at a time. Ctrl-C, and other signal handlers that
raise an exception, may end a change after any call. So a batch that was interrupted is applied again, in full.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager

from pytikv.errors import StorageError
from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import CFS, DELETE, PUT, Snapshot, WriteBatch
from pytikv.server.engine.sorted_table import Cursor, Table, View, approximate_size, empty_view, scan_view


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
        """See `Engine.getter`."""
        table = self._table(cf)

        def get(key: bytes) -> bytes | None:
            with self._lock:
                if self._is_closed:
                    raise StorageError("the engine is closed")
                return table.view.get(key)

        return get

    def seeker(self, cf: str) -> Callable[[bytes], tuple[bytes, bytes] | None]:
        """See `Engine.seeker`."""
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
        """See `Reader.get`."""
        with self._lock:
            return self._table(cf).view.get(key)

    def multi_get(self, cf: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See `Engine.multi_get`."""
        with self._lock:
            get = self._table(cf).view.get
            return [get(key) for key in keys]

    def first(self, cf: str, key: bytes) -> tuple[bytes, bytes] | None:
        """See `Engine.first`."""
        with self._lock:
            return self._table(cf).view.first(key)

    def _share(self, cf: str) -> View:
        with self._lock:
            return self._table(cf).share()

    def cursor(self, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> Cursor:
        """See `Reader.cursor`."""
        return Cursor(self._share(cf), start_key, end_key)

    def scan(
        self, cf: str, start_key: bytes = b"", end_key: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """See `Reader.scan`."""
        return scan_view(self._share(cf), start_key, end_key, reverse)

    scan_uncached = scan

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        """See `Engine.put`."""
        with self._lock:
            self._table(cf).put(key, value)
            self.ticket += 1
            return self.ticket

    def delete(self, cf: str, key: bytes) -> int:
        """See `Engine.delete`."""
        with self._lock:
            self._table(cf).delete(key)
            self.ticket += 1
            return self.ticket

    def write(self, batch: WriteBatch, *, sync: bool = False) -> int:
        """See `Engine.write`."""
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
        """See `Engine.when_visible`."""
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
        """See `Engine.exclusive`."""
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
        """See `Engine.close`."""
        with self._lock:
            self._is_closed = True
            for table in self._tables.values():
                table.view = empty_view()
