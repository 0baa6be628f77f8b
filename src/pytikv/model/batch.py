# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Write and read rows of several tables at once.

    with batch(db) as writer:        # the same as db.batch()
        writer.put(users, user)
        writer.delete(flights, ("LH", 400))
    writer.result                    # BatchResult(written=2, ...)

A batch is not one transaction: readers may see some records before others. To write all or nothing, use a transaction.
"""

from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, Final, overload

from pytikv.client.batch_result import MAX_BYTES
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.batches.record_batches import AsyncBatchWriter, BatchWriter, Item
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, can_read_ahead, read_ahead, read_ts
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model.references.guards import mark_key
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog.leases import due_among, renewing
from pytikv.model.storage.dispatch import (
    AsyncReadable,
    AsyncReader,
    Readable,
    in_transaction,
    listed,
    reader_of,
    recorded,
)
from pytikv.model.table import Table

__all__ = ["AsyncBatchWriter", "BatchWriter", "Item", "batch", "multi_get"]

_CONCURRENCY: Final = 8

_Keys = Mapping[Table[Any], Sequence[Any]]
_Fields = Mapping[Table[Any], Sequence[str]]


@overload  # generated
def batch(
    db: TransactionClient, *, max_items: int | None = None, max_bytes: int = MAX_BYTES, concurrency: int = _CONCURRENCY
) -> BatchWriter: ...
@overload
def batch(
    db: AsyncTransactionClient,
    *,
    max_items: int | None = None,
    max_bytes: int = MAX_BYTES,
    concurrency: int = _CONCURRENCY,
) -> AsyncBatchWriter: ...
def batch(
    db: TransactionClient | AsyncTransactionClient,
    *,
    max_items: int | None = None,
    max_bytes: int = MAX_BYTES,
    concurrency: int = _CONCURRENCY,
) -> Any:
    """Return a batch writer for tables: `BatchWriter`, or `AsyncBatchWriter` for an asynchronous client.

    Args:
        db: The client.
        max_items: Number of records after which a batch is written. None: only `max_bytes` counts.
        max_bytes: Approximate size of keys and values after which a batch is written.
        concurrency: Number of transactions at once, 1 to 1024.
    """
    if isinstance(db, (TransactionClient, AsyncTransactionClient)):
        return db.batch(max_items=max_items, max_bytes=max_bytes, concurrency=concurrency)
    raise WrongType(f"batch() needs a transaction client, not {type(db).__name__}")


@overload  # generated
def multi_get(
    txn: Readable,
    wanted: Mapping[Table[Any], Sequence[Any]],
    *,
    fields: Mapping[Table[Any], Sequence[str]] | None = None,
) -> dict[Table[Any], list[Any]]: ...
@overload
def multi_get(
    txn: AsyncReadable,
    wanted: Mapping[Table[Any], Sequence[Any]],
    *,
    fields: Mapping[Table[Any], Sequence[str]] | None = None,
) -> Coroutine[Any, Any, dict[Table[Any], list[Any]]]: ...
def multi_get(
    txn: Readable | AsyncReadable,
    wanted: Mapping[Table[Any], Sequence[Any]],
    *,
    fields: Mapping[Table[Any], Sequence[str]] | None = None,
) -> Any:
    """Read rows of several tables in one round trip. `wanted` maps each table to a list of keys.

    The result maps each table to its records, in the order of the keys, with None for missing rows. `fields` limits
    some tables to the named fields, and their rows are returned as dicts. If the transaction is asynchronous, this
    returns a coroutine.

    An optimistic transaction does not fetch these rows again, whether it reads or writes them or adds their children. A
    pipelined transaction, or one with isolation RC, takes a round trip for each table.
    """
    keys = {table: listed("keys", of_table) for table, of_table in wanted.items()}
    names = {table: listed("fields", of_table) for table, of_table in (fields or {}).items()}
    return in_transaction(reader_of(txn), _multi_get, keys, names)


async def _multi_get(txn: AsyncReader, wanted: _Keys, fields: _Fields) -> dict[Table[Any], list[Any]]:
    async def read(txn: AsyncReader, table: Table[Any]) -> list[Any]:
        # The metrics of the first table get the time of the shared request.
        if table is next(iter(wanted)) and can_read_ahead(txn):
            await _read_all_ahead(txn, wanted, fields)
        if table in fields:
            return await table.rows.get_fields(txn, wanted[table], fields[table])
        return await table.rows.get_many(txn, wanted[table])

    def read_recorded(table: Table[Any]) -> Coroutine[Any, Any, list[Any]]:
        return recorded(table.schema, "multi_get", txn, read, table)

    # A transaction, unlike a snapshot, runs one read at a time.
    if can_read_ahead(txn) or isinstance(txn, AsyncTransaction):
        return {table: await read_recorded(table) for table in wanted}
    found = await gather_parts(backend_of(txn).rt, *map(read_recorded, wanted))
    return dict(zip(wanted, found, strict=True))


async def _read_all_ahead(txn: AsyncReader, wanted: _Keys, fields: _Fields) -> None:
    """Prefetch the rows of all tables in one request, and renew the leases that are due at the same time."""
    tables = [table for table, keys in wanted.items() if keys]
    due = due_among([table.rows.bindings.leases(txn) for table in tables], await read_ts(txn))
    stored_keys: list[bytes] = []
    for table in tables:
        rows = table.rows.bindings.probable(txn) or table.rows
        if table in fields:
            rows.records.check_fields(fields[table])
        encoded = rows.encoded_if_valid(wanted[table])
        stored_keys += rows.places(encoded, fields.get(table))
        stored_keys += _marks(txn, rows, encoded)
    await renewing(txn, due, read_ahead(txn, stored_keys))


def _marks(txn: AsyncReader, rows: Rows[Any], encoded_keys: Sequence[bytes]) -> list[bytes]:
    """Return the mark keys that inserting children of these rows would read, so that they are prefetched too."""
    # A pessimistic transaction checks a parent at a later timestamp.
    if not isinstance(txn, AsyncTransaction) or txn.is_pessimistic:
        return []
    if not rows.catalog.write_plan_of(rows.bindings.leases(txn).latest).children:
        return []
    return [mark_key(rows.schema.place, row_key) for row_key in rows.layout.row_keys(encoded_keys)]
