"""Remember what was detected about a text file and where to resume, so that a later run need not start over. No I/O.

Detecting the dialect and the value formats each takes a pass over the whole file. Skipping CSV rows by count requires
parsing them, but skipping lines does not. A bookmark saves both costs.
"""

import collections
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.files.csv_rows import REORDERED_HEADER, BadRow, Chunk

_ROWS_BETWEEN_MARKS: Final = 256
_MAX_MARKS: Final = 4096


class Mark(NamedTuple):
    """A resume point in a file: its first `rows` rows end on line number `line`."""

    rows: int = 0
    line: int = 0


class Bookmark:
    """Collects the detection results and the resume points of one pass over a text file.

    `held` is what `at` returned for the same file in an earlier pass, or None. It is ignored unless that pass had the
    same `options`. The reader looks up detection results in `facts`, and adds new ones as JSON values.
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
        """Return True if the saved bookmark `held` was made with the same options as this one."""
        return held is not None and held["options"] == self._options

    def before(self, rows: int) -> Mark:
        """Return the resume point for a reader that will skip `rows` rows. It may be the start of the file."""
        return self._mark if self._mark.rows <= rows else Mark()

    def following(self, chunks: Iterable[Chunk | BadRow], start: Mark) -> Iterator[Chunk | BadRow]:
        """Pass on the chunks that follow the resume point `start`, and record new resume points along the way."""
        rows = marked = start.rows
        # Record no resume point below a repeated header with another column order, which a later reader would miss.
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
        """Return the bookmark as JSON values, for resuming after `rows` rows.

        `rows` must not decrease between calls.
        """
        while self._later and self._later[0].rows <= rows:
            self._mark = self._later.popleft()
        return {"options": self._options, "facts": dict(self.facts), "mark": list(self._mark)}


def differing_options(first: Mapping[str, Any], second: Mapping[str, Any]) -> set[str]:
    """Compare two saved bookmarks, and return the names of the options for which they detected conflicting values."""
    before, after = first["facts"], second["facts"]
    options = set()
    if "dialect" in before and "dialect" in after and before["dialect"] != after["dialect"]:
        options.add("escapes")
    for column in before.get("forms", {}).keys() & after.get("forms", {}).keys():
        marks, orders = zip(before["forms"][column], after["forms"][column], strict=True)
        # An undetected decimal mark means a point. An undetected date order means that no date was ambiguous.
        if marks.count(",") == 1:
            options.add("decimal")
        if set(orders) == {"dmy", "mdy"}:
            options.add("date_format")
    return options
