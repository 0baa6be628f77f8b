"""Tell the fields that a program has removed from those of other services, by the classes that were applied. No I/O.

Programs have no names, so a declaration is known only by its fields. If it may as well follow a class from before a
field was added, that field may belong to another service.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

Lineage = Mapping[str, int]
"""A bit mask for each field. Bit n is set if the nth applied class had the field. That takes little room for many."""


def extended(lineage: Lineage, names: Collection[str]) -> Lineage:
    """Return the lineage after a class with some fields was applied."""
    count = max(lineage.values(), default=0).bit_length()
    if _fields_of(lineage, count - 1) == set(names):
        return lineage
    return {name: lineage.get(name, 0) | (name in names) << count for name in sorted({*lineage, *names})}


def removed_by(lineage: Lineage, names: Collection[str]) -> frozenset[str]:
    """Return the fields that a class lacks, and that all classes had which it may follow."""
    removed = set()
    for name in lineage.keys() - names:
        last = lineage[name].bit_length() - 1
        # The classes up to the last one with this field that have all which the class has in common with that one.
        candidates = (2 << last) - 1
        for shared in _fields_of(lineage, last).intersection(names):
            candidates &= lineage[shared]
        if not candidates & ~lineage[name]:
            removed.add(name)
    return frozenset(removed)


def _fields_of(lineage: Lineage, number: int) -> set[str]:
    return {name for name, mask in lineage.items() if mask >> number & 1}
