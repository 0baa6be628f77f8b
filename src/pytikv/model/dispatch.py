"""Run a coroutine for blocking and asynchronous clients alike.

With a blocking transaction or client, the coroutine runs in the calling thread and its result is returned. With an
asynchronous one, the coroutine itself is returned.

The functions that take a table and the name of an operation also record it for metrics, traces and logs (see
`observe.tables`). While nothing observes the client, they only check a flag.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from pytikv.calls.outcome import counted
from pytikv.client.txn.blocking import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model.storage.table_schema import TableSchema
from pytikv.observe.tables import METHOD_PREFIX
from pytikv.observe.telemetry import Telemetry

__all__ = [
    "AsyncReader",
    "BlockingReader",
    "in_client",
    "in_transaction",
    "no_transaction",
    "on_whole_table",
    "reading",
    "recorded",
    "recorded_in_client",
    "writing",
]

T = TypeVar("T")

BlockingReader = Transaction | Snapshot
AsyncReader = AsyncTransaction | AsyncSnapshot
Work = Callable[..., Coroutine[Any, Any, T]]


def in_transaction(txn: Any, work: Work[T], *args: Any) -> Any:
    """Run `work` in a transaction or snapshot."""
    if isinstance(txn, (Transaction, Snapshot)):
        return txn._rt.run(work(txn._core, *args))
    if isinstance(txn, (AsyncTransaction, AsyncSnapshot)):
        return work(txn, *args)
    raise no_transaction(txn)


def no_transaction(found: Any) -> WrongType:
    """Return the error for an argument that is not a transaction."""
    return WrongType(f"the first argument must be a transaction or a snapshot, not {type(found).__name__}")


def in_client(db: Any, work: Work[T], *args: Any, **options: Any) -> Any:
    """Run `work` with a client. Its errors have the outcome of all its transactions together (`calls.outcome`)."""
    if isinstance(db, TransactionClient):
        return db._rt.run(counted(work, db._core, *args, **options))
    if isinstance(db, AsyncTransactionClient):
        return counted(work, db, *args, **options)
    raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")


# --- operations of a table --------------------------------------------------------------------------------------------


def reading(table: TableSchema, operation: str, txn: Any, work: Work[T], *args: Any) -> Any:
    """Like `in_transaction`, as an operation of a table."""
    if isinstance(txn, (Transaction, Snapshot)):
        core = txn._core
        return txn._rt.run(recorded(table, operation, core, work, *args) if core._is_observed else work(core, *args))
    if isinstance(txn, (AsyncTransaction, AsyncSnapshot)):
        return recorded(table, operation, txn, work, *args) if txn._is_observed else work(txn, *args)
    raise no_transaction(txn)


def writing(table: TableSchema, operation: str, txn: Any, work: Work[T], *args: Any) -> Any:
    """Like `reading`, for `work` that writes. Raises WrongType for a snapshot."""
    if isinstance(txn, (Snapshot, AsyncSnapshot)):
        raise WrongType("a snapshot is read-only: write in a transaction (with db.begin() as txn)")
    return reading(table, operation, txn, work, *args)


def recorded(table: TableSchema, operation: str, txn: Any, work: Work[T], *args: Any) -> Coroutine[Any, Any, T]:
    """Return `work(txn, *args)`, with a record of its own if the asynchronous transaction or snapshot is observed."""
    if not txn._is_observed:
        return work(txn, *args)
    telemetry: Telemetry = txn._backend.shared[Telemetry]
    facts = {"table": table.name, "start_ts": txn._facts()["start_ts"]}
    return telemetry.call(METHOD_PREFIX + operation, facts, work, txn, *args)


def on_whole_table(table: TableSchema, operation: str, db: Any, work: Work[T], *args: Any, **options: Any) -> Any:
    """Like `in_client`, as an operation of a table."""
    return in_client(db, lambda core: recorded_in_client(table, operation, core, counted(work, core, *args, **options)))


def recorded_in_client(
    table: TableSchema, operation: str, db: AsyncTransactionClient, work: Coroutine[Any, Any, T]
) -> Coroutine[Any, Any, T]:
    """Return `work`, with a record of its own if the client is observed."""
    telemetry = db._connection.telemetry
    return work if telemetry is None else telemetry.run(METHOD_PREFIX + operation, work, {"table": table.name})
