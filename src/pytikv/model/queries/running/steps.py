"""What all steps of a running query have in common, and the small steps `Matching` and `Deferred`.

A step returns its rows in pages, and gets them from the steps below it:

    RowPages            the offset and the limit
      Sort              if no path gives the order
        Matching        the functions among the conditions
          Trial          if several options may be the cheapest
            IndexScan     the ranges of one plan, their rows, and the filters
            Union       the terms of `a | b`, each by its own path

Every step works on a whole page, because a Python call for each row would cost more than decoding the row.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, NamedTuple, Protocol

from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.records.classes import Records

MAX_HELD: Final = 100_000
"""The most rows or keys that are kept in memory to find out which option is the cheapest."""

Fields = tuple[str, ...] | None
"""The form of rows: dicts of these fields, or records."""


class Estimate(NamedTuple):
    """What a step knows about the work that it has left."""

    rows_left: int | None = None
    """The rows that it must still fetch, if it has reached the end of its ranges."""
    rows_at_least: int = 0
    """The rows that it must fetch in any case."""
    rows_held: int = 0
    """The rows that it keeps in memory to sort them."""


class Step(Protocol):
    """A source of rows, for one consumer."""

    @property
    def is_done(self) -> bool:
        """Whether it is known without a request that no row is left."""
        ...

    def next_page(self) -> Coroutine[Any, Any, RowBatch]:
        """Return the next rows. There are none only at the end."""
        ...

    def estimate(self) -> Estimate:
        """Return what is known about the remaining work."""
        ...


class Matching:
    """Drops the records for which a function is false, and returns the others in the form `fields`."""

    def __init__(self, inner: Step, function: Callable[[Any], object], records: Records[Any], fields: Fields) -> None:
        self._inner = inner
        self._function = function
        self._records = records
        self._fields = fields

    @property
    def is_done(self) -> bool:
        """See `Step`."""
        return self._inner.is_done

    async def next_page(self) -> RowBatch:
        """See `Step`."""
        while (page := await self._inner.next_page()).rows:
            page = page.only(map(self._function, page.rows))
            if page.rows:
                page.rows = in_form(self._records, page.rows, None, self._fields)
                return page
        return END

    def estimate(self) -> Estimate:
        """See `Step`."""
        return self._inner.estimate()


class Deferred:
    """A step that can be made only after some reads. With `is_sure`, no other option is cheaper once it is made."""

    def __init__(self, make: Callable[[], Awaitable[Step]], *, is_sure: bool) -> None:
        self._make = make
        self._is_sure = is_sure
        self._inner: Step | None = None

    @property
    def is_done(self) -> bool:
        """See `Step`."""
        return self._inner is not None and self._inner.is_done

    async def next_page(self) -> RowBatch:
        """See `Step`."""
        if self._inner is None:
            self._inner = await self._make()
        return await self._inner.next_page()

    def estimate(self) -> Estimate:
        """See `Step`."""
        if self._inner is None:
            return Estimate()
        return Estimate(rows_left=0) if self._is_sure else self._inner.estimate()


def reader_of_fields(records: Records[Any], fields: Fields) -> Callable[[Any, str], object]:
    """Return the function that takes a field from a row of some form."""
    return records.get if fields is None else dict.__getitem__


def in_form(records: Records[Any], rows: Sequence[object], given: Fields, wanted: Fields) -> Sequence[object]:
    """Return rows of the form `given` in the form `wanted`, which has no other fields."""
    if wanted is None or wanted == given:
        return rows
    read = reader_of_fields(records, given)
    return [{field: read(row, field) for field in wanted} for row in rows]
