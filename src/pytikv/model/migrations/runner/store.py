"""Read the `State` from the database, and commit a new one."""

import functools
from collections.abc import Mapping
from typing import Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of, write_all
from pytikv.client.txn.reads.restores import restore_state
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.codec.tuples import prefix_range
from pytikv.model.errors import SchemaError
from pytikv.model.migrations.files import unsquashed
from pytikv.model.migrations.runner import positions, records
from pytikv.model.migrations.runner.catalog_rows import CatalogEdit, is_complete
from pytikv.model.migrations.runner.effects import is_being_created
from pytikv.model.migrations.runner.records import FolderRecord, Position, StoppedRun, TableRecord
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.schema.catalog.closed_tables import CREATING, TOMBSTONE
from pytikv.model.schema.catalog.followed import refuse_followed
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.definition import stored_form
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.walk import repeatable

# The state is read for each step, and most schemas stay as they are.
_decode_schema: Final = functools.lru_cache(256)(stored_form.decode)


class StateChanged(Exception):
    """Another runner or a restore has changed the state since it was read, so the runner must plan again."""


async def read_state(reader: Reader, folder: Folder) -> State:
    """Return the state of a folder's tables. Raises SchemaError, RestoreUnfinished."""
    # This check comes first, because the records of half-restored tables could look damaged.
    unfinished, restored = await restore_state(reader, [prefix_range(place.head) for place in folder.places])
    if unfinished:
        raise RestoreUnfinished(f"the tables of these migrations are incomplete, because of {unfinished}: finish that")

    # Read the metadata of all tables in one batch.
    keys = [key for place in folder.places for key in (place.catalog_key, place.schema_key, place.migrations_key)]
    keys += [place.stopped_run_key for place in folder.places]
    values = await reader.batch_get([folder.record_key, *keys])

    # `found` has the tables that migrations own. `existing` has the tables in use, whether they are owned or not.
    rows = {at: CatalogRow.decode(values[at.catalog_key]) for at in folder.places if at.catalog_key in values}
    found = {place: record for place, row in rows.items() if (record := _table_record(place, row, values))}
    schemas = {place: _decode_schema(values[place.schema_key], place) for place in found}
    existing = [place for place in folder.places if await _exists(reader, place, rows.get(place))]
    incomplete = [place for place in found if not is_complete(schemas[place], found[place], rows)]
    runs = {
        place: records.decode(values[place.stopped_run_key], StoppedRun.from_json, place.name)
        for place in found
        if place.stopped_run_key in values
    }

    # The folder's own record may be missing, as in a new database. It is then derived from the tables' records.
    stored = None
    if folder.record_key in values:
        stored = records.decode(values[folder.record_key], FolderRecord.from_json, folder.name)
    state = _state_of_records(folder, stored, found, has_tables=bool(existing or found))

    # While a new database is being created, most steps need no work on an empty table. At other times, a table may get
    # rows at any moment, so no scan is spent on this.
    empty = []
    if is_being_created(folder, state):
        opened = found.keys() & existing
        empty = [place for place in opened if await is_empty(reader, [prefix_range(place.rows_head)])]
    state = state.replace(
        schemas=schemas,
        restored=restored,
        existing=frozenset(existing),
        stopped_runs=runs,
        incomplete=frozenset(incomplete),
        empty=frozenset(empty),
    )

    # A squash or a merge may have changed the folder since the database recorded its migrations.
    positions.refuse_behind_squash(folder, state)
    return positions.in_folder_order(folder, state)


async def folder_and_state(db: AsyncTransactionClient, folder: Folder) -> tuple[Folder, State]:
    """Read the state of `folder` from the database, and return (folder to run, state).

    If the database has not finished the migrations that a squash replaces, the returned folder has those instead.
    """
    while True:
        try:
            return folder, await read_state(await db.snapshot(), folder)
        except positions.BehindSquash:
            files = unsquashed([*folder.migrations, *folder.later])
            if files is None:
                raise
            count = len(files) - len(folder.later)
            folder = Folder(files[:count], files[count:])


def _state_of_records(
    folder: Folder, stored: FolderRecord | None, found: Mapping[TableLocation, TableRecord], *, has_tables: bool
) -> State:
    is_past_folder = stored is not None and positions.is_past_folder(folder, stored)
    stored, expanded = positions.without_squash(folder, stored, found)
    rewritten = frozenset(place for place, record in found.items() if record is not expanded[place])
    found = expanded
    tables = {place: positions.squashed_table(folder, record) for place, record in found.items()}
    squashed = stored and positions.squashed_folder(folder, stored)
    own = _folder_record(folder, squashed, tables, has_tables=has_tables)
    reached = [record.position for record in found.values()]
    if stored is not None and own is squashed:
        reached.insert(0, stored.position)
    replaced = next(filter(None, (positions.replaced_in(folder, position) for position in reached)), ())
    return State(own, tables, {}, reordered=rewritten, replaced=replaced, is_past_folder=is_past_folder)


async def _exists(reader: Reader, place: TableLocation, row: CatalogRow | None) -> bool:
    """Return True if the table is in use. A catalog row alone does not count: a related table's write may leave one."""
    if row is not None and (row.schema or row.description):
        return row.closed != CREATING
    # The first releases stored no descriptions, and a restore that was given up may leave only entries.
    return not await is_empty(reader, place.data_ranges)


def _table_record(place: TableLocation, row: CatalogRow, values: Mapping[bytes, bytes]) -> TableRecord | None:
    value = values.get(place.migrations_key)
    record = None if value is None else records.decode(value, TableRecord.from_json, place.name)
    if row.is_automatic:
        return None
    # pytikv 0.1.0 drops the digest when it writes the catalog row. The adoption then begins again.
    if not row.schema and (record is None or record.adoption):
        return None
    if not row.schema or record is None or place.schema_key not in values:
        raise SchemaError(
            f"table {place.name!r} has lost its schema or the record of its migrations: restore the whole "
            "table with this version of pytikv"
        )
    return record


def _folder_record(
    folder: Folder, own: FolderRecord | None, found: Mapping[TableLocation, TableRecord], *, has_tables: bool
) -> FolderRecord:
    if own is not None:
        # A database is new again when all its tables were dropped by hand, and not by steps.
        expected = (own.created.keys() - own.dropped.keys()) & {place.name for place in folder.places}
        if (has_tables or not expected) and not _is_outdated(folder, own, found):
            return own
    if not has_tables:
        return FolderRecord(initial=len(folder.names))
    return _record_of_tables(folder, found)


def _is_outdated(folder: Folder, own: FolderRecord, found: Mapping[TableLocation, TableRecord]) -> bool:
    """Return True if the folder's record, `own`, must be rebuilt from the tables' records, `found`.

    That is so if its position lists a migration that neither the folder nor any table has at the same index.
    """
    others = [stored for stored, name in zip(own.position.files, folder.names, strict=False) if stored != name]
    if not others or not found:
        return False
    at = own.position.files.index(others[0])
    return all(record.position.files[at : at + 1] != (others[0],) for record in found.values())


def _record_of_tables(folder: Folder, found: Mapping[TableLocation, TableRecord]) -> FolderRecord:
    """Rebuild the folder's record from the tables' records, `found`. A restore of tables does not include it."""
    positions = [record.position for record in found.values()]
    position = max(positions, key=lambda one: (one.applied, one.finished), default=Position())
    steps = [task.step for task in reversed(folder.tasks) if task.file < position.applied]
    created = {step.table: step.migration for step in steps if isinstance(step, CreateTable)}
    return FolderRecord(position, created=created, dropped=_dropped_tables(folder, position.finished, found))


def _dropped_tables(
    folder: Folder, finished: int, found: Mapping[TableLocation, TableRecord]
) -> dict[str, TableRecord]:
    """Rebuild the records of the tables that the first `finished` migrations drop, so that none is created again."""
    dropped: dict[str, TableRecord] = {}
    for at, task in enumerate(folder.tasks):
        if isinstance(task.step, DropTable) and task.file < finished and task.place not in found:
            done = {one.key: str(one) for one in folder.tasks[: at + 1] if task.place in one.places}
            dropped[task.place.name] = TableRecord(folder.name, task.place.name, done=done)
    known = {*dropped, *(place.name for place in found)}
    names = [{place.name for place in task.places} for task in folder.tasks]
    # A table that was not restored needs all its steps again, and with a `Run` also the other tables of that step.
    return dropped if all(known.issuperset(one) for one in names if not one.isdisjoint(dropped)) else {}


async def commit(db: AsyncTransactionClient, folder: Folder, old: State, new: State) -> None:
    """Replace the state `old` by `new` in one transaction. Raises StateChanged if `old` is outdated."""
    try:
        await repeatable(db, write_state, folder, old, new)
    finally:
        for place in folder.places:
            Leases.of(backend_of(db), place.catalog_key).revoke()


async def write_state(txn: AsyncTransaction, folder: Folder, old: State, new: State) -> None:
    """Replace the state `old` by `new` within `txn`. Raises StateChanged if `old` is outdated.

    The rows of a table that `new` drops must already be deleted.
    """
    present = await read_state(txn, folder)
    if present.replace(existing=new.existing) == new:
        # The response to an earlier attempt was lost.
        return
    if present != old:
        raise StateChanged
    # Every change writes this key, so two of them conflict.
    await txn.put(folder.record_key, records.encode(positions.stored_folder(folder, new.folder, present.replaced)))
    catalogs = CatalogEdit(txn)
    for place, record in new.records.items():
        if record != old.records.get(place) or new.schemas[place] != old.schemas[place] or place in present.reordered:
            await refuse_followed(txn, place.name, place.catalog_key)
            await txn.put(
                place.migrations_key, records.encode(positions.stored_table(folder, record, present.replaced))
            )
            await catalogs.update(old, new, place)
    await catalogs.write()
    for place, run in new.stopped_runs.items():
        if run != old.stopped_runs.get(place):
            await txn.put(place.stopped_run_key, records.encode(run))
    for place in old.stopped_runs.keys() - new.stopped_runs.keys():
        await txn.delete(place.stopped_run_key)
    for place in set(folder.places) - new.records.keys():
        # A new database may create and drop a table in one transaction.
        has_new_drop = new.folder.dropped.get(place.name) != old.folder.dropped.get(place.name)
        if place in old.records or (has_new_drop and place not in old.existing):
            await write_all(txn, {place.catalog_key: TOMBSTONE})
            await txn.batch_delete(place.keys_of_migrations)
