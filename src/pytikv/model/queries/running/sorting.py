"""The step that sorts rows in memory.

A row's *rank* is the key that its entry would have in an index with the query's order. So the rows come in the same
order as with that index, and a cursor can hold the rank.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from pytikv._dates import datetime
from pytikv.errors import InvalidArgument
from pytikv.model.errors import shown
from pytikv.model.queries.running.loading import END, Loaded
from pytikv.model.queries.running.ranks import RankedRow, page_of
from pytikv.model.queries.running.steps import Fields, Outlook, Step, in_form, reader_of_fields
from pytikv.model.records.classes import Records
from pytikv.model.storage.table_schema import Part
from pytikv.model.storage.tuples import Desc, encode

_rank: Final = operator.itemgetter(0)


class Sorting(NamedTuple):
    """Which rows a `Sort` returns."""

    order: Sequence[Part]
    fields: Fields
    """The fields of the returned rows, or None for records."""
    after: bytes | None
    """The rank of the last row of an earlier page."""
    wanted: int | None
    """How many rows are kept. None: all."""
    max_rows: int | None = None
    """More rows than these raise RowError."""

    def fields_needed(self, records: Records[Any]) -> Fields:
        """Return the fields that the sort needs from its input, or None for records."""
        sorted_by = [part.field for part in self.order]
        if self.fields is None or not records.fields.keys() >= set(sorted_by):
            return None
        return tuple(dict.fromkeys([*self.fields, *sorted_by]))


class Sort:
    """Collects all rows of a step, and returns them as one page."""

    def __init__(self, inner: Step, records: Records[Any], sorting: Sorting) -> None:
        self._inner = inner
        self._records = records
        self._sorting = sorting
        self._given = sorting.fields_needed(records)
        self._seen = 0
        self._kept: list[RankedRow] = []
        self.is_done = False

    def outlook(self) -> Outlook:
        """See `Step`."""
        return self._inner.outlook()._replace(rows_held=len(self._kept))

    async def next_page(self) -> Loaded:
        """See `Step`. Raises RowError if there are too many rows, or a value has no order."""
        if self.is_done:
            return END
        while not self._inner.is_done and (page := await self._inner.next_page()).rows:
            self._add(page)
        page, self._kept = page_of(self._best()), []
        page.rows = in_form(self._records, page.rows, self._given, self._sorting.fields)
        self.is_done = True
        return page

    def _add(self, page: Loaded) -> None:
        order, _, after, wanted, most = self._sorting
        self._seen += len(page.rows)
        if most is not None and self._seen > most:
            raise self._records.error(
                f"has more than {most} rows to sort for this query: add a condition, declare an index with its "
                "order, or raise max_rows of allow_sort"
            )
        keys = page.encoded_keys()
        ranks = map(b"".join, zip(*[self._column(part, page.rows) for part in order], keys, strict=True))
        rows = map(RankedRow, ranks, keys, page.pairs, page.rows)
        self._kept += [row for row in rows if after is None or row.rank > after]
        if wanted is not None and len(self._kept) > 2 * wanted:
            self._kept = self._best()

    def _best(self) -> list[RankedRow]:
        return sorted(self._kept, key=_rank)[: self._sorting.wanted]

    def _column(self, part: Part, rows: Sequence[object]) -> list[bytes]:
        read = reader_of_fields(self._records, self._given)
        convert = self._records.key_converter(part.field)
        return [self._encoded(part, convert(read(row, part.field))) for row in rows]

    def _encoded(self, part: Part, value: object) -> bytes:
        # No index can hold a time without a zone, but such times have an order among themselves.
        if isinstance(value, datetime.datetime) and value.utcoffset() is None:
            value = value.replace(tzinfo=datetime.UTC)
        try:
            return encode((Desc(value) if part.is_descending else value,))
        except InvalidArgument as error:
            raise self._records.error(f"has the value {shown(value)}, which cannot be sorted", part.field) from error
