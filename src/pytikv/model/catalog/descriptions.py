"""Read, store and delete the description of a table.

It has a key of its own, because programs read the catalog row again and again. That row has only its digest, which
tells them when to read the description.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, run_alone
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.followed import refuse_followed
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.memory import Memory
from pytikv.model.description.stored_form import Stored, decode, digest_of, encode, with_releases
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.storage.place import Place
from pytikv.model.storage.walk import until_determined

T = TypeVar("T")

_MAX_EARLIER: Final = 64


async def run_repeatable(backend: TxnBackend, work: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    """Like `run_alone`, also after a commit with an unknown outcome."""
    return await until_determined(lambda: run_alone(backend, work))


async def read_stored(reader: Reader, place: Place) -> Stored | None:
    """Return the stored description of a table, or None. Raises SchemaError if it cannot be decoded."""
    value = await reader.get(place.description_key)
    return None if value is None else decode(value, place)


async def write_description(txn: AsyncTransaction, description: Description, stored: Stored | None) -> None:
    """Let a description replace the `stored` one. The catalog row remembers what that would forget."""
    place, digest = description.place, digest_of(description)
    if stored is None:
        await txn.put(place.description_key, encode(description))
    elif not stored.is_of(description):
        earlier = [one for one in (*stored.earlier, stored.digest) if one != digest]
        # Strict clients compare with the new description from now on, and still know their releases.
        releases = {name: one for name, one in stored.releases.items() if name not in ("newest", "reader")}
        await txn.put(place.description_key, with_releases(encode(description, earlier[-_MAX_EARLIER:]), releases))
    old = None if stored is None else stored.description
    await _note(txn, place.catalog_key, digest, lambda memory: memory.after_storing(old, description))


async def note_writer(txn: AsyncTransaction, writer: Description, stored: Stored) -> None:
    """Let the catalog row remember a program that writes the table, and leaves the description as it is."""
    key = writer.place.catalog_key
    # The digest may be missing, because the first releases drop it when they write the catalog row.
    await _note(txn, key, stored.digest, lambda memory: memory.after_write(stored.description, writer))


async def note_repair(backend: TxnBackend, description: Description, indexes: frozenset[str]) -> None:
    """Mark indexes as repaired, unless another description has replaced `description` in the meantime."""
    key = description.place.catalog_key

    async def note(txn: AsyncTransaction) -> None:
        row = CatalogRow.decode(await txn.get(key))
        if row.description == digest_of(description):
            row.memory = row.memory._replace(unrepaired=row.memory.unrepaired - indexes)
            await txn.put(key, row.encode())

    await run_repeatable(backend, note)


async def _note(txn: AsyncTransaction, key: bytes, digest: str, remember: Callable[[Memory], Memory]) -> None:
    """Put the digest of the stored description and a new memory into the catalog row at `key`, if there is one."""
    value = await txn.get(key)
    if value is None:
        return
    row = CatalogRow.decode(value)
    memory = remember(row.memory)
    if (row.description, row.memory) != (digest, memory):
        row.description, row.memory = digest, memory
        await txn.put(key, row.encode())


async def save_description(backend: TxnBackend, description: Description) -> bool:
    """Store a description, whatever the table had. Return whether it had another one or none.

    Other programs notice the change within a lease.
    """
    place = description.place

    async def save(txn: AsyncTransaction) -> bool:
        try:
            stored = await read_stored(txn, place)
        except SchemaError:
            stored = None
        if is_new := stored is None or not stored.is_of(description):
            await refuse_followed(txn, description.name, place.catalog_key)
        await write_description(txn, description, stored)
        return is_new

    try:
        return await run_repeatable(backend, save)
    finally:
        Leases.of(backend, place.catalog_key).revoke()
