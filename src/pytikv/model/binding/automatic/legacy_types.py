"""Compare the types of a schema with those in the descriptions of earlier versions, at any depth. No I/O.

A description defines its records beside its fields, and a schema where they are used. So both sides are *flattened*:
each record becomes `ANY_RECORD`, and the fields of paired records are compared one by one.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.model.schema.definition import field_types
from pytikv.model.schema.definition.description import Description, FieldDescription
from pytikv.model.schema.definition.field_types import CLASS, LIMITS, MEMBERS, TOP
from pytikv.model.schema.definition.fields import Record
from pytikv.model.schema.definition.limits import with_described_limits
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.stored_description import fields_in
from pytikv.model.schema.definition.subtypes import conflict, includes
from pytikv.model.schema.definition.types import (
    ANY,
    Type,
    arms_of,
    arms_within,
    choice,
    inner_types,
    is_record,
    kind_of,
    map_records,
    union,
    with_inner_types,
)

ANY_RECORD: Final[Type] = {"$ref": ""}


class _Pair(NamedTuple):
    """A record of a schema, paired with its legacy description. `prefix` is the path to its fields."""

    prefix: str
    record: Record
    described_name: str
    described_fields: Iterable[FieldDescription]


class _FieldTypes(NamedTuple):
    """The types of one field in the schema and in the description, with placeholders for nested records.

    `stored_text` is the described type as error messages show it.
    """

    own: Type
    stored: Type
    stored_text: str


def conflicts(schema: StoredSchema, classes: Sequence[Description]) -> Iterator[str]:
    """Yield a message for each field whose stored values `schema` would misread because of their type.

    `classes` has the table's description, followed by the classes that have used the table since. A difference is
    accepted if one of those later classes agrees with `schema`.
    """
    described, *later = (_field_types(schema, one) for one in classes)
    for path, types in described.items():
        reason = conflict(types.stored, types.own)
        if reason and all(conflict(one[path].stored, types.own) for one in later if path in one):
            yield f"the field {path!r} has the type {types.stored_text} in existing rows, and {reason}"


def described_types(schema: StoredSchema, described: Description) -> dict[str, tuple[Type, Type]]:
    """Return the described type and the type in `schema` of each field that both have, by its path."""
    return {path: (types.stored, types.own) for path, types in _field_types(schema, described).items()}


def renamed_member(stored: Type, own: Type, aliases: Collection[tuple[str, object]]) -> str:
    """Describe a number of an enumeration that has none of its `stored` names in the type `own`, or return "".

    `aliases` has further (name, value) pairs of the class, which a schema leaves out.
    """
    before, after = _members(stored), _members(own)
    for name, value in after:
        old = [pair for pair in before if pair[1] == value]
        if old and {*after, *aliases}.isdisjoint(old):
            return f"{value} is {old[0][0]} in existing rows, and not {name}"
    return ""


def _members(type_: Type) -> list[tuple[str, object]]:
    # The members of a named tuple are its positions.
    return [pair for arm in arms_within(type_) if "prefixItems" not in arm for pair in arm.get(MEMBERS, {}).items()]


def narrower_fields(schema: StoredSchema, classes: Sequence[Description]) -> Iterator[str]:
    """Yield a message for each field for which `schema` allows fewer values than one of `classes` did."""
    for described in classes:
        for path, types in _field_types(schema, described).items():
            # A class may allow None in a key, to ask for a generated id.
            if path in schema.key_fields:
                continue
            if not includes(_with_readable_limits(types.own), comparable(types.stored)):
                yield f"the field {path!r} allows fewer values than {types.stored_text}, its stored type"


def _with_readable_limits(type_: Type) -> Type:
    """Return a type without the bounds of timedeltas, which cannot be read from a description."""
    arms = []
    for arm in arms_of(type_):
        kept = {word: value for word, value in arm.items() if word != LIMITS or kind_of(arm) != "timedelta"}
        arms.append(with_inner_types(kept, list(map(_with_readable_limits, inner_types(arm)))))
    return union(arms)


def described_names(schema: StoredSchema, described: Description) -> dict[str, str]:
    """Map each record name of `schema` to its name in `described`. They differ if a nested class was renamed."""
    return {pair.record.name or TOP: pair.described_name for pair in _paired_records(schema, described)}


def without_records(type_: Type) -> Type:
    """Return `type_` with a placeholder for each nested record, so that the rest can be compared on its own."""
    return map_records(type_, lambda arm: ANY_RECORD)


def comparable(described: Type) -> Type:
    """Convert a type from a legacy description to the notation of schemas, dropping flags and custom classes."""
    arms: list[Type] = []
    for arm in arms_of(described):
        is_flag = MEMBERS in arm and arm.get("type") == "integer"
        if "$ref" in arm:
            arms.append(ANY_RECORD)
        elif "enum" in arm:
            arms += arms_of(choice(arm["enum"]))
        elif CLASS not in arm and not is_flag:
            arms.append(with_inner_types(with_described_limits(arm), list(map(comparable, inner_types(arm)))))
    return {"anyOf": arms}


def _field_types(schema: StoredSchema, described: Description) -> dict[str, _FieldTypes]:
    """Return the types of the fields that a schema and a description share, by their paths."""
    found = {}
    for pair in _paired_records(schema, described):
        for path, own, stored in _shared_fields(pair):
            flat_own = without_records(own)
            flat_stored = _flattened(stored, described.definitions)
            found[path] = _FieldTypes(flat_own, flat_stored, described.type_text(stored))
    return found


def _shared_fields(pair: _Pair) -> Iterator[tuple[str, Type, Type]]:
    """Yield the path, the own type and the described type of each field that both records have."""
    own = {name: field for field in pair.record.fields.values() for name in field.stored_names}
    for stored in pair.described_fields:
        if field := own.get(stored.identity):
            yield pair.prefix + field.name, field.type, stored.schema


def _paired_records(schema: StoredSchema, described: Description) -> list[_Pair]:
    pairs = [_Pair("", schema.record, TOP, described.fields.values())]
    seen: set[tuple[str, str]] = set()
    # The list grows while it is searched.
    for pair in pairs:
        for path, own, stored in _shared_fields(pair):
            for record, name in _records_in(own, stored, described.definitions):
                if (record.name, name) not in seen:
                    seen.add((record.name, name))
                    pairs.append(_Pair(f"{path}.", record, name, fields_in(described.definitions[name])))
    return pairs


def _records_in(own: Type, stored: Type, definitions: Mapping[str, Type]) -> Iterator[tuple[Record, str]]:
    """Yield each nested record in the type `own`, with the name of the matching definition in the type `stored`.

    The records of a union are paired by name.
    """
    own_records = [arm for arm in arms_of(own) if kind_of(arm) == "record"]
    names = [name for name in map(field_types.record_name, arms_of(stored)) if is_record(definitions.get(name, ANY))]
    for record in map(Record.of, filter(is_record, own_records)):
        if len(own_records) == len(names) == 1:
            yield record, names[0]
        elif record.name in names:
            yield record, record.name
    for own_arm in arms_of(own):
        for stored_arm in field_types.alternatives(stored, definitions):
            if kind_of(own_arm) == kind_of(stored_arm) != "record":
                for inner in zip(inner_types(own_arm), inner_types(stored_arm), strict=False):
                    yield from _records_in(*inner, definitions)


def _flattened(stored: Type, definitions: Mapping[str, Type]) -> Type:
    """Return the described type `stored` with placeholders for records, and other `definitions` inlined."""
    name = field_types.record_name(stored)
    if "anyOf" in stored:
        return field_types.union([_flattened(arm, definitions) for arm in stored["anyOf"]])
    if not name:
        return with_inner_types(stored, [_flattened(inner, definitions) for inner in inner_types(stored)])
    if is_record(definitions.get(name, ANY)):
        return ANY_RECORD
    # Such a class may contain itself, where nothing is compared.
    return _flattened(definitions.get(name, ANY), {**definitions, name: {CLASS: name}})
