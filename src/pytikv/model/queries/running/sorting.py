"""Sort the rows of a query in memory, for `allow_sort`. No I/O.

A row's *position* is the key that its entry would have in an index with the query's order. So the rows come in the same
order as with that index, and a cursor can hold the position.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from pytikv._dates import datetime
from pytikv.errors import InvalidArgument
from pytikv.model.errors import shown
from pytikv.model.queries.language.query import Query
from pytikv.model.records.classes import Records
from pytikv.model.storage.table_schema import Part
from pytikv.model.storage.tuples import Desc, encode

R = TypeVar("R")

_position: Final = operator.itemgetter(0)


class SortedRow(NamedTuple):
    """A row with its position, and the stored pair by which it was found."""

    position: bytes
    pair: tuple[bytes, bytes]
    row: object


class Sorter(Generic[R]):
    """Collects rows, and keeps the first `wanted` (None: all) that follow `after`. `read` takes a field from a row."""

    def __init__(
        self,
        records: Records[R],
        query: Query,
        read: Callable[[object, str], object],
        after: bytes | None,
        wanted: int | None,
    ) -> None:
        self._records = records
        self._order = query.order
        self._most = query.max_sorted
        self._read = read
        self._after = after or b""
        self._wanted = wanted
        self._seen = 0
        self._kept: list[SortedRow] = []

    def add(self, pairs: Sequence[tuple[bytes, bytes]], rows: Sequence[object], encoded_keys: Sequence[bytes]) -> None:
        """Take a page of rows. Raises RowError if there are too many, or a value has no order."""
        self._seen += len(rows)
        if self._most is not None and self._seen > self._most:
            raise self._records.error(
                f"has more than {self._most} rows to sort for this query: add a condition, declare an index with its "
                "order, or raise max_rows of allow_sort"
            )
        columns = [self._column(part, rows) for part in self._order]
        positions = map(b"".join, zip(*columns, encoded_keys, strict=True))
        self._kept += [one for one in map(SortedRow, positions, pairs, rows) if one.position > self._after]
        if self._wanted is not None and len(self._kept) > 2 * self._wanted:
            self._kept = self.result()

    def result(self) -> list[SortedRow]:
        """Return the rows that are kept, in their order."""
        return sorted(self._kept, key=_position)[: self._wanted]

    def _column(self, part: Part, rows: Sequence[object]) -> list[bytes]:
        convert = self._records.key_converter(part.field)
        return [self._encoded(part, convert(self._read(row, part.field))) for row in rows]

    def _encoded(self, part: Part, value: object) -> bytes:
        # No index can hold a time without a zone, but such times have an order among themselves.
        if isinstance(value, datetime.datetime) and value.utcoffset() is None:
            value = value.replace(tzinfo=datetime.UTC)
        try:
            return encode((Desc(value) if part.is_descending else value,))
        except InvalidArgument as error:
            raise self._records.error(f"has the value {shown(value)}, which cannot be sorted", part.field) from error
