"""Convert the key-value changes of the client's watch to changes of records.

The watched range has only rows and field groups. An ordered watch joins the values that one transaction wrote for a
row. An unordered watch cannot join them, because they come from different regions at different times. It follows only
the main values, which are written with every change of a group (see the table format). Values that the feed did not
deliver are read from snapshots at the commit timestamp and just before it.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import pairwise, takewhile
from typing import Any

from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    backend_of,
    core_of,
    read_ts,
    runtime_of,
    snapshot_at,
    spare_versions,
    watch_parts,
)
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change
from pytikv.client.watch.watch import AsyncWatch
from pytikv.codec.tuples import encode
from pytikv.errors import WrongType
from pytikv.model.rows.by_key import Rows
from pytikv.model.watch.changes import RecordChange, WatchOptions
from pytikv.types import Timestamp


def watch_rows(db: Any, rows: Rows[Any], options: WatchOptions) -> Any:
    """Return the blocking or asyncio watch that `Table.watch` provides, depending on the client `db`."""
    if unknown := options.keys() - WatchOptions.__optional_keys__:
        raise WrongType(f"the watch of a table has no option {min(unknown)!r}")
    if isinstance(db, TransactionClient):
        rt = runtime_of(db)
        return Watch(rt.run(_RecordWatch(core_of(db), rows, options).__aenter__()), rt)
    if isinstance(db, AsyncTransactionClient):
        return _RecordWatch(db, rows, options)
    raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")


class _RecordWatch[R](AsyncWatch[RecordChange[R]]):
    """The changes of a table. A change is ready only when all its values are known."""

    _started = None
    """For `__del__`, in case the options are refused."""

    def __init__(self, db: AsyncTransactionClient, rows: Rows[R], options: WatchOptions) -> None:
        self._use(rows)
        self._backend = backend_of(db)
        # The groups come right after the rows.
        ranges = rows.layout.everything()[: 2 if rows.schema.groups else 1]
        self._rows_head, self._groups_head = ranges[0][0], rows.layout.group_range()[0]
        self._empty_row = _empty_row(rows)
        self._checked_ts = 0
        """The declaration is known to fit the changes up to this timestamp."""
        plain = db.watch(start=self._rows_head, end=ranges[-1 if options.get("ordered", True) else 0][1], **options)
        super().__init__(*watch_parts(plain))
        spare_versions(self._backend, self)

    def _use(self, rows: Rows[R]) -> None:
        self._rows = rows
        self._group_ends = [encode((group,)) for group in rows.schema.groups]

    async def __aenter__(self) -> AsyncWatch[RecordChange[R]]:
        if self._started is None and not self._is_closed:
            self._check_client()
            await self._require_table()
        return await super().__aenter__()

    def _converted(self, changes: deque[Change]) -> deque[RecordChange[R]]:
        joined: dict[tuple[int, int, bytes], RecordChange[R]] = {}
        for place, value, old, commit_ts, resume_ts, start_ts, source in changes:
            if (row_key := self._row_of(place)) is None:
                continue
            if (change := joined.get((commit_ts, start_ts, row_key))) is None:
                change = RecordChange(self._rows, row_key, commit_ts, resume_ts, start_ts, source, self._backend)
                joined[commit_ts, start_ts, row_key] = change
                if self._group_ends:
                    change._places = self._places_of(row_key)
                change._is_whole = not self._group_ends and self._empty_row is None
            change._new[place] = value
            if old is not None or place != self._empty_row:
                change._old[place] = old
        return self._delivered(map(joined.__getitem__, sorted(joined) if self._plan.ordered else joined))

    def _places_of(self, row_key: bytes) -> list[bytes]:
        group_key = self._groups_head + row_key[len(self._rows_head) :]
        return [row_key, *(group_key + end for end in self._group_ends)]

    def _row_of(self, place: bytes) -> bytes | None:
        """Return the row key for the changed key `place`, or None if it is a field group that is not declared."""
        if place.startswith(self._rows_head):
            return place
        end = next((end for end in self._group_ends if place.endswith(end)), None)
        return None if end is None else self._rows_head + place[len(self._groups_head) : -len(end)]

    def _delivered(self, changes: Iterable[RecordChange[R]]) -> deque[RecordChange[R]]:
        """Drop the changes of rows that exist neither before nor after, and set `resume_ts` in an ordered watch."""
        kept = deque(change for change in changes if not _is_void(change))
        if self._plan.ordered and kept:
            for change, following in pairwise(kept):
                is_last = following.commit_ts != change.commit_ts
                change.resume_ts = change.commit_ts if is_last else Timestamp(change.commit_ts - 1)
            kept[-1].resume_ts = kept[-1].commit_ts
        return kept

    def _has_ready(self) -> bool:
        return super()._has_ready() and self._ready[0]._is_whole and self._fits(self._ready[0].commit_ts)

    def _fits(self, commit_ts: int) -> bool:
        """Return True if cached state proves that the class still fits the table's rows at `commit_ts`."""
        if commit_ts > self._checked_ts:
            rows, then = self._rows, snapshot_at(self._backend, commit_ts)
            if rows.catalog.may_read(then) and (not rows.bindings.has_schemas or rows.bindings.probable(then) is rows):
                self._checked_ts = commit_ts
        return commit_ts <= self._checked_ts

    async def _require_table(self) -> None:
        """Raise SchemaError if the declaration would misread the changes that have arrived."""
        present = snapshot_at(self._backend, None)
        known_groups = self._group_ends
        self._use(await self._rows.on(present))
        if self._group_ends != known_groups:
            # The first schema of a table may store a field of the class in a group that the class does not declare.
            for change in self._ready:
                change._rows = self._rows  # noqa: SLF001 (the watch completes its changes)
                change._places, change._is_whole = self._places_of(change._row_key), False
        await self._rows.catalog.require_table(present)
        self._checked_ts = await read_ts(present)

    async def _fill(self, timeout: float | None) -> bool:
        until = None if timeout is None else self._rt.now() + timeout
        while await super()._fill(None if until is None else max(until - self._rt.now(), 0.0)):
            if not self._fits(self._ready[0].commit_ts):
                await self._require_table()
            if not self._ready[0]._is_whole:
                await self._complete()
            if self._has_ready():
                return True
        return False

    async def _complete(self) -> None:
        """Read the missing values of the next commit's changes. It can be repeated after an error or a cancellation."""
        commit_ts = self._ready[0].commit_ts
        changes = list(takewhile(lambda change: change.commit_ts == commit_ts, self._ready))
        await self._read(commit_ts, [(change._places, change._new) for change in changes])
        await self._read(commit_ts - 1, [(change._places, change._old) for change in changes])
        if any(map(_is_void, changes)):
            self._ready = self._delivered(self._ready)
        for change in reversed(changes):
            change._is_whole = True

    async def _read(self, ts: int, rows: Sequence[tuple[Sequence[bytes], dict[bytes, bytes | None]]]) -> None:
        """Fill in the unknown values of `rows` as of `ts`. Each row is its list of keys and its known values."""
        unknown = [
            (place, values)
            for places, values in rows
            if values.get(places[0], b"") is not None
            for place in places
            if place not in values
        ]
        if unknown:
            found = await snapshot_at(self._backend, ts).batch_get([place for place, _ in unknown])
            for place, values in unknown:
                values[place] = found.get(place)


def _is_void(change: RecordChange[Any]) -> bool:
    """Return True if the row is known to exist neither before nor after, as when a transaction adds and deletes it."""
    return change._new.get(change._row_key, b"") is None and change._old.get(change._row_key, b"") is None


def _empty_row(rows: Rows[Any]) -> bytes | None:
    """Return the stored key of the only row whose value can be empty. TiKV reports such an old value as missing."""
    if not rows.schema.is_text or not rows.records.omits_defaults:
        return None
    return rows.layout.row_key(rows.layout.encoded_key(rows.layout.key_of(rows.records.cls())))
