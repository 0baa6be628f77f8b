"""A running checksum of input rows, which lets a resumed load verify the rows that it skips. No I/O.

A progress file keeps the number of acknowledged rows with their checksum. The checksum covers the content of the rows
and not their lines, so rows after them can be corrected, and the file can be saved with other line ends.
"""

import array
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import BadRow, Chunk

MAX_PENDING_ROWS: Final = 1 << 24
"""The most rows whose checksums are kept while they are read but not acknowledged. Older ones are dropped."""
_START_AGAIN: Final = "To load all rows again, delete the progress file"


def changed_input() -> InvalidArgument:
    """Return the error for resuming from a progress file without a checksum when the input may have changed."""
    return InvalidArgument(
        "the input may have changed since the earlier run, and the progress file does not show which rows that run "
        f"has written. {_START_AGAIN}"
    )


class RowDigest:
    """Computes a running checksum over the rows of one pass through the input.

    `expected` is the row count and checksum that `at` returned in an earlier run. Reading raises InvalidArgument if the
    first rows no longer match it.
    """

    def __init__(self, expected: Sequence[int] | None = None) -> None:
        self.expected_rows, self._expected_sum = expected or (0, 0)
        self._rows = self._sum = 0
        self._unread = 0
        self._sums = array.array("I")
        self._latest = [self.expected_rows, self._expected_sum]

    def begin(self, columns: Sequence[str], rows: int = 0) -> None:
        """Start the checksum with the header `columns`.

        If the file is known to be unchanged, the reader may start after `rows` rows. The expected checksum is then
        trusted.
        """
        if rows:
            self._unread = self.expected_rows - rows
            self._rows, self._sum = self.expected_rows, self._expected_sum
        else:
            self._sum = zlib.crc32(ascii(tuple(columns)).encode())

    def of_rows[T](self, rows: Iterable[T | BadRow], content: Callable[[T], bytes]) -> Iterator[T | BadRow]:
        """Pass on single rows, and add `content(row)` of each to the checksum."""
        for row in rows:
            self._add([b"" if isinstance(row, BadRow) else content(row)])
            yield row
        self._end()

    def of_chunks(self, chunks: Iterable[Chunk | BadRow], text: Callable[[Any], str]) -> Iterator[Chunk | BadRow]:
        """Like `of_rows`, for chunks. `text` joins the cells of a record into one string."""
        for chunk in chunks:
            texts = [""] if isinstance(chunk, BadRow) else map(text, chunk[1])
            self._add([one.encode("utf-8", "surrogatepass") for one in texts])
            yield chunk
        self._end()

    def at(self, rows: int) -> list[int] | None:
        """Return `[rows, checksum]` for the first `rows` rows, or None if that checksum was dropped.

        `rows` must not decrease between calls.
        """
        later = self._rows - rows
        if 0 <= later < len(self._sums):
            self._latest = [rows, self._sums[-later - 1]]
            del self._sums[: len(self._sums) - later]
        return self._latest if self._latest[0] == rows else None

    def _add(self, contents: Sequence[bytes]) -> None:
        known = min(self._unread, len(contents))
        self._unread -= known
        for content in contents[known:]:
            self._sum = zlib.crc32(content + b"\x1e", self._sum)
            self._rows += 1
            if self._rows > self.expected_rows:
                self._sums.append(self._sum)
            elif self._rows == self.expected_rows and self._sum != self._expected_sum:
                raise self._differing()
        if len(self._sums) > MAX_PENDING_ROWS:
            del self._sums[: MAX_PENDING_ROWS // 2]

    def _end(self) -> None:
        if self._rows < self.expected_rows:
            raise self._differing()

    def _differing(self) -> InvalidArgument:
        return InvalidArgument(
            f"the earlier run has handled rows up to {self.expected_rows:,}, but these rows have changed in the "
            f"input, so they cannot be skipped. {_START_AGAIN}"
        )
