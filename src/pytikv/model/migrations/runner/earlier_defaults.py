"""Find the rows that lack a field, and would read another value in it after an adoption than before. No I/O."""

import dataclasses
from collections.abc import Mapping
from typing import Any, Final

from pytikv.model.binding.automatic.legacy import LegacyMetadata, earlier_fields
from pytikv.model.errors import RowError
from pytikv.model.schema.definition.field_types import TOP
from pytikv.model.schema.definition.fields import Field, Record, by_name, records_in
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.types import Type, is_record, map_records
from pytikv.model.schema.definition.values import REQUIRED, fault_of

_EARLIER_DEFAULT: Final = "that field needs its earlier default as missing="


class EarlierDefaults:
    """Compares the stored defaults of an adopting schema with the defaults of the classes that wrote the table."""

    def __init__(self, schema: StoredSchema, past: LegacyMetadata) -> None:
        # A message has protobuf's own defaults.
        self._earlier = {} if schema.codec == "protobuf" else earlier_fields(past, schema)
        self._nested_remedies: dict[str, str] = {}
        fields = schema.fields.values()
        self._remedies = [(field, remedy) for field in fields if (remedy := self._remedy(TOP, field))]
        nested = [(one, map_records(one.type, self._strict)) for one in fields if records_in(one.type)]
        self._nested = nested if self._nested_remedies else []

    def _remedy(self, record: str, field: Field) -> str:
        """Return advice if the stored default of `field` differs from its earlier default, or an empty string."""
        old = next(filter(None, (self._earlier.get((record, name)) for name in field.stored_names)), None)
        if old is None or old.is_required:
            return ""
        if old.default:
            return "" if field.missing == old.default else f"that field needs missing={old.default[0]!r}"
        if not old.may_be_absent and field.missing in ((), (None,)):
            return "it got its value from a default factory: set missing= to that value"
        return ""

    def _strict(self, arm: Type) -> Type:
        """Return a copy of the record type `arm` that requires each field whose default would change.

        Validating a value against the copy then reveals whether it lacks such a field. Other types are returned
        unchanged.
        """
        if not is_record(arm):
            return arm
        record, fields = Record.of(arm), []
        for field in record.fields.values():
            remedy = self._remedy(record.name, field)
            # Several records may have a field of this name, each with its own default.
            if remedy and self._nested_remedies.setdefault(field.name, remedy) != remedy:
                self._nested_remedies[field.name] = _EARLIER_DEFAULT
            type_ = map_records(field.type, self._strict)
            fields.append(dataclasses.replace(field, type=type_, missing=() if remedy else field.missing))
        return dataclasses.replace(record, fields=by_name(fields)).type

    def check(self, members: Mapping[str, Any]) -> None:
        """Raise RowError if a row, given as its decoded `members`, lacks a field whose default would change."""
        for field, remedy in self._remedies:
            if members.keys().isdisjoint(field.stored_names):
                raise RowError(f"it lacks the field {field.name!r}, so {remedy}")
        for field, strict in self._nested:
            value = members.get(field.stored_name)
            if (fault := fault_of(strict, value)) is None:
                continue
            path = (field.name, *fault.path)
            # A migration requires the tags in a union, although the classes have defaults for them.
            if (fault.reason == REQUIRED and path[-1] in self._nested_remedies) or not fault_of(field.type, value):
                remedy = self._nested_remedies.get(path[-1], _EARLIER_DEFAULT)
                raise RowError(f"it lacks the field {'.'.join(path)!r}, so {remedy}")
