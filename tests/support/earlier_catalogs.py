"""Turn a table into one that pytikv 0.1 could have written."""

from pytikv.client.handover import put_all
from pytikv.model.schema.catalog.row import CatalogRow


def remove_schema(db, table):
    """Leave a table with its rows, entries and catalog row, but with neither a schema nor a description."""
    place = table.schema.place
    with db.begin() as txn:
        row = CatalogRow.decode(txn.get(place.catalog_key))
        row.schema, row.is_automatic = "", False
        put_all(txn, {place.catalog_key: row.encode()})
        txn.delete(place.schema_key)
