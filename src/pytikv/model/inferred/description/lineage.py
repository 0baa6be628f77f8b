"""Tell the fields that a program has removed from those of other services, by the classes that were applied. No I/O.

Programs have no names, so a declaration is known only by its fields. Suppose that it lacks a field. If it could just as
well descend from a class from before that field was added, then it has not necessarily removed the field: the field may
belong to another service.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

Lineage = Mapping[str, int]
"""A bit mask for each field, to save space. Bit n is set if the nth applied class had the field."""


def extended(lineage: Lineage, names: Collection[str]) -> Lineage:
    """Return the lineage after a class with some fields was applied."""
    count = max(lineage.values(), default=0).bit_length()
    if _fields_of(lineage, count - 1) == set(names):
        return lineage
    return {name: lineage.get(name, 0) | (name in names) << count for name in sorted({*lineage, *names})}


def removed_by(lineage: Lineage, names: Collection[str]) -> frozenset[str]:
    """Return the fields that a class with the fields `names` has removed.

    A field counts as removed if the class lacks it, and every possible predecessor of the class had it.
    """
    removed = set()
    for name in lineage.keys() - names:
        last = lineage[name].bit_length() - 1
        # Start with all classes up to the last one that had this field. A possible predecessor must have every field
        # that this last class shares with `names`.
        candidates = (2 << last) - 1
        for shared in _fields_of(lineage, last).intersection(names):
            candidates &= lineage[shared]
        if not candidates & ~lineage[name]:
            removed.add(name)
    return frozenset(removed)


def _fields_of(lineage: Lineage, number: int) -> set[str]:
    return {name for name, mask in lineage.items() if mask >> number & 1}
