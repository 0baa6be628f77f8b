"""Count the rows of a load whose key occurred before."""

from __future__ import annotations

from collections.abc import Iterable

from pytikv.transfer.large import LargeMap


class Duplicates:
    """Remembers all keys, in a temporary file if they are many. Raises TikvError if that cannot be written."""

    def __init__(self) -> None:
        self._seen = LargeMap()
        self.count = 0

    def add(self, keys: Iterable[bytes], rows: int) -> None:
        """Take a batch into account: its keys and its number of rows."""
        distinct = dict.fromkeys(keys, b"")
        self.count += rows - len(distinct) + len(self._seen.known(distinct))
        self._seen.update(distinct)

    def remember(self, key: bytes) -> None:
        """Note the key of a row that an earlier run has counted."""
        self._seen.put(key, b"")

    def close(self) -> None:
        """Forget the keys. The count stays."""
        self._seen.close()

    @property
    def note(self) -> str:
        """A remark for the user, if `count` is not 0."""
        return duplicates_note(self.count)


def duplicates_note(count: int) -> str:
    """Return the remark about some rows whose keys occurred before."""
    rows = "1 row has" if count == 1 else f"{count:,} rows have"
    return f"{rows} a duplicate key: of the rows with one key, the last one is kept"
