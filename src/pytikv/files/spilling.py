"""A map and a list that use bounded memory, by spilling to a temporary SQLite database."""

from __future__ import annotations

import contextlib
import marshal
import weakref
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from pytikv.errors import TikvError

if TYPE_CHECKING:
    import sqlite3


MEMORY_BYTES = 32 << 20
"""The memory that one map may use before it spills its pairs to disk."""

_PAIR_BYTES: Final = 100  # what Python needs for a pair beside its content
_CACHE_KIB: Final = 8 << 10
_KEYS_PER_QUERY: Final = 500  # older versions of SQLite allow 999 parameters


class SpillMap:
    """A map of bytes to bytes that spills to disk. Not thread-safe. Raises TikvError if the file cannot be written."""

    def __init__(self) -> None:
        self._newest: dict[bytes, bytes] = {}
        self._newest_bytes = 0
        self._file: sqlite3.Connection | None = None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        value = self._newest.get(key)
        if value is not None or self._file is None:
            return value
        with self._using() as file:
            found = file.execute("SELECT value FROM pair WHERE key = ?", (key,)).fetchone()
        return None if found is None else bytes(found[0])

    def known(self, keys: Collection[bytes]) -> set[bytes]:
        """Return the subset of `keys` that are in the map."""
        found = set(filter(self._newest.__contains__, keys))
        if self._file is None:
            return found
        wanted = sorted(keys)
        with self._using() as file:
            for start in range(0, len(wanted), _KEYS_PER_QUERY):
                some = wanted[start : start + _KEYS_PER_QUERY]
                query = f"SELECT key FROM pair WHERE key IN ({','.join('?' * len(some))})"
                found.update(key for (key,) in file.execute(query, some))
        return found

    def put(self, key: bytes, value: bytes) -> None:
        """Set the value of a key."""
        replaced = self._newest.get(key)
        self._newest[key] = value
        if replaced is None:
            self._grow(_PAIR_BYTES + len(key) + len(value))
        else:
            self._grow(len(value) - len(replaced))

    def update(self, pairs: Mapping[bytes, bytes]) -> None:
        """Set the values of many keys."""
        self._newest.update(pairs)
        self._grow(_PAIR_BYTES * len(pairs) + sum(map(len, pairs)) + sum(map(len, pairs.values())))

    def close(self) -> None:
        """Forget all pairs, and delete the file."""
        if self._file is not None:
            self._file.close()
        self._newest, self._newest_bytes, self._file = {}, 0, None

    def _grow(self, size_bytes: int) -> None:
        self._newest_bytes += size_bytes
        if self._newest_bytes > MEMORY_BYTES:
            with self._using() as file:
                # Inserting in key order reads each page of SQLite's index only once.
                pairs = ((key, self._newest[key]) for key in sorted(self._newest))
                file.executemany("INSERT OR REPLACE INTO pair VALUES (?, ?)", pairs)
            self._newest, self._newest_bytes = {}, 0

    @contextlib.contextmanager
    def _using(self) -> Iterator[sqlite3.Connection]:
        import sqlite3

        try:
            if self._file is None:
                # A database without a name is a file that no other process sees, and that is gone when it is closed.
                self._file = sqlite3.connect("", check_same_thread=False)
                weakref.finalize(self, self._file.close)
                self._file.execute("PRAGMA journal_mode = OFF")
                self._file.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
                self._file.execute("CREATE TABLE pair (key BLOB PRIMARY KEY, value BLOB)")
            yield self._file
        except sqlite3.Error as error:
            raise TikvError(f"cannot use a temporary file ({error}): free some space in TMPDIR") from None


class SpillList[T]:
    """A list that spills to disk. Its items must be values that `marshal` supports, and are returned as copies."""

    def __init__(self) -> None:
        self._items = SpillMap()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, position: int) -> T:
        if not 0 <= position < self._length:
            raise IndexError(position)
        item: T = marshal.loads(self._items.get(position.to_bytes(8)) or b"")
        return item

    def append(self, item: T) -> None:
        """Add an item at the end."""
        plain: Any = item
        self._items.put(self._length.to_bytes(8), marshal.dumps(plain))
        self._length += 1

    def pop(self) -> T:
        """Remove the last item, and return it."""
        item = self[self._length - 1]
        self._length -= 1
        return item

    def close(self) -> None:
        """Forget all items, and delete the file."""
        self._items.close()
        self._length = 0


# --- duplicates -------------------------------------------------------------------------------------------------------
# Count the rows of a load whose key occurred before.


class DuplicateCounter:
    """Counts the rows whose key occurred before. Raises TikvError if its temporary file cannot be written."""

    def __init__(self) -> None:
        self._seen = SpillMap()
        self.count = 0

    def add(self, keys: Iterable[bytes], rows: int) -> None:
        """Add the `keys` of a batch of `rows` rows, and count the duplicates within it and with earlier batches."""
        distinct = dict.fromkeys(keys, b"")
        self.count += rows - len(distinct) + len(self._seen.known(distinct))
        self._seen.update(distinct)

    def known(self, keys: Collection[bytes]) -> set[bytes]:
        """Return the subset of `keys` that occurred before."""
        return self._seen.known(keys)

    def remember(self, key: bytes) -> None:
        """Add the key of a row that an earlier run has written, without counting it as a duplicate."""
        self._seen.put(key, b"")

    def close(self) -> None:
        """Forget the keys. The count stays."""
        self._seen.close()

    @property
    def note(self) -> str:
        """The warning about the duplicates. Use it only if `count` is not 0."""
        return duplicates_note(self.count)


def duplicates_note(count: int) -> str:
    """Return the warning that `count` rows had duplicate keys."""
    rows = "1 row has" if count == 1 else f"{count:,} rows have"
    return f"{rows} a duplicate key: the last row with each key is kept"
