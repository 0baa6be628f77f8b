"""The steps that add and drop indexes and checks. No I/O."""

import functools
from collections.abc import Mapping
from typing import Any, Self

from pytikv.codec.tuples import Desc
from pytikv.model.errors import SchemaError
from pytikv.model.expressions.expression_json import to_json
from pytikv.model.migrations.steps.base import Deletion, MigrationStep, RowWork, SchemaStep, Subject
from pytikv.model.queries.language.rules import expression_of, index_as_data
from pytikv.model.records.terms import Term
from pytikv.model.schema.definition import paths, rules
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.source import Source, call, literal
from pytikv.model.schema.definition.text import expression_source, index_arguments
from pytikv.model.storage.table_schema import NAME, Index, IndexSchema, Part, index_name


def checked_parts(spec: Any) -> tuple[Part, ...]:
    """Return the fields, each with its direction, of a key or an index. Raises SchemaError.

    `spec` is a field name, a `Desc` of one, or a tuple of these.
    """
    listed = spec if isinstance(spec, tuple) else (spec,)
    parts = tuple(Part(one.value, True) if isinstance(one, Desc) else Part(one) for one in listed)
    names: list[object] = [part.field for part in parts]
    if not names or not all(isinstance(name, str) for name in names) or len(set(names)) < len(names):
        raise SchemaError(f"a key or an index needs a field, or a tuple of different fields, not {spec!r}")
    return parts


def checked_index(spec: Any, *, is_unique: bool = False) -> IndexSchema:
    """Convert an index, given as in `Table(index=...)`, to an `IndexSchema`. Raises SchemaError."""
    if isinstance(spec, IndexSchema):
        return spec
    if not isinstance(spec, Index):
        spec = Index(*spec) if isinstance(spec, tuple) else Index(spec)
    plain: Any = index_as_data(spec)
    parts = checked_parts(plain.parts)
    name = plain.name or index_name([part.field for part in parts])
    where = None if plain.where is None else expression_of(plain.where)
    index = IndexSchema(name, parts, plain.unique or is_unique, plain.covering, where, plain.each)
    if not NAME.fullmatch(name):
        raise SchemaError(f"{name!r} is not a valid name for an index")
    if index.each not in (None, *index.fields):
        raise SchemaError(f"index {name!r}: each={index.each!r} must be one of its fields")
    return index


def _without[T](named: Mapping[str, T], name: str) -> dict[str, T]:
    return {key: value for key, value in named.items() if key != name}


def _present_term(schema: StoredSchema, term: Term) -> Term:
    return rules.moved(term, lambda path: paths.resolved(schema.record, path) or path)


class AddIndex(SchemaStep):
    """Build an index. The arguments are those of `Index`. A unique index is enforced for both releases at once."""

    def __init__(self, table: str, *parts: Any, **options: Any) -> None:
        super().__init__(table)
        is_whole = len(parts) == 1 and not options
        self.index = checked_index(parts[0] if is_whole else Index(*parts, **options))

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.BUILD

    @property
    def touches(self) -> frozenset[Subject]:
        fields = [path[0] for path in rules.index_paths(self.index)]
        return self._subjects("index", self.index.name) | self._subjects("field", *fields)

    def in_names_of(self, schema: StoredSchema) -> Self:
        return self._with(index=self.index.with_terms(functools.partial(_present_term, schema)))

    def check(self, schema: StoredSchema) -> None:
        if self.index.name in schema.indexes:
            raise schema.error(f"it has an index {self.index.name!r} already: give the new one another name")

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        return self.apply(schema)

    def apply(self, schema: StoredSchema) -> StoredSchema:
        return schema.replace(indexes={**schema.indexes, self.index.name: self.index})

    def cancels(self, earlier: MigrationStep) -> bool:
        return isinstance(earlier, DropIndex) and (earlier.table, earlier.dropped) == (self.table, self.index)

    def content(self) -> Any:
        return [self.index.name, rules.index_json(self.index)]

    def source(self) -> Source:
        parts, options = index_arguments(self.index)
        if self.index.is_unique:
            options = {"unique": "True", **options}
        return call("AddIndex", literal(self.table), *parts, **options)

    def __str__(self) -> str:
        return f"build the {'unique ' if self.index.is_unique else ''}index {self.index.name} of {self.table}"


class DropIndex(SchemaStep):
    """Drop an index and its entries."""

    dropped: IndexSchema | None = None
    """The index that is dropped. It is set when the step is placed."""

    def __init__(self, table: str, name: str) -> None:
        super().__init__(table)
        self.name = name

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        step = super().placed(migration, schemas)
        step.dropped = schemas[self.table].indexes[self.name]
        step.frees = AddIndex(self.table, step.dropped).touches
        return step

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.REMOVE

    @property
    def touches(self) -> frozenset[Subject]:
        return self._subjects("index", self.name)

    def check(self, schema: StoredSchema) -> None:
        if self.name not in schema.indexes:
            raise schema.error(f"it has no index {self.name!r}")

    def apply(self, schema: StoredSchema) -> StoredSchema:
        return schema.replace(indexes=_without(schema.indexes, self.name))

    def cancels(self, earlier: MigrationStep) -> bool:
        return isinstance(earlier, AddIndex) and (earlier.table, earlier.index.name) == (self.table, self.name)

    def content(self) -> Any:
        return self.name

    def source(self) -> Source:
        return call("DropIndex", literal(self.table), literal(self.name))

    def __str__(self) -> str:
        return f"drop the index {self.name} of {self.table}"


class AddCheck(SchemaStep):
    """Add a check, or replace the one of this name. All rows must pass it."""

    def __init__(self, table: str, name: str, condition: object) -> None:
        super().__init__(table)
        if not isinstance(name, str) or not name:
            raise SchemaError(f"{name!r} is not a valid name for a check")
        self.name = name
        self.condition = expression_of(condition)
        self._replaced = f"{name} (until finish)"
        """A temporary name for the replaced check, which stays in force until all rows have passed the new one."""

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE if self.enforce(schema) == schema else RowWork.SCAN

    @property
    def touches(self) -> frozenset[Subject]:
        return self._subjects("check", self.name) | self._subjects("field", *self.condition.fields)

    def in_names_of(self, schema: StoredSchema) -> Self:
        return self._with(condition=self.condition.with_terms(functools.partial(_present_term, schema)))

    def announce(self, schema: StoredSchema) -> StoredSchema:
        return schema.with_announced("checks", self.condition)

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        checks = {**schema.checks, self.name: self.condition}
        if schema.checks.get(self.name, self.condition) != self.condition:
            checks.setdefault(self._replaced, schema.checks[self.name])
        return schema.replace(checks=checks)

    def apply(self, schema: StoredSchema) -> StoredSchema:
        schema = _with_check_dropped(self.enforce(schema), self._replaced)
        return schema.without_announced("checks", self.condition)

    def cancels(self, earlier: MigrationStep) -> bool:
        if isinstance(earlier, DropCheck):
            return earlier.opposite == self
        return isinstance(earlier, AddCheck) and (earlier.table, earlier.name) == (self.table, self.name)

    def content(self) -> Any:
        return [self.name, to_json(self.condition)]

    def source(self) -> Source:
        return call("AddCheck", literal(self.table), literal(self.name), expression_source(self.condition))

    def __str__(self) -> str:
        return f"add the check {self.name} of {self.table}"


def _with_check_dropped(schema: StoredSchema, name: str) -> StoredSchema:
    if name not in schema.checks:
        return schema
    dropped = tuple(sorted({*schema.dropped_checks, schema.checks[name]}, key=repr))
    return schema.replace(checks=_without(schema.checks, name), dropped_checks=dropped)


class DropCheck(SchemaStep):
    """Drop a check."""

    opposite: AddCheck | None = None
    """The step that would restore the check. It is set when this step is placed."""

    def __init__(self, table: str, name: str) -> None:
        super().__init__(table)
        self.name = name

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        step = super().placed(migration, schemas)
        opposite = AddCheck(self.table, self.name, schemas[self.table].checks[self.name])
        step.opposite, step.frees = opposite, opposite.touches
        return step

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE

    @property
    def touches(self) -> frozenset[Subject]:
        return self._subjects("check", self.name)

    def check(self, schema: StoredSchema) -> None:
        if self.name not in schema.checks:
            raise schema.error(f"it has no check {self.name!r}")

    def apply(self, schema: StoredSchema) -> StoredSchema:
        return _with_check_dropped(schema, self.name)

    def cancels(self, earlier: MigrationStep) -> bool:
        return isinstance(earlier, AddCheck) and (earlier.table, earlier.name) == (self.table, self.name)

    def content(self) -> Any:
        return self.name

    def source(self) -> Source:
        return call("DropCheck", literal(self.table), literal(self.name))

    def __str__(self) -> str:
        return f"drop the check {self.name} of {self.table}"
