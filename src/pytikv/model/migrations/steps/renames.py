"""The steps of a rename: one gives a field its new name, and the other later retires the old name. No I/O."""

import dataclasses
from typing import Any

from pytikv.model.migrations import definitions
from pytikv.model.migrations.steps.base import Deletion, MigrationStep, RowWork, Subject
from pytikv.model.migrations.steps.fields import AlterField, FieldStep, SetMissing, check_free
from pytikv.model.schema.definition import paths
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.source import Source, literal
from pytikv.model.schema.definition.types import ANY


class RenameField(FieldStep):
    """Rename a field. No row is rewritten, and both names work until `finish`."""

    def __init__(self, table: str, name: str, new_name: str) -> None:
        super().__init__(table, name)
        self.new_name = definitions.Field(new_name, ANY).name

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE

    @property
    def touches(self) -> frozenset[Subject]:
        if len(self.path) > 1:
            return super().touches
        return self._subjects("field", self.name, self.new_name)

    def apply(self, schema: StoredSchema) -> StoredSchema:
        field = self.field_in(schema)
        # After a rollback, a field may be renamed back to a former name that is still valid.
        if self.new_name not in field.former_names:
            check_free(schema, self._records(schema)[-1], self.new_name)
        former = tuple(name for name in (*field.former_names, field.name) if name != self.new_name)
        retired = tuple(name for name in field.retired_names if name != self.new_name)
        schema = self._with_field(schema, field, name=self.new_name, former_names=former, retired_names=retired)
        return schema.with_rules_renamed(lambda path: paths.resolved(schema.record, path) or path)

    def prepares(self, function: MigrationStep) -> bool:
        return True

    def renames_in(self, earlier: MigrationStep) -> MigrationStep:
        depth = len(self.path)
        if isinstance(earlier, (AlterField, SetMissing)) and (earlier.table, earlier.path[:depth]) == (
            self.table,
            self.path,
        ):
            return earlier.at((*self.path[:-1], self.new_name, *earlier.path[depth:]))
        return earlier

    def cancels(self, earlier: MigrationStep) -> bool:
        back = (self.table, (*self.path[:-1], self.new_name), self.path[-1])
        return isinstance(earlier, DropName) and (earlier.table, earlier.path, earlier.new_name) == back

    def content(self) -> Any:
        return [self.name, self.new_name]

    def source(self) -> Source:
        return self._call(literal(self.new_name))

    def __str__(self) -> str:
        return f"rename the field {self.table}.{self.name} to {self.new_name}"


class DropName(FieldStep):
    """Retire the old name of a renamed field. Each `RenameField` implies this step, so migrations do not list it."""

    _names_present_field = False

    def __init__(self, rename: RenameField) -> None:
        super().__init__(rename.table, rename.name)
        self.new_name = rename.new_name

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE

    def apply(self, schema: StoredSchema) -> StoredSchema:
        record, old = self._records(schema)[-1], self.path[-1]
        field = record.find(old)
        if field is None or field.name == old:
            return schema
        former = tuple(name for name in field.former_names if name != old)
        field = dataclasses.replace(field, former_names=former, retired_names=(*field.retired_names, old))
        return self._with_record(schema, record.with_field(field.name, field))

    def content(self) -> Any:
        return self.name

    def source(self) -> Source:
        return self._call()

    def __str__(self) -> str:
        return f"drop the old name {self.table}.{self.name}"
