"""Tell which field or nested record of a schema a class means. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from pytikv.model.schemas.fields import Field, Record, records_in, tag_in
from pytikv.model.schemas.types import Type, arms_of, inner_types, kind_of, record_name
from pytikv.model.schemas.values import Scope


def field_for(declared: Field, record: Record) -> Field | None:
    """Return the field that has the name of a class's field, or else its stored name."""
    if field := record.find(declared.name):
        return field
    # A struct may call a field `user_name` and store it as `userName`, which is its name in another class.
    for field in record.fields.values():
        if field.stored_name == declared.stored_name and declared.name not in field.retired_names:
            return field
    return None


def paired_records(declared: Type, stored: Type, scopes: tuple[Scope, Scope]) -> Iterator[tuple[Type, Type]]:
    """Yield the definitions of the records of two types that stand for each other, also within containers.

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


def rivals(declared: Type, stored: Type) -> Iterator[tuple[str, str, str]]:
    """If a union gains records, yield each stored record that two classes fit equally well, as three names."""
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
    """Return whether the tags of two records agree, whether their names do, and how many fields they share."""
    own, other = map(Record.of, pair)
    shared = [(field, match) for field in own.fields.values() if (match := field_for(field, other))]
    tags = [tag_in(field) == tag_in(match) for field, match in shared if tag_in(field) and tag_in(match)]
    agreement = int(bool(tags)) if all(tags) else -1
    return agreement, record_name(pair[0]) == record_name(pair[1]), len(shared)
