"""The stored records of the progress of migrations, as values and as JSON. No I/O.

Each owned table has a record among its own keys, so a restore brings it back together with the rows. It changes in
one transaction with the table's schema. It is a JSON object whose `format` is 1, without empty members; `TableRecord`
describes them. A step is named `MIGRATION/DIGEST`, with `.2` and so on for an equal step in the same migration, and the
job of a backfill `MIGRATION/TABLE.FUNCTION`.

The folder has a `FolderRecord` for what outlasts a table. It is at `("~migrations", table)`, with the name and prefix
of the folder's first table. Its `merged` and `replaces` are stored inside `position`. A restore of tables does not
include this record. If it is missing, or lists a migration that neither the folder nor any table has, it is rebuilt
from the records of the tables.

A database keeps the names and steps of the migrations that it has run, even after they are squashed. After a merge, the
positions get the folder's order, and a table that has the later branch is ahead of the folder's position.

A running call keeps `holder` and `until` under `migrations/KEY` among the keys of jobs, where `KEY` is the key of the
folder's record in hex.

During `apply --stopped`, each table also has a `StoppedRun` at `stopped` among its job keys, with `format`, `files` and
`steps`. It has its own key because pytikv 0.6.0 refuses or drops unknown members of the other records.
"""

import dataclasses
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Self

from pytikv.model.errors import SchemaError
from pytikv.model.schema.definition.stored_description import without_empty
from pytikv.model.storage.layout import object_key

FORMAT: Final = 1
END_OF_ADOPTION: Final = "/adoption"
"""The suffix that follows a migration's name in the key of the task that completes its adoption."""


def folder_key(first_table: str, prefix: bytes) -> bytes:
    """Return the key of a folder's record."""
    return object_key("migrations", first_table, prefix)


def file_of(key: str) -> str:
    """Return the migration's name with which a step's `key`, or the name of a backfill job, begins."""
    return key.partition("/")[0]


class Position(NamedTuple):
    """The names of the migrations that have begun, `files`, and how many of them are applied and finished."""

    files: tuple[str, ...] = ()
    applied: int = 0
    finished: int = 0

    def reaching(self, files: Sequence[str], *, applied: int = 0, finished: int = 0) -> Position:
        """Return a position in which `files` have begun, with counts of at least `applied` and `finished`."""
        known = self.files if self.files[: len(files)] == tuple(files) else tuple(files)
        return Position(known, max(self.applied, applied), max(self.finished, finished))


class Running(NamedTuple):
    """A step that has begun its work on the rows."""

    key: str
    since: int
    """The timestamp at which this attempt began. A scan's progress is valid only within one attempt."""
    schema_before: str
    """The encoded schema to restore if the step fails. By then, the migration may no longer have the step."""


@dataclasses.dataclass(frozen=True)
class TableRecord:
    """The progress of migrations in one table. A step's key is the name of its migration, `/`, and its digest.

    Attributes:
        folder: The owning folder, named by the first table that it creates.
        table: The table's name. A copy under another name belongs to no folder.
        done: The descriptions of the finished steps, by key.
        skipped: Likewise, the steps that were cancelled.
        waiting: Likewise, the steps that wait for `finish`, and that the schema announces.
        failed: The errors, by key, of the last step that has failed and of the failed steps that wait for `finish`.
        backfills: The jobs of unfinished backfills that may have changed rows.
        adoption: The migration that has adopted the table, until its `finish` has checked the rows.
        withdrawn: The last migration whose rule is still announced, although its step was corrected or cancelled.
        is_closed: Whether the table is `CREATING`; see `catalog.closed_tables`.
        needs_wait: Whether processes may still use the previous schema.
        needs_purge: Whether rows may have the values of dropped fields.
    """

    folder: str
    table: str
    position: Position = dataclasses.field(default_factory=Position)
    done: Mapping[str, str] = dataclasses.field(default_factory=dict)
    skipped: Mapping[str, str] = dataclasses.field(default_factory=dict)
    waiting: Mapping[str, str] = dataclasses.field(default_factory=dict)
    failed: Mapping[str, str] = dataclasses.field(default_factory=dict)
    running: Running | None = None
    backfills: tuple[str, ...] = ()
    adoption: str = ""
    withdrawn: str = ""
    is_closed: bool = False
    needs_wait: bool = False
    needs_purge: bool = False

    def replace(self, **changes: Any) -> Self:
        """Return a copy with the attributes in `changes` replaced."""
        # This is several times faster than `dataclasses.replace`, and each migration changes the records of all tables.
        return type(self)(**vars(self) | changes)

    def has_passed(self, key: str) -> bool:
        """Return True if the step with `key` is done or skipped."""
        return key in self.done or key in self.skipped

    def to_json(self) -> dict[str, Any]:
        """Return the record as a JSON object."""
        running = self.running and self.running._asdict()
        return without_empty({**vars(self), "position": self.position._asdict(), "running": running})

    @classmethod
    def from_json(cls, held: Mapping[str, Any]) -> Self:
        """Build a table's record from its stored JSON object."""
        record = cls(**{**held, "position": _position(held["position"])})
        running = Running(**held["running"]) if "running" in held else None
        return record.replace(running=running, backfills=tuple(record.backfills))


@dataclasses.dataclass(frozen=True)
class FolderRecord:
    """The progress of a database through a folder of migrations.

    Attributes:
        initial: How many migrations the folder had when the database was new, or 0 once these are finished.
        created: The migration that has created each table.
        dropped: The last record of each table that a step has dropped.
        versions: The `Folder.version` of the last folders that were applied.
        merged: The migrations that are applied although a merge has put them after the position, each with whether
            it is finished too.
        replaces: If the position begins with a squashed migration, the migrations that this replaces.
    """

    position: Position = dataclasses.field(default_factory=Position)
    initial: int = 0
    created: Mapping[str, str] = dataclasses.field(default_factory=dict)
    dropped: Mapping[str, TableRecord] = dataclasses.field(default_factory=dict)
    versions: tuple[str, ...] = ()
    merged: Mapping[str, bool] = dataclasses.field(default_factory=dict, compare=False)
    replaces: tuple[str, ...] = dataclasses.field(default=(), compare=False)

    def replace(self, **changes: Any) -> Self:
        """Return a copy with the attributes in `changes` replaced."""
        return dataclasses.replace(self, **changes)

    def to_json(self) -> dict[str, Any]:
        """Return the record as a JSON object."""
        dropped = {name: record.to_json() for name, record in self.dropped.items()}
        finished = self.position.files[: self.position.finished]
        merged = {file: is_finished for file, is_finished in self.merged.items() if file not in finished}
        # Only within the position does pytikv 0.5 accept a member that it does not know.
        position = self.position._asdict() | without_empty({"merged": merged, "replaces": self.replaces})
        return without_empty({**vars(self), "position": position, "dropped": dropped, "merged": None, "replaces": None})

    @classmethod
    def from_json(cls, held: Mapping[str, Any]) -> Self:
        """Build a folder's record from its stored JSON object."""
        dropped = {name: TableRecord.from_json(one) for name, one in held.get("dropped", {}).items()}
        versions = tuple(held.get("versions", ()))
        record = cls(**{**held, "position": _position(held["position"]), "dropped": dropped, "versions": versions})
        position = held["position"]
        return record.replace(merged=dict(position.get("merged", {})), replaces=tuple(position.get("replaces", ())))


@dataclasses.dataclass(frozen=True)
class StoppedRun:
    """What an unfinished `apply --stopped` has done in one table.

    Attributes:
        files: The migrations that were not applied to the table when the run began. A value without `files` and
            `steps` says that the table's unfinished data migrations belong to no stopped run.
        steps: The data migrations that the run has begun, each with the timestamp that identifies its checksums, or
            0 if pytikv 0.6.0 began it.
    """

    files: tuple[str, ...]
    steps: Mapping[str, int]

    def to_json(self) -> dict[str, Any]:
        """Return the run as a JSON object."""
        return {"files": self.files, "steps": self.steps}

    @classmethod
    def from_json(cls, held: Mapping[str, Any]) -> Self:
        """Build the record of a stopped run from its stored JSON object."""
        return cls(tuple(held["files"]), dict(held["steps"]))


def _position(held: Mapping[str, Any]) -> Position:
    return Position(tuple(held["files"]), held["applied"], held["finished"])


def encode(record: TableRecord | FolderRecord | StoppedRun) -> bytes:
    """Encode `record` as JSON, with the number of its format."""
    return json.dumps({"format": FORMAT, **record.to_json()}, separators=(",", ":")).encode()


def decode[T](value: bytes, from_json: Callable[[Mapping[str, Any]], T], table: str) -> T:
    """Decode a stored record. Raises SchemaError if it is damaged, or has a later format."""
    subject = f"the record of the migrations of table {table!r}"
    try:
        held = json.loads(value)
        if (found := held.pop("format")) == FORMAT:
            return from_json(held)
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        raise SchemaError(f"{subject} is damaged ({error!r}): restore a backup") from error
    raise SchemaError(f"{subject} has the format {found!r}: upgrade pytikv")
