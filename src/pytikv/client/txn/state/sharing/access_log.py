"""Records when each caller read and wrote the keys of a transaction, and finds stale writes. No I/O.

A write is *stale* if another caller has changed the key since this caller last read it. It is not stale if the two set
different fields of a row, or if both delete the key. A *moment* is a value of a counter that each write and each
rollback advances.

A task that the caller started after its read, and that has ended, is a *helper*. It cannot race with the caller, so its
changes count as the caller's own, like those of a function.

A scan counts as a read of its whole range. Beyond `MAX_ENTRIES` reads of a caller, or as many written keys, the older
half is forgotten, so that a transaction can still be larger than memory.
"""

import dataclasses
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

MAX_ENTRIES: Final = 100_000
_NEVER: Final = (-1, 0)

_Read = tuple[int, int]
"""The moment at which a read saw the transaction, and the caller's `calls` at that time."""

Fields = frozenset[str] | None
"""The fields of a row that a write sets. None is the whole value."""


@dataclasses.dataclass(slots=True, eq=False)
class Caller:
    """A task that runs application code; see `tracker`."""

    task: Callable[[], Any] = lambda: None
    """A weak reference."""
    creators: tuple[tuple[object, int], ...] = ()
    """The `name` of each caller that started this one, directly or not, and its `calls` at that time."""
    name: object = dataclasses.field(default_factory=object)
    calls: int = 0

    def acts_for(self, other: Caller, since_call: int) -> bool:
        """Return True if this is `other`, or a helper that `other` started after its call number `since_call`."""
        if self is other:
            return True
        task = self.task()
        has_ended = task is None or task.done()
        return has_ended and any(name is other.name and calls >= since_call for name, calls in self.creators)


@dataclasses.dataclass(slots=True)
class Change:
    """One write of one key."""

    caller: Caller
    at: int
    fields: Fields
    is_deletion: bool
    undone_at: int | None = None

    def is_in_effect(self, moment: int) -> bool:
        """Return True if a read at this moment sees the change."""
        return self.at <= moment and (self.undone_at is None or moment < self.undone_at)

    def is_replaced_by(self, value: bytes | None, fields: Fields) -> bool:
        """Return True if writing `value` to `fields` would overwrite this change or its rollback."""
        if value is None and self.is_deletion:
            return False
        return fields is None or self.fields is None or not fields.isdisjoint(self.fields)


class AccessLog:
    """The reads and writes of one transaction."""

    __slots__ = ("_changes", "_keys", "_only_writer", "_ranges", "has_forgotten", "now")

    def __init__(self) -> None:
        self.now = 0
        self.has_forgotten = False
        self._keys: defaultdict[Caller, dict[bytes, _Read]] = defaultdict(dict)
        self._ranges: dict[Caller, dict[tuple[bytes, bytes], _Read]] = {}
        self._changes: dict[bytes, list[Change]] = {}
        self._only_writer: dict[bytes, Caller] = {}
        """The keys that only one caller has written. They need no search through their changes."""

    def note_keys(self, caller: Caller, keys: Iterable[bytes], moment: int) -> None:
        """Note that a caller has read keys as they were at a moment."""
        read = self._keys[caller]
        self._trim(read)
        when = moment, caller.calls
        for key in keys:
            read[key] = when

    def note_range(self, caller: Caller, start: bytes, end: bytes, moment: int) -> None:
        """Like `note_keys`, for `[start, end)`. An empty end means no limit."""
        read = self._ranges.setdefault(caller, {})
        self._trim(read)
        read[start, end] = moment, caller.calls

    def note_write(self, caller: Caller, writes: Mapping[bytes, bytes | None], fields: Fields) -> list[Change]:
        """Note that a caller has put or deleted (None) keys, and return the changes."""
        self._trim(self._changes)
        self._trim(self._only_writer)
        self.now += 1
        changes = [Change(caller, self.now, fields, value is None) for value in writes.values()]
        for key, change in zip(writes, changes, strict=True):
            if key not in self._changes:
                self._only_writer[key] = caller
            elif self._only_writer.get(key) is not caller:
                self._only_writer.pop(key, None)
            self._changes.setdefault(key, []).append(change)
        return changes

    def note_undo(self, caller: Caller, changes: Iterable[Change]) -> None:
        """Record that `caller` has rolled `changes` back. For callers that read them, this counts as a new write."""
        self.now += 1
        for change in changes:
            if change.caller is not caller:
                self._only_writer.clear()
            change.caller = caller
            change.undone_at = self.now

    def is_stale(self, caller: Caller, key: bytes, value: bytes | None, fields: Fields) -> bool:
        """Return True if a write would lose the update of another caller."""
        if key not in self._changes or self._only_writer.get(key) is caller:
            return False
        read = self._last_read(caller, key)
        if read == _NEVER:
            return False
        read_at, call = read
        for change in reversed(self._changes[key]):
            was_seen = change.is_in_effect(read_at)
            is_kept = change.undone_at is None
            # A rollback undoes the newest changes first, so all older changes were seen and kept too.
            if was_seen and is_kept:
                return False
            if (
                was_seen != is_kept
                and not change.caller.acts_for(caller, call)
                and change.is_replaced_by(value, fields)
            ):
                return True
        return False

    def _last_read(self, caller: Caller, key: bytes) -> _Read:
        last = self._keys[caller].get(key, _NEVER)
        for (start, end), read in self._ranges.get(caller, {}).items():
            if start <= key and (not end or key < end):
                last = max(last, read)
        return last

    def _trim(self, entries: dict[Any, Any]) -> None:
        if len(entries) > MAX_ENTRIES:
            self.has_forgotten = True
            for old in list(itertools.islice(entries, len(entries) // 2)):
                del entries[old]
