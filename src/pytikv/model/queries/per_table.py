"""The queries of one table: what they share, and the work of the methods that read."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar

from pytikv.client.txn.access import Reader
from pytikv.model.queries.columns import Columns, FieldTypes
from pytikv.model.queries.observing import noted
from pytikv.model.queries.pages import RowPages
from pytikv.model.queries.planner import Planner
from pytikv.model.queries.query import Parser, Query
from pytikv.model.rows.by_key import Rows

if TYPE_CHECKING:
    from pytikv.model.queries.cursors import Cursors

R = TypeVar("R")


class Page(NamedTuple, Generic[R]):
    """The rows of one page, and the cursor for the next one (None after the last page)."""

    rows: list[R]
    cursor: str | None


class Queries(Generic[R]):
    """Parses, plans and runs the queries of one table. Threads may share it. `secret` signs its cursors."""

    def __init__(self, rows: Rows[R], secret: bytes) -> None:
        self.types = FieldTypes(rows.schema, rows.records)
        self.columns = Columns(self.types.column, rows.records.fields)
        self.parser = Parser(rows.schema, self.types)
        self.planner = Planner(rows.layout, self.types)
        self._rows = rows
        self._secret = secret

    @functools.cached_property
    def _cursors(self) -> Cursors:
        # The import is here because it loads OpenSSL, and most programs ask for no pages.
        from pytikv.model.queries.cursors import Cursors

        return Cursors(self._rows.schema, self._secret)

    async def first(self, txn: Reader, query: Query) -> object:
        """Return the first row, or None."""
        pages = RowPages(txn, self._rows, self.planner.plan(query), query._replace(limit=1))
        found = await noted(pages, pages.next_page())
        return found[0] if found else None

    async def count(self, txn: Reader, query: Query) -> int:
        """Return the number of rows."""
        pages = RowPages(txn, self._rows, self.planner.plan(query), query._replace(fields=()))
        return await noted(pages, pages.count())

    async def page(self, txn: Reader, query: Query, limit: int, cursor: str | None) -> Page[object]:
        """Return the page that follows a cursor."""
        plan, after = self.planner.plan(query), None
        # A form or a URL has an empty text where there is no cursor yet.
        if cursor is not None and cursor != "":
            plan, after = self._cursors.open(self.planner.plans_for_cursor(query, plan), cursor)
        pages = RowPages(txn, self._rows, plan, query, after=after)
        _, rows, position = await noted(pages, pages.take(limit))
        return Page(rows, None if position is None else self._cursors.seal(pages.plan, position))
