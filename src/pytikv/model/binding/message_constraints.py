"""Check the values of a stored protobuf message against the types of its schema. No I/O."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from pytikv.model.binding.message_classes import class_of
from pytikv.model.errors import RowError, shown
from pytikv.model.records.codecs import RowCodec
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.messages import is_well_known
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.types import Type, inner_types, kind_of, record_name
from pytikv.model.schema.definition.wire_types import RANGES, WIDER, value_arm, wire_type_of

_Fault = tuple[tuple[str, ...], Field, object]
"""The path to a field, that field, and a value that its type does not allow."""
_Faults = Callable[[Any], Iterable[_Fault]]


class MessageTypes:
    """Checks what protobuf's parser does not: the ranges of 32-bit integers, and the values of closed enums."""

    def __init__(self, table: str, fields: Iterable[Field], codec: RowCodec[Any]) -> None:
        record = Record("", by_name(fields))
        self._table = table
        self._codec = codec
        self._parse = class_of(record, is_wide=True).FromString
        self._faults = _RecordTypes(record, {})

    def check(self, values: Sequence[bytes]) -> None:
        """Raise RowError for a value that the schema does not allow, or DecodeError."""
        body = b"".join(map(self._codec.unframed, values))
        for path, field, value in self._faults(self._parse(body)):
            text = f"the field {'.'.join(path)!r} has the type {type_text(field.type)}, so it cannot be {shown(value)}"
            if field.announced is not None:
                text += ". The wider type is allowed after pytikv schema finish, when no older release reads it"
            raise RowError(f"table {self._table!r}: {text}", table=self._table, field=path[0])


class _RecordTypes:
    """Yields the invalid values in a message. `around` has the checkers of the enclosing records by name."""

    def __init__(self, record: Record, around: Mapping[str, _RecordTypes]) -> None:
        around = {**around, record.name: self}
        tests = {field.number: _test_of(field, value_arm(field.type), around) for field in record.fields.values()}
        self._tests = {number: test for number, test in tests.items() if test}

    def __call__(self, message: Any) -> Iterator[_Fault]:
        for descriptor, value in message.ListFields():
            if test := self._tests.get(descriptor.number):
                for path, field, wrong in test(value):
                    yield (descriptor.name, *path), field, wrong


def _test_of(field: Field, arm: Type, around: Mapping[str, _RecordTypes]) -> _Faults | None:
    """Return a function that yields the invalid parts of a value of the type `arm`, or None if all are valid."""
    if kind_of(arm) == "record":
        if is_well_known(record_name(arm)):
            return None
        return around[arm["$ref"]] if "$ref" in arm else _RecordTypes(Record.of(arm), around)
    if inner := inner_types(arm):
        return _test_of_container([_test_of(field, one, around) for one in inner])
    if wire_type_of(arm) not in WIDER:
        return None
    allowed = set(arm["enum"]) if "enum" in arm else RANGES[wire_type_of(arm)]
    return lambda value: () if value in allowed else [((), field, value)]


def _test_of_container(tests: list[_Faults | None]) -> _Faults | None:
    def faults(container: Any) -> Iterator[_Fault]:
        columns = (container, container.values()) if len(tests) == 2 else (container,)
        for test, values in zip(tests, columns, strict=True):
            if test is not None:
                for value in values:
                    yield from test(value)

    return faults if any(tests) else None
