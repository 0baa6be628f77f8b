"""What a reader has learned about a text file, so that a later reader can begin in its middle. No I/O.

Detecting the quoting and the formats of columns each takes a pass over the whole file. Finding a row of
CSV by its number takes parsing all rows before it, but finding a line does not.
"""

from __future__ import annotations

import collections
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.files.csv_rows import REORDERED_HEADER, BadRow, Chunk

_ROWS_BETWEEN_MARKS: Final = 256
_MAX_MARKS: Final = 4096


class Mark(NamedTuple):
    """The first `rows` rows of a file end with `line`."""

    rows: int = 0
    line: int = 0


class Bookmark:
    """Follows one reader of a file.

    `held` is what `at` has returned for the same file, or None. It is ignored unless that reader had the same
    `options`. The reader takes what it needs from `facts`, and adds what it detects, as values of JSON.
    """

    def __init__(self, held: Mapping[str, Any] | None = None, options: str = "") -> None:
        self._options = options
        self.facts: dict[str, Any] = {}
        self._mark = Mark()
        self._later = collections.deque[Mark](maxlen=_MAX_MARKS)
        if held is not None and self.fits(held):
            self.facts.update(held["facts"])
            self._mark = Mark(*held["mark"])

    def fits(self, held: Mapping[str, Any] | None) -> bool:
        """Tell whether a result of `at` is from a reader with the same options."""
        return held is not None and held["options"] == self._options

    def before(self, rows: int) -> Mark:
        """Return where a reader begins that skips some rows."""
        return self._mark if self._mark.rows <= rows else Mark()

    def following(self, chunks: Iterable[Chunk | BadRow], start: Mark) -> Iterator[Chunk | BadRow]:
        """Yield the pieces after `start`, and note where some of them end."""
        rows = marked = start.rows
        # A reader that began below a header in another order would not know that order.
        may_mark = True
        for chunk in chunks:
            if isinstance(chunk, BadRow):
                rows += 1
                may_mark = may_mark and chunk.reason != REORDERED_HEADER
            else:
                lines = chunk[0]
                rows += len(lines)
                if may_mark and rows - marked >= _ROWS_BETWEEN_MARKS:
                    self._later.append(Mark(rows, lines[-1]))
                    marked = rows
            yield chunk

    def at(self, rows: int) -> dict[str, Any]:
        """Return the bookmark for a reader that will skip some rows, as values of JSON. `rows` must not decrease."""
        while self._later and self._later[0].rows <= rows:
            self._mark = self._later.popleft()
        return {"options": self._options, "facts": dict(self.facts), "mark": list(self._mark)}


def differing_options(first: Mapping[str, Any], second: Mapping[str, Any]) -> set[str]:
    """Compare two results of `Bookmark.at`, and return the options in which they give some text another meaning."""
    before, after = first["facts"], second["facts"]
    options = set()
    if "dialect" in before and "dialect" in after and before["dialect"] != after["dialect"]:
        options.add("escapes")
    for column in before.get("forms", {}).keys() & after.get("forms", {}).keys():
        marks, orders = zip(before["forms"][column], after["forms"][column], strict=True)
        # A column without a mark is read with a point, and one without an order has no ambiguous date.
        if marks.count(",") == 1:
            options.add("decimal")
        if set(orders) == {"dmy", "mdy"}:
            options.add("date_format")
    return options
