"""Count the rows of a load whose key occurred before. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

_MAX_KEYS: Final = 1 << 20  # about 70 MB


class Duplicates:
    """Remembers the hashes of the first million keys. Beyond these, `count` is a lower bound."""

    def __init__(self) -> None:
        self._seen: set[int] = set()
        self._is_complete = True
        self.count = 0

    def add(self, keys: Iterable[bytes | str], rows: int) -> None:
        """Take a batch into account: its distinct keys and its number of rows."""
        new = set(map(hash, keys)) - self._seen
        self.count += rows - len(new)
        if len(self._seen) < _MAX_KEYS:
            self._seen |= new
        elif new:
            self._is_complete = False

    @property
    def note(self) -> str:
        """A remark for the user, if `count` is not 0."""
        rows = "1 row has" if self.count == 1 else f"{self.count:,} rows have"
        bound = "" if self._is_complete else "at least "
        return f"{bound}{rows} a duplicate key: of the rows with one key, the last one is kept"
