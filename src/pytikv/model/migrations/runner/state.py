"""What a store has of a folder's tables at one moment, as an immutable value. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from pytikv.model.migrations.runner.records import FolderRecord, StoppedRun, TableRecord, file_of
from pytikv.model.migrations.runner.tasks import Folder, Task
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation


@dataclasses.dataclass(frozen=True)
class State:
    """The records and schemas. A change commits only if the store still has the state that it was computed from.

    Attributes:
        records: The records of the tables that migrations own.
        schemas: Their schemas.
        restored: The timestamp of the last restore of any table. It may have brought back equal records.
        existing: The tables that programs could write when the state was read, with or without migrations.
        stopped_runs: What an unfinished `apply --stopped` has stored for the owned tables.
        incomplete: The owned tables whose catalog does not have exactly the schema's indexes and references ready.
        empty: The tables without rows that a `Run` has opened, while the store `is_being_created`.
        reordered: The tables whose stored record has other files, or another order of them; see `positions`.
        replaced: The stored files for which the folder has its first one.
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
        """Tell whether the store has applied a file. After a merge, it may lack earlier ones."""
        return file < self.folder.position.applied or folder.names[file] in self.folder.merged

    def is_finished(self, folder: Folder, file: int) -> bool:
        """Like `is_applied`, for `finish`."""
        return file < self.folder.position.finished or self.folder.merged.get(folder.names[file], False)

    def history_of(self, place: TableLocation) -> TableRecord | None:
        """Return the record of a table, also if a step has dropped the table."""
        return self.records.get(place) or self.folder.dropped.get(place.name)

    def passed_by(self, task: Task) -> list[TableLocation]:
        """Return the tables of a step for which it is done or skipped."""
        return [place for place in task.places if (record := self.history_of(place)) and record.has_passed(task.key)]

    def is_pending(self, task: Task) -> bool:
        """Tell whether one of its tables still needs a step."""
        # Each plan asks this for all steps.
        for place in task.places:
            record = self.history_of(place)
            if record is None or not record.has_passed(task.key):
                return True
        return False

    def finished_uses(self, task: Task, place: TableLocation) -> set[str]:
        """Return the keys with which the function of a step has run on a table, also before it was corrected."""
        done = self.records[place].done if place in self.records else {}
        return {key for key, text in done.items() if task.is_recorded_as(key, text)}

    def has_run(self, task: Task, place: TableLocation) -> bool:
        """Tell whether a step is done on a table, or was skipped because an earlier form of its function is."""
        return bool(self.finished_uses(task, place)) and self.records[place].has_passed(task.key)

    def is_running(self, task: Task) -> bool:
        """Tell whether a task has begun. Its program may have died since."""
        records = [self.records.get(place) for place in task.places]
        return any(record and record.running and record.running.key == task.key for record in records)

    def error_of(self, task: Task) -> str:
        """Return why a task has failed, or an empty text."""
        record = self.records.get(task.place)
        return record.failed.get(task.key, "") if record else ""

    def is_unowned(self, place: TableLocation) -> bool:
        """Tell whether the store has a table that no migration has created or adopted."""
        return place in self.existing and place not in self.records

    def files_with_effect(self) -> set[str]:
        """Return the files of which a step has changed a table for good."""
        records = (*self.records.values(), *self.folder.dropped.values())
        return {file_of(key) for record in records for key in (*record.done, *record.backfills)}

    def replace(self, **changes: Any) -> State:
        """Return a state with other attributes."""
        return dataclasses.replace(self, **changes)

    def with_folder(self, **changes: Any) -> State:
        """Return a state in which the folder's record has other attributes."""
        return self.replace(folder=self.folder.replace(**changes))

    def with_record(self, place: TableLocation, **changes: Any) -> State:
        """Return a state in which a table's record has other attributes."""
        return self.replace(records={**self.records, place: self.records[place].replace(**changes)})

    def with_schema(self, schema: StoredSchema) -> State:
        """Return a state in which a table has this schema."""
        if self.schemas.get(schema.place) == schema:
            return self
        return self.replace(schemas={**self.schemas, schema.place: schema}).with_record(schema.place, needs_wait=True)
