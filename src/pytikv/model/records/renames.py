"""Resolves renamed fields, in the same way for reads, upgrades, indexes and stored descriptions.

`renames` maps old names to current ones, the oldest first. A release that knows a new name writes all names, and a
release from before the rename changes only the name that it knows. So if the values differ, the oldest name has the
newest value.
"""

from collections.abc import Collection, Mapping
from typing import Any


def stored_renames(renamed: Mapping[str, str], stored_names: Mapping[str, str]) -> dict[str, str]:
    """Return a table's `renamed` with the stored name of each field in place of its name in the class."""
    return {old: stored_names.get(new, new) for old, new in renamed.items()}


def names_for(name: str, renames: Mapping[str, str]) -> list[str]:
    """Return all names of a field, the oldest first."""
    return [*(old for old, new in renames.items() if new == name), name]


def resolved(members: dict[str, Any], renames: Mapping[str, str]) -> dict[str, Any]:
    """Move the value of each renamed field to its present name. This changes `members`, and returns it.

    >>> resolved({"mail": "new", "email": "stale"}, {"mail": "email"})
    {'email': 'new'}
    """
    for old in reversed(list(renames)):
        if old in members:
            members[renames[old]] = members.pop(old)
    return members


def with_old_names(members: Mapping[str, Any], renames: Mapping[str, str]) -> dict[str, Any]:
    """Return a copy of `members` in which each renamed field also appears under its old names."""
    return {**members, **{old: members[new] for old, new in renames.items() if new in members}}


def to_fields(renames: Mapping[str, str], fields: Collection[str]) -> dict[str, str]:
    """Follow the renames of several releases, and return those that end at one of the `fields`.

    >>> to_fields({"mail": "email", "email": "address", "fax": "telefax"}, ["address"])
    {'mail': 'address', 'email': 'address'}
    """
    found = {}
    for old in renames:
        name = old
        # A field may have got a former name back, so the renames may form a circle.
        for _ in renames:
            if name not in fields:
                name = renames.get(name, name)
        if name in fields and name != old:
            found[old] = name
    return found
