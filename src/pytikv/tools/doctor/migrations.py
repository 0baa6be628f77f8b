"""Collect evidence about the unfinished migrations of a table, from its record and without the files."""

from __future__ import annotations

from collections.abc import Iterator

from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.migrations.runner.records import FolderRecord, Position, TableRecord, decode, file_of, folder_key
from pytikv.model.storage.place import Place
from pytikv.observe.redaction import quoting
from pytikv.tools.doctor.evidence import Unready


async def unfinished_migrations(snapshot: AsyncSnapshot, place: Place) -> tuple[Unready, ...]:
    """Return what is left of each file. `state` is the command that does it. Raises SchemaError."""
    value = await snapshot.get(place.migrations_key)
    record = None if value is None else decode(value, TableRecord.from_json, place.name)
    # No migration runs on a copy under another name.
    if record is None or record.table != place.name:
        return ()
    value = await snapshot.get(folder_key(record.folder, place.prefix))
    folder = FolderRecord() if value is None else decode(value, FolderRecord.from_json, record.folder)
    applied = record.position.files[: record.position.applied]
    reasons = _reasons(record, folder.position)
    return tuple(Unready(file, "finish" if file in applied else "apply", reason) for file, reason in reasons)


def _reasons(record: TableRecord, folder: Position) -> Iterator[tuple[str, str]]:
    own = record.position
    for key, error in record.failed.items():
        yield file_of(key), quoting(f"a step has failed: {error}", "a step has failed: pytikv doctor shows why")
    if record.running is not None:
        yield file_of(record.running.key), "a step is running, or was interrupted"
    if record.adoption:
        yield record.adoption, "the adoption of the table is not complete, and its rows are not checked"
    for key, step in record.waiting.items():
        yield file_of(key), f"it has yet to {step}"
    if record.needs_purge:
        yield own.files[own.applied - 1], "rows still have the values of dropped fields"
    if own.applied < folder.applied:
        yield folder.files[own.applied], "the table was restored from before it"
    elif own.applied < len(own.files) and own.files[own.applied] in map(file_of, record.done):
        yield own.files[own.applied], "only some of its steps are applied"
