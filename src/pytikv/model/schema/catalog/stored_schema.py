"""Read and write the stored schema of a table.

The schema has its own key, because processes read the catalog row every few seconds. That row has only the schema's
digest, so the lease of the row also covers the schema.
"""

from typing import cast

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.leases import Leases, View
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.stored_form import decode, digest_of, encode
from pytikv.model.storage.location import TableLocation


async def read_schema(reader: Reader, place: TableLocation) -> StoredSchema | None:
    """Return the stored schema of a table, or None. Raises SchemaError if it cannot be decoded."""
    value = await reader.get(place.schema_key)
    return None if value is None else decode(value, place)


async def write_schema(txn: AsyncTransaction, row: CatalogRow, schema: StoredSchema) -> None:
    """Store `schema`, and set its digest in `row`. The caller must write the row, and then wait for a lease."""
    await write_all(txn, {schema.place.schema_key: encode(schema)})
    row.schema = digest_of(schema)
    row.is_protobuf = schema.codec == "protobuf"


async def schema_in(backend: TxnBackend, place: TableLocation, view: View) -> StoredSchema:
    """Return the stored schema whose digest is in `view`. Concurrent callers share one read."""
    leases, digest = Leases.of(backend, place.catalog_key), view.row.schema
    last_digest, last = leases.last_schema
    if last_digest == digest:
        return cast("StoredSchema", last)
    value = await leases.value_at(backend, view, place.schema_key)
    schema = None if value is None else decode(value, place)
    if schema is None or digest_of(schema) != digest:
        raise SchemaError(
            f"the stored schema of table {place.name!r} is missing, or does not match its catalog row: if the table is "
            "being restored or dropped, let that finish. Otherwise restore a backup"
        )
    leases.last_schema = (digest, schema)
    return schema
