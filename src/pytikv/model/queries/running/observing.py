"""Tell metrics, traces and the slow log which index a query used, and how many rows it read and returned."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from typing import TypeVar

from pytikv.client.txn.for_tables.access import is_observed
from pytikv.model.queries.running.pages import RowPages
from pytikv.model.storage.dispatch import recorded
from pytikv.observe.tables import table_of
from pytikv.observe.telemetry import current_record

R = TypeVar("R")
T = TypeVar("T")
_Work = Coroutine[object, None, T]
_Source = Callable[[], _Work[T]]


def noted(pages: RowPages[R], work: _Work[T]) -> _Work[T]:
    """Return `work`, which reads from `pages`. If it is observed, its rows are noted in the current table operation."""
    return _noted(pages, work) if is_observed(pages.txn) else work


async def _noted(pages: RowPages[R], work: _Work[T]) -> T:
    read, returned = pages.rows_read, pages.rows_returned
    try:
        return await work
    finally:
        if (record := current_record()) is not None and table_of(record) is not None:
            index = pages.main_plan.index_name
            record.note(index=index, rows_read=pages.rows_read - read, rows_returned=pages.rows_returned - returned)


def page_source(pages: RowPages[R], operation: str, next_page: _Source[T]) -> _Source[T]:
    """Return `next_page`, which reads from `pages`. If it is observed, each page is an operation."""
    if not is_observed(pages.txn):
        return next_page
    run = functools.partial(recorded, pages.schema, operation, pages.txn, _page, pages, {}, next_page)
    return lambda: next_page() if pages.is_done else run()


async def _page(_: object, pages: RowPages[R], shared: dict[str, object], next_page: _Source[T]) -> T:
    page = await _noted(pages, next_page())
    if (record := current_record()) is not None and table_of(record) is not None:
        record.note(query=shared, is_end=not page or pages.is_done)
    return page
