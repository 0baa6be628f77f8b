"""What all steps have in common. No I/O.

A step changes the schema of its table in up to three stages:

    announce    during `apply`, for a step that waits for `finish`: the classes of the new release are admitted
    enforce     for a step with `work`: writes must meet the new rule, and then the rows are checked or indexed
    apply       the step is done. If rows break the rule, the runner puts the earlier schema back instead
"""

from __future__ import annotations

import abc
import copy
import enum
import hashlib
import json
from collections.abc import Mapping
from typing import Any, ClassVar, Literal, NamedTuple, Self

from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.source import Source
from pytikv.model.storage.table_schema import check_name


class Subject(NamedTuple):
    """A part of a table. `kind` is table, field, index, check or option. A field includes all that is nested in it."""

    table: str
    kind: str
    name: str


class RowWork(enum.Enum):
    """What a step needs on a table that is in use, besides another schema."""

    NONE = enum.auto()
    WAIT = enum.auto()
    """All programs must know the schema that `enforce` returns."""
    SCAN = enum.auto()
    """All rows must fit that schema."""
    BUILD = enum.auto()
    LINK = enum.auto()
    REMOVE = enum.auto()
    """Take an index or a reference out of use."""
    SWEEP = enum.auto()
    BACKFILL = enum.auto()
    CALL = enum.auto()
    DROP = enum.auto()


Deletion = Literal["nothing", "expired rows", "field", "table"]


class MigrationStep(abc.ABC):
    """One entry of `before` or `after`. It does not change once it is made."""

    is_data: ClassVar[bool] = False
    """Whether it runs a function of the file."""
    adds_storage: ClassVar[bool] = False
    """Whether it adds a field or a table, which a function could fill."""

    tables: tuple[str, ...]
    migration = ""
    """The name of its file, once it is `placed`."""
    frees: frozenset[Subject] = frozenset()
    """The rule that it removes and all that this rule needs, once it is `placed`."""
    supersedes: frozenset[Subject] = frozenset()
    """Like `frees`, for a rule that it replaces by another."""
    cascade_from = ""
    """The parent table, if that rule lets the delete of a parent change or delete its children."""
    narrowed_field = ""
    """The field of the row in which its release cannot read all values that were allowed, once it is `placed`."""

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        """Return a copy that knows its file. `schemas` are what the steps before it have made."""
        return self._with(migration=migration)

    def _with(self, **attributes: object) -> Self:
        step = copy.copy(self)
        vars(step).update(attributes)
        return step

    def in_names_of(self, schema: StoredSchema) -> Self:
        """Return the step for a schema in which later files have renamed its fields while it waited."""
        return self

    @property
    @abc.abstractmethod
    def deletes(self) -> Deletion:
        """The data that is gone afterwards. The runner keeps such a step behind all that may still need it."""

    @property
    def is_drop(self) -> bool:
        """Whether it deletes a field or a table."""
        return self.deletes in ("field", "table")

    @abc.abstractmethod
    def work(self, schema: StoredSchema) -> RowWork:
        """Return what it needs if the table has this schema."""

    @property
    def touches(self) -> frozenset[Subject]:
        """What it changes or depends on."""
        return frozenset()

    @property
    def digest(self) -> str:
        """16 hex digits that identify what it does. Stores keep them, so they must never change."""
        text = json.dumps([type(self).__name__, self.tables, self.content()], sort_keys=True)
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    @abc.abstractmethod
    def content(self) -> Any:
        """Return its arguments, other than the tables, as JSON."""

    def check(self, schema: StoredSchema) -> None:  # noqa: B027 (most steps have nothing to add)
        """Raise SchemaError for a mistake in the files that `apply` tolerates, because a store may skip a step."""

    def check_waiting(self, schema: StoredSchema) -> None:  # noqa: B027 (likewise)
        """Raise SchemaError if the release with this step could not work under a schema that announces it."""

    def announce(self, schema: StoredSchema) -> StoredSchema:
        """Return the schema while the step waits."""
        return schema

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        """Return the schema while the rows are checked."""
        return schema

    def apply(self, schema: StoredSchema) -> StoredSchema:
        """Return the schema after the step. Raises SchemaError."""
        return schema

    def cancels(self, earlier: MigrationStep) -> bool:
        """Tell whether a store that has not finished a step of an earlier file can skip it, because of this one."""
        return False

    def relies_on(self, earlier: MigrationStep) -> bool:
        """Tell whether it needs a step of an earlier file that it does not cancel, so that no later step may do so."""
        return False

    def awaits(self, earlier: MigrationStep) -> bool:
        """Tell whether it gives stored values another meaning unless a step of an earlier file has been finished."""
        return False

    def renames_in(self, earlier: MigrationStep) -> MigrationStep:
        """Return an earlier step with the name by which the steps behind this one would undo it."""
        return earlier

    def prepares(self, function: MigrationStep) -> bool:
        """Tell whether a later function on its table would do something else without this step, and get no error."""
        return False

    def is_recorded_as(self, text: str) -> bool:
        """Tell whether a store's description of a step in its file stands for this step, or for an earlier form."""
        return text == str(self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MigrationStep) and self.digest == other.digest

    def __hash__(self) -> int:
        return hash(self.digest)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self}>"

    @abc.abstractmethod
    def __str__(self) -> str: ...


class SchemaStep(MigrationStep):
    """A step that changes the schema of one table."""

    def __init__(self, table: str) -> None:
        check_name(table)
        self.table = table
        self.tables = (table,)

    @abc.abstractmethod
    def source(self) -> Source:
        """Return the step as a file has it."""

    def _subjects(self, kind: str, *names: str) -> frozenset[Subject]:
        return frozenset(Subject(self.table, kind, name) for name in names)
