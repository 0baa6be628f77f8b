"""Read the description of a table that pytikv 0.6 or earlier has written."""

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.stored_description import decode
from pytikv.model.storage.location import TableLocation


async def read_stored(reader: Reader, place: TableLocation) -> Description | None:
    """Return the stored description of a table, or None. Raises SchemaError if it cannot be decoded."""
    value = await reader.get(place.description_key)
    return None if value is None else decode(value, place)
