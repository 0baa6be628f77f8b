"""Describe how a query runs, for `Table.explain`."""

from __future__ import annotations

from typing import Any

from pytikv.model.queries.pages import RowPages, Wish, needs_of
from pytikv.model.queries.planner import Plan
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.reads import Reader

__all__ = ["Explanation", "explain_plan", "explain_run"]


class Explanation(str):
    """How a query runs, as a text for people. Programs should use the attributes."""

    table: str
    """The table's name."""
    index_name: str | None
    """The index that is used, or None for the key."""
    rows_read: int | None = None
    """The stored rows or index entries that the query looked at. None if it did not run."""
    rows_returned: int | None = None
    """The rows that met all conditions. None if the query did not run."""


def explain_plan(rows: Rows[Any], plan: Plan, wish: Wish) -> Explanation:
    """Describe a plan without running it."""
    return _explanation(_described(rows, plan, wish), rows, plan)


async def explain_run(txn: Reader, rows: Rows[Any], plan: Plan, wish: Wish) -> Explanation:
    """Run a query, drop its rows, and describe what it did."""
    pages = RowPages(txn, rows, plan, wish)
    while await pages.next_page():
        pass
    counts = f"rows read: {pages.rows_read}, returned: {pages.rows_returned}"
    found = _explanation(
        f"table {rows.schema.name!r}: {_described(rows, pages.plan, wish)}; {counts}", rows, pages.plan
    )
    found.rows_read, found.rows_returned = pages.rows_read, pages.rows_returned
    return found


def _described(rows: Rows[Any], plan: Plan, wish: Wish) -> str:
    is_covered = needs_of(rows, plan, wish).is_covered
    text = plan.describe()
    if wish.where is not None:
        text += ", filtered by a function"
    if rows.schema.expires is not None:
        text += ", without expired rows"
    return text if plan.index is None else f"{text}; {'entries alone' if is_covered else 'rows'} are read"


def _explanation(text: str, rows: Rows[Any], plan: Plan) -> Explanation:
    found = Explanation(text)
    found.table, found.index_name = rows.schema.name, None if plan.index is None else plan.index.name
    return found
