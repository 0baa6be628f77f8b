"""Compare the schema that adopts a protobuf table with the table's description and its rows. No I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from typing import Any

from pytikv.model.description.message_types import message_class
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError
from pytikv.model.records import wire
from pytikv.model.schemas.fields import Record, records_in
from pytikv.model.schemas.fit import type_conflict
from pytikv.model.schemas.messages import message_fields, oneof_conflict
from pytikv.model.schemas.schema import StoredSchema
from pytikv.model.schemas.text import type_text


def message_differences(schema: StoredSchema, described: Description) -> Iterator[str]:
    """Yield the reasons why a schema would read the described message in another way.

    Names are not compared. Earlier versions let a class rename a field, and kept the old name in the description.
    """
    if described.descriptor and schema.codec == described.codec:
        cls: Any = message_class(described.message, described.descriptor)
        yield from _of_record(Record("", message_fields(cls.DESCRIPTOR)), schema.record, "")


def _of_record(earlier: Record, record: Record, prefix: str) -> Iterator[str]:
    by_number = {field.number: field for field in record.fields.values()}
    pairs = [(by_number[old.number], old) for old in earlier.fields.values() if old.number in by_number]
    if reason := oneof_conflict(pairs):
        yield f"the fields {reason}"
    for field, old in pairs:
        path = prefix + field.name
        if reason := type_conflict(old, field.type):
            yield f"the field {path!r} has the type {type_text(old.type)} in the store, and {reason}"
        else:
            for inner in zip(records_in(old.type), records_in(field.type), strict=False):
                yield from _of_record(*inner, f"{path}.")


def check_numbers(known: Container[str], bodies: Iterable[bytes]) -> None:
    """Raise RowError if a row has a field whose stored name is not `known`. A later field could get its values."""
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
