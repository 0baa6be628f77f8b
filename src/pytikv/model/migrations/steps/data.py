"""Data migrations, which call a function of the migration file, and the step that cancels them. No I/O."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Self

from pytikv.introspection.syntax_trees import function_syntax
from pytikv.jobs.source_modules import source_of
from pytikv.model.errors import SchemaError
from pytikv.model.migrations.definitions import field_names
from pytikv.model.migrations.steps.base import Deletion, MigrationStep, RowWork
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.table_schema import check_name

EMPTY_MIGRATION_ADVICE: Final = (
    "If a release relies on its result, mark that release with pytikv schema make NAME --empty, so that apply refuses "
    "it until the step is finished"
)
"""Advice for a release that needs a data migration's result. It may have no migration of its own to show that."""


class DataStep(MigrationStep):
    """A data migration. Its digest covers the function, and everything in the same file that the function uses."""

    is_data = True

    def __init__(self, function: Callable[..., Any], tables: Sequence[str]) -> None:
        if not inspect.isfunction(function):
            raise SchemaError(f"{type(self).__name__} needs a named function, defined with `def`, not {function!r}")
        if not tables:
            raise SchemaError(f"{type(self).__name__} must name the tables that {function.__name__} uses")
        for table in tables:
            check_name(table)
        self.function = function
        self.tables = tuple(dict.fromkeys(tables))

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def content(self) -> Any:
        function = inspect.unwrap(self.function)
        module = source_of(function.__module__)
        if module is None:
            # The file has imported it, so its code is no part of the file.
            return function.__qualname__
        return function_syntax(function, module.source)


class Backfill(DataStep):
    """Change each row of a table once.

    `function` gets the row as a dict, typed by the schema at this step. It returns the fields to change, or None.
    It does not see the fields that later migrations add, even if those are already applied.

    A row whose values stay the same keeps its revision and its `updated` time. With `keep_updated`, the changed rows
    keep their time too, and only their revision rises. Changing that option does not count as an edit of the step.
    """

    _schema: StoredSchema
    """The table's schema just before this step. It is set when the step is placed."""

    def __init__(
        self, table: str, function: Callable[[dict[str, Any]], Mapping[str, Any] | None], *, keep_updated: bool = False
    ) -> None:
        super().__init__(function, [table])
        if inspect.iscoroutinefunction(function):
            raise SchemaError(f"{function.__name__} must not be async: it is called for each row, and is not awaited")
        if not isinstance(keep_updated, bool):
            raise SchemaError(f"keep_updated must be True or False, not {keep_updated!r}")
        self.table = table
        self.keep_updated = keep_updated

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        return self._with(migration=migration, _schema=schemas[self.table])

    def later_fields(self, stored: StoredSchema) -> frozenset[str]:
        """Return the fields of the database's schema, `stored`, that migrations after this step have added."""
        own = self._schema
        # A field whose earlier drop is still pending is not new.
        known = {field.stored_name for field in own.fields.values()} | {one.stored_name for one in own.dropped}
        new = [field for field in stored.fields.values() if field.stored_name not in known]
        return frozenset(field.name for field in new if field.name not in own.fields)

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.BACKFILL

    def __str__(self) -> str:
        return f"backfill {self.table} with {self.function.__name__}"


class Run(DataStep):
    """Call `function(db)`. It runs at least once, so it must be safe to repeat.

    `tables` names the tables that it uses. To write them, declare them in the migration, with the fields that it needs.
    """

    def __init__(self, function: Callable[..., object], tables: str | Sequence[str]) -> None:
        super().__init__(function, field_names(tables))

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.CALL

    def is_recorded_as(self, text: str) -> bool:
        # The user may have corrected `tables` after a failure.
        return text.startswith(f"run {self.function.__name__} on ")

    def __str__(self) -> str:
        return f"run {self.function.__name__} on {', '.join(self.tables)}"


class Cancel(MigrationStep):
    """Skip a `Backfill` or `Run` of an earlier migration, in the databases that have not finished it.

    Other steps are cancelled by their opposites, such as `AddCheck` by `DropCheck`.
    """

    def __init__(self, migration: str, function: str) -> None:
        self.cancelled = (migration, function)
        self.tables = ()

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE

    def cancels(self, earlier: MigrationStep) -> bool:
        return isinstance(earlier, DataStep) and (earlier.migration, earlier.function.__name__) == self.cancelled

    def content(self) -> Any:
        return self.cancelled

    def __str__(self) -> str:
        return f"cancel {'.'.join(self.cancelled)}"
