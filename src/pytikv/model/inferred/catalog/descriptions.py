"""Store the description of a table.

It has a key of its own, because programs read the catalog row again and again. That row has only its digest, which
tells them when to read the description.

The description and its digest in the catalog are written in one transaction. `apply` always stores the description of
the declaration that you give it. An ordinary program stores its own description, before its first write, only in these
cases:

* The table has no description. But if the table's first rows were all stored with a different codec than the program
  declares, the program must not write at all.
* The table has no rows, and the stored description has a different key, number of shards or codec than the program, or
  has types that the program would misread.
* The stored rows prove that the program is right and the stored description is wrong. The rows can prove this in three
  ways:
* The codecs differ, and most of the table's first rows have the program's codec.
* The program declares a JSON field as text and the description declares it as bytes, or the other way round, and no row
  has a value in that field yet.
* The description declares a JSON field as bytes, the program declares it as text, and a stored value is not valid
  base64.

In all other cases, a writer whose declaration differs leaves the description unchanged, and records its differences in
the catalog's `memory` and `facts`.

Two earlier versions of pytikv behave differently:

* pytikv 0.1.0 neither reads nor writes a description. When it changes the catalog, it drops the catalog's member
  `description`. The next writer with a later pytikv adds that member again.
* The last development version before 0.2.0 replaces the stored description in two more cases: if the writer's
  declaration only adds something, such as a field with a default, or if the declaration has an upgrade for the stored
  rows. Such a writer never brings back a description whose digest is listed in the stored description's `earlier`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import run_alone
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionAborted
from pytikv.model.catalog.followed import refuse_followed
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.stored_description import read_stored
from pytikv.model.catalog.transitions import Transitions, is_empty
from pytikv.model.description.matching import Matching
from pytikv.model.description.stored_form import Stored, digest_of, encode, with_releases
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.description.facts import UNREVIEWED, Facts
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.releases import WRITES
from pytikv.model.storage.place import Place
from pytikv.model.storage.tuples import prefix_range
from pytikv.model.storage.walk import until_determined

T = TypeVar("T")

_MAX_EARLIER: Final = 64


async def run_repeatable(backend: TxnBackend, work: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    """Like `run_alone`, also after a commit with an unknown outcome."""
    return await until_determined(lambda: run_alone(backend, work))


async def write_description(txn: AsyncTransaction, description: Description, stored: Stored | None) -> None:
    """Let a description replace the `stored` one. The catalog row remembers what that would forget."""
    place, digest = description.place, digest_of(description)
    if stored is None:
        await txn.put(place.description_key, encode(description))
    elif not stored.is_of(description):
        earlier = [one for one in (*stored.earlier, stored.digest) if one != digest]
        # The facts take over the classes that pytikv 0.3.0 has noted here.
        releases = {name: one for name, one in stored.releases.items() if name not in ("newest", "reader")}
        await txn.put(place.description_key, with_releases(encode(description, earlier[-_MAX_EARLIER:]), releases))
    has_no_rows = stored is None and await is_empty(txn, [prefix_range(place.rows_head)])

    def edit(row: CatalogRow) -> None:
        row.description = digest
        Memory.of(row).after_storing(None if stored is None else stored.description, description).store_in(row)
        if stored is not None:
            Facts.of(row).with_earlier(stored).after_storing(stored.description, description).store_in(row)
        else:
            Facts(lacking=frozenset() if has_no_rows else None).store_in(row)

    await edit_row(txn, place, edit)


def note_writer(row: CatalogRow, stored: Description, writer: Description, *, is_admitted: bool) -> None:
    """Record in a catalog row that a program writes the table without replacing its stored description.

    A writer that is not admitted is recorded as unreviewed, so that its changes excuse no later release.
    """
    Memory.of(row).after_write(stored, writer, is_admitted=is_admitted).store_in(row)
    Facts.of(row).after_use(stored, writer, WRITES if is_admitted else UNREVIEWED).store_in(row)


async def note_repair(backend: TxnBackend, description: Description, indexes: frozenset[str]) -> None:
    """Mark indexes as repaired, unless another description has replaced `description` in the meantime."""
    key = description.place.catalog_key

    async def note(txn: AsyncTransaction) -> None:
        row = CatalogRow.decode(await txn.get(key))
        if row.description == digest_of(description):
            Memory.of(row)._replace(unrepaired=Memory.of(row).unrepaired - indexes).store_in(row)
            await txn.put(key, row.encode())

    await run_repeatable(backend, note)


async def edit_row(txn: AsyncTransaction, place: Place, edit: Callable[[CatalogRow], None]) -> None:
    """Let a function change the catalog row of a table, if there is one. Write it only if it has changed."""
    value = await txn.get(place.catalog_key)
    if value is None:
        return
    row = CatalogRow.decode(value)
    edit(row)
    if row != CatalogRow.decode(value):
        await txn.put(place.catalog_key, row.encode())


async def save_description(backend: TxnBackend, description: Description) -> bool:
    """Store a description, whatever the table had. Return whether it had another one or none.

    Other programs notice the change within a lease. If the new description retires fields that they use, this call
    waits for that long. Their writers must first record those fields again, or `migrate` would remove them.
    """
    place = description.place
    leases = Leases.of(backend, place.catalog_key)

    async def save(txn: AsyncTransaction) -> tuple[bool, bool]:
        try:
            stored = await read_stored(txn, place)
        except SchemaError:
            stored = None
        if is_new := stored is None or not stored.is_of(description):
            await refuse_followed(txn, description.name, place.catalog_key)
        retires = False
        if stored is not None and stored.releases:
            has_others = bool(Memory.of(CatalogRow.decode(await txn.get(place.catalog_key))).undescribed)
            retires = has_others or any(one.removed for one in Matching(stored.description, description).records)
        await write_description(txn, description, stored)
        return is_new, retires

    try:
        is_new, retires = await run_repeatable(backend, save)
    finally:
        leases.revoke()
    if retires:
        await leases.outwait(backend)
    return is_new


# --- unmanaged --------------------------------------------------------------------------------------------------------
# Keep the inference away from a table that a migration has just created or adopted.
#
# For up to a lease, a program may still take such a table for one without migrations.


class BecameManaged(Exception):
    """Ends a change of the catalog row. Unlike TransactionAborted, it does not make that change start again."""


def aborted(table: str) -> TransactionAborted:
    """Return the error for the write that needed the change. Its next attempt follows the schema."""
    return TransactionAborted(
        f"table {table!r} got a schema while the transaction ran, so nothing was written: retry it"
    )


class UnmanagedTransitions(Transitions):
    """Raises BecameManaged instead of changing the row of a managed table."""

    async def change(self, edit: Callable[[AsyncTransaction, CatalogRow], Awaitable[T]]) -> T:
        """Like `Transitions.change`."""

        async def unless_managed(txn: AsyncTransaction, row: CatalogRow) -> T:
            if row.schema:
                self._leases.revoke()
                raise BecameManaged
            return await edit(txn, row)

        return await super().change(unless_managed)
