"""Applies the changes in a log to the pairs of a full backup, for point-in-time restores.

The *overlay* keeps the last change of each key in a temporary SQLite database, which sorts any number of them in little
memory. Only the calling process reads the log. A worker receives just the changes for its task, as a `SpanChanges`.
"""

import contextlib
import heapq
import itertools
import sqlite3
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from pytikv.backup.errors import BackupError
from pytikv.backup.format import parts
from pytikv.backup.format.logs import Write
from pytikv.backup.format.parts import CATALOG_START, Block
from pytikv.backup.spans import Span
from pytikv.client.pages import Pair
from pytikv.rt.locks import OuterMutex

LastChange = tuple[bytes, bytes | None]
"""A key with its value, or with None if it was deleted."""

_CACHE_KIB: Final = 32 << 10
_key: Final = itemgetter(0)


class Overlay:
    """The last change of each key. Threads may share it. Raises BackupError if its file cannot be written."""

    def __init__(self) -> None:
        self._lock = OuterMutex()
        # A database without a name is a file that no other process sees, and that is gone when it is closed.
        self._db = sqlite3.connect("", check_same_thread=False)
        with self._using() as db:
            db.execute("PRAGMA journal_mode = OFF")
            db.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
            # WITHOUT ROWID would put the values into the tree of keys, and comparisons would read large ones.
            db.execute("CREATE TABLE change (key BLOB PRIMARY KEY, ts INTEGER, value BLOB)")

    def close(self) -> None:
        """Delete the file."""
        self._db.close()

    @contextlib.contextmanager
    def _using(self) -> Iterator[sqlite3.Connection]:
        try:
            # Nothing is ever committed: nobody else reads the file, and a commit for each small segment would be slow.
            with self._lock:
                yield self._db
        except sqlite3.Error as error:
            raise BackupError(f"cannot sort the log in a temporary file ({error}): make room in TMPDIR") from None

    def add(self, changes: Iterable[Write], ts: int) -> int:
        """Add the `changes` committed at or before `ts`, and return their number. Calls may come in any order."""
        wanted = [change for change in changes if change[0] <= ts]
        last = {change[1]: change for change in wanted}
        with self._using() as db:
            db.executemany(
                "INSERT INTO change (ts, key, value) VALUES (?, ?, ?) "
                "ON CONFLICT (key) DO UPDATE SET ts = excluded.ts, value = excluded.value WHERE excluded.ts > ts",
                [last[key] for key in sorted(last)],
            )
        return len(wanted)

    def catalogs(self, saved: Iterable[bytes]) -> list[bytes]:
        """Return the keys of the catalog rows after the changes. `saved` has those of the full backup."""
        with self._using() as db:
            kept = [key for key in saved if not db.execute("SELECT 1 FROM change WHERE key = ?", [key]).fetchone()]
            query = "SELECT key FROM change WHERE substr(value, 1, ?) = ?"
            written = db.execute(query, [len(CATALOG_START), CATALOG_START]).fetchall()
        return sorted([*kept, *map(_key, written)])

    def changes(self, span: Span) -> Iterator[LastChange]:
        """Iterate over the changes in `span`, in key order."""
        start = span.start
        while page := self._page(start, span.end):
            yield from page
            start = page[-1][0] + b"\0"

    def _page(self, start: bytes, end: bytes) -> list[LastChange]:
        query = f"SELECT key, value FROM change WHERE key >= ? {'AND key < ?' if end else ''} ORDER BY key"
        page, size = [], 0
        with self._using() as db, contextlib.closing(db.execute(query, [start, end] if end else [start])) as rows:
            for row in rows:
                page.append(row)
                size += len(row[1] or b"")
                if len(page) >= parts.BLOCK_PAIRS or size >= parts.BLOCK_BYTES:
                    break
        return page

    def divide(self, span: Span) -> Iterator[Span]:
        """Divide `span` so that the changes in each piece have at most about the size of a part."""
        start, size = span.start, 0
        for key, value in self.changes(span):
            if size >= parts.PART_BYTES:
                yield Span(span.kind, start, key)
                start, size = key, 0
            size += len(key) + len(value or b"")
        yield Span(span.kind, start, span.end)

    def pairs(self, span: Span, saved: Iterable[Pair]) -> Iterator[Pair]:
        """Yield the pairs of `span` that result from applying the changes to the backup's pairs `saved`."""
        return _changed_pairs(saved, self.changes(span))

    def blocks(self, span: Span, saved: Iterable[Block]) -> Iterator[Block]:
        """Yield the blocks of `span` that result from applying the changes to the backup's blocks `saved`."""
        return changed_blocks(span, saved, self.changes(span))


class SpanChanges:
    """The overlay's changes in one span. They are loaded only when pickled, so queued tasks use no memory for them."""

    def __init__(self, overlay: Overlay, span: Span) -> None:
        self._overlay = overlay
        self._span = span

    def __iter__(self) -> Iterator[LastChange]:
        return self._overlay.changes(self._span)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)


def _changed_pairs(saved: Iterable[Pair], changes: Iterable[LastChange]) -> Iterator[Pair]:
    # Of two equal keys, `merge` returns the change first.
    for key, versions in groupby(heapq.merge(changes, saved, key=_key), _key):
        if (value := next(versions)[1]) is not None:
            yield key, value


def changed_blocks(span: Span, saved: Iterable[Block], changes: Iterator[LastChange]) -> Iterator[Block]:
    """Apply the sorted `changes` to the backup's blocks `saved`, and yield the resulting blocks of `span`."""
    first = next(changes, None)
    if first is None:
        yield from saved
        return
    saved_pairs = (pair for one in saved for pair in zip(one.keys, one.values, strict=True))
    block, size = Block(span.end, [], [], []), 0
    for key, value in _changed_pairs(saved_pairs, itertools.chain([first], changes)):
        if len(block.keys) >= parts.BLOCK_PAIRS or size >= parts.BLOCK_BYTES:
            yield Block(key, block.keys, block.values, [])
            block, size = Block(span.end, [], [], []), 0
        block.keys.append(key)
        block.values.append(value)
        size += len(key) + len(value)
    yield block
