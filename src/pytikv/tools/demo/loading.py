"""Load the demo's tables, and delete the rows of an earlier run."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

from pytikv import IncompleteWrite, TransactionClient
from pytikv.introspection.collector import fewer_collections
from pytikv.model import RowError, Table, bulk

R = TypeVar("R")
_ROWS_A_TRANSACTION: Final = 2048


def clear(db: TransactionClient, table: Table[Any], step: Callable[[int], None]) -> None:
    """Delete all rows of a table with their index entries. `step` is called with the number of rows so far."""
    table.truncate(db, batch=_ROWS_A_TRANSACTION, on_progress=lambda progress: step(progress.rows))


def load(
    db: TransactionClient, table: Table[R], records: Iterable[R], *, jobs: int, step: Callable[[int], None]
) -> int:
    """Write records in bulk, `jobs` transactions at once; return how many were written.

    `step` is called with the number of records so far. Raises the error of the store, or RowError if the table refuses
    a record, which means that the data is not as expected.
    """
    try:
        with fewer_collections():
            report = bulk.load(db, table, records, concurrency=jobs, on_progress=lambda report: step(report.rows))
    except IncompleteWrite as incomplete:
        # The cause says more, and decides the command's exit code.
        report = incomplete.result
    if report.error is not None:
        raise report.error
    for refused in report.errors:
        raise RowError(f"row {refused.line} of table {table.name!r} was refused: {refused.reason}", table=table.name)
    return report.rows
