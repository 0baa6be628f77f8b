"""Compare the schema of a protobuf table with its legacy description and with its rows. No I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any

from pytikv.model.binding.automatic.legacy_types import without_records
from pytikv.model.errors import RowError
from pytikv.model.records import wire
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.fields import Record, records_in
from pytikv.model.schema.definition.fit import type_conflict
from pytikv.model.schema.definition.message_types import message_class
from pytikv.model.schema.definition.messages import message_fields, oneof_conflict
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.subtypes import includes
from pytikv.model.schema.definition.text import type_text


def message_differences(schema: StoredSchema, classes: Sequence[Description]) -> Iterator[str]:
    """Yield a message for each field of `classes[0]` that `schema` would misread, unless a later class matches it.

    A field number may have another name. Earlier versions let a class rename a field, and kept the old name in the
    description.
    """
    described, *later = (_differences(schema, one) for one in classes)
    for subject, difference in described.items():
        if difference and all(one.get(subject, difference) for one in later):
            yield difference


def narrower_message_fields(schema: StoredSchema, classes: Sequence[Description]) -> Iterator[str]:
    """Yield a message for each field for which `schema` allows fewer values than one of `classes` did."""
    for described in classes:
        if described.descriptor and schema.codec == described.codec:
            yield from _narrower_in(_record_of(described), schema.record, "")


def _narrower_in(earlier: Record, record: Record, prefix: str) -> Iterator[str]:
    by_number = {field.number: field for field in record.fields.values()}
    for old in earlier.fields.values():
        if field := by_number.get(old.number):
            path = prefix + field.name
            if not includes(without_records(field.type), without_records(old.type)):
                yield f"the field {path!r} allows fewer values than {type_text(old.type)}, its stored type"
            for inner in zip(records_in(old.type), records_in(field.type), strict=False):
                yield from _narrower_in(*inner, f"{path}.")


def _record_of(described: Description) -> Record:
    cls: Any = message_class(described.message, described.descriptor)
    return Record("", message_fields(cls.DESCRIPTOR))


def _differences(schema: StoredSchema, described: Description) -> dict[str, str]:
    """Map each compared field, number and oneof to a message about its difference, or to "" if it matches."""
    if not described.descriptor or schema.codec != described.codec:
        return {}
    return dict(_of_record(_record_of(described), schema.record, ""))


def _of_record(earlier: Record, record: Record, prefix: str) -> Iterator[tuple[str, str]]:
    for name, field in record.fields.items():
        if old := earlier.fields.get(name):
            moved = f"the field {prefix + name!r} has the number {old.number} in the store, and not {field.number}"
            yield f"number of {prefix}{name}", "" if old.number == field.number else moved
    by_number = {field.number: field for field in record.fields.values()}
    pairs = [(by_number[old.number], old) for old in earlier.fields.values() if old.number in by_number]
    reason = oneof_conflict(pairs)
    yield f"oneofs of {prefix}", reason and f"the fields {reason}"
    for field, old in pairs:
        path = prefix + field.name
        reason = type_conflict(old, field.type)
        yield path, reason and f"the field {path!r} has the type {type_text(old.type)} in the store, and {reason}"
        if not reason:
            for inner in zip(records_in(old.type), records_in(field.type), strict=False):
                yield from _of_record(*inner, f"{path}.")


def check_numbers(known: Container[str], bodies: Iterable[bytes]) -> None:
    """Raise RowError if `bodies` contain a field number whose stored name, such as `#3`, is not in `known`.

    A field that later reuses the number would read those values.
    """
    try:
        numbers = sorted(number for body in bodies for number in wire.split(body))
    except ValueError as error:
        raise RowError(f"it cannot be read: {error}") from error
    for number in numbers:
        if f"#{number}" not in known:
            raise RowError(
                f"it stores the field number {number}, which the file leaves out. Declare it, or reserve the number "
                f'with dropped=[("NAME", "#{number}")] in CreateTable'
            )
