# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Compare-and-set by a version field, for changes that span several requests, like an HTTP ETag or a web form.

The row is read in one transaction and written back in another, and somebody else may change it in between. A field of
the record counts its versions. `put_version` writes the record only if the stored row still has the same version, and
increments it.

If several writers read the same version, exactly one of them succeeds and the others get StaleRow. This works in
optimistic and pessimistic transactions.

Only `put_version` counts, so it does not notice a plain `put` or `update`. Declare the table with `revision=` to let
every write count. `put_version` is then the same as `put`.
"""

from __future__ import annotations

import functools
from collections.abc import Coroutine
from typing import Any, TypeVar, overload

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.rows.expiry import time_of
from pytikv.model.rows.participants import read_to_write
from pytikv.model.rows.stamps import Revisions
from pytikv.model.storage.dispatch import AsyncWritable, Writable, writing
from pytikv.model.table import PUT, Table

R = TypeVar("R")


@overload  # generated
def put_version(txn: Writable, table: Table[R], record: R, *, field: str = "version") -> R: ...
@overload
def put_version(
    txn: AsyncWritable, table: Table[R], record: R, *, field: str = "version"
) -> Coroutine[Any, Any, R]: ...
def put_version(txn: Any, table: Table[R], record: R, *, field: str = "version") -> Any:
    """Write `record` if the stored row still has its version. Return the record with the next version.

    `field` names an int field that counts versions. A new record has version 0. Raises StaleRow if the row has
    another version or was deleted, and the errors of `Table.put`. Other writes change the version only if the table
    names the field as its `revision`.
    """
    return writing(table.schema, PUT, txn, _put_version, table, record, field)


async def _put_version(txn: AsyncTransaction, table: Table[R], record: R, field: str) -> R:
    rows = await table.rows.on(txn)
    writer = rows.writer
    if writer.revisions is not None and (field == writer.revisions.field or field not in rows.records.fields):
        return await writer.put_one(txn, record)
    rows.records.check_fields([field])
    versions = Revisions(field, rows.records)
    version = versions.of(record)
    row = rows.new_row(record)
    read = functools.partial(read_to_write, txn)
    found, stored = rows.stored.all_at(await read([row.row_key])), None
    is_expired = found and rows.schema.expires is not None and await rows.expired(read, found, await time_of(txn))
    if found and not is_expired:
        (old,) = await rows.stored.whole(read, found) if rows.stored.needs_groups(found[0], [field]) else found
        stored = int(rows.stored.field(old, field) or 0)
    versions.refuse_stale(row.key, version, stored)
    if found:  # the versions match, so the record was made from this row
        rows.other_versions.note(txn, row.row_key, found[0].values[0])
    return await writer.put_one(txn, rows.records.replace(record, {field: version + 1}))
