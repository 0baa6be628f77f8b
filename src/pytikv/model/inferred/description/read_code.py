"""Find the changes in the code that a class runs on its stored values, and tell which of them a read can check. No I/O.

Most changes are `READING_CHANGED`: a read can detect their effect by comparing its record with the stored row.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.description.field_types import CODE, DECLARED
from pytikv.model.description.matching import TOP, FieldMatch, Matching
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.fingerprint_parts import NOTHING, Parts, changed_labels

_WRITING: Final = ("serializers", "setting json_encoders", "setting ser_")
"""The label prefixes of code that runs only in a write."""
_FOR_ALL_FIELDS: Final = ("setting", "metaclass")
"""The label prefixes of code that acts on fields without naming them."""
_OF_VALUES: Final = frozenset({"default", "factory", "values"})
"""The labels of the fingerprints that stand for declared values, as within a named tuple."""
_CHECKED: Final = "which also runs on the stored rows: check that its validators and hooks read them as before"


class _Site(NamedTuple):
    """A record, field or type with its fingerprints in both descriptions."""

    name: str
    old: Mapping[str, str]
    new: Mapping[str, str]
    is_encoded: bool = False
    """Whether a serializer decides what is stored, which may be part of an annotation or of the class of the value."""


def _sites(matching: Matching) -> Iterator[_Site]:
    if not matching.stored.has_meanings:
        return
    for field in matching.fields:
        yield _Site(field.name, field.old.validators, field.new.validators)
        pairs = [(old.get(CODE, {}), new.get(CODE, {})) for old, new in field.arms]
        if field.unmatched:
            pairs.append((_code_within(field.old.schema), _code_within(field.new.schema)))
        for old, new in pairs:
            yield _Site(field.name, old, new, DECLARED in field.old.schema or DECLARED in field.new.schema)
    for record in matching.records:
        yield _Site(record.name, record.old.get(CODE, {}), record.new.get(CODE, {}))


def _code_within(schema: Any) -> dict[str, str]:
    """Return the fingerprints anywhere in a type."""
    if isinstance(schema, list):
        return {label: one for part in schema for label, one in _code_within(part).items()}
    if isinstance(schema, dict):
        return {**_code_within(list(schema.values())), **schema.get(CODE, {})}
    return {}


def field_of(name: str) -> str:
    """Return the top-level field in the name of a step, such as `a` for `a.b`. `TOP` stands for the class itself."""
    return name.partition(".")[0]


def reading_code(description: Description) -> list[tuple[str, str, Parts]]:
    """Return the name, the label and the fingerprint of all code that may run when a row is read."""
    matching = Matching(description, description)
    computed = [field for field in matching.fields if "factory" in field.new.code]
    found = {(field.name, "factory", Parts.decode(field.new.code["factory"])) for field in computed}
    for site in _sites(matching):
        labels = [label for label in site.new if not label.startswith(_WRITING) and label not in _OF_VALUES]
        found |= {(site.name, label, Parts.decode(site.new[label])) for label in labels}
    return sorted(one for one in found if one[2].source != NOTHING)


def all_fingerprints(description: Description) -> list[str]:
    """Return the fingerprints of a class's code, and of the functions in its declaration."""
    of_class = [one for site in _sites(Matching(description, description)) for one in site.new.values()]
    return [*of_class, *description.code.values()]


def validated_fields(description: Description) -> set[str]:
    """Return the fields of the table's class that have code of their own, or that a setting of the class converts."""
    found = {(field_of(name), label) for name, label, _ in reading_code(description) if label != "factory"}
    if any(field == TOP and label.startswith(_FOR_ALL_FIELDS) for field, label in found):
        return set(description.fields)
    return {field for field, _ in found} - {TOP}


def has_other_factory(field: FieldMatch) -> bool:
    """Tell whether both releases compute the default of a field that they always store, and do it with other code."""
    old, new = field.old, field.new
    if "factory" not in old.code or "factory" not in new.code or old.may_be_absent or new.may_be_absent:
        return False
    return "factory" in changed_labels(old.code, new.code)


def other_factory(field: FieldMatch) -> Difference:
    """Return the difference for a field with `has_other_factory`.

    A read can check this change, because it affects only rows that lack the field.
    """
    reason = "has other code for its default: check that rows which lack the field are read as before"
    return Difference(Change.FACTORY_CHANGED, field.name, reason)


def indexed_fields(*descriptions: Description) -> set[str]:
    """Return the fields that index entries may depend on. A condition or a property may read any."""
    found: set[str] = set()
    for description in descriptions:
        for index in description.indexes.values():
            used = {*(part.field for part in index.parts), *index.covering}
            is_plain = not index.is_partial and used <= description.fields.keys()
            found.update(used if is_plain else description.fields)
    return found


def recoded_fields(matching: Matching, *, when_read: bool = False) -> set[str]:
    """Return the top-level fields whose code has changed, at any depth. `when_read` ignores code that only writes."""
    changes = [(site.name, label) for site in _sites(matching) for label in changed_labels(site.old, site.new)]
    return {field_of(name) for name, label in changes if not (when_read and label.startswith(_WRITING))}


def code_differences(matching: Matching) -> Iterator[Difference]:
    """Yield one difference for each field or record with other code."""
    changed: dict[str, set[str]] = {}
    two_way, written = set(), set()
    for site in _sites(matching):
        for label in changed_labels(site.old, site.new):
            changed.setdefault(site.name, set()).add(label)
            if label.startswith(_WRITING):
                written.add(field_of(site.name))
            elif site.is_encoded:
                two_way.add(site.name)

    indexed = indexed_fields(matching.stored, matching.declared)
    read = recoded_fields(matching, when_read=True)
    for name, labels in changed.items():
        field, listed = field_of(name), ", ".join(sorted(labels))
        # If the reading and the writing code both change, a misread value may encode to the stored bytes again. A
        # read's comparison would then miss the change.
        is_mirrored = field in written and bool(read if field == TOP else read & {field, TOP})
        is_for_all_fields = field == TOP and any(label.startswith(_FOR_ALL_FIELDS) for label in labels)
        if field in indexed or (indexed and is_for_all_fields):
            reason = f"has other code ({listed}), which computes the entries of an index: check that they stay the same"
            yield Difference(Change.CODE_CHANGED, name, reason)
        elif is_mirrored or name in two_way or labels & _OF_VALUES:
            reason = f"has changed in a way that plan cannot judge ({listed}): check that rows are read as before"
            yield Difference(Change.CODE_CHANGED, name, reason)
        else:
            yield Difference(Change.READING_CHANGED, name, f"has other code ({listed}), {_CHECKED}")


def changed_index_code(stored: Description, declared: Description) -> list[str]:
    """Return the indexes whose condition or property differs, or in which a property and a field replace each other."""
    changed = set(changed_labels(stored.code, declared.code)) & stored.code.keys() & declared.code.keys()
    return [
        name
        for name in sorted(stored.indexes.keys() & declared.indexes.keys())
        if f"index {name}" in changed or _computed_parts(stored, name) != _computed_parts(declared, name)
    ]


def _computed_parts(description: Description, index: str) -> list[int]:
    return [at for at, part in enumerate(description.indexes[index].parts) if part.field not in description.fields]


def recoded_indexes(matching: Matching) -> frozenset[str]:
    """Like `changed_index_code`, and also the indexes whose values pass through a validator that differs."""
    stored, declared = matching.stored, matching.declared
    found = set(changed_index_code(stored, declared))
    fields = recoded_fields(matching)
    if not fields:
        return frozenset(found)

    # A release also maintains the plain indexes that only the other one declares.
    for name, index in {**stored.indexes, **declared.indexes}.items():
        used = {*(part.field for part in index.parts), *index.covering}
        may_read_any = index.is_partial or not used <= declared.fields.keys()
        if may_read_any or fields & {TOP, *used}:
            found.add(name)
    return frozenset(found)
