"""The base classes of steps. No I/O.

A step changes the schema of its table in up to three stages:

    announce    during `apply`, for a step in `after`: the schema accepts the classes of the new release
    enforce     for a step with `work`: writes must satisfy the new rule, and then the rows are checked or indexed
    apply       the step is done. If rows break the rule, the runner restores the earlier schema instead
"""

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
    """Something that a step changes or depends on: a table, field, index, check or option, as `kind` says.

    A field includes its nested fields.
    """

    table: str
    kind: str
    name: str


class RowWork(enum.Enum):
    """The work that a step needs on an existing table, besides storing the new schema."""

    NONE = enum.auto()
    WAIT = enum.auto()
    """Wait until all processes have seen the schema that enforces the step for writes."""
    SCAN = enum.auto()
    """Wait until all processes enforce the step for writes, and then check the existing rows."""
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
    """One entry of `before` or `after`. Steps are immutable."""

    is_data: ClassVar[bool] = False
    """Whether the step is a data migration."""
    adds_storage: ClassVar[bool] = False
    """Whether the step adds a field or a table, which a data migration could fill."""

    tables: tuple[str, ...]
    migration = ""
    """The name of the step's migration. It is set when the step is placed."""
    frees: frozenset[Subject] = frozenset()
    """The rule that the step removes, with the fields, indexes and tables that this rule needs. Set when placed."""
    supersedes: frozenset[Subject] = frozenset()
    """The rule that the step replaces with another, with the fields and tables that this rule needs."""
    cascade_from = ""
    """The parent table, if the step removes or replaces a reference with `cascade` or `set_null`."""
    narrowed_field = ""
    """The top-level field whose type the step narrows, or an empty string. It is set when the step is placed."""

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        """Return a copy with the attributes that depend on the step's position in the folder.

        `migration` is the name of its migration, and `schemas` are the schemas just before the step.
        """
        return self._with(migration=migration)

    def _with(self, **attributes: object) -> Self:
        step = copy.copy(self)
        vars(step).update(attributes)
        return step

    def in_names_of(self, schema: StoredSchema) -> Self:
        """Return the step with the field names of `schema`, in case later migrations have renamed its fields."""
        return self

    @property
    @abc.abstractmethod
    def deletes(self) -> Deletion:
        """The kind of data that the step deletes. The runner orders it after all steps that may need this data."""

    @property
    def is_drop(self) -> bool:
        """Whether the step deletes a field or a table."""
        return self.deletes in ("field", "table")

    @abc.abstractmethod
    def work(self, schema: StoredSchema) -> RowWork:
        """Return the work that the step needs if its table has `schema`."""

    @property
    def touches(self) -> frozenset[Subject]:
        """The parts of tables that the step changes or depends on."""
        return frozenset()

    @property
    def digest(self) -> str:
        """A hash of the step, in 16 hex digits. Databases store it to detect edits, so it must never change."""
        text = json.dumps([type(self).__name__, self.tables, self.content()], sort_keys=True)
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    @abc.abstractmethod
    def content(self) -> Any:
        """Return the step's arguments, other than the tables, as JSON values. The step's hash is computed from them."""

    def check(self, schema: StoredSchema) -> None:  # noqa: B027 (most steps have nothing to add)
        """Raise SchemaError if the step makes no sense for `schema`, the result of all earlier steps.

        The method `apply` is more tolerant, because a database may have skipped cancelled steps.
        """

    def check_waiting(self, schema: StoredSchema) -> None:  # noqa: B027 (likewise)
        """Raise SchemaError if the new release could not work under `schema` while this step is pending."""

    def announce(self, schema: StoredSchema) -> StoredSchema:
        """Return the schema that is in force while the step is pending."""
        return schema

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        """Return the schema that is in force while the rows are checked or indexed."""
        return schema

    def apply(self, schema: StoredSchema) -> StoredSchema:
        """Return the schema after the step. Raises SchemaError."""
        return schema

    def cancels(self, earlier: MigrationStep) -> bool:
        """Return True if this step undoes `earlier`, so that a database in which that is pending can skip it."""
        return False

    def relies_on(self, earlier: MigrationStep) -> bool:
        """Return True if this step needs `earlier` to run, so that no later step may cancel `earlier`."""
        return False

    def awaits(self, earlier: MigrationStep) -> bool:
        """Return True if this step would change the meaning of stored values unless `earlier` has finished."""
        return False

    def renames_in(self, earlier: MigrationStep) -> MigrationStep:
        """Return `earlier` with the new name of its field, if this step renames that field."""
        return earlier

    def prepares(self, function: MigrationStep) -> bool:
        """Return True if the later data migration `function` would silently behave differently without this step."""
        return False

    def is_recorded_as(self, text: str) -> bool:
        """Return True if the stored description `text` refers to this step, or to a version of it before an edit."""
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
        """Return the Python source of the step, for `make`."""

    def _subjects(self, kind: str, *names: str) -> frozenset[Subject]:
        return frozenset(Subject(self.table, kind, name) for name in names)
