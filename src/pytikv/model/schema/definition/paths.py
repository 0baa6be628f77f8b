"""Find and change the fields of nested records by their paths. No I/O.

There are two kinds of path. A *step path*, in a migration, names a field as in `address.zip`. It skips lists and dicts,
so `items.price` is the price of each item. Where a field may hold several kinds of record, the name of one comes next,
as in `pet.Cat.lives`. A *column path*, in an index or a check, has the keys of dicts and no record names.
"""

import dataclasses
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pytikv.model.schema.definition.fields import Field, Record, records_in
from pytikv.model.schema.definition.rules import Path
from pytikv.model.schema.definition.types import ANY, Type, arms_of, inner_types, kind_of, map_records, record_name
from pytikv.model.schema.definition.values import Scope, fault_of


class NoSuchFieldError(LookupError):
    """A path names a field that does not exist. The message says where the lookup failed."""


def field_in(record: Record, name: str) -> Field:
    """Return a field by its present name. Raises NoSuchFieldError."""
    if name not in record.fields:
        raise NoSuchFieldError(f"{record.name or 'it'} has no field {name!r}, only {', '.join(record.fields)}")
    return record.fields[name]


def records_along(record: Record, path: Path) -> list[Record]:
    """Return `record` and each nested record along the step path `path`. Raises NoSuchFieldError."""
    found = [record]
    while path:
        record, path = _descend(field_in(record, path[0]), path[1:])
        found.append(record)
    return found


def _descend(field: Field, rest: Path) -> tuple[Record, Path]:
    records = {record.name: record for record in records_in(field.type)}
    # The name of the only record may be given too, since another step may add or remove a second one.
    if rest and rest[0] in records and (len(records) > 1 or rest[0] not in records[rest[0]].fields):
        return records[rest[0]], rest[1:]
    if len(records) == 1:
        return records.popitem()[1], rest
    if not records:
        raise NoSuchFieldError(f"the field {field.name!r} has no nested fields")
    choices = " or ".join(f"{field.name}.{name}" for name in records)
    raise NoSuchFieldError(f"the field {field.name!r} has several records: write {choices}")


def field_names(record: Record, path: Path) -> Path:
    """Return the step path `path` without its record names, such as `Cat`. Raises NoSuchFieldError."""
    if len(path) == 1:
        return path
    return path[0], *field_names(*_descend(field_in(record, path[0]), path[1:]))


def present_names(record: Record, path: Path) -> Path:
    """Return the step path `path` with the former names of unfinished renames replaced by the current names."""
    field = record.find(path[0]) if path else None
    if field is None:
        return path
    try:
        inner, rest = _descend(field, path[1:])
    except NoSuchFieldError:
        return field.name, *path[1:]
    name_of_record = path[1 : len(path) - len(rest)]
    return field.name, *name_of_record, *present_names(inner, rest)


def is_read(record: Record, path: Path, columns: Iterable[Path]) -> bool:
    """Return True if one of the column paths `columns` reads the field at `path`. Raises NoSuchFieldError."""
    read = {names for column in columns for names, inner in visits(record, column) if names[-1] in inner.fields}
    return field_names(record, path) in read


def with_record_at(record: Record, path: Path, changed: Record) -> Record:
    """Return a copy of `record` in which the nested record at `path` is replaced by `changed`."""
    if not path:
        return changed
    field = field_in(record, path[0])
    inner, rest = _descend(field, path[1:])
    new = with_record_at(inner, rest, changed).type
    type_ = map_records(field.type, lambda arm: new if arm.get("$id") == inner.name else arm)
    return record.with_field(field.name, retyped(field, type_))


def retyped(field: Field, type_: Type) -> Field:
    """Return `field` with the type `type_`. If that excludes its stored default, the field becomes required."""
    missing = tuple(value for value in field.missing if fault_of(type_, value) is None)
    return dataclasses.replace(field, type=type_, missing=missing)


class Visit(NamedTuple):
    """One lookup along a column path. `names` is the path so far, and its last name is looked up in `record`."""

    names: Path
    record: Record


def visits(record: Record, path: Path) -> Iterator[Visit]:
    """Yield each field lookup that the column path `path` makes. In a union, it visits every record."""
    return _visits(record.type, path, (), {})


def _visits(type_: Type, path: Path, around: Path, scope: Scope) -> Iterator[Visit]:
    for arm in arms_of(type_) if path else ():
        if kind_of(arm) == "dict":
            yield from _visits(inner_types(arm)[-1], path[1:], around, scope)
        elif kind_of(arm) == "record":
            definition = scope[arm["$ref"]] if "$ref" in arm else arm
            record, names = Record.of(definition), (*around, path[0])
            yield Visit(names, record)
            if field := record.fields.get(path[0]):
                yield from _visits(field.type, path[1:], names, {**scope, record.name: definition})


def resolved(record: Record, path: Path) -> Path | None:
    """Return the column path `path` with the current names of its fields, or None if there is no such field.

    Unlike a step path, a column path has the keys of dicts, and no names of records.
    """
    field = record.find(path[0])
    if field is None or (rest := _resolved(field.type, path[1:], {})) is None:
        return None
    return field.name, *rest


def _resolved(type_: Type, path: Path, scope: Scope) -> Path | None:
    if not path or type_ == ANY:
        return path
    for arm in arms_of(type_):
        name = path[0]
        if kind_of(arm) == "record":
            if "$ref" not in arm:
                scope = {**scope, record_name(arm): arm}
            if (field := Record.of(scope[record_name(arm)]).find(name)) is None:
                continue
            name, inner = field.name, [field.type]
        elif "prefixItems" in arm:
            # Rows do not store the names of a named tuple.
            continue
        else:
            # The name is a key of a dict.
            inner = inner_types(arm)
        for one in reversed(inner):
            if (rest := _resolved(one, path[1:], scope)) is not None:
                return name, *rest
    return None
