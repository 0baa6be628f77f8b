# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Read a table in parts, one per region and shard, so that several processes can share the work at one timestamp.

    parts = regions(db, users)                       # in one process
    for user in scan_part(db, users, part): ...      # in others, each with its own client and parts
    pyarrow.table(arrow_part(db, users, part))       # or as an Arrow stream

Together the parts contain every row once, as of `TablePart.ts`. In their order, rows are sorted by key within a shard.
A part is small and can be pickled. It can be read until garbage collection passes its timestamp (SnapshotTooOld);
`db.set_gc_barrier` delays that. Regions may split or merge in the meantime.

An embedded store has no regions, so there is one part per shard.
"""

import dataclasses
import itertools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from typing import Any, overload

from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.errors import InvalidArgument
from pytikv.model.formats.arrow.rows import ArrowRows, AsyncArrowRows, arrow_rows
from pytikv.model.queries.language.arguments import checked_fields, checked_function
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.storage.dispatch import in_client, iterate_async, iterate_blocking
from pytikv.model.storage.layout import Span
from pytikv.model.table import Table

__all__ = ["TablePart", "arrow_part", "part_pages", "part_plan", "regions", "scan_part", "table_parts"]


@dataclasses.dataclass(frozen=True, slots=True)
class TablePart:
    """A key range of a table as of the timestamp `ts`, for `scan_part`. The fields after `ts` are internal."""

    table: str
    fingerprint: str
    ts: int
    head: bytes
    start: bytes
    end: bytes


@overload  # generated
def regions(db: TransactionClient, table: Table[Any], *, ts: int | None = None) -> list[TablePart]: ...
@overload
def regions(
    db: AsyncTransactionClient, table: Table[Any], *, ts: int | None = None
) -> Coroutine[Any, Any, list[TablePart]]: ...
def regions(db: Any, table: Table[Any], *, ts: int | None = None) -> Any:
    """Divide a table into parts, one per region and shard, to be read as of `ts` (None: now).

    The parts are in key order within each shard.
    """
    return in_client(db, table_parts, table, ts)


async def table_parts(db: AsyncTransactionClient, table: Table[Any], ts: int | None) -> list[TablePart]:
    """Implements `regions`."""
    backend = backend_of(db)
    call = backend.call()
    if ts is None:
        ts = await backend.timestamp(call.backoffer.deadline)
    codec = backend.codec
    found = []
    for span in itertools.chain(*table.queries.planner.plan(Query()).spans):
        low, high = span.head + span.start, span.head + span.end
        pieces = await backend.pieces(codec.encode_key(low), codec.encode_key(high), call)
        for piece in pieces:
            start, end = codec.decode_key(piece.start_key), codec.decode_key(piece.end_key)
            size = len(span.head)
            found.append(TablePart(table.name, table.schema.fingerprint, int(ts), span.head, start[size:], end[size:]))
    return found


@overload  # generated
def scan_part[R](
    db: TransactionClient, table: Table[R], part: TablePart, *, where: Callable[[R], bool] | None = None
) -> Iterator[R]: ...
@overload
def scan_part[R](
    db: AsyncTransactionClient, table: Table[R], part: TablePart, *, where: Callable[[R], bool] | None = None
) -> AsyncIterator[R]: ...
def scan_part[R](
    db: Any, table: Table[R], part: TablePart, *, where: Callable[[R], bool] | None = None
) -> Iterator[R] | AsyncIterator[R]:
    """Iterate over the rows of a part, as of its timestamp. They are fetched in pages.

    Raises SnapshotTooOld if garbage collection has removed the data, and InvalidArgument if the part belongs to another
    table or declaration.
    """
    if isinstance(db, TransactionClient):
        return iterate_blocking(db, _page_reader(core_of(db), table, part, where))
    return iterate_async(db, _page_reader(db, table, part, where))


def _page_reader[R](
    db: AsyncTransactionClient, table: Table[R], part: TablePart, where: Callable[[R], bool] | None
) -> Callable[[], Coroutine[Any, Any, list[R]]]:
    pages, as_result = part_pages(db, table, part, where), table.rows.records.as_result

    async def next_rows() -> list[R]:
        records = await pages.next_records()
        return records if as_result is None else list(map(as_result, records))

    return next_rows


@overload  # generated
def arrow_part[R](
    db: TransactionClient,
    table: Table[R],
    part: TablePart,
    *,
    fields: Sequence[str] | None = None,
    types: Mapping[str, Any] | None = None,
    where: Callable[[R], bool] | None = None,
) -> ArrowRows: ...
@overload
def arrow_part[R](
    db: AsyncTransactionClient,
    table: Table[R],
    part: TablePart,
    *,
    fields: Sequence[str] | None = None,
    types: Mapping[str, Any] | None = None,
    where: Callable[[R], bool] | None = None,
) -> AsyncArrowRows: ...
def arrow_part[R](
    db: Any,
    table: Table[R],
    part: TablePart,
    *,
    fields: Sequence[str] | None = None,
    types: Mapping[str, Any] | None = None,
    where: Callable[[R], bool] | None = None,
) -> Any:
    """Return the rows of a part as an Arrow stream, as `Select.arrow` does. Raises what `scan_part` raises."""
    query = Query(where=checked_function(where), fields=checked_fields(table.rows.records, fields))
    return arrow_rows(db.snapshot(part.ts), table.rows, part_plan(table, part), query, types)


def part_pages[R](
    db: AsyncTransactionClient, table: Table[R], part: TablePart, where: Callable[[R], bool] | None = None
) -> RowPages[R]:
    """Return the pages of a part's rows. Raises InvalidArgument."""
    return RowPages(db.snapshot(part.ts), table.rows, part_plan(table, part), Query(where=checked_function(where)))


def part_plan(table: Table[Any], part: TablePart) -> QueryPlan:
    """Return the query plan that reads `part`. Raises InvalidArgument if it belongs to another declaration."""
    if (part.table, part.fingerprint) != (table.name, table.schema.fingerprint):
        raise InvalidArgument(
            f"this part was made for table {part.table!r}, whose declaration differs from that of table "
            f"{table.name!r} in this process"
        )
    # Without a shape, a filter that drops most rows is not logged as a query that lacks an index.
    whole = table.queries.planner.plan(Query())
    return dataclasses.replace(whole, spans=[[Span(part.head, part.start, part.end)]], shape=None)
