"""The writes of a transaction before the commit: sorted entries with flags, and stages that can be undone.

An *entry* says what the transaction does to a key: `PUT` with a value, `DELETE`, or `NONE` (only locked or marked).
Never modify an entry. Every change replaces it, so the undo log and open views keep the old entry. Keys are
users' keys.

*Flags.* `MUST_NOT_EXIST`: the first write was an insert. The flag stays if the key is written again or deleted, because
the store must still check this. `LOCKED`, `LOCKED_SHARED`, `LOCKED_EXISTS`, `LOCKED_ABSENT`: what is known about the
key's lock. These four survive an undo, because the lock does. `ASSERT_EXIST`, `ASSERT_NOT_EXIST`: what the store checks
at prewrite.

*Stages* implement savepoints. `release` keeps the writes since `stage()`, `undo` restores the entries from before the
stage. Stages nest, and closing a stage closes its inner stages. An undone new key keeps an empty entry, so that open
views find their position.

*Views.* A scan reads a `BufferView`, the buffer as it was when the view was made: a later write first gives the old
entry to each open view. So a loop that writes while it scans ends.

*Limits.* Keys, entries and the whole buffer have limits. A write that exceeds a limit is refused and changes nothing.
The largest key, 65,535 bytes, is that of client-go's buffer; stores refuse shorter keys by their own option.

Source of the flags: client-go kv/keyflags.go, internal/unionstore/memdb_art.go. For one task at a time.
"""

from __future__ import annotations

import dataclasses
import enum
import math
import weakref
from bisect import bisect_left, insort
from collections.abc import Container, Iterator, Mapping
from typing import Final

from pytikv.errors import InvalidArgument, TransactionTooLarge, format_key

MUST_NOT_EXIST: Final = 1
LOCKED: Final = 2
LOCKED_SHARED: Final = 4
LOCKED_EXISTS: Final = 8
LOCKED_ABSENT: Final = 16
ASSERT_EXIST: Final = 32
ASSERT_NOT_EXIST: Final = 64
_LASTING: Final = LOCKED | LOCKED_SHARED | LOCKED_EXISTS | LOCKED_ABSENT

MAX_KEY_BYTES: Final = 65_535
_INSERTED_ONE_BY_ONE: Final = 16


class Kind(enum.Enum):
    """What the transaction does to a key."""

    NONE = "none"
    PUT = "put"
    DELETE = "delete"


@dataclasses.dataclass(slots=True)
class Entry:
    """What the transaction does to one key; `value` is empty except for a PUT."""

    kind: Kind
    value: bytes = b""
    flags: int = 0

    @property
    def found(self) -> bytes | None:
        """The value that a read of this key returns, or None if the key was deleted."""
        return self.value if self.kind is _PUT else None


_NOTHING: Final = Entry(Kind.NONE)
_DELETED: Final = Entry(Kind.DELETE)
# Each write needs these. Looking up a member of an enum is slow.
_PUT: Final = Kind.PUT
_NONE: Final = Kind.NONE


class WriteBuffer:
    """The uncommitted writes of a transaction, sorted by key.

    `write_count` is the number of written keys, `byte_count` their size with their values.
    """

    def __init__(self, *, max_entry_bytes: int, max_bytes: int | None) -> None:
        self._max_entry_bytes = max_entry_bytes
        self._max_bytes = math.inf if max_bytes is None else max_bytes
        self._entries: dict[bytes, Entry] = {}
        self._sorted: list[bytes] = []
        self._unsorted: list[bytes] = []
        self._stages: list[dict[bytes, Entry]] = []
        self._views: weakref.WeakSet[BufferView] | None = None  # made with the first view
        self.byte_count = 0
        self.write_count = 0

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def stages(self) -> int:
        """How many stages are open."""
        return len(self._stages)

    def get(self, key: bytes) -> Entry | None:
        """Return the entry of `key`, or None if there is none."""
        return self._entries.get(key)

    def written(self, key: bytes) -> Entry | None:
        """Return the entry of `key` if the transaction wrote or deleted it, else None."""
        entry = self._entries.get(key)
        return None if entry is None or entry.kind is _NONE else entry

    def flags(self, key: bytes) -> int:
        """Return the flags of `key`."""
        entry = self._entries.get(key)
        return 0 if entry is None else entry.flags

    def put(self, key: bytes, value: bytes, *, add_flags: int = 0) -> None:
        """Write a value. Raises InvalidArgument for a key that is too long, and TransactionTooLarge."""
        size = len(key) + len(value)
        if len(key) > MAX_KEY_BYTES or size > self._max_entry_bytes or self.byte_count + size > self._max_bytes:
            self.check(key, value)
        old = self._entries.get(key)
        if old is not None or self._stages or self._views:
            self._replace(key, old, Entry(_PUT, value, add_flags if old is None else old.flags | add_flags))
            return
        # The usual case: a new key, and nobody needs the old state.
        self._entries[key] = Entry(_PUT, value, add_flags)
        self._unsorted.append(key)
        self.byte_count += size
        self.write_count += 1

    def fill(self, writes: Mapping[bytes, bytes | None], new: Container[bytes]) -> bool:
        """Put or delete (None) many keys of an empty buffer at once. Keys that are put and in `new` must not exist.

        Do nothing and return False if that needs more than one step, or if a limit may be exceeded.
        """
        if self._entries or self._stages or self._views:
            return False
        key_bytes = sum(map(len, writes))
        size = key_bytes + sum(map(len, filter(None, writes.values())))
        if size > min(self._max_entry_bytes, self._max_bytes):
            return False
        if key_bytes > MAX_KEY_BYTES and max(map(len, writes)) > MAX_KEY_BYTES:
            return False
        self._entries = {
            key: _DELETED if value is None else Entry(_PUT, value, MUST_NOT_EXIST if key in new else 0)
            for key, value in writes.items()
        }
        self._unsorted = list(writes)
        self.byte_count, self.write_count = size, len(writes)
        return True

    def delete(self, key: bytes) -> None:
        """Delete a key. Raises like `put`."""
        self.check(key, b"")
        old = self._entries.get(key)
        self._replace(key, old, Entry(Kind.DELETE, b"", 0 if old is None else old.flags))

    def mark(self, key: bytes, *, add: int = 0, drop: int = 0) -> None:
        """Change the flags of a key."""
        old = self._entries.get(key)
        before = old or _NOTHING
        flags = (before.flags & ~drop) | add
        if flags != before.flags:
            self._replace(key, old, Entry(before.kind, before.value, flags))

    def check(self, key: bytes, value: bytes) -> None:
        """Raise what `put` would raise."""
        size = len(key) + len(value)
        if len(key) > MAX_KEY_BYTES:
            raise InvalidArgument(f"the key has {len(key)} bytes, more than the limit of {MAX_KEY_BYTES} bytes")
        if size > self._max_entry_bytes:
            raise TransactionTooLarge(
                f"key {format_key(key)} and its value have {size} bytes, "
                f"more than the option max_entry_bytes={self._max_entry_bytes}; nothing was written"
            )
        if self.byte_count + size > self._max_bytes:
            old = self._entries.get(key)
            if self.byte_count + size - (0 if old is None else _size(key, old)) > self._max_bytes:
                raise TransactionTooLarge(
                    f"the transaction would hold more than the option max_txn_bytes={self._max_bytes}: "
                    "commit in parts, raise the option, or begin with pipelined=True"
                )

    def _replace(self, key: bytes, old: Entry | None, new: Entry) -> None:
        if self._stages:
            self._stages[-1].setdefault(key, old or _NOTHING)
        self._set(key, old, new)

    def _set(self, key: bytes, old: Entry | None, new: Entry) -> None:
        if self._views:
            for view in self._views:
                view.keep(key, old or _NOTHING)
        # The entry is stored first, so that no key lacks its entry after Ctrl-C.
        self._entries[key] = new
        if old is None:
            self._unsorted.append(key)
        elif old.kind is not Kind.NONE:
            self.byte_count -= len(key) + len(old.value)
            self.write_count -= 1
        if new.kind is not Kind.NONE:
            self.byte_count += len(key) + len(new.value)
            self.write_count += 1

    def clear(self) -> None:
        """Remove all entries; open views keep theirs. Raises RuntimeError while a stage is open."""
        if self._stages:
            raise RuntimeError("a stage is open")
        for view in self._views or ():
            for key, entry in self._entries.items():
                view.keep(key, entry)
            view.detach(self.sorted_keys())
        self._entries, self._sorted, self._unsorted = {}, [], []
        self._views = None
        self.byte_count = self.write_count = 0

    def stage(self) -> int:
        """Open a stage and return its number."""
        self._stages.append({})
        return len(self._stages)

    def release(self, stage: int) -> None:
        """Close a stage and its inner stages, and keep the writes."""
        self._check_stage(stage)
        while len(self._stages) >= stage:
            inner = self._stages.pop()
            if self._stages:
                outer = self._stages[-1]
                for key, old in inner.items():
                    outer.setdefault(key, old)

    def undo(self, stage: int) -> None:
        """Close a stage and its inner stages, and undo the writes. Lock flags stay."""
        self._check_stage(stage)
        while len(self._stages) >= stage:
            inner = self._stages.pop()
            for key, old in inner.items():
                now = self._entries[key]
                lasting = now.flags & _LASTING
                self._set(key, now, Entry(old.kind, old.value, (old.flags & ~_LASTING) | lasting))

    def _check_stage(self, stage: int) -> None:
        if not 0 < stage <= len(self._stages):
            raise InvalidArgument("this savepoint is closed")

    def sorted_keys(self) -> list[bytes]:
        """Return all keys in order. Do not change the list."""
        new = self._unsorted
        if new:
            if len(new) <= _INSERTED_ONE_BY_ONE:
                for key in new:
                    insort(self._sorted, key)
            else:
                self._sorted.extend(new)
                self._sorted.sort()
            self._unsorted = []
        return self._sorted

    def items(self) -> Iterator[tuple[bytes, Entry]]:
        """Iterate over all entries in order; the buffer must not change meanwhile."""
        keys = self.sorted_keys()
        return zip(keys, map(self._entries.__getitem__, keys))  # noqa: B905 (the lengths are equal)

    def view(self, start: bytes, end: bytes, *, reverse: bool) -> BufferView:
        """Return the entries of `[start, end)` as they are now; `b""` means no limit."""
        view = BufferView(self, start, end, reverse=reverse)
        if self._views is None:
            self._views = weakref.WeakSet()
        self._views.add(view)
        return view


class BufferView:
    """The written entries of a range at one moment, read in order and in chunks."""

    __slots__ = ("__weakref__", "_buffer", "_end", "_kept", "_keys", "_reverse", "_start")

    def __init__(self, buffer: WriteBuffer, start: bytes, end: bytes, *, reverse: bool) -> None:
        self._buffer = buffer
        self._start = start
        self._end = end
        self._reverse = reverse
        self._kept: dict[bytes, Entry] = {}
        self._keys: list[bytes] | None = None

    def keep(self, key: bytes, old: Entry) -> None:
        """Keep the entry that a write replaces; only the first one of a key counts."""
        self._kept.setdefault(key, old)

    def detach(self, keys: list[bytes]) -> None:
        """Read from these keys and the kept entries from now on: the buffer is being cleared."""
        self._keys = keys

    def chunk(self, size: int) -> list[tuple[bytes, Entry]]:
        """Return the next entries, at least one and about `size`; an empty list at the end."""
        while True:
            keys = self._take(size)
            if not keys:
                return []
            found = [(key, entry) for key in keys if (entry := self._entry(key)).kind is not Kind.NONE]
            if found:
                return found

    def _entry(self, key: bytes) -> Entry:
        kept = self._kept.get(key)
        return kept if kept is not None else self._buffer.get(key) or _NOTHING

    def _take(self, size: int) -> list[bytes]:
        """Return the next keys and remove them from the range."""
        ordered = self._buffer.sorted_keys() if self._keys is None else self._keys
        low = bisect_left(ordered, self._start)
        high = bisect_left(ordered, self._end) if self._end else len(ordered)
        if low >= high:
            return []
        if self._reverse:
            keys = ordered[max(low, high - size) : high]
            keys.reverse()
            self._end = keys[-1]
            # The empty key is the last key of a reverse scan. As an end, it would mean "no limit".
            if not self._end:
                self._start = self._end = b"\x00"
        else:
            keys = ordered[low : min(high, low + size)]
            self._start = keys[-1] + b"\x00"
        return keys


def _size(key: bytes, entry: Entry) -> int:
    return 0 if entry.kind is Kind.NONE else len(key) + len(entry.value)
