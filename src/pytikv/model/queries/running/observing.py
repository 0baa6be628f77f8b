"""Report what queries read.

Metrics, traces and the slow log get the index and the numbers of rows. A `Select` that reads far more rows than it
returns is logged, once for each combination of searched fields and order.
"""

import functools
import logging
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from pytikv.client.txn.for_tables.access import Reader, is_observed
from pytikv.model.queries.planning.access_paths import Shape
from pytikv.model.queries.planning.path_choice import PathChoice
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.dispatch import recorded
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.observe.tables import table_of
from pytikv.observe.telemetry import current_record

type _Work[T] = Coroutine[object, None, T]
type _Source[T] = Callable[[], _Work[T]]


logger: Final = logging.getLogger("pytikv")

MIN_WASTE: Final = 1000
"""A query that has read fewer rows is never logged."""
_RATIO: Final = 100
_MAX_FORMS: Final = 1000
"""The most wasteful queries that are logged for one table."""

_logged: Final[weakref.WeakKeyDictionary[Rows[Any], set[tuple[object, ...]]]] = weakref.WeakKeyDictionary()


def report_waste(rows: Rows[Any], plan: QueryPlan, read: int, returned: int) -> None:
    """Log a warning, once for each kind of query, if it has read at least a hundred times the rows that it returned."""
    shape = plan.shape
    if shape is None or read < max(MIN_WASTE, _RATIO * returned):
        return
    logged = _logged.setdefault(rows, set())
    form = (frozenset(shape.kinds), shape.order)
    if form in logged or len(logged) >= _MAX_FORMS:
        return
    logged.add(form)

    index = PathChoice(rows.layout, rows.records, shape).advice()
    advice = f"declare {index}" if index else "no index can search its other conditions, so add one that an index can"
    text = "%s of table %r has read %d rows to return %d: %s. This is logged once"
    logger.warning(text, _named(shape), rows.schema.name, read, returned, advice)


def _named(shape: Shape) -> str:
    """Describe a query by its fields and order. Its values must stay out of the log."""
    fields = " and ".join(field for field, _ in shape.kinds)
    order = ", ".join(part.field for part in shape.order)
    return "a query" + (fields and f" by {fields}") + (order and f" in the order of {order}")


class RunningQuery(Protocol):
    """The attributes of `RowPages` that metrics and traces report."""

    txn: Reader
    schema: DeclaredTable
    rows_returned: int

    @property
    def rows_read(self) -> int:
        """The number of stored rows or index entries that were looked at."""
        ...

    @property
    def main_plan(self) -> QueryPlan:
        """The plan that has given the most rows."""
        ...

    @property
    def is_done(self) -> bool:
        """Whether no row is left."""
        ...


def noted[T](pages: RunningQuery, work: _Work[T]) -> _Work[T]:
    """Wrap `work`, which reads from `pages`, so that metrics and traces get its index and row counts, if enabled."""
    return _noted(pages, work) if is_observed(pages.txn) else work


async def _noted[T](pages: RunningQuery, work: _Work[T]) -> T:
    read, returned = pages.rows_read, pages.rows_returned
    try:
        return await work
    finally:
        if (record := current_record()) is not None and table_of(record) is not None:
            index = pages.main_plan.index_name
            record.note(index=index, rows_read=pages.rows_read - read, rows_returned=pages.rows_returned - returned)


def page_source[T](pages: RunningQuery, operation: str, next_page: _Source[T]) -> _Source[T]:
    """Wrap `next_page`, which reads from `pages`, so that each page is recorded as an `operation`, if enabled."""
    if not is_observed(pages.txn):
        return next_page
    run = functools.partial(recorded, pages.schema, operation, pages.txn, _page, pages, {}, next_page)
    return lambda: next_page() if pages.is_done else run()


async def _page[T](_: object, pages: RunningQuery, shared: dict[str, object], next_page: _Source[T]) -> T:
    page = await _noted(pages, next_page())
    if (record := current_record()) is not None and table_of(record) is not None:
        record.note(query=shared, is_end=not page or pages.is_done)
    return page
