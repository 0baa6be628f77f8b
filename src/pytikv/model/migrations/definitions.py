"""What migration files use to define fields, nested records and references without the application's classes."""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

from pytikv.model.errors import SchemaError
from pytikv.model.schema.definition import fields, schema
from pytikv.model.schema.definition.hints import Described, type_of, with_implied_missing
from pytikv.model.schema.definition.limits import TESTS
from pytikv.model.schema.definition.messages import is_well_known, stored_name_of, with_well_known
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.types import ANY, Type, map_records, record_name
from pytikv.model.schema.definition.values import as_json, fault_of, typed, with_field_names
from pytikv.model.schema.definition.wire_types import zero_value
from pytikv.model.storage.table_schema import NAME, check_name


class Limits:
    """The constraints of a type, by their names in pydantic and msgspec: `Annotated[str, Limits(max_length=80)]`."""

    def __init__(self, **limits: object) -> None:
        for name in limits.keys() - TESTS.keys():
            raise SchemaError(f"there is no limit {name!r}, only {', '.join(TESTS)}")
        vars(self).update(limits)


def Field(
    name: str,
    type: object,
    *,
    missing: object = ...,
    number: int | None = None,
    oneof: str | None = None,
    group: str | None = None,
    may_be_absent: bool = False,
    stored_name: str | None = None,
    older_stored_names: Sequence[str] = (),
    retired_names: Sequence[str] = (),
) -> fields.Field:
    """Define a field of a table or of a nested record.

    Args:
        name: The field's name in classes.
        type: A type hint, with `Record` in place of the application's classes.
        missing: The stored default, which is the value in rows that lack the field. It is None if the type allows
            None. A field without a stored default is required.
        number: The number of a protobuf field. Its stored default is protobuf's own default.
        oneof: The name of the protobuf oneof that the field belongs to.
        group: The field group in which the field is stored.
        may_be_absent: Whether a record may have no value at all, as with `NotRequired` or `msgspec.UNSET`.
        stored_name: The field's name in stored values, if that differs from `name`.
        older_stored_names: The names that an adopted table listed for the field in `renamed`.
        retired_names: The field's names before finished renames, as `squash` writes them.
    """
    if not isinstance(name, str) or not name or "." in name:
        raise SchemaError(f"{name!r} is not a valid name for a field")
    if group is not None and not NAME.fullmatch(group):
        raise SchemaError(f"{group!r} is not a valid name for a group")
    field = fields.Field(name, stored_name or name, checked_type(type), may_be_absent=may_be_absent, group=group)
    held = checked_value(field, "missing", missing)
    field = dataclasses.replace(field, older_stored_names=tuple(older_stored_names), retired_names=tuple(retired_names))
    field = dataclasses.replace(field, missing=held, oneof=oneof)
    return with_implied_missing(field) if number is None else _numbered(field, number)


def _numbered(field: fields.Field, number: int) -> fields.Field:
    if field.stored_names != (field.name,):
        raise SchemaError(f"the field {field.name!r} is stored under its number, so it cannot have stored names")
    zero = (zero_value(field.type),)
    if field.missing not in ((), zero):
        raise SchemaError(
            f"the protobuf field {field.name!r} cannot have another missing value than {zero[0]!r}, which all other "
            "readers of the message assume: store the value with a Backfill"
        )
    return dataclasses.replace(
        field, stored_name=stored_name_of(number), type=with_well_known(field.type), missing=zero
    )


def Record(name: str, *members: fields.Field, dropped: Sequence[Sequence[str]] = ()) -> Any:
    """Define the type of a nested record: `Record("Address", Field("city", str))`.

    Without `members`, it refers to an existing record called `name`: an enclosing one, or the one in the field that
    `AlterField` changes. It can also name a well-known type of protobuf, as in `Record("google.protobuf.Timestamp")`.
    `dropped` is as in `CreateTable`.
    """
    if not isinstance(name, str) or not (name.isidentifier() or (is_well_known(name) and not members)):
        raise SchemaError(f"{name!r} is not a valid name for a record")
    if not members and not dropped:
        return Annotated[object, Described({"$ref": name})]
    return Annotated[object, Described(checked_record(name, members, dropped).type)]


def Reference(
    fields: str | tuple[str, ...], parent: str, *, on_delete: str = "restrict", parent_prefix: bytes | None = None
) -> schema.Reference:
    """Define a reference for `CreateTable`; see `Ref`. Give `parent_prefix` if the parent has another prefix."""
    check_name(parent)
    if on_delete not in ("restrict", "cascade", "set_null"):
        raise SchemaError(f"on_delete must be 'restrict', 'cascade' or 'set_null', not {on_delete!r}")
    return schema.Reference(field_names(fields), parent, on_delete, parent_prefix)


def field_names(given: str | Sequence[str]) -> tuple[str, ...]:
    """Return one name or several as a tuple."""
    return (given,) if isinstance(given, str) else tuple(given)


def checked_type(hint: object) -> Type:
    """Convert a type hint to a schema type, or raise SchemaError. A schema type is returned unchanged."""
    if isinstance(hint, Mapping):
        return hint
    found = type_of(hint)
    if found == ANY and hint not in (Any, object, Any | None):
        raise SchemaError(f"{hint!r} is not a supported field type: write Any to allow all values")
    return found


def checked_value(field: fields.Field, option: str, value: object) -> tuple[Any, ...]:
    """Validate the argument `option=value` for `field`. Return `(value as JSON,)`, or `()` if `value` is `...`."""
    if value is ...:
        return ()
    try:
        held = with_field_names(field.type, as_json(value), reverse=True)
    except TypeError, ValueError:
        raise SchemaError(f"{option}= of the field {field.name!r} must be a constant, not {value!r}") from None
    if fault := fault_of(field.type, held):
        reason = f"{'.'.join(fault.path) or 'it'} {fault.reason}"
        raise SchemaError(
            f"{option}={value!r} does not fit the field {field.name!r}, {type_text(field.type)}: {reason}"
        )
    # 0 and 0.0 are the same value of a float field.
    return (as_json(typed(field.type, held)),)


def checked_fields(given: Sequence[object]) -> dict[str, fields.Field]:
    """Return the `Field` objects in `given` by name. Raises SchemaError for duplicates and other objects."""
    found: dict[str, fields.Field] = {}
    for field in given:
        if not isinstance(field, fields.Field):
            raise SchemaError(f'{field!r} is not a field: write Field("name", str)')
        if field.number and any(one.number == field.number for one in found.values()):
            raise SchemaError(f"the number {field.number} is listed twice")
        if any(one.name == field.name or one.stored_name == field.stored_name for one in found.values()):
            raise SchemaError(f"the field {field.name!r} is listed twice")
        found[field.name] = field
    return found


def checked_record(name: str, members: Sequence[object], dropped: Sequence[Sequence[str]]) -> fields.Record:
    """Validate and build a record type from its fields, `members`, and its `dropped` fields."""
    record = fields.Record(name, checked_fields(members))
    taken = {stored for field in record.fields.values() for stored in field.stored_names}
    for one in dropped:
        is_tuple = isinstance(one, tuple) and len(one) in (2, 3) and all(isinstance(part, str) for part in one)
        if not is_tuple or one[1] in taken:
            raise SchemaError(f"a dropped field needs a tuple of its name and a stored name of its own, not {one!r}")
    return record.with_dropped(*(fields.Dropped(*one) for one in dropped))


def with_records(type_: Type, known: Mapping[str, Type], around: Sequence[str]) -> Type:
    """Return `type_` with each `Record("Name")` that lists no fields replaced by the record type it refers to.

    If the name is in `around`, the enclosing records, it stays a recursive reference. Otherwise it becomes the record
    in `known`, or an empty record.
    """

    def resolve(arm: Type) -> Type:
        name = record_name(arm)
        if "$ref" in arm:
            return arm if name in around else known.get(name, fields.Record(name, {}).type)
        if name in around:
            raise SchemaError(f"the record {name} is defined within itself: leave out its fields, or use another name")
        record = fields.Record.of(arm)
        for field in record.fields.values():
            inner = with_records(field.type, {}, [*around, name])
            record = record.with_field(field.name, dataclasses.replace(field, type=inner))
        return record.type

    return map_records(type_, resolve)
