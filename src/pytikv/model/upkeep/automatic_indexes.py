"""Build and drop the indexes of a table that no migration owns. Both can be repeated after an interruption."""

from typing import Any

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.model.binding.binding import rows_of
from pytikv.model.errors import SchemaError
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.stored_schema import read_schema, write_schema
from pytikv.model.schema.catalog.transitions import SchemaChanged, Transitions, refuse_owned
from pytikv.model.schema.definition.evolution import check_schema
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.walk import OnProgress, Pace, Progress
from pytikv.model.upkeep.builds import Build
from pytikv.model.upkeep.maintenance import Maintenance
from pytikv.observe.redaction import free_of_values


async def build_index(
    db: AsyncTransactionClient, declared: Rows[Any], name: str, pace: Pace, on_progress: OnProgress | None
) -> Progress:
    """Add a declared index to the stored schema, and build it."""
    bound: Any = await declared.bindings.for_writing(db.snapshot(), builds=name)
    # The schema may have an equal index under another name.
    stored_name = bound.catalog.declaration.stored_index(name)
    built = await Build(db, rows_of(bound.stored_schema), pace, on_progress, stored_name).run()
    return built or Progress(0, 0, None)


async def drop_index(
    db: AsyncTransactionClient, declared: Rows[Any], name: str, pace: Pace, on_progress: OnProgress | None
) -> Progress:
    """Delete the entries of an index that the class does not declare, and remove it from the stored schema."""
    place, snapshot = declared.schema.place, await db.snapshot()
    await refuse_owned(snapshot, place, "drop_index")
    if name in declared.schema.indexes:
        raise InvalidArgument(
            f"table {place.name!r} still declares index {name!r}: remove it from the declaration in every application, "
            "then drop it"
        )
    has_schema = bool(CatalogRow.decode(await snapshot.get(place.catalog_key)).schema)
    stored = await read_schema(snapshot, place) if has_schema else None
    if stored is None:
        # This stores no schema, because the index may be what prevents the table from getting one.
        return await Maintenance(db, declared, pace, on_progress).remove_index(name)

    try:
        return await _drop_stored(db, stored, name, pace, on_progress)
    except SchemaChanged:
        # A concurrent call may have finished. It has changed the schema only after deleting the entries.
        snapshot = await db.snapshot()
        row = CatalogRow.decode(await snapshot.get(place.catalog_key))
        latest = await read_schema(snapshot, place) if row.is_automatic else None
        if latest is None or name in latest.indexes:
            raise
        return Progress(0, 0, None)


async def _drop_stored(
    db: AsyncTransactionClient, stored: StoredSchema, name: str, pace: Pace, on_progress: OnProgress | None
) -> Progress:
    schema = stored.replace(indexes={other: index for other, index in stored.indexes.items() if other != name})
    try:
        check_schema(schema)
    except SchemaError as error:
        text = (
            f"index {name!r} was not dropped, because a constraint needs it ({error}): first build another index for "
            "that constraint, or remove it with a migration"
        )
        raise free_of_values(SchemaError(text)) from None
    rows = rows_of(stored)
    progress = await Maintenance(db, rows, pace, on_progress).remove_index(name)

    async def write(txn: AsyncTransaction, row: CatalogRow) -> None:
        if not row.is_automatic or name in row.live():
            raise SchemaChanged(f"another process has changed table {stored.name!r} meanwhile: drop the index again")
        await write_schema(txn, row, schema)

    await Transitions(rows.catalog.declaration, backend_of(db)).change(write)
    return progress
