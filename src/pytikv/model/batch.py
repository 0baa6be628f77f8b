# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Write and read rows of several tables at once.

    with batch(db) as writer:        # the same as db.batch()
        writer.put(users, user)
        writer.delete(flights, ("LH", 400))
    writer.result                    # BatchResult(written=2, ...)

A batch is not one transaction: readers may see some records before others. To write all or nothing, use a transaction.
"""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, Final, overload

from pytikv.client.batch_result import MAX_BYTES
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.batches.record_batches import AsyncBatchWriter, BatchWriter, Item
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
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
    """Read rows of several tables at once. Return the rows of each table in the order of its keys, None if missing.

    `fields` limits some tables to the named fields, whose rows are returned as dicts. The keys are read in
    parallel, in a transaction table by table. Return a coroutine if the transaction is asynchronous.
    """
    keys = {table: listed("keys", of_table) for table, of_table in wanted.items()}
    names = {table: listed("fields", of_table) for table, of_table in (fields or {}).items()}
    return in_transaction(reader_of(txn), _multi_get, keys, names)


async def _multi_get(
    txn: AsyncReader, wanted: Mapping[Table[Any], Sequence[Any]], fields: Mapping[Table[Any], Sequence[str]]
) -> dict[Table[Any], list[Any]]:
    def read(table: Table[Any]) -> Coroutine[Any, Any, list[Any]]:
        if table in fields:
            return recorded(table.schema, "multi_get", txn, table.rows.get_fields, wanted[table], fields[table])
        return recorded(table.schema, "multi_get", txn, table.rows.get_many, wanted[table])

    # A transaction, unlike a snapshot, runs one read at a time.
    if isinstance(txn, AsyncTransaction):
        return {table: await read(table) for table in wanted}
    found = await gather_parts(backend_of(txn).rt, *map(read, wanted))
    return dict(zip(wanted, found, strict=True))
