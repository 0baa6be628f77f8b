"""Compare the schema of a protobuf table with its legacy description and with its rows. No I/O."""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from pytikv.model.binding.automatic.legacy_types import without_records
from pytikv.model.errors import RowError
from pytikv.model.records import wire
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.fields import Field, Record, records_in
from pytikv.model.schema.definition.fit import type_conflict
from pytikv.model.schema.definition.message_types import message_class
from pytikv.model.schema.definition.messages import message_fields, oneof_conflict
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.subtypes import includes
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.types import Type


class _Pair(NamedTuple):
    """A message of the schema, paired with its legacy description. `prefix` is the path to its fields."""

    prefix: str
    record: Record
    earlier: Record

    @property
    def shared_fields(self) -> list[tuple[Field, Field]]:
        """The schema's field and the described field, for each field number that both messages have."""
        by_number = {field.number: field for field in self.record.fields.values()}
        return [(by_number[old.number], old) for old in self.earlier.fields.values() if old.number in by_number]


def message_differences(schema: StoredSchema, classes: Sequence[Description]) -> Iterator[str]:
    """Yield a message for each protobuf field whose stored values `schema` would misread.

    `classes` has the table's description, followed by the classes that have used the table since. A difference is
    accepted if one of those later classes agrees with `schema`. Fields are paired by number, because earlier versions
    let a class rename a field and kept the old name in the description.
    """
    described, *later = (_differences(schema, one) for one in classes)
    for subject, difference in described.items():
        if difference and all(one.get(subject, difference) for one in later):
            yield difference


def narrower_message_fields(schema: StoredSchema, classes: Sequence[Description]) -> Iterator[str]:
    """Yield a message for each field for which `schema` allows fewer values than one of `classes` did."""
    for described in classes:
        for pair in _paired_messages(schema, described):
            for field, old in pair.shared_fields:
                if not includes(without_records(field.type), without_records(old.type)):
                    path = pair.prefix + field.name
                    yield f"the field {path!r} allows fewer values than {type_text(old.type)}, its stored type"


def described_message_types(schema: StoredSchema, described: Description) -> dict[str, tuple[Type, Type]]:
    """Return the described type and the type in `schema` of each field number that both have, by its path."""
    pairs = _paired_messages(schema, described)
    return {pair.prefix + field.name: (old.type, field.type) for pair in pairs for field, old in pair.shared_fields}


def _differences(schema: StoredSchema, described: Description) -> dict[str, str]:
    """Map each compared field, number and oneof to a message about its difference, or to "" if it matches."""
    found: dict[str, str] = {}
    conflicting: list[str] = []
    for pair in _paired_messages(schema, described):
        # If the type of a field conflicts, the fields inside it have nothing in common.
        if pair.prefix.startswith(tuple(conflicting)):
            continue
        found.update(_changed_numbers(pair))
        reason = oneof_conflict(pair.shared_fields)
        found[f"oneofs of {pair.prefix}"] = reason and f"the fields {reason}"
        for field, old in pair.shared_fields:
            path, reason = pair.prefix + field.name, type_conflict(old, field.type)
            stored = type_text(old.type)
            found[path] = reason and f"the field {path!r} has the type {stored} in existing rows, and {reason}"
            if reason:
                conflicting.append(f"{path}.")
    return found


def _changed_numbers(pair: _Pair) -> Iterator[tuple[str, str]]:
    for name, field in pair.record.fields.items():
        if old := pair.earlier.fields.get(name):
            path = pair.prefix + name
            moved = f"the field {path!r} has the number {old.number} in existing rows, and not {field.number}"
            yield f"number of {path}", "" if old.number == field.number else moved


def _paired_messages(schema: StoredSchema, described: Description) -> list[_Pair]:
    """Pair the message of `schema` and each one nested in it with its description. Outer messages come first."""
    if not described.descriptor or schema.codec != described.codec:
        return []
    cls: Any = message_class(described.message, described.descriptor)
    pairs = [_Pair("", schema.record, Record("", message_fields(cls.DESCRIPTOR)))]
    # The list grows while it is searched.
    for pair in pairs:
        for field, old in pair.shared_fields:
            nested = zip(records_in(field.type), records_in(old.type), strict=False)
            pairs += [_Pair(f"{pair.prefix}{field.name}.", record, earlier) for record, earlier in nested]
    return pairs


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
                f"it stores the field number {number}, which the migration omits. Declare it, or reserve the number "
                f'with dropped=[("NAME", "#{number}")] in CreateTable'
            )
