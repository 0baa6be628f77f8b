"""Read the rows of a query as Arrow batches."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from pytikv.codec.columns import values_of
from pytikv.model.formats.arrow.columns import Columns
from pytikv.model.formats.arrow.json_pages import json_pages
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.queries.running.observing import page_source
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.rows.expiry import time_of
from pytikv.model.storage.walk import Found

_BATCH_ROWS: Final = 8192
_BATCH_BYTES: Final = 1 << 20


class BatchFormat:
    """The Arrow columns and the page decoder for some `fields` of a table. Immutable. Raises RowError, WrongType."""

    def __init__(self, rows: Rows[Any], fields: Sequence[str] | None, types: Mapping[str, Any] | None) -> None:
        self.rows = rows
        self.columns = Columns(rows.records, rows.schema.key_fields, fields, types)
        self.schema = self.columns.schema
        self.json_pages = json_pages(rows, self.columns)


class BatchPages:
    """One pass over the results of a query, as Arrow batches. Use it in one task or thread at a time.

    Nothing is read before the first `next_batch`. If the codec has decoded a page, `check` is called with its records
    and the resulting batch.
    """

    def __init__(
        self,
        txn: Reader,
        format: BatchFormat,
        plan: QueryPlan,
        query: Query,
        check: Callable[[Sequence[Any], Any], None] | None = None,
    ) -> None:
        self._txn = txn
        self._format = format
        self._check = check
        self._limit = query.limit
        self._rows = format.rows
        self._decoder = format.json_pages
        self._pages = RowPages(txn, format.rows, plan, query._replace(fields=format.columns.read_fields))
        self.next_batch = page_source(self._pages, "arrow", self._next_batch)
        """Returns the next batch, which is never empty, or None at the end."""

    @property
    def last_key(self) -> bytes | None:
        """The last stored key that the returned batches cover. A later pass can resume after it."""
        return self._pages.last_key

    async def _next_batch(self) -> Any:
        if (bound := await self._rows.on(self._txn)) is not self._rows:
            self._rows, self._decoder = bound, json_pages(bound, self._format.columns)
        decoder, pages = self._decoder, self._pages
        if decoder is None or not pages.is_direct:
            return self._of_rows(await pages.next_page())
        while True:
            stored, values = await self._gathered()
            if not values:
                return None
            now = None if self._rows.schema.expires is None else await time_of(self._txn)
            batch = decoder.batch(values, now)
            if batch is None:
                rows = await pages.decoded([pair for page in stored for pair in page])
                if rows:
                    return self._of_rows(rows[: pages.accept(len(rows))])
            elif batch.num_rows:
                return batch[: pages.accept(batch.num_rows)]

    async def _gathered(self) -> tuple[list[Sequence[Found]], list[bytes]]:
        """Fetch enough pages for one batch, and return them with a flat list of their stored values.

        Small pages, as shards or a limit cause them, are combined, because each call of pyarrow's JSON reader costs as
        much as 500 rows. The first batches stay small, in case the caller stops early.
        """
        pages = self._pages
        wanted = min(pages.rows_read, _BATCH_ROWS)
        if self._limit is not None:
            wanted = min(wanted, self._limit - pages.rows_returned)
        stored: list[Sequence[Found]] = []
        values: list[bytes] = []
        size = 0
        while page := await pages.next_stored():
            stored.append(page)
            values += (added := values_of(page))
            if len(values) >= wanted or (size := size + sum(map(len, added))) >= _BATCH_BYTES:
                break
        return stored, values

    def _of_rows(self, rows: Sequence[object]) -> Any:
        if not rows:
            return None
        batch = self._format.columns.batch(rows)
        if self._check is not None:
            self._check(rows, batch)
        return batch
