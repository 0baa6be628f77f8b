"""What all steps of a running query have in common, and the small steps `Dropping`, `Deferred` and `OnePage`.

A step returns its rows in pages, and gets them from the steps below it:

    RowPages            the offset and the limit
      Sort              if no path gives the order
        Dropping        the Python functions among the conditions
          PlanRace      if several candidates may be the cheapest
            IndexScan   the ranges of one plan, their rows, and the filters
            Union       the alternatives of `a | b`, each by its own path

Every step works on a whole page, because a Python call for each row would cost more than decoding the row.
"""

import dataclasses
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.model.errors import RowError
from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.queries.running.reads import Reads
from pytikv.model.records.classes import Records

MAX_HELD: Final = 100_000
"""The most rows or keys that a plan race keeps in memory."""
_MAX_ERRORS: Final = 100_000
"""A query that has met more rows with errors raises one, even if its result does not depend on that row."""

Fields = tuple[str, ...] | None
"""The form of rows: dicts of these fields, or records."""


class Estimate(NamedTuple):
    """A step's estimate of its remaining work, by which a plan race compares candidates."""

    rows_left: int | None = None
    """The rows that the step must still fetch, or None if it has not reached the end of its ranges."""
    rows_at_least: int = 0
    """A lower bound of the rows that the step must still fetch."""
    rows_held: int = 0
    """The rows that the step keeps in memory to sort them."""


class QueryStep(Protocol):
    """An operator of a running query, which returns pages of rows to one consumer."""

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


class RowErrors:
    """The rows for which a condition could not be evaluated, and their errors.

    Such a row passes through the steps like a match, and raises only if it reaches the caller. How far a path reads
    beyond the query's limit therefore makes no difference.
    """

    __slots__ = ("by_key",)

    def __init__(self) -> None:
        self.by_key: dict[bytes, RowError] = {}

    def add(self, errors: Mapping[bytes, RowError]) -> None:
        """Record `errors` by the encoded keys of their rows. Raises one of them if there are too many to keep."""
        self.by_key.update(errors)
        if len(self.by_key) > _MAX_ERRORS:
            self.raise_any()

    def has_failed(self, page: RowBatch) -> list[bool]:
        """Return a flag for each row of `page`, which is True if a condition could not be evaluated for it."""
        if not self.by_key:
            return [False] * len(page.rows)
        return [key in self.by_key for key in page.encoded_keys()]

    def raise_for(self, page: RowBatch) -> None:
        """Raise the error of the first row that has one."""
        for key in page.encoded_keys():
            if key in self.by_key:
                raise self.by_key[key]

    def raise_any(self) -> None:
        """Raise the first error, if there is one."""
        for error in self.by_key.values():
            raise error


class _FunctionFailed(RowError):
    """Wraps an exception of the application's code in a plan race, so that another candidate can take over."""


def call_in_race(function: Callable[[Any], object], record: object) -> object:
    """Call the filter `function` on `record` within a plan race, where an exception only fails the candidate."""
    try:
        return function(record)
    except Exception as error:
        fail_candidate(error)


def fail_candidate(error: Exception) -> NoReturn:
    """Fail the current candidate of a plan race with `error` from the application. Call it in an `except` block."""
    pass_interrupt()
    raise _FunctionFailed(
        "a filter function or validator of the application has raised an exception for a row"
    ) from error


def raise_final(reads: Reads, error: Exception) -> NoReturn:
    """Raise `error` after all candidates have failed. The outermost race unwraps an exception of the application."""
    if isinstance(error, _FunctionFailed) and error.__cause__ is not None and reads.meter is None:
        raise error.__cause__
    raise error


class Dropping:
    """A step that passes each page of `inner` through the filter `keep`."""

    def __init__(self, inner: QueryStep, keep: Callable[[RowBatch], RowBatch]) -> None:
        self._inner = inner
        self._keep = keep
        self.estimate = inner.estimate

    @property
    def is_done(self) -> bool:
        return self._inner.is_done

    async def next_page(self) -> RowBatch:
        while (page := await self._inner.next_page()).rows:
            if (page := self._keep(page)).rows:
                return page
        return END


@dataclasses.dataclass
class Matching:
    """A page filter that keeps the records for which `function` is true, up to `wanted`, in the form `fields`."""

    function: Callable[[Any], object]
    records: Records[Any]
    fields: Fields
    wanted: int | None
    errors: RowErrors
    passed: int = 0

    def __call__(self, page: RowBatch) -> RowBatch:
        page = page.only(map(self._keeps, page.rows, self.errors.has_failed(page)))
        page.rows = in_form(self.records, page.rows, None, self.fields)
        return page

    def _keeps(self, record: object, has_failed: bool) -> bool:
        if has_failed:
            return True
        as_result = self.records.as_result
        if self.passed == self.wanted or not self.function(record if as_result is None else as_result(record)):
            return False
        self.passed += 1
        return True


class Deferred:
    """A step that `make` creates on first use, after reading subqueries.

    `is_sure` says that no other candidate of the plan race can be cheaper once it is made.
    """

    def __init__(self, make: Callable[[], Awaitable[QueryStep]], *, is_sure: bool) -> None:
        self._make = make
        self._is_sure = is_sure
        self._inner: QueryStep | None = None

    @property
    def is_done(self) -> bool:
        return self._inner is not None and self._inner.is_done

    async def next_page(self) -> RowBatch:
        if self._inner is None:
            self._inner = await self._make()
        return await self._inner.next_page()

    def estimate(self) -> Estimate:
        if self._inner is None:
            return Estimate()
        return Estimate(rows_left=0) if self._is_sure else self._inner.estimate()


class OnePage:
    """A step that returns one page of rows that were read already."""

    def __init__(self, page: RowBatch) -> None:
        self._page = page
        self.is_done = False

    async def next_page(self) -> RowBatch:
        page, self._page, self.is_done = self._page, END, True
        return page

    def estimate(self) -> Estimate:
        return Estimate(rows_left=0)


async def all_rows(step: QueryStep, wanted: int | None) -> RowBatch:
    """Collect the pages of a single index scan into one page, stopping once there are `wanted` rows."""
    whole = END
    while (wanted is None or len(whole.rows) < wanted) and not step.is_done and (page := await step.next_page()).rows:
        if whole.rows:
            page = RowBatch([*whole.pairs, *page.pairs], [*whole.rows, *page.rows], page.plan, page.usage)
        whole = page
    return whole


def reader_of_fields(records: Records[Any], fields: Fields) -> Callable[[Any, str], object]:
    """Return a function `(row, name)` that reads a field from a record, or from a dict if `fields` is given."""
    return records.get if fields is None else dict.__getitem__


def in_form(records: Records[Any], rows: Sequence[object], given: Fields, wanted: Fields) -> Sequence[object]:
    """Convert `rows` from the form `given` to dicts of the fields `wanted`. If that is None, leave them unchanged."""
    if wanted is None or wanted == given:
        return rows
    read = reader_of_fields(records, given)
    return [{field: read(row, field) for field in wanted} for row in rows]
