"""Read, store and delete the description of a table.

It has a key of its own, because programs read the catalog row again and again. That row has only its digest, which
tells them when to read the description.
"""

from __future__ import annotations

from typing import Final

from pytikv.client.txn.access import Reader, run_alone
from pytikv.client.txn.backend import TxnBackend
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow, catalog_key
from pytikv.model.description.stored_form import Stored, decode, description_key, digest_of, encode
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError

__all__ = ["delete_description", "read_description", "read_stored", "save_description", "write_description"]

_MAX_EARLIER: Final = 64


async def read_stored(reader: Reader, name: str, prefix: bytes, keys: str) -> Stored | None:
    """Like `read_description`, with the digests of the earlier ones."""
    value = await reader.get(description_key(name, prefix, keys))
    return None if value is None else decode(value, name, prefix, keys)


async def read_description(reader: Reader, name: str, prefix: bytes = b"", keys: str = "tuple") -> Description | None:
    """Return the stored description of a table, or None. Raises SchemaError if it cannot be decoded."""
    stored = await read_stored(reader, name, prefix, keys)
    return None if stored is None else stored.description


async def write_description(txn: AsyncTransaction, description: Description) -> bool:
    """Store a description, and its digest if the table has a catalog row. Return whether anything changed."""
    place, digest = (description.name, description.prefix, description.keys), digest_of(description)
    try:
        stored = await read_stored(txn, *place)
    except SchemaError:
        stored = None
    writes: dict[bytes, bytes] = {}
    if stored is None:
        writes[description_key(*place)] = encode(description)
    elif (replaced := digest_of(stored.description)) != digest:
        earlier = [one for one in (*stored.earlier, replaced) if one != digest]
        writes[description_key(*place)] = encode(description, earlier[-_MAX_EARLIER:])
    value = await txn.get(catalog_key(*place))
    if value is not None and (row := CatalogRow.decode(value)).description != digest:
        row.description = digest
        writes[catalog_key(*place)] = row.encode()
    if writes:
        await txn.batch_put(writes)
    return bool(writes)


async def save_description(backend: TxnBackend, description: Description) -> bool:
    """Like `write_description`, in a transaction of its own. Other programs notice the change within a lease."""
    try:
        return await run_alone(backend, lambda txn: write_description(txn, description))
    finally:
        Leases.of(backend, catalog_key(description.name, description.prefix, description.keys)).revoke()


async def delete_description(txn: AsyncTransaction, name: str, prefix: bytes = b"", keys: str = "tuple") -> None:
    """Delete the description of a table whose catalog row is deleted in the same transaction."""
    await txn.delete(description_key(name, prefix, keys))
