"""Check that a class is compatible with a stored schema, and pair their fields and indexes. No I/O.

A class may omit fields and rules. It may also have narrower or wider types; then only individual rows fail to be read
or written. It must not declare what the schema lacks, or read stored values as something else.
"""

import dataclasses
import functools
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fields import Field, Record, definitions_in, records_in, tag_in
from pytikv.model.schema.definition.messages import number_conflict, oneof_conflict
from pytikv.model.schema.definition.paths import resolved
from pytikv.model.schema.definition.schema import FIELD_OPTIONS, Reference, StoredSchema
from pytikv.model.schema.definition.source import one_line
from pytikv.model.schema.definition.subtypes import conflict
from pytikv.model.schema.definition.text import key_source, type_text
from pytikv.model.schema.definition.types import ANY, Type, arms_of, arms_within, inner_types, kind_of, record_name
from pytikv.model.schema.definition.values import Scope
from pytikv.model.schema.definition.wire_types import PROTOBUF, has_cut_message, wire_conflict

MIGRATE: Final = "run pytikv schema make and pytikv schema apply"
_DROPPED: Final = "was dropped: remove it from the class"


class FieldFit(NamedTuple):
    """A field of a class, paired with the corresponding field of the stored schema."""

    declared: Field
    """The class's field. Its `stored_name` is the name under which the class itself encodes it."""
    stored: Field
    records: tuple[RecordFit, ...]
    """The fits of the nested records that both types have, including those in containers."""

    @property
    def lacks_records(self) -> bool:
        """Whether the stored type is a union of records of which the class has only some."""
        stored = {record_name(arm) for arm in arms_within(self.stored.type) if kind_of(arm) == "record"}
        return bool(self.records) and not stored.issubset(record.stored.name for record in self.records)


@dataclasses.dataclass(eq=False)
class RecordFit:
    """A class or nested class, paired with its record in the schema. A recursive class's fit contains itself."""

    declared: Record
    stored: Record
    fields: list[FieldFit] = dataclasses.field(default_factory=list)

    @property
    def omitted(self) -> list[Field]:
        """The fields of the schema that the class does not have."""
        shown = {one.stored.name for one in self.fields}
        return [field for field in self.stored.fields.values() if field.name not in shown]


class Fit(NamedTuple):
    """The pairing of a class's fields and indexes with those of a stored schema."""

    record: RecordFit
    names: Mapping[str, str]
    """The schema's name for each field of the class."""
    indexes: Mapping[str, str]
    """The schema's name for each declared index. Indexes are matched by what they contain."""


def fit(declared: StoredSchema, stored: StoredSchema) -> Fit:
    """Pair the schema of a class with the `stored` schema. Raises SchemaError if the class is incompatible."""
    if declared.codec != stored.codec and PROTOBUF in (declared.codec, stored.codec):
        raise stored.error(f"it has codec={stored.codec!r}, but is declared with codec={declared.codec!r}")
    record = _Matcher(stored).record(declared.record.type, stored.record.type, "", ({}, {}))
    names = {one.declared.name: one.stored.name for one in record.fields}
    own = in_names_of(declared, stored)
    if difference := layout_difference(own, stored):
        raise stored.error(f"{difference}. Declare the table as it is stored")
    for rule in _unknown_rules(own, stored):
        advice = f"If it is new, {MIGRATE}. If it was dropped, remove it"
        if any(one.is_unique and not rules.same_index(one, stored.indexes) for one in own.indexes.values()):
            advice += (
                ".\nIf apply has failed on duplicates, declare the table without that index while you correct them"
            )
        raise stored.error(f"its schema does not have {rule}. {advice}")
    indexes = {name: rules.same_index(index, stored.indexes) for name, index in own.indexes.items()}
    return Fit(record, names, indexes)


def in_names_of(declared: StoredSchema, stored: StoredSchema) -> StoredSchema:
    """Return `declared` with the field names in its key and rules replaced by those that `stored` uses."""
    return declared.with_rules_renamed(functools.partial(stored_path, declared, stored))


def stored_path(declared: StoredSchema, stored: StoredSchema, path: rules.Path) -> rules.Path:
    """Return the column path `path` of `declared` with the field names that `stored` uses."""
    if path[0] in declared.fields and (field := field_for(declared.fields[path[0]], stored.record)):
        path = (field.name, *path[1:])
    return resolved(stored.record, path) or path


def layout_difference(declared: StoredSchema, stored: StoredSchema) -> str:
    """Describe a difference in key, prefix, shards, codec or tag, which no migration can change, or return ""."""
    if declared.key != stored.key:
        old, new = (one_line(key_source(one.key)) for one in (stored, declared))
        return f"it has key={old}, but is declared with key={new}"
    for option in ("prefix", "keys", "shards", "codec"):
        old, new = getattr(stored, option), getattr(declared, option)
        if old != new:
            return f"it has {option}={old!r}, but is declared with {option}={new!r}"
    if declared.tag and declared.tag != stored.tag:
        return f"the tag of its rows is {stored.tag or None}, but that of the struct is {declared.tag}"
    return ""


def _unknown_rules(declared: StoredSchema, stored: StoredSchema) -> Iterator[str]:
    announced = stored.announced
    for option in (*FIELD_OPTIONS, "ids"):
        value = getattr(declared, option)
        if value not in (None, getattr(stored, option)) and (option, value) not in announced.options:
            yield f"{option}={value!r}"
    for name, index in declared.indexes.items():
        if not rules.same_index(index, stored.indexes):
            yield f"the index {name!r} as it is declared"
    for name, check in declared.checks.items():
        if check not in (*stored.checks.values(), *announced.checks, *stored.dropped_checks):
            yield f"the check {name!r} as it is declared"
    for ref in declared.refs:
        if ref not in (*stored.refs, *announced.refs):
            yield _reference_text(ref)


def waiting_rules(declared: StoredSchema, stored: StoredSchema) -> Iterator[str]:
    """Yield the declared expiry and foreign keys that are only announced, and so have no effect until `finish`.

    They would delete rows that the old release still uses, and a rollback could not bring these back.
    """
    # Most tables have neither, and need not pay for translating their names.
    if declared.expires is None and not declared.refs:
        return
    own = in_names_of(declared.replace(indexes={}), stored)
    if own.expires not in (None, stored.expires):
        yield f"expires={declared.expires!r}"
    for ref in own.refs:
        # An application's deletes do follow its own `restrict`, if the foreign key exists.
        kept = [one._replace(on_delete="restrict") for one in stored.refs]
        if ref not in (*stored.refs, *kept):
            yield _reference_text(ref)


def _reference_text(ref: Reference) -> str:
    return f"the reference of {', '.join(ref.fields)} to {ref.parent!r} with on_delete={ref.on_delete!r}"


class _Matcher:
    """Matches the fields of one class, at any depth. `scopes` has the enclosing records of the class and the schema."""

    def __init__(self, schema: StoredSchema) -> None:
        self._schema = schema
        self._open: dict[tuple[str, str], RecordFit] = {}

    def record(self, declared: Type, stored: Type, prefix: str, scopes: tuple[Scope, Scope]) -> RecordFit:
        names = record_name(declared), record_name(stored)
        if names in self._open:
            return self._open[names]
        found = self._open[names] = RecordFit(Record.of(declared), Record.of(stored))
        scopes = {**scopes[0], names[0]: declared}, {**scopes[1], names[1]: stored}
        for own in found.declared.fields.values():
            path = prefix + own.name
            field = self._field(found, own, path)
            pairs = paired_records(own.type, field.type, scopes)
            records = tuple(self.record(mine, theirs, f"{path}.", scopes) for mine, theirs in pairs)
            found.fields.append(FieldFit(own, field, records))
        if reason := oneof_conflict([(one.declared, one.stored) for one in found.fields]):
            raise self._schema.error(f"the fields {reason}")
        del self._open[names]
        return found

    def _field(self, record: RecordFit, own: Field, path: str) -> Field:
        field = field_for(own, record.stored)
        if field is None:
            raise self._schema.error(f"the field {path!r} {_why_unknown(own, record.stored)}")
        # Only a struct that was generated from this schema has a closed field.
        if field.is_closed and not own.is_closed:
            raise self._schema.error(f"the field {path!r} {_DROPPED}")
        for other in record.fields:
            if other.stored.name == field.name:
                raise self._schema.error(f"{other.declared.name!r} and {own.name!r} are one field: declare only one")
        reason = type_conflict(field, own.type)
        if reason and (field.announced is None or field.number or conflict(field.announced, own.type)):
            types = f"has the type {type_text(field.type)}, but is declared as {type_text(own.type)}"
            raise self._schema.error(f"the field {path!r} {types}: {reason}")
        if (
            not records_in(own.type)
            and any(map(_hides_members, definitions_in(field.type).values()))
            and _takes_maps(own.type)
        ):
            raise self._schema.error(
                f"the field {path!r} has records with renamed or dropped fields: declare their class"
            )
        if own.group not in (None, field.group):
            raise self._schema.error(f"the field {path!r} is not stored in the group {own.group!r}")
        return field


def type_conflict(stored: Field, declared: Type) -> str:
    """Return why the type `declared` would misread the values of the field `stored`, or ""."""
    if stored.number and has_cut_message(stored.type, declared):
        return ""
    reason = wire_conflict(stored.type, declared) if stored.number else ""
    return reason or conflict(stored.type, declared)


def _hides_members(arm: Type) -> bool:
    record = Record.of(arm)
    return bool(record.dropped) or any(field.retired_names for field in record.fields.values())


def _takes_maps(type_: Type) -> bool:
    """Return True if `type_` is or contains `Any`, which would expose a record with its stored names."""
    return type_ == ANY or any(_takes_maps(inner) for arm in arms_of(type_) for inner in inner_types(arm))


def _why_unknown(own: Field, record: Record) -> str:
    for field in record.fields.values():
        if own.name in field.retired_names and own.number == field.number:
            return f"was renamed to {field.name!r}: use that name in the class"
    if reason := number_conflict(own, record):
        return reason
    if not own.number and any(one.name == own.name for one in record.dropped):
        return _DROPPED
    return f"is not in its schema: {MIGRATE}"


# --- pairing ----------------------------------------------------------------------------------------------------------
# Find the field or nested record of the schema that corresponds to one of the class.


def field_for(declared: Field, record: Record) -> Field | None:
    """Return the field of `record` with the name of `declared`, or else with its stored name, or None.

    A protobuf field needs both its name and its number, or a new field could silently read the values of a former one.
    """
    field = record.find(declared.name)
    if declared.number:
        return field if field and field.number == declared.number else None
    if field:
        return field
    # A struct may call a field `user_name` and store it as `userName`, which is its name in another class.
    for field in record.fields.values():
        if field.stored_name == declared.stored_name and declared.name not in field.retired_names:
            return field
    return None


def paired_records(declared: Type, stored: Type, scopes: tuple[Scope, Scope]) -> Iterator[tuple[Type, Type]]:
    """Yield the corresponding pairs of records in the types `declared` and `stored`, also within containers.

    The name of a class is not stored in rows, so it matters only where tags do not tell the records of a union apart.
    """
    mine, theirs = _definitions(declared, scopes[0]), _definitions(stored, scopes[1])
    pairs = [(own, other) for own in mine for other in theirs]
    is_only = len(pairs) == 1
    for own, other in sorted(pairs, key=_likeness, reverse=True):
        if own in mine and other in theirs and (is_only or _likeness((own, other)) > (0, False, 0)):
            mine.remove(own)
            theirs.remove(other)
            yield own, other

    for own in arms_of(declared):
        for other in arms_of(stored):
            if kind_of(own) == kind_of(other):
                for own_inner, other_inner in zip(inner_types(own), inner_types(other), strict=True):
                    yield from paired_records(own_inner, other_inner, scopes)


def ambiguous_records(declared: Type, stored: Type) -> Iterator[tuple[str, str, str]]:
    """If a union gains records, yield the names of each stored record and two classes that match it equally well."""
    mine, theirs = records_in(declared), records_in(stored)
    for other in theirs if len(mine) > len(theirs) else ():
        scores = {own.name: _likeness((own.type, other.type)) for own in mine}
        best = sorted(name for name, score in scores.items() if score == max(scores.values()) > (0, False, 0))
        if len(best) > 1:
            yield other.name, best[0], best[1]


def _definitions(type_: Type, scope: Scope) -> list[Type]:
    records = [arm for arm in arms_of(type_) if kind_of(arm) == "record"]
    return [scope[arm["$ref"]] if "$ref" in arm else arm for arm in records]


def _likeness(pair: tuple[Type, Type]) -> tuple[int, bool, int]:
    """Score how well two records match: by their tags (1, 0 or -1), then their names, then their shared fields."""
    own, other = map(Record.of, pair)
    shared = [(field, match) for field in own.fields.values() if (match := field_for(field, other))]
    tags = [tag_in(field) == tag_in(match) for field, match in shared if tag_in(field) and tag_in(match)]
    agreement = int(bool(tags)) if all(tags) else -1
    return agreement, record_name(pair[0]) == record_name(pair[1]), len(shared)
