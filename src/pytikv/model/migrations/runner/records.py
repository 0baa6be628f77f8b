"""What a store remembers about migrations, as values and as JSON. No I/O.

Each table has a record among its own keys, so a restore takes the record back together with the rows. The folder has
one too, for what outlasts a table.

Each owned table has a record, which changes in one transaction with its schema. It is a JSON object whose `format` is
1, without empty members. A step is named `FILE/DIGEST`, with `.2` and so on for an equal step in the same file.

* `folder`, `table`: the first table that the owning folder creates; the table's own name, which a renamed copy keeps
* `position`: the `files` that have begun, and how many of them are `applied` and `finished`
* `done`, `skipped`, `waiting`, `failed`: steps, each with its description or error. The schema announces the waiting
  ones
* `running`: the `key` of the step that works on the rows, its timestamp `since`, and the `schema_before` it as text
* `backfills`: the unfinished jobs of backfills, as `FILE/TABLE.FUNCTION`
* `withdrawn`: the last file with a corrected or cancelled rule, which stays announced until a later file is finished
* `adoption`: the file that has adopted the table, until its `finish`
* `needs_wait`, `needs_purge`: whether programs may still follow the schema before; whether rows may have dropped fields

The folder's record is at `("~migrations", table)`, with the name and prefix of its first table. It has a `position`,
the file that has `created` each table, and the last record of each `dropped` one. `initial` is the number of files that
the first `apply` of a new store has yet to finish, and `versions` has checksums of the last folders that were applied.
A restore of tables does not bring this record. If it is missing, or contradicts the folder by a file that no table has,
the records of the tables and the files give a new one. A store that has run files keeps their names and steps when they
are squashed. After a merge, the positions get the folder's order, and a table that has the later branch is ahead of the
folder, whose position lists those files as `merged`. If its first file is a squashed one, it lists the files that this
`replaces`. A running call keeps `holder` and `until` under `migrations/KEY` among the keys of jobs,
where `KEY` is that record's key in hex.

During `apply --stopped`, each table also has a `StoppedRun` at `stopped` among its job keys, with `format`, `files` and
`steps`. It has its own key because pytikv 0.6.0 refuses or drops unknown members of the other records.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Self, TypeVar

from pytikv.model.errors import SchemaError
from pytikv.model.schema.definition.stored_description import without_empty
from pytikv.model.storage.layout import object_key

T = TypeVar("T")

FORMAT: Final = 1
END_OF_ADOPTION: Final = "/adoption"
"""After the name of a file, this is the key of what an adoption leaves to `finish`."""


def folder_key(first_table: str, prefix: bytes) -> bytes:
    """Return the key of a folder's record."""
    return object_key("migrations", first_table, prefix)


def file_of(key: str) -> str:
    """Return the name of the migration in the key of a step, or in the name of its job."""
    return key.partition("/")[0]


class Position(NamedTuple):
    """The `files` that have begun, and how many of them `apply` and `finish` have completed."""

    files: tuple[str, ...] = ()
    applied: int = 0
    finished: int = 0

    def reaching(self, files: Sequence[str], *, applied: int = 0, finished: int = 0) -> Position:
        """Return a position that is at least as far as the arguments."""
        known = self.files if self.files[: len(files)] == tuple(files) else tuple(files)
        return Position(known, max(self.applied, applied), max(self.finished, finished))


class Running(NamedTuple):
    """A step that has begun its work on the rows."""

    key: str
    since: int
    """A timestamp that tells this attempt from others. A scan holds only while its rule stays in force."""
    schema_before: str
    """The encoded schema to restore if the step fails. By then, the file may no longer have the step."""


@dataclasses.dataclass(frozen=True)
class TableRecord:
    """The steps of one table. A step's key is the name of its file, `/`, and its digest.

    Attributes:
        folder: The owner, named by the first table that it creates.
        table: The table's name. A copy under another name belongs to no folder.
        done: The finished steps, each with its description.
        skipped: The steps that were cancelled, likewise.
        waiting: The steps that wait for `finish`, and that the schema announces, likewise.
        failed: The last step that has failed, with its error.
        backfills: The jobs of unfinished backfills that may have changed rows.
        adoption: The file that has adopted the table, until its `finish` has checked the rows.
        withdrawn: The last file whose rule is still announced, although its step was corrected or cancelled.
        is_closed: Whether the table is `CREATING`; see `catalog.closed_tables`.
        needs_wait: Whether programs may still follow the schema before the stored one.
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
        """Return a record with other attributes."""
        # This is several times faster than `dataclasses.replace`, and each file changes the records of all tables.
        return type(self)(**vars(self) | changes)

    def has_passed(self, key: str) -> bool:
        """Tell whether a step is done or skipped."""
        return key in self.done or key in self.skipped

    def to_json(self) -> dict[str, Any]:
        """Return the members to store."""
        running = self.running and self.running._asdict()
        return without_empty({**vars(self), "position": self.position._asdict(), "running": running})

    @classmethod
    def from_json(cls, held: Mapping[str, Any]) -> Self:
        """The reverse of `to_json`."""
        record = cls(**{**held, "position": _position(held["position"])})
        running = Running(**held["running"]) if "running" in held else None
        return record.replace(running=running, backfills=tuple(record.backfills))


@dataclasses.dataclass(frozen=True)
class FolderRecord:
    """How far a store has come with a folder.

    Attributes:
        initial: How many files the folder had when the store was new, until all of these are finished.
        created: The file that has created each table.
        dropped: The last record of each table that a step has dropped.
        versions: The `Folder.version` of the last folders that were applied.
        merged: The files that are applied although a merge has put them behind the position, each with whether it is
            finished too.
        replaces: The migrations for which the first one of the position stands, if that is a squashed one.
    """

    position: Position = dataclasses.field(default_factory=Position)
    initial: int = 0
    created: Mapping[str, str] = dataclasses.field(default_factory=dict)
    dropped: Mapping[str, TableRecord] = dataclasses.field(default_factory=dict)
    versions: tuple[str, ...] = ()
    merged: Mapping[str, bool] = dataclasses.field(default_factory=dict, compare=False)
    replaces: tuple[str, ...] = dataclasses.field(default=(), compare=False)

    def replace(self, **changes: Any) -> Self:
        """Return a record with other attributes."""
        return dataclasses.replace(self, **changes)

    def to_json(self) -> dict[str, Any]:
        """Return the members to store."""
        dropped = {name: record.to_json() for name, record in self.dropped.items()}
        finished = self.position.files[: self.position.finished]
        merged = {file: is_finished for file, is_finished in self.merged.items() if file not in finished}
        # Only within the position does pytikv 0.5 accept a member that it does not know.
        position = self.position._asdict() | without_empty({"merged": merged, "replaces": self.replaces})
        return without_empty({**vars(self), "position": position, "dropped": dropped, "merged": None, "replaces": None})

    @classmethod
    def from_json(cls, held: Mapping[str, Any]) -> Self:
        """The reverse of `to_json`."""
        dropped = {name: TableRecord.from_json(one) for name, one in held.get("dropped", {}).items()}
        versions = tuple(held.get("versions", ()))
        record = cls(**{**held, "position": _position(held["position"]), "dropped": dropped, "versions": versions})
        position = held["position"]
        return record.replace(merged=dict(position.get("merged", {})), replaces=tuple(position.get("replaces", ())))


@dataclasses.dataclass(frozen=True)
class StoppedRun:
    """What an unfinished `apply --stopped` has done in one table.

    Attributes:
        files: The migrations that were not applied to the table when it began. A run without files and steps says
            that the data steps of the table's unfinished migrations belong to no stopped run.
        steps: The data steps that it has begun, each with the timestamp that identifies its checksums, or 0 if pytikv
            0.6.0 began it.
    """

    files: tuple[str, ...]
    steps: Mapping[str, int]

    def to_json(self) -> dict[str, Any]:
        """Return the members to store."""
        return {"files": self.files, "steps": self.steps}

    @classmethod
    def from_json(cls, held: Mapping[str, Any]) -> Self:
        """The reverse of `to_json`."""
        return cls(tuple(held["files"]), dict(held["steps"]))


def _position(held: Mapping[str, Any]) -> Position:
    return Position(tuple(held["files"]), held["applied"], held["finished"])


def encode(record: TableRecord | FolderRecord | StoppedRun) -> bytes:
    """Return the value to store."""
    return json.dumps({"format": FORMAT, **record.to_json()}, separators=(",", ":")).encode()


def decode(value: bytes, from_json: Callable[[Mapping[str, Any]], T], table: str) -> T:
    """Decode a stored record. Raises SchemaError if it is damaged, or has a later format."""
    subject = f"the record of the migrations of table {table!r}"
    try:
        held = json.loads(value)
        if (found := held.pop("format")) == FORMAT:
            return from_json(held)
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        raise SchemaError(f"{subject} is damaged ({error!r}): restore a backup") from error
    raise SchemaError(f"{subject} has the format {found!r}: upgrade pytikv")
