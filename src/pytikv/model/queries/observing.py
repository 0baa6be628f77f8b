"""Tell metrics, traces and the slow log which index a query used, and how many rows it read and returned."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from pytikv.model.dispatch import recorded
from pytikv.model.queries.pages import RowPages
from pytikv.observe.tables import table_of
from pytikv.observe.telemetry import current_record

__all__ = ["noted", "page_runner"]

T = TypeVar("T")
_Source = Callable[[], Coroutine[Any, Any, T]]


def noted(pages: RowPages[Any], work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Return `work`, which reads from `pages`. If it is observed, its rows are noted in the current table operation."""
    return _noted(pages, work) if pages._txn._is_observed else work


async def _noted(pages: RowPages[Any], work: Coroutine[Any, Any, T]) -> T:
    read, returned = pages.rows_read, pages.rows_returned
    try:
        return await work
    finally:
        if (record := current_record()) is not None and table_of(record) is not None:
            index = pages.plan.index and pages.plan.index.name
            record.note(index=index, rows_read=pages.rows_read - read, rows_returned=pages.rows_returned - returned)


def page_runner(pages: RowPages[Any], operation: str) -> Callable[[_Source[Any]], Coroutine[Any, Any, Any]]:
    """Return a function that calls the source of the next page. If it is observed, each page is an operation."""
    if not pages._txn._is_observed:
        return operator.call
    run = functools.partial(recorded, pages._rows.schema, operation, pages._txn, _page, pages, {})
    return lambda next_page: next_page() if pages.is_done else run(next_page)


async def _page(_: object, pages: RowPages[Any], shared: dict[str, Any], next_page: _Source[T]) -> T:
    page = await _noted(pages, next_page())
    if (record := current_record()) is not None and table_of(record) is not None:
        record.note(query=shared, is_end=not page or pages.is_done)
    return page
