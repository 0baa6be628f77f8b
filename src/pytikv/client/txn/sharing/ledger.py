"""When the callers of one transaction have read and written its keys, and which write would lose an update. No I/O.

A write is *stale* if another caller has changed the key since this caller last read it. It is not stale if the two set
different fields of a row, or if both delete the key. Time is a counter that each write and each rollback advances.

A scan counts as a read of its whole range. Beyond `MAX_ENTRIES` reads of a caller, or as many written keys, the older
half is forgotten, so that a transaction can still be larger than memory.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

MAX_ENTRIES: Final = 100_000
_NEVER: Final = -1

Fields = frozenset[str] | None
"""The fields of a row that a write sets. None is the whole value."""


@dataclasses.dataclass(slots=True)
class Change:
    """One write of one key."""

    caller: object
    at: int
    fields: Fields
    is_deletion: bool
    undone_at: int | None = None

    def is_in_effect(self, moment: int) -> bool:
        """Tell whether a read at this moment sees the change."""
        return self.at <= moment and (self.undone_at is None or moment < self.undone_at)

    def is_replaced_by(self, value: bytes | None, fields: Fields) -> bool:
        """Tell whether a write would take the place of this change, or of its rollback."""
        if value is None and self.is_deletion:
            return False
        return fields is None or self.fields is None or not fields.isdisjoint(self.fields)


class Ledger:
    """The reads and writes of one transaction."""

    __slots__ = ("_changes", "_keys", "_ranges", "now")

    def __init__(self) -> None:
        self.now = 0
        self._keys: defaultdict[object, dict[bytes, int]] = defaultdict(dict)
        self._ranges: dict[object, dict[tuple[bytes, bytes], int]] = {}
        self._changes: dict[bytes, list[Change]] = {}

    def note_keys(self, caller: object, keys: Iterable[bytes], moment: int) -> None:
        """Note that a caller has read keys as they were at a moment."""
        read = self._keys[caller]
        _trim(read)
        for key in keys:
            read[key] = moment

    def note_range(self, caller: object, start: bytes, end: bytes, moment: int) -> None:
        """Like `note_keys`, for `[start, end)`. An empty end means no limit."""
        read = self._ranges.setdefault(caller, {})
        _trim(read)
        read[start, end] = moment

    def note_write(self, caller: object, writes: Mapping[bytes, bytes | None], fields: Fields) -> list[Change]:
        """Note that a caller has put or deleted (None) keys, and return the changes."""
        _trim(self._changes)
        self.now += 1
        changes = [Change(caller, self.now, fields, value is None) for value in writes.values()]
        for key, change in zip(writes, changes, strict=True):
            self._changes.setdefault(key, []).append(change)
        return changes

    def note_undo(self, caller: object, changes: Iterable[Change]) -> None:
        """Note that a caller has rolled changes back. To others who have read them, that is a write of this caller."""
        self.now += 1
        for change in changes:
            change.caller = caller
            change.undone_at = self.now

    def is_stale(self, caller: object, key: bytes, value: bytes | None, fields: Fields) -> bool:
        """Tell whether a write would lose the update of another caller."""
        if key not in self._changes:
            return False
        read_at = self._last_read(caller, key)
        if read_at == _NEVER:
            return False
        for change in reversed(self._changes[key]):
            was_seen = change.is_in_effect(read_at)
            is_kept = change.undone_at is None
            # A rollback undoes the newest changes, so nothing has happened to those before this one.
            if was_seen and is_kept:
                return False
            if was_seen != is_kept and change.caller is not caller and change.is_replaced_by(value, fields):
                return True
        return False

    def _last_read(self, caller: object, key: bytes) -> int:
        last = self._keys[caller].get(key, _NEVER)
        for (start, end), moment in self._ranges.get(caller, {}).items():
            if start <= key and (not end or key < end):
                last = max(last, moment)
        return last


def _trim(entries: dict[Any, Any]) -> None:
    if len(entries) > MAX_ENTRIES:
        for old in list(itertools.islice(entries, len(entries) // 2)):
            del entries[old]
