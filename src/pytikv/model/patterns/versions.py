# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Compare-and-set by a version field, for changes that span several requests, like an HTTP ETag or a web form.

The row is read in one transaction and written back in another, and somebody else may change it in between. A field of
the record counts its versions. `put_version` writes the record only if the stored row still has the same version, and
increments it.

If several writers read the same version, exactly one of them succeeds and the others get StaleRow. This works in
optimistic and pessimistic transactions.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, TypeVar, overload

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.dispatch import AsyncWritable, Writable, writing
from pytikv.model.errors import RowError, shown
from pytikv.model.table import Table

__all__ = ["StaleRow", "put_version"]

R = TypeVar("R")


class StaleRow(RowError):
    """The row was changed or deleted since it was read. `stored` is its current version, or None if it is gone."""

    def __init__(self, message: str = "", *, table: str = "", field: str = "", stored: Any = None) -> None:
        super().__init__(message, table=table, field=field)
        self.stored = stored


@overload  # generated
def put_version(txn: Writable, table: Table[R], record: R, *, field: str = "version") -> R: ...
@overload
def put_version(
    txn: AsyncWritable, table: Table[R], record: R, *, field: str = "version"
) -> Coroutine[Any, Any, R]: ...
def put_version(txn: Any, table: Table[R], record: R, *, field: str = "version") -> Any:
    """Write `record` if the stored row still has its version. Return the record with the next version.

    `field` names an int field that counts versions. A new record has version 0. Raises StaleRow if the row was changed
    or deleted since it was read, and the errors of `Table.put`.
    """
    return writing(table.schema, "put", txn, _put_version, table, record, field)


async def _put_version(txn: AsyncTransaction, table: Table[R], record: R, field: str) -> R:
    rows = table.rows
    records = rows.records
    records.check(record)
    version = records.get(record, field)
    if isinstance(version, bool) or not isinstance(version, int):
        raise records.error(f"must be an int, since it counts versions, not {shown(version)}", field)
    row_key = rows.layout.row_key(rows.encoded_of(record))
    value = await txn.get_for_update(row_key) if txn.is_pessimistic else await txn.get(row_key)
    encoded = rows.encoded_of(record)
    (found,) = await rows.fields_of(txn, lambda _: encoded, [[] if value is None else [value]], (field,), has_main=True)
    stored = None if found is None else found[field]
    if (stored or 0) != version:
        what = "was deleted" if stored is None else f"has version {shown(stored)} now"
        raise StaleRow(
            f"the row of table {table.name!r} {what}, but the record has version {version}: read the row again",
            table=table.name,
            field=field,
            stored=stored,
        )
    if value is not None:  # the versions match, so the record was made from this row
        rows.other_versions.note(txn, row_key, value)
    written = records.replace(record, {field: version + 1})
    await rows.put(txn, [written])
    return written
