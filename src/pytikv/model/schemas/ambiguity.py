"""Changes of a type after which a stored value would be taken for something else. No I/O.

A row does not say which alternative of a union a value has. So no scan could find these values: they all fit.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final

from pytikv.model.schemas.fields import Record, by_name
from pytikv.model.schemas.subtypes import conflict
from pytikv.model.schemas.types import ANY, TEXT, Type, arms_of, inner_types, is_record, kind_of

_WITHOUT_TYPE: Final = ("any", "None", "bool", "int", "float", "str", "list", "dict")
"""The kinds of values that are read in the same way without their type."""
_STORED_ALIKE: Final = ({"record", "dict"}, {"tuple", "list"})


def misreadings(old: Type, new: Type) -> Iterator[str]:
    """Yield the reasons why the new type would give stored values another meaning."""
    for before, after in _places(old, new):
        if after == ANY and _needs_type(before):
            yield "only the old type knows what the stored values mean"
        texts, new_texts = _stored_as_text(before), _stored_as_text(after)
        for kind, other in itertools.product(sorted(texts), sorted(new_texts - texts)):
            yield f"a stored {kind} could be read as a {other}, since both are stored as text"
        kinds, new_kinds = ({kind_of(arm) for arm in arms_of(one)} for one in (before, after))
        for kind, other in itertools.product(sorted(kinds), sorted(new_kinds - kinds)):
            if {kind.split()[0], other.split()[0]} in _STORED_ALIKE:
                yield f"a stored {kind} could be read as a {other}, since both are stored alike"


def lookalikes(old: Type, new: Type) -> Iterator[tuple[str, str]]:
    """Yield the name of each record that a union gains or loses, with that of a kept one for which it would pass."""
    for place in _places(old, new):
        before, after = map(_records, place)
        records = before | after
        for changed in sorted(before.keys() ^ after.keys()):
            for kept in sorted(before.keys() & after.keys()):
                if _passes_for(records[changed], records[kept]):
                    yield changed, kept


def new_lookalikes(old: Type, new: Type) -> Iterator[tuple[str, str]]:
    """Yield the names of two records of a union, at any depth, if the first has become more like the second."""
    for place in _places(old, new):
        before, after = map(_records, place)
        kept = sorted(before.keys() & after.keys())
        for name in kept:
            types = {field.stored_name: field.type for field in before[name].fields.values()}
            # The stored values lack the new fields, so a new tag does not tell them apart.
            stored = Record(name, by_name(one for one in after[name].fields.values() if one.stored_name in types))
            for other in kept:
                likeness = max(_likeness(one, after[other]) for one in (stored, after[name]))
                if likeness > _likeness(before[name], before[other]):
                    yield name, other
            for field in stored.fields.values():
                yield from new_lookalikes(types[field.stored_name], field.type)


def _records(type_: Type) -> dict[str, Record]:
    return {arm.get("$id", ""): Record.of(arm) for arm in arms_of(type_) if is_record(arm)}


def _likeness(record: Record, other: Record) -> tuple[bool, bool]:
    """Tell whether a record passes for another, and whether it does so without a surplus field that gives it away."""
    passes = _passes_for(record, other)
    return passes, passes and record.fields.keys() <= other.fields.keys()


def _places(old: Type, new: Type) -> Iterator[tuple[Type, Type]]:
    """Yield two types, and those of the elements of their containers."""
    yield old, new
    for one, other in itertools.product(arms_of(old), arms_of(new)):
        if kind_of(one) == kind_of(other):
            for inner in zip(inner_types(one), inner_types(other), strict=True):
                yield from _places(*inner)


def _needs_type(type_: Type) -> bool:
    for arm in arms_of(type_):
        if kind_of(arm) not in _WITHOUT_TYPE or arm.get("x-keys", TEXT) not in (TEXT, ANY):
            return True
        if any(map(_needs_type, inner_types(arm))):
            return True
    return False


def _stored_as_text(type_: Type) -> set[str]:
    return {kind_of(arm) for arm in arms_of(type_) if arm.get("type") == "string"}


def _passes_for(record: Record, other: Record) -> bool:
    for name, field in other.fields.items():
        own = record.fields.get(name)
        if own is None and field.is_required:
            return False
        if own is not None and conflict(own.type, field.type):
            return False
    return True
