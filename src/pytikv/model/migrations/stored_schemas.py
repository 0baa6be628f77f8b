"""Read the automatic schemas from which `make --from-store` writes a first migration."""

from collections.abc import Iterable

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.stored_schema import read_schema
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation


async def automatic_schemas(reader: Reader, places: Iterable[TableLocation]) -> dict[TableLocation, StoredSchema]:
    """Return the automatic schema of each table at `places` that has one, and so has no migrations yet."""
    found = {}
    for place in dict.fromkeys(places):
        is_automatic = CatalogRow.decode(await reader.get(place.catalog_key)).is_automatic
        if is_automatic and (schema := await read_schema(reader, place)):
            found[place] = schema
    return found
