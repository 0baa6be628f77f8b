"""The migration records and schemas of a folder's tables at one moment, as an immutable value. No I/O."""

import dataclasses
from collections.abc import Mapping
from typing import Any

from pytikv.model.migrations.runner.records import FolderRecord, StoppedRun, TableRecord, file_of
from pytikv.model.migrations.runner.tasks import Folder, Task
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation


@dataclasses.dataclass(frozen=True)
class State:
    """The stored records and schemas. A change commits only if the database still has the state it was computed from.

    Attributes:
        records: The records of the tables that migrations own.
        schemas: Their schemas.
        restored: The timestamp of the last restore of any table, which may have brought back equal records.
        existing: The tables that processes could write when the state was read, with or without migrations.
        stopped_runs: What an unfinished `apply --stopped` has stored for the owned tables.
        incomplete: The owned tables whose catalog does not have exactly the schema's indexes and references ready.
        empty: The tables without rows that are open for a `Run` step while a new database is being created.
        reordered: The tables whose stored record lists other migrations, or another order; see `positions`.
        replaced: The recorded migrations that the folder's squashed migration replaces.
        is_past_folder: Whether the database began with a squashed migration that replaces more than this folder has.
    """

    folder: FolderRecord
    records: Mapping[TableLocation, TableRecord]
    schemas: Mapping[TableLocation, StoredSchema]
    restored: int = 0
    existing: frozenset[TableLocation] = frozenset()
    stopped_runs: Mapping[TableLocation, StoppedRun] = dataclasses.field(default_factory=dict)
    incomplete: frozenset[TableLocation] = dataclasses.field(default=frozenset(), compare=False)
    empty: frozenset[TableLocation] = dataclasses.field(default=frozenset(), compare=False)
    reordered: frozenset[TableLocation] = dataclasses.field(default=frozenset(), compare=False)
    replaced: tuple[str, ...] = dataclasses.field(default=(), compare=False)
    is_past_folder: bool = dataclasses.field(default=False, compare=False)

    def is_applied(self, folder: Folder, file: int) -> bool:
        """Return True if the migration `file` is applied. After a merge, that does not imply that earlier ones are."""
        return file < self.folder.position.applied or folder.names[file] in self.folder.merged

    def is_finished(self, folder: Folder, file: int) -> bool:
        """Return True if the migration `file` is finished. After a merge, earlier ones may still be unfinished."""
        return file < self.folder.position.finished or self.folder.merged.get(folder.names[file], False)

    def history_of(self, place: TableLocation) -> TableRecord | None:
        """Return the record of a table, also if a step has dropped the table."""
        return self.records.get(place) or self.folder.dropped.get(place.name)

    def passed_by(self, task: Task) -> list[TableLocation]:
        """Return the tables of `task` for which it is done or skipped."""
        return [place for place in task.places if (record := self.history_of(place)) and record.has_passed(task.key)]

    def is_pending(self, task: Task) -> bool:
        """Return True if `task` is neither done nor skipped in at least one of its tables."""
        # Each plan asks this for all steps.
        for place in task.places:
            record = self.history_of(place)
            if record is None or not record.has_passed(task.key):
                return True
        return False

    def finished_uses(self, task: Task, place: TableLocation) -> set[str]:
        """Return the keys of the table's completed steps that ran the function of `task`, even with older code."""
        done = self.records[place].done if place in self.records else {}
        return {key for key, text in done.items() if task.is_recorded_as(key, text)}

    def has_run(self, task: Task, place: TableLocation) -> bool:
        """Return True if `task` is done on the table `place`, or was skipped because it ran before an edit."""
        return bool(self.finished_uses(task, place)) and self.records[place].has_passed(task.key)

    def is_running(self, task: Task) -> bool:
        """Return True if `task` has begun and not ended. Its process may have died since."""
        records = [self.records.get(place) for place in task.places]
        return any(record and record.running and record.running.key == task.key for record in records)

    def error_of(self, task: Task) -> str:
        """Return the recorded error of `task`, or an empty string."""
        record = self.records.get(task.place)
        return record.failed.get(task.key, "") if record else ""

    def is_unowned(self, place: TableLocation) -> bool:
        """Return True if the table at `place` exists, but no migration has created or adopted it."""
        return place in self.existing and place not in self.records

    def files_with_effect(self) -> set[str]:
        """Return the names of the migrations that have a finished step, or a backfill that may have changed rows."""
        records = (*self.records.values(), *self.folder.dropped.values())
        return {file_of(key) for record in records for key in (*record.done, *record.backfills)}

    def replace(self, **changes: Any) -> State:
        """Return a copy with the attributes in `changes` replaced."""
        return dataclasses.replace(self, **changes)

    def with_folder(self, **changes: Any) -> State:
        """Return a copy with `changes` applied to the folder's record."""
        return self.replace(folder=self.folder.replace(**changes))

    def with_record(self, place: TableLocation, **changes: Any) -> State:
        """Return a copy with `changes` applied to the record of the table at `place`."""
        return self.replace(records={**self.records, place: self.records[place].replace(**changes)})

    def with_schema(self, schema: StoredSchema) -> State:
        """Return a copy with `schema` for its table. A changed schema is marked as needing a wait for schema leases."""
        if self.schemas.get(schema.place) == schema:
            return self
        return self.replace(schemas={**self.schemas, schema.place: schema}).with_record(schema.place, needs_wait=True)
