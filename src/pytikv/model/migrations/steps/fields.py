"""The steps that add, change and drop fields, at any depth; see `schema.definition.paths`. No I/O."""

import contextlib
import dataclasses
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar, Self

from pytikv.model.errors import SchemaError
from pytikv.model.migrations import definitions
from pytikv.model.migrations.steps.base import Deletion, MigrationStep, RowWork, SchemaStep, Subject
from pytikv.model.schema.definition import paths, rules
from pytikv.model.schema.definition.evolution import conversion_reason
from pytikv.model.schema.definition.fields import Dropped, Field, Record, records_in
from pytikv.model.schema.definition.hints import with_implied_missing
from pytikv.model.schema.definition.messages import number_conflict
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.source import Source, call, literal
from pytikv.model.schema.definition.subtypes import conflict, includes, joined, renames_members
from pytikv.model.schema.definition.text import field_options, type_source, type_text
from pytikv.model.schema.definition.types import ANY, Type, is_nullable, outline


class FieldStep(SchemaStep):
    """A step on one field, whose `name` has dots if it is nested."""

    _names_present_field: ClassVar[bool] = True

    def __init__(self, table: str, name: str) -> None:
        super().__init__(table)
        if not isinstance(name, str) or not all(name.split(".")):
            raise SchemaError(f"{name!r} is not a valid name for a field")
        self.name = name
        self.path = tuple(name.split("."))

    @property
    def touches(self) -> frozenset[Subject]:
        return self._subjects("field", self.path[0])

    def in_names_of(self, schema: StoredSchema) -> Self:
        if self._names_present_field:
            path = paths.present_names(schema.record, self.path)
        else:
            path = (*paths.present_names(schema.record, self.path[:-1]), self.path[-1])
        return self.at(path)

    def at(self, path: tuple[str, ...]) -> Self:
        """Return a copy of the step that refers to its field by `path`, as is needed after a rename."""
        return self._with(path=path, name=".".join(path))

    def _call(self, *arguments: Source, **keywords: Source) -> Source:
        return call(type(self).__name__, literal(self.table), literal(self.name), *arguments, **keywords)

    def _records(self, schema: StoredSchema) -> list[Record]:
        """Return the record types that enclose the field, from the row inward."""
        with _naming(schema):
            return paths.records_along(schema.record, self.path[:-1])

    def field_in(self, schema: StoredSchema) -> Field:
        """Return the step's field in `schema`. Raises SchemaError if there is none."""
        with _naming(schema):
            return paths.field_in(self._records(schema)[-1], self.path[-1])

    def _exists(self, schema: StoredSchema) -> bool:
        try:
            self.field_in(schema)
        except SchemaError:
            return False
        return True

    def _with_record(self, schema: StoredSchema, record: Record) -> StoredSchema:
        return schema.with_record(paths.with_record_at(schema.record, self.path[:-1], record))

    def _with_field(self, schema: StoredSchema, field: Field, **changes: Any) -> StoredSchema:
        record = self._records(schema)[-1].with_field(self.path[-1], dataclasses.replace(field, **changes))
        return self._with_record(schema, record)


@contextlib.contextmanager
def _naming(schema: StoredSchema) -> Iterator[None]:
    try:
        yield
    except paths.NoSuchFieldError as error:
        raise schema.error(str(error)) from None


def check_free(schema: StoredSchema, record: Record, name: str) -> None:
    """Raise SchemaError if `name` is the current name, or a still valid former name, of a field of `record`."""
    if record.find(name):
        raise schema.error(f"the name {name!r} is taken. It is free after the `finish` that drops or renames its field")


def _shape(field: Field) -> object:
    """Return the properties of `field` that later steps rely on. Stored names may differ between databases."""
    nested = [{name: _shape(one) for name, one in record.fields.items()} for record in records_in(field.type)]
    return outline(field.type), field.group, field.number, field.oneof, nested


class AddField(FieldStep):
    """Add a field. No row is rewritten, so its type must allow None, or `missing` must give a stored default.

    The options are those of `Field`. `cancels` names an earlier migration that drops the field. A database that has not
    finished that migration keeps the field's values.
    """

    adds_storage = True
    _names_present_field = False

    def __init__(
        self, table: str, name: str, type: object, *, missing: object = ..., cancels: str = "", **options: Any
    ) -> None:
        super().__init__(table, name)
        self.cancelled = cancels
        self.field = definitions.Field(self.path[-1], type, missing=missing, **options)
        if self.field.is_required:
            raise SchemaError(f"the new field {name!r} needs missing=, the value for the rows that do not have it")
        if self.field.older_stored_names:
            raise SchemaError(f"the new field {name!r} cannot have older stored names: use RenameField")
        if self.field.group and len(self.path) > 1:
            raise SchemaError(f"the nested field {name!r} cannot have a group")

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE if self.enforce(schema) == schema else RowWork.SCAN

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        # Rows may already have the field as an extra one, with any type.
        return self.apply(schema) if schema.has_extras else schema

    def apply(self, schema: StoredSchema) -> StoredSchema:
        if self.cancelled and self._exists(schema):
            kept = self.field_in(schema)
            return self._with_field(schema, kept, missing=kept.missing or self.field.missing, fill=())
        records = self._records(schema)
        check_free(schema, records[-1], self.field.name)
        type_ = definitions.with_records(self.field.type, {}, [record.name for record in records])
        if self.field.number:
            return self._with_number(schema, records[-1], dataclasses.replace(self.field, type=type_))
        stored_name = records[-1].free_stored_name(self.field.stored_name)
        return self._with_field(schema, self.field, type=type_, stored_name=stored_name)

    def _with_number(self, schema: StoredSchema, record: Record, field: Field) -> StoredSchema:
        if self.cancelled:
            # A protobuf field cannot get another stored name, so it takes its number back.
            reserved = tuple(one for one in record.dropped if one.stored_name != field.stored_name)
            record = dataclasses.replace(record, dropped=reserved)
        if reason := number_conflict(field, record):
            raise schema.error(f"the field {self.name!r} {reason}")
        return self._with_record(schema, record.with_field(field.name, field))

    def check(self, schema: StoredSchema) -> None:
        check_free(schema, self._records(schema)[-1], self.field.name)
        try:
            json.dumps(self.field.missing, allow_nan=schema.codec != "json")
        except ValueError:
            raise schema.error(
                f"JSON cannot store {self.field.missing[0]!r}, so the stored rows need another missing value. "
                f"For make, pass --value {self.table}.{self.name}=JSON"
            ) from None

    def prepares(self, function: MigrationStep) -> bool:
        return True

    def check_cancelled(self, drops: Sequence[DropField]) -> None:
        """Raise SchemaError unless this step cancels its field's last drop in `drops`, and restores the same type.

        Otherwise the schema would depend on whether a database has finished the cancelled drop.
        """
        own = [drop for drop in drops if (drop.table, drop.name) == (self.table, self.name)]
        if not own or not self.cancels(own[-1]):
            raise SchemaError(f"{self.cancelled} is not the last migration that drops this field")
        if _shape(own[-1].dropped) != _shape(self.field):
            raise SchemaError(
                f"it must have the group and the type of the dropped field, {type_text(own[-1].dropped.type)}"
                + (", and also its number and oneof" if self.field.number else "")
            )

    def cancels(self, earlier: MigrationStep) -> bool:
        wanted = (self.cancelled, self.table, self.name)
        return isinstance(earlier, DropField) and (earlier.migration, earlier.table, earlier.name) == wanted

    def content(self) -> Any:
        content = [self.name, Record("", {self.field.name: self.field}).type]
        return [*content, self.cancelled] if self.cancelled else content

    def source(self) -> Source:
        return self._call(type_source(self.field.type), **field_options(self.field))

    def __str__(self) -> str:
        return f"add the field {self.table}.{self.name}"


class AlterField(FieldStep):
    """Give a field a wider or a narrower type. For a narrower one, all rows are checked.

    The step belongs in `after`, because the old release may be unable to read the new values, and may write the old
    ones. If the new type excludes the stored default, the field becomes required. `may_be_absent` is as in `Field`.
    """

    narrows = False
    """Whether the old type allows all values of the new one. Only such a step can be cancelled. Set when placed."""
    replaced: Type
    """The field's previous type. It is set when the step is placed."""
    kept_missing: tuple[Any, ...] = ()
    """The field's stored default as a 1-tuple, if the new type allows it. It is set when the step is placed."""

    def __init__(self, table: str, name: str, type: object, *, may_be_absent: bool = False) -> None:
        super().__init__(table, name)
        self.type = definitions.checked_type(type)
        self.may_be_absent = may_be_absent

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        step = super().placed(migration, schemas)
        field = self.field_in(schemas[self.table])
        step.replaced = field.type
        step.kept_missing = paths.retyped(field, self._type_in(schemas[self.table])).missing
        step.narrows = includes(step.replaced, self.type)
        if self.work(schemas[self.table]) is RowWork.SCAN:
            step.narrowed_field = self.path[0]
        return step

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE if self.enforce(schema) == schema else RowWork.SCAN

    def _type_in(self, schema: StoredSchema) -> Type:
        known = {record.name: record.type for record in records_in(self.field_in(schema).type)}
        return definitions.with_records(self.type, known, [record.name for record in self._records(schema)])

    def check(self, schema: StoredSchema) -> None:
        field = self.field_in(schema)
        for name in {one.name for one in records_in(self.type)} & {one.name for one in records_in(field.type)}:
            raise schema.error(
                f'this step cannot redefine an existing record: write Record("{name}"), and change its fields by '
                f'steps on "{self.name}.FIELD"'
            )
        if reason := conversion_reason(schema, self.path, field.type, self._type_in(schema)):
            raise schema.error(reason)

    def check_waiting(self, schema: StoredSchema) -> None:
        if self._exists(schema) and (reason := conflict(self.field_in(schema).type, self.type)):
            raise schema.error(f"the new release could neither read nor write {self.name!r}: {reason}")

    def announce(self, schema: StoredSchema) -> StoredSchema:
        # An earlier step of `after` may add the field.
        if not self._exists(schema):
            return schema
        return self._with_field(schema, self.field_in(schema), announced=outline(self.type))

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        field, type_ = self.field_in(schema), self._type_in(schema)
        if includes(type_, field.type) and (self.may_be_absent or not field.may_be_absent):
            return schema
        wide = self._with_field(schema, field, type=joined(field.type, type_))
        narrow = self.apply(schema)
        if (field.missing or self.kept_missing) and not paths.retyped(field, type_).missing:
            # The field may get another stored default, which must not change the rows that lack the field.
            narrow = self._with_field(narrow, self.field_in(narrow), missing=())
        return self._with_writable(wide, narrow.fields[self.path[0]].type)

    def _with_writable(self, schema: StoredSchema, type_: Type | None) -> StoredSchema:
        outer = dataclasses.replace(schema.fields[self.path[0]], writable=type_)
        return schema.with_record(schema.record.with_field(outer.name, outer))

    def apply(self, schema: StoredSchema) -> StoredSchema:
        field = paths.retyped(self.field_in(schema), self._type_in(schema))
        # `writable` cannot say that a row must have the field, so only a nested field stops being absent.
        may_be_absent = self.may_be_absent or (field.may_be_absent and len(self.path) == 1)
        field = with_implied_missing(dataclasses.replace(field, may_be_absent=may_be_absent))
        # The database may have skipped the step that made the field required and removed its stored default.
        if field.is_required:
            field = dataclasses.replace(field, missing=self.kept_missing)
        if field.announced == outline(self.type):
            field = dataclasses.replace(field, announced=None)
        return self._with_writable(self._with_field(schema, field), None)

    def cancels(self, earlier: MigrationStep) -> bool:
        if not isinstance(earlier, FieldStep) or (earlier.table, earlier.name) != (self.table, self.name):
            return False
        if isinstance(earlier, SetMissing):
            # `SetMissing` applies only to a required field, and this step makes the field optional.
            return not self.narrows and self._is_optional
        if not isinstance(earlier, AlterField) or not earlier.narrows:
            return False
        return not includes(earlier.type, self.type) and not self.awaits(earlier)

    @property
    def _is_optional(self) -> bool:
        return self.may_be_absent or is_nullable(self.type)

    def relies_on(self, earlier: MigrationStep) -> bool:
        if self.narrows or not isinstance(earlier, (AlterField, SetMissing)):
            return False
        return (earlier.table, earlier.name) == (self.table, self.name)

    def awaits(self, earlier: MigrationStep) -> bool:
        if not isinstance(earlier, AlterField) or (earlier.table, earlier.name) != (self.table, self.name):
            return False
        # The number of an enum member must be gone from the rows before it gets another name.
        return renames_members(earlier.replaced, self.type) and not renames_members(earlier.replaced, earlier.type)

    def content(self) -> Any:
        return [self.name, self.type, self.may_be_absent]

    def source(self) -> Source:
        options = {"may_be_absent": "True"} if self.may_be_absent else {}
        return self._call(type_source(self.type), **options)

    def __str__(self) -> str:
        return f"change the type of {self.table}.{self.name} to {type_text(self.type)}"


class SetMissing(FieldStep):
    """Give a required field a stored default, so that classes without the field can insert rows.

    The stored default cannot be changed later.
    """

    def __init__(self, table: str, name: str, value: object) -> None:
        super().__init__(table, name)
        self.value = value

    @property
    def deletes(self) -> Deletion:
        return "nothing"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.NONE

    def check(self, schema: StoredSchema) -> None:
        if not self.field_in(schema).is_required:
            raise schema.error(f"rows may lack {self.name!r}, so this would change their values: use a Backfill")

    def apply(self, schema: StoredSchema) -> StoredSchema:
        field = self.field_in(schema)
        # A later migration may have cancelled the step that makes the field required.
        if not field.is_required:
            return schema
        return self._with_field(schema, field, missing=definitions.checked_value(field, "value", self.value))

    def content(self) -> Any:
        return [self.name, definitions.checked_value(Field(self.name, self.name, ANY), "value", self.value)]

    def source(self) -> Source:
        return self._call(literal(self.value))

    def __str__(self) -> str:
        return f"give {self.table}.{self.name} a missing value"


class DropField(FieldStep):
    """Drop a field and its values. A later field of the same name does not get these values.

    The old release must be able to read the rows that the new release inserts. So from `apply` on, those rows get the
    value `fill` in this field. `fill` is needed if the field is required.
    """

    dropped: Field
    """The field that is dropped. It is set when the step is placed."""

    def __init__(self, table: str, name: str, *, fill: object = ...) -> None:
        super().__init__(table, name)
        self.fill = fill

    def placed(self, migration: str, schemas: Mapping[str, StoredSchema]) -> Self:
        step = super().placed(migration, schemas)
        step.dropped = self.field_in(schemas[self.table])
        return step

    @property
    def deletes(self) -> Deletion:
        return "field"

    def work(self, schema: StoredSchema) -> RowWork:
        return RowWork.WAIT

    def check(self, schema: StoredSchema) -> None:
        if self.fill is not ... and schema.codec == "protobuf":
            raise schema.error("a protobuf field that is not set always has protobuf's default value: leave out fill=")

    def check_fill(self, schema: StoredSchema) -> None:
        """Raise SchemaError if the field is required in `schema` and has no `fill`, so that inserts would fail."""
        field = self.field_in(schema)
        if field.is_required and not field.fill:
            raise SchemaError("it is required, so give fill=, the value for the rows that the new release inserts")

    def check_waiting(self, schema: StoredSchema) -> None:
        if not self._exists(schema):
            return
        self.check_fill(schema)
        field = self.field_in(schema)
        columns = [path for check in schema.checks.values() for path in rules.paths(check)]
        # All rows that the release inserts get the same value.
        if (field.fill or field.missing) not in ((), (None,)):
            columns += [path for one in schema.indexes.values() if one.is_unique for path in rules.part_paths(one)]
            columns += [(name,) for ref in schema.refs for name in ref.fields]
        if paths.is_read(schema.record, self.path, columns):
            raise schema.error(f"a rule on {self.name!r} would refuse the rows that the new release inserts")

    def announce(self, schema: StoredSchema) -> StoredSchema:
        if not self._exists(schema):
            return schema
        field = self.field_in(schema)
        fill = definitions.checked_value(field, "fill", self.fill)
        return self._with_field(schema, field, fill=fill, is_dropping=True)

    def enforce(self, schema: StoredSchema) -> StoredSchema:
        # Until its schema lease ends, a process with the field would read a default where the value has been removed.
        return self._with_field(schema, self.field_in(schema), is_closed=True)

    def apply(self, schema: StoredSchema) -> StoredSchema:
        field = self.field_in(schema)
        dropped = [Dropped(field.name, one, field.group) for one in (field.stored_name, *field.older_stored_names)]
        return self._with_record(schema, self._records(schema)[-1].with_field(field.name, None).with_dropped(*dropped))

    def cancels(self, earlier: MigrationStep) -> bool:
        if isinstance(earlier, SetMissing) or (isinstance(earlier, AlterField) and earlier.narrows):
            return earlier.table == self.table and earlier.path[: len(self.path)] == self.path
        return False

    def content(self) -> Any:
        return [self.name, definitions.checked_value(Field(self.name, self.name, ANY), "fill", self.fill)]

    def source(self) -> Source:
        return self._call() if self.fill is ... else self._call(fill=literal(self.fill))

    def __str__(self) -> str:
        return f"drop the field {self.table}.{self.name}"
