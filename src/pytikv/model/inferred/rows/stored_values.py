"""Tell whether a record has the values that its row stores. No I/O.

The record is encoded again. Usually that gives the stored bytes. If not, the two encodings are compared field by field,
using the table's description, because the bytes may differ although no value does: in the members of other releases, in
the defaults of fields that the row lacks, in the order of a set, or in the way a time or a number is written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv._support.properties import cached_property
from pytikv.model.description.field_types import DECLARED, MEMBERS, Schema, record_name, scalar_in
from pytikv.model.description.matching import TOP, arms_of
from pytikv.model.description.stored_form import fields_in
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.inferred.catalog.doubts import Doubt
from pytikv.model.inferred.description.read_code import field_of
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.storage.upgrades import plain_fields


class _Absent:
    def __repr__(self) -> str:
        return "no value"


_ABSENT: Final = _Absent()


class ChangedValue(NamedTuple):
    """A field whose value in the record differs from the stored value. Both values are in the codec's plain form."""

    field: str
    stored: Any
    read: Any


class StoredValues:
    """Compares the records of one table with their rows, in the fields that a `Doubt` covers."""

    def __init__(self, declared: Description, records: Records[Any], codec: RowCodec[Any], doubt: Doubt) -> None:
        self._declared = declared
        self._records = records
        self._codec = codec
        self._doubt = doubt
        self._nested = {
            name: {field.stored_name: field for field in fields_in(definition)}
            for name, definition in declared.definitions.items()
            if "properties" in definition
        }

    def changes(self, values: Sequence[bytes], record: Any) -> list[ChangedValue]:
        """Return the fields that differ between all values of a row and its record. Raises RowError."""
        again = self._codec.encode(record)
        if again == values[0] and len(values) == 1:
            return []
        stored, read = self._plain(values), self._plain([again])
        found = self._of_row(stored, read)
        if filled := {name: one for name, one in self._unfilled(stored, read).items() if name not in found}:
            # Code may fill a new field only if each read gives it the same value.
            varying = self._of_row(read, self._plain([self._codec.encode(self._codec.decode(values))]))
            found |= {name: one for name, one in filled.items() if name in varying}
        return list(found.values())

    @cached_property
    def _unfilled(self) -> Callable[[Mapping[str, Any], Mapping[str, Any]], dict[str, ChangedValue]]:
        """Like `_of_row`, but any field that a row lacks must have its default."""
        records = {TOP: self._declared.fields, **self._nested}
        places = {(record, field.stored_name) for record, fields in records.items() for field in fields.values()}
        doubt = self._doubt._replace(defaults=places)
        other = StoredValues(self._declared, self._records, self._codec, doubt)
        return other._of_row

    def _plain(self, values: Sequence[bytes]) -> Mapping[str, Any]:
        return plain_fields(self._codec, self._records, values, by_field=True)

    def _of_row(self, stored: Mapping[str, Any], read: Mapping[str, Any]) -> dict[str, ChangedValue]:
        found = self._of_record(TOP, self._declared.fields, stored, read, self._declared.has_extras)
        return {one.field: one for one in found if self._counts(one.field)}

    def _counts(self, field: str) -> bool:
        doubt = self._doubt
        if doubt.has_same_validators:
            return any(field_of(step.name) == field for step in doubt.steps)
        return field not in doubt.accepted_fields

    def _of_record(
        self,
        record: str,
        fields: Mapping[str, FieldDescription],
        stored: Mapping[str, Any],
        read: Mapping[str, Any],
        has_extras: bool,
    ) -> Iterator[ChangedValue]:
        for name in {**stored, **read}:
            before, after = stored.get(name, _ABSENT), read.get(name, _ABSENT)
            if before == after:
                continue
            field = fields.get(name)
            if field is None:
                # A class ignores the members of other releases, unless it takes them as extra fields.
                if before is not _ABSENT and (has_extras or after is not _ABSENT) and repr(before) != repr(after):
                    yield ChangedValue(name, before, read.get(name))
                continue
            if before is _ABSENT and (record, field.stored_name) in self._doubt.recomputed:
                yield ChangedValue(name, _ABSENT, after)
                continue
            if before is _ABSENT:
                # Code may fill in a new field, except with the current time. A computed default differs at each read,
                # so it cannot be compared.
                may_fill = (record, field.stored_name) not in self._doubt.defaults
                if not field.default or (may_fill and field.name not in self._doubt.timed):
                    continue
                before = field.default[0]
            if after is _ABSENT:
                after = field.default[0] if field.default else None
            if not self._is_same(field.schema, before, after):
                yield ChangedValue(name, before, after)

    def _is_same(self, schema: Schema, stored: Any, read: Any) -> bool:
        # NaN is not equal to itself.
        if stored == read or (stored != stored and read != read):
            return True
        return any(self._is_same_as(arm, stored, read) for arm in self._arms(schema, read))

    def _arms(self, schema: Schema, read: Any) -> list[Schema]:
        """Return the alternatives of a type, without the record types that lack a member of the value `read`."""
        arms = arms_of(schema.get(DECLARED, schema))
        if len(arms) == 1 or not isinstance(read, dict):
            return arms
        return [arm for arm in arms if self._nested.get(record_name(arm), read).keys() >= read.keys()] or arms

    def _is_same_as(self, arm: Schema, stored: Any, read: Any) -> bool:
        name = record_name(arm)
        arm = self._declared.definitions.get(name, arm)
        if isinstance(stored, dict) and isinstance(read, dict):
            if name in self._nested:
                has_extras = bool(arm.get("additionalProperties"))
                return not any(self._of_record(name, self._nested[name], stored, read, has_extras))
            return arm.get("type") == "object" and self._is_same_map(arm, stored, read)
        if isinstance(stored, list) and isinstance(read, list):
            return arm.get("type") == "array" and self._is_same_list(arm, stored, read)
        scalar = scalar_in(arm)
        return scalar is not None and _is_same_scalar(scalar.cls, stored, read)

    def _is_same_map(self, arm: Schema, stored: dict[Any, Any], read: dict[Any, Any]) -> bool:
        # The description holds defaults as JSON, where all keys are strings.
        before, after = ({str(key): value for key, value in one.items()} for one in (stored, read))
        values = arm.get("additionalProperties", {})
        return before.keys() == after.keys() and all(self._is_same(values, before[key], after[key]) for key in before)

    def _is_same_list(self, arm: Schema, stored: list[Any], read: list[Any]) -> bool:
        if arm.get("uniqueItems"):
            stored, read = sorted(stored, key=repr), sorted(read, key=repr)
        # A record that is stored as a list gets the defaults of its last fields.
        if len(stored) != len(read) and not (MEMBERS in arm and len(stored) < len(read)):
            return False
        types: Iterable[Schema] = arm.get("prefixItems") or [arm.get("items", {})] * len(stored)
        return all(map(self._is_same, types, stored, read))


def _is_same_scalar(cls: type, stored: Any, read: Any) -> bool:
    # The import is here because tables of protobuf messages work without msgspec.
    import msgspec

    try:
        return bool(msgspec.convert(stored, cls, strict=False) == msgspec.convert(read, cls, strict=False))
    except (TypeError, ValueError, ArithmeticError, msgspec.ValidationError):
        return False
