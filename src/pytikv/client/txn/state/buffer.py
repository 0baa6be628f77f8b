"""The writes of a transaction before the commit: sorted entries with flags, and stages that can be undone.

An *entry* says what the transaction does to a key: it has a value and flags. Without flags, the value is put. Most
keys have none, so flags are stored apart from the values, and an `Entry` is only made for a reader or the undo log.
Keys are users' keys.

*Flags.* `DELETED`: the key is deleted. `UNWRITTEN`: it is only locked or marked. With either, the value is empty.
`MUST_NOT_EXIST`: the first write was an insert. The flag stays if the key is written again or deleted, because the
store must still check this. `LOCKED`, `LOCKED_SHARED`, `LOCKED_EXISTS`, `LOCKED_ABSENT`: what is known about the key's
lock. These four survive an undo, because the lock does. `ASSERT_EXIST`, `ASSERT_NOT_EXIST`: what the store checks at
prewrite. `UNCHANGED`: the store has this value, but perhaps not at the transaction's start. Reads see it like a put,
and the commit leaves it out.

*Stages* implement savepoints. `release` keeps the writes since `stage()`, `undo` restores the entries from before the
stage. Stages nest, and closing a stage closes its inner stages. An undone new key keeps an empty entry, so that open
views find their position.

*Views.* A scan reads a `BufferView`, the buffer as it was when the view was made: a later write first gives the old
entry to each open view. So a loop that writes while it scans ends.

*Limits.* Keys, entries and the whole buffer have limits. A write that exceeds a limit is refused and changes nothing.
The largest key, 65,535 bytes, is that of client-go's buffer; stores refuse shorter keys by their own option.

Source of the flags: client-go kv/keyflags.go, internal/unionstore/memdb_art.go. For one task at a time.
"""

import dataclasses
import itertools
import sys
import weakref
from bisect import bisect_left, insort
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument, TransactionTooLarge, format_key

MUST_NOT_EXIST: Final = 1
LOCKED: Final = 2
LOCKED_SHARED: Final = 4
LOCKED_EXISTS: Final = 8
LOCKED_ABSENT: Final = 16
ASSERT_EXIST: Final = 32
ASSERT_NOT_EXIST: Final = 64
DELETED: Final = 128
UNWRITTEN: Final = 256
UNCHANGED: Final = 512
_NO_VALUE: Final = DELETED | UNWRITTEN
_LASTING: Final = LOCKED | LOCKED_SHARED | LOCKED_EXISTS | LOCKED_ABSENT

MAX_KEY_BYTES: Final = 65_535
_INSERTED_ONE_BY_ONE: Final = 128
"""Up to this many new keys are inserted into the sorted list one by one, which is cheaper than a new sort."""


Item = tuple[bytes, bytes, int]
"""A key, and the value and flags of its entry."""


@dataclasses.dataclass(slots=True)
class Entry:
    """What the transaction does to one key at one moment. Never modify it."""

    value: bytes
    flags: int

    @property
    def found(self) -> bytes | None:
        """The value that a read of this key returns, or None if the key was deleted."""
        return None if self.flags & _NO_VALUE else self.value


_NOTHING: Final = Entry(b"", UNWRITTEN)
_NO_FLAGS: Final = itertools.repeat(0)
_NO_STAGES: Final[list[dict[bytes, Entry]]] = []
"""Shared by all buffers until their first stage, so it must stay empty."""


class WriteBuffer:
    """The uncommitted writes of a transaction, sorted by key.

    `byte_count` is the size of the written keys with their values.
    """

    __slots__ = (
        "_flags",
        "_max_bytes",
        "_max_entry_bytes",
        "_sorted",
        "_stages",
        "_unsorted",
        "_unwritten",
        "_values",
        "_views",
        "byte_count",
    )

    def __init__(self, max_entry_bytes: int, max_bytes: int | None) -> None:
        self._max_entry_bytes = max_entry_bytes
        self._max_bytes = sys.maxsize if max_bytes is None else max_bytes
        self._values: dict[bytes, bytes] = {}  # of all keys
        self._flags: dict[bytes, int] = {}  # a missing key has none
        self._sorted: list[bytes] = []
        self._unsorted: list[bytes] = []
        self._stages = _NO_STAGES
        self._views: weakref.WeakSet[BufferView] | None = None  # made with the first view
        self._unwritten = 0  # how many keys are UNWRITTEN
        self.byte_count = 0

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, key: object) -> bool:
        return key in self._values

    @property
    def write_count(self) -> int:
        """The number of keys that are put or deleted."""
        return len(self._values) - self._unwritten

    @property
    def stages(self) -> int:
        """How many stages are open."""
        return len(self._stages)

    def get(self, key: bytes) -> Entry:
        """Return the entry of `key`, which is UNWRITTEN if the key is unknown."""
        value = self._values.get(key)
        return _NOTHING if value is None else Entry(value, self._flags.get(key, 0))

    def written(self, key: bytes) -> Entry | None:
        """Return the entry of `key` if the transaction wrote or deleted it, else None."""
        value = self._values.get(key)
        if value is None:
            return None
        flags = self._flags.get(key, 0)
        return None if flags & UNWRITTEN else Entry(value, flags)

    def found_among(self, keys: Iterable[bytes]) -> dict[bytes, bytes | None]:
        """Return the values of those keys that the transaction wrote, and None for those that it deleted."""
        found: dict[bytes, bytes | None] = {}
        for key in filter(self._values.__contains__, keys):
            flags = self._flags.get(key, 0)
            if not flags & UNWRITTEN:
                found[key] = None if flags & DELETED else self._values[key]
        return found

    def flagged(self) -> Collection[tuple[bytes, int]]:
        """Return keys with their flags, in the order of their first flag. All other keys are plain puts."""
        return self._flags.items()

    def flags(self, key: bytes) -> int:
        """Return the flags of `key`, or 0 if the key is unknown."""
        return self._flags.get(key, 0)

    def put(self, key: bytes, value: bytes, add_flags: int = 0) -> None:
        """Write a value. Raises InvalidArgument for a key that is too long, and TransactionTooLarge."""
        size = len(key) + len(value)
        total = self.byte_count + size
        if total > self._max_bytes or size > self._max_entry_bytes or size > MAX_KEY_BYTES:
            self.check(key, value)
        if key in self._values or self._stages or self._views:
            self._replace(key, value, self._flags.get(key, 0) & ~(_NO_VALUE | UNCHANGED) | add_flags)
            return
        # The usual case: a new key, and no savepoint or view needs the old state.
        self._values[key] = value
        if add_flags:
            self._flags[key] = add_flags
        self._unsorted.append(key)
        self.byte_count = total

    def fill(self, writes: Mapping[bytes, bytes | None], new: Container[bytes]) -> bool:
        """Put or delete (None) many unwritten keys in one step. The keys in `new` are inserts.

        This is a fast path. It does nothing and returns False if a stage or view is open, if a key was already written,
        or if a limit may be exceeded.
        """
        if self._stages or self._views:
            return False
        values: dict[bytes, Any] = dict(writes)
        flags = dict.fromkeys(filter(new.__contains__, values), MUST_NOT_EXIST) if new else {}
        if not all(values.values()):
            for key, value in writes.items():
                if value is None:
                    values[key], flags[key] = b"", DELETED
        # Applications often lock keys before they write them.
        marked = self._values.keys() & values.keys()
        for key in marked:
            old_flags = self._flags.get(key, 0)
            if not old_flags & UNWRITTEN:
                return False
            flags[key] = flags.get(key, 0) | old_flags & ~UNWRITTEN
        added = values.keys() - marked if marked else values
        marked_count = len(marked)

        key_bytes = sum(map(len, values))
        size = key_bytes + sum(map(len, values.values()))
        if size > self._max_entry_bytes or self.byte_count + size > self._max_bytes:
            return False
        if key_bytes > MAX_KEY_BYTES and max(map(len, values)) > MAX_KEY_BYTES:
            return False
        # No call separates these steps, so that Ctrl-C leaves all of the keys or none.
        self._values |= values
        self._flags |= flags
        self._unsorted += added
        self._unwritten -= marked_count
        self.byte_count += size
        return True

    def delete(self, key: bytes) -> None:
        """Delete a key. Raises like `put`."""
        self.check(key, b"")
        self._replace(key, b"", self._flags.get(key, 0) & ~(UNWRITTEN | UNCHANGED) | DELETED)

    def show(self, key: bytes, value: bytes) -> None:
        """Make reads of an unwritten `key` return `value`, which the commit does not write; see `UNCHANGED`."""
        if self.written(key) is None:
            self._replace(key, value, self.flags(key) & ~UNWRITTEN | UNCHANGED)

    def mark(self, key: bytes, *, add: int = 0, drop: int = 0) -> None:
        """Change the flags of a key."""
        old = self.get(key)
        flags = (old.flags & ~drop) | add
        if flags != old.flags:
            self._replace(key, old.value, flags)

    def mark_new(self, keys: Sequence[bytes], flags: int) -> bool:
        """Set `flags` on distinct keys that are not in the buffer yet, in one step.

        This is a fast path. It does nothing and returns False if a stage or view is open, if a key is already in the
        buffer, or if a limit may be exceeded.
        """
        if self._stages or self._views or not self._values.keys().isdisjoint(keys):
            return False
        longest = max(map(len, keys), default=0)
        if longest > min(MAX_KEY_BYTES, self._max_entry_bytes, self._max_bytes - self.byte_count):
            return False
        values, marks = dict.fromkeys(keys, b""), dict.fromkeys(keys, UNWRITTEN | flags)
        count = len(values)
        # No call separates these steps, so that Ctrl-C leaves all of the keys or none.
        self._values |= values
        self._flags |= marks
        self._unsorted += values
        self._unwritten += count
        return True

    def check(self, key: bytes, value: bytes) -> None:
        """Raise what `put` would raise."""
        size = len(key) + len(value)
        if len(key) > MAX_KEY_BYTES:
            raise InvalidArgument(f"the key has {len(key)} bytes, more than the limit of {MAX_KEY_BYTES} bytes")
        if size > self._max_entry_bytes:
            raise TransactionTooLarge(
                f"key {format_key(key)} and its value have {size} bytes, "
                f"more than the option max_entry_bytes={self._max_entry_bytes}; nothing was written. Store the value "
                "in chunks, as the guide 'Store large values' shows, or raise the option in connect, begin or run"
            )
        if self.byte_count + size > self._max_bytes:
            old = self.written(key)
            if self.byte_count + size - (0 if old is None else len(key) + len(old.value)) > self._max_bytes:
                raise TransactionTooLarge(
                    f"the transaction would hold more than the option max_txn_bytes={self._max_bytes}: "
                    "commit in parts, raise the option, or begin with pipelined=True"
                )

    def _replace(self, key: bytes, value: bytes, flags: int) -> None:
        if self._stages and key not in self._stages[-1]:
            self._stages[-1][key] = self.get(key)
        self._set(key, value, flags)

    def _set(self, key: bytes, value: bytes, flags: int) -> None:
        if self._views:
            for view in self._views:
                view.keep(key, self.get(key))
        old, old_flags = self._values.get(key), self._flags.get(key, 0)
        # The entry is stored first, and no call separates its parts, so that every key has a whole entry after Ctrl-C.
        self._values[key], self._flags[key] = value, flags
        if old is None:
            self._unsorted.append(key)
        elif old_flags & UNWRITTEN:
            self._unwritten -= 1
        else:
            self.byte_count -= len(key) + len(old)
        if flags & UNWRITTEN:
            self._unwritten += 1
        else:
            self.byte_count += len(key) + len(value)

    def clear(self) -> None:
        """Remove all entries; open views keep theirs. Raises RuntimeError while a stage is open."""
        if self._stages:
            raise RuntimeError("a stage is open")
        for view in self._views or ():
            for key in self._values:
                view.keep(key, self.get(key))
            view.detach(self.sorted_keys())
        self._values, self._flags, self._sorted, self._unsorted = {}, {}, [], []
        self._views = None
        self.byte_count = self._unwritten = 0

    def stage(self) -> int:
        """Open a stage and return its number."""
        self._stages = [*self._stages, {}]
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
                self._set(key, old.value, (old.flags & ~_LASTING) | (self.flags(key) & _LASTING))

    def _check_stage(self, stage: int) -> None:
        if not 0 < stage <= len(self._stages):
            raise InvalidArgument("this savepoint is closed")

    def sorted_keys(self) -> list[bytes]:
        """Return all keys in order. Do not change the list."""
        new = self._unsorted
        if new:
            if len(new) <= _INSERTED_ONE_BY_ONE < len(self._sorted):
                for key in new:
                    insort(self._sorted, key)
            else:
                self._sorted.extend(new)
                self._sorted.sort()
            self._unsorted = []
        return self._sorted

    def items(self) -> Iterator[Item]:
        """Iterate over all entries in order; the buffer must not change meanwhile."""
        keys = self.sorted_keys()
        flags = map(self._flags.get, keys, _NO_FLAGS) if self._flags else _NO_FLAGS
        return zip(keys, map(self._values.__getitem__, keys), flags)  # noqa: B905 (`_NO_FLAGS` has no end)

    def view(self, start: bytes, end: bytes, *, reverse: bool) -> BufferView:
        """Return the entries of `[start, end)` as they are now; `b""` means no limit."""
        view = BufferView(self, start, end, reverse=reverse)
        if self._views is None:
            self._views = weakref.WeakSet()
        self._views.add(view)
        return view

    def freeze(self) -> BufferView | None:
        """Return a view of all entries, or None if there are none."""
        return self.view(b"", b"", reverse=False) if self._values else None


class BufferView:
    """The written entries of a range at one moment, read in order and in chunks."""

    __slots__ = ("__weakref__", "_buffer", "_end", "_kept", "_keys", "_reverse", "_start", "_whole")

    def __init__(self, buffer: WriteBuffer, start: bytes, end: bytes, *, reverse: bool) -> None:
        self._buffer = buffer
        self._start = start
        self._end = end
        self._reverse = reverse
        self._kept: dict[bytes, Entry] = {}
        self._keys: list[bytes] | None = None
        self._whole: BufferView | None = None

    def part(self, start: bytes, end: bytes, *, reverse: bool) -> BufferView:
        """Return a view of another range at the same moment. It adds nothing to the cost of later writes."""
        part = BufferView(self._buffer, start, end, reverse=reverse)
        part._kept, part._whole = self._kept, self
        return part

    def keep(self, key: bytes, old: Entry) -> None:
        """Save the entry `old` that a write of `key` is about to replace. Later writes of the key do not change it."""
        self._kept.setdefault(key, old)

    def detach(self, keys: list[bytes]) -> None:
        """Take over the sorted `keys` of a buffer that is being cleared. Their entries were saved with `keep`."""
        self._keys = keys

    def chunk(self, size: int) -> list[tuple[bytes, Entry]]:
        """Return the next entries, at least one and about `size`; an empty list at the end."""
        while True:
            keys = self._take(size)
            if not keys:
                return []
            found = [(key, entry) for key in keys if not (entry := self.entry(key)).flags & UNWRITTEN]
            if found:
                return found

    def entry(self, key: bytes) -> Entry:
        """Return the entry that a key had at the view's moment."""
        kept = self._kept.get(key)
        return kept if kept is not None else self._buffer.get(key)

    def _take(self, size: int) -> list[bytes]:
        """Return the next keys and remove them from the range."""
        detached = (self._whole or self)._keys
        ordered = self._buffer.sorted_keys() if detached is None else detached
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


class FrozenWrites:
    """The writes of a buffer at one moment, from which several scans can later take their views."""

    __slots__ = ("_whole",)

    def __init__(self, whole: BufferView | None) -> None:
        """`whole` is from `WriteBuffer.freeze`."""
        self._whole = whole

    def __bool__(self) -> bool:
        return self._whole is not None

    def __contains__(self, key: bytes) -> bool:
        return self._whole is not None and not self._whole.entry(key).flags & UNWRITTEN

    def value(self, key: bytes) -> bytes | None:
        """Return the value of a key that is among the writes, or None if it was deleted."""
        assert self._whole is not None
        return self._whole.entry(key).found

    def view(self, start: bytes, end: bytes, *, reverse: bool) -> BufferView:
        """Like `WriteBuffer.view`. Do not call this if there were no writes."""
        assert self._whole is not None
        return self._whole.part(start, end, reverse=reverse)
