"""Text keys of entries do not name their table, so the indexes of two tables can have the same keys.

A table cannot add or build such an index. Tables that share one already stay in use, since their rows are right.
"""

from __future__ import annotations

from collections.abc import Collection

from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.row import CatalogRow, is_catalog
from pytikv.model.errors import SchemaError
from pytikv.model.storage.place import Place
from pytikv.model.storage.table_schema import TableSchema
from pytikv.model.storage.text_layout import overlap
from pytikv.model.storage.tuples import prefix_range


async def sharers(reader: Reader, schema: TableSchema, indexes: Collection[str]) -> dict[str, str]:
    """Return those `indexes` whose keys overlap with an index of another stored table, each with that table's name."""
    found: dict[str, str] = {}
    if not schema.is_text or not indexes:
        return found
    head = Place("", schema.prefix, is_text=True).catalog_key
    async for key, value in reader.scan(*prefix_range(head)):
        table = key.removeprefix(head).decode(errors="replace")
        if table != schema.name and is_catalog(value):
            for taken in CatalogRow.decode(value).indexes:
                found |= {index: table for index in indexes if overlap(index, taken)}
    return found


async def claim(txn: AsyncTransaction, schema: TableSchema, indexes: Collection[str]) -> None:
    """Raise SchemaError if another table has the keys of one of these indexes. Text keys have no version marks."""
    if not schema.is_text or not indexes:
        return
    # Two tables that claim at once write different rows, so only this lock makes them conflict.
    await txn.lock_keys([Place("", schema.prefix, is_text=True).catalog_key])
    for index, table in (await sharers(txn, schema, indexes)).items():
        raise SchemaError(
            f"the text keys of index {index!r} of table {schema.name!r} overlap with those of an index of table "
            f"{table!r}: rename it with Index(..., name='{schema.name}_{index}'), or give the table a prefix"
        )
