"""The steps that add and drop references. No I/O."""

import functools
from collections.abc import Mapping
from typing import Any, Self

from pytikv.model.migrations import definitions
from pytikv.model.migrations.steps.base import Deletion, MigrationStep, RowWork, SchemaStep, Subject
from pytikv.model.migrations.steps.data import Run
from pytikv.model.schema.definition.schema import Reference, StoredSchema
from pytikv.model.schema.definition.source import Source, call, literal
from pytikv.model.schema.definition.stored_form import reference_json
from pytikv.model.schema.definition.text import names_source, reference_arguments


def _with_ending(schema: StoredSchema, ref: Reference) -> StoredSchema:
    return schema if ref.on_delete == "restrict" else schema.with_announced("ending_refs", ref)


def _cascade_from(ref: Reference) -> str:
    return "" if ref.on_delete == "restrict" else ref.parent


def _without_reference(schema: StoredSchema, fields: tuple[str, ...]) -> StoredSchema:
    for ref in schema.announced.ending_refs:
        if ref.fields == fields:
            schema = schema.without_announced("ending_refs", ref)
    return schema.replace(refs=tuple(ref for ref in schema.refs if ref.fields != fields))


class AddReference(SchemaStep):
    """Add a reference, or replace the reference on the same fields. The arguments are those of `Reference`.

    The step fails if a row refers to a parent that does not exist.
    """

    def __init__(self, table: str, fields: str | tuple[str, ...], parent: str, **options: Any) -> None:
        super().__init__(table)
        self.reference = definitions.Reference(fields, parent, **options)
        self.fields = self.reference.fields

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.LINK

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        step = super().placed(migration, schemas)
        for ref in schemas[self.table].refs:
            if ref.fields == self.fields:
                step.supersedes = self.touches | {Subject(ref.parent, "table", ref.parent)}
                step.cascade_from = _cascade_from(ref)
        return step

    @property
    def touches(self) -> frozenset[Subject]:
        return self._subjects("field", *self.fields)

    def in_names_of(self, schema: StoredSchema) -> Self:
        fields = tuple(map(schema.present_name, self.fields))
        return self._with(fields=fields, reference=self.reference._replace(fields=fields))

    def prepares(self, function: MigrationStep) -> bool:
        # Without this step, the deletes in a `Run` would follow the previous `on_delete`.
        return isinstance(function, Run)

    def announce(self, schema: StoredSchema) -> StoredSchema:
        for ref in schema.refs:
            # A release that moves the children to another parent still wants the old rule for the old parent.
            if ref != self.reference and ref._replace(on_delete=self.reference.on_delete) == self.reference:
                schema = _with_ending(schema, ref)
        return schema.with_announced("refs", self.reference)

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        # Deletes follow the replaced rule until the catalog row has the new one, so it is still ending.
        return functools.reduce(_with_ending, schema.announced.ending_refs, self.apply(schema))

    def apply(self, schema: StoredSchema) -> StoredSchema:
        schema = _without_reference(schema, self.fields).without_announced("refs", self.reference)
        return schema.replace(refs=tuple(sorted([*schema.refs, self.reference])))

    def cancels(self, earlier: MigrationStep) -> bool:
        if isinstance(earlier, DropReference):
            return (earlier.table, earlier.dropped) == (self.table, self.reference)
        return isinstance(earlier, AddReference) and (earlier.table, earlier.fields) == (self.table, self.fields)

    def content(self) -> Any:
        return reference_json(self.reference)

    def source(self) -> Source:
        arguments, options = reference_arguments(self.reference)
        return call("AddReference", literal(self.table), *arguments, **options)

    def __str__(self) -> str:
        return f"add the reference of {self.table}.{', '.join(self.fields)} to {self.reference.parent}"


class DropReference(SchemaStep):
    """Drop the reference of a field, or of a tuple of fields."""

    dropped: Reference
    """The reference that is dropped. It is set when the step is placed."""

    def __init__(self, table: str, fields: str | tuple[str, ...]) -> None:
        super().__init__(table)
        self.fields = definitions.field_names(fields)

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.REMOVE

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        step, schema = super().placed(migration, schemas), schemas[self.table]
        step.dropped = next(ref for ref in schema.refs if ref.fields == self.fields)
        indexes = [name for name, index in schema.indexes.items() if index.fields[: len(self.fields)] == self.fields]
        step.cascade_from = _cascade_from(step.dropped)
        parent = step.dropped.parent
        of_parent = {Subject(parent, "table", parent), Subject(parent, "option", "expires")}
        step.frees = self.touches.union(self._subjects("index", *indexes), of_parent)
        return step

    @property
    def touches(self) -> frozenset[Subject]:
        return self._subjects("field", *self.fields)

    def in_names_of(self, schema: StoredSchema) -> Self:
        return self._with(fields=tuple(map(schema.present_name, self.fields)))

    def prepares(self, function: MigrationStep) -> bool:
        # Without this step, the deletes in a `Run` would follow the previous `on_delete`.
        return isinstance(function, Run)

    def check(self, schema: StoredSchema) -> None:
        if self.apply(schema) == schema:
            raise schema.error(f"it has no reference of {', '.join(self.fields)}")

    def announce(self, schema: StoredSchema) -> StoredSchema:
        for ref in schema.refs:
            if ref.fields == self.fields:
                schema = _with_ending(schema, ref)
        return schema

    def apply(self, schema: StoredSchema) -> StoredSchema:
        return _without_reference(schema, self.fields)

    def cancels(self, earlier: MigrationStep) -> bool:
        return isinstance(earlier, AddReference) and (earlier.table, earlier.fields) == (self.table, self.fields)

    def content(self) -> Any:
        return self.fields

    def source(self) -> Source:
        return call("DropReference", literal(self.table), names_source(self.fields))

    def __str__(self) -> str:
        return f"drop the reference of {self.table}.{', '.join(self.fields)}"
