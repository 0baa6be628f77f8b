"""Describe how a query runs, for `Table.explain`."""

from __future__ import annotations

from typing import TypeVar

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.shortcuts import needs_of
from pytikv.model.queries.running.pages import RowPages
from pytikv.model.rows.by_key import Rows

R = TypeVar("R")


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


def explain_plan(rows: Rows[R], plan: Plan, query: Query, ran: RowPages[R] | None = None) -> Explanation:
    """Describe a plan, and what it has read if it `ran`."""
    text = plan.describe()
    if query.where is not None:
        text += ", filtered by a function"
    if rows.schema.expires is not None:
        text += ", without expired rows"
    if plan.index is not None:
        # With a limit of 0 the query never begins, so it does not decide what to read.
        needs = needs_of(rows, plan, query) if ran is None or query.limit == 0 else ran.needs
        text += f"; {'entries alone' if needs.from_entries else 'rows'} are read"
    if ran is not None:
        text = f"table {rows.schema.name!r}: {text}; rows read: {ran.rows_read}, returned: {ran.rows_returned}"
    found = Explanation(text)
    found.table, found.index_name = rows.schema.name, None if plan.index is None else plan.index.name
    return found


async def explain_run(txn: Reader, rows: Rows[R], plan: Plan, query: Query) -> Explanation:
    """Run a query, drop its rows, and describe what it did."""
    pages = RowPages(txn, rows, plan, query)
    while await pages.next_page():
        pass
    found = explain_plan(rows, pages.plan, query, pages)
    found.rows_read, found.rows_returned = pages.rows_read, pages.rows_returned
    return found
