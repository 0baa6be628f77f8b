"""Compare the members of two enumerations, or the positions in two records that are stored as lists. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from pytikv.model.description.field_types import MEMBERS, Schema
from pytikv.model.inferred.description.changes import Change, Difference

_Names = dict[str, list[str]]
"""The names of each stored value, aliases last. The keys are JSON, in which 1 and true differ."""


class Move(NamedTuple):
    """A stored value or a position that now means another member."""

    value: Any
    text: str


def _names(arm: Schema) -> _Names:
    names: _Names = {json.dumps(value): [] for value in arm.get("enum", ())}
    for name, value in arm.get(MEMBERS, {}).items():
        names.setdefault(json.dumps(value), []).append(name)
    return names


def _what(arm: Schema, value: str) -> str:
    return f"position {value}" if _is_positional(arm) else f"the stored value {json.loads(value)!r}"


def _is_positional(arm: Schema) -> bool:
    # The values of an enumeration may be tuples too.
    return "prefixItems" in arm and all(type(value) is int for value in arm.get(MEMBERS, {}).values())


def moves(old: Schema, new: Schema) -> list[Move]:
    """Return the values that the two types read as different members, one of which both have."""
    before, after = _names(old), _names(new)
    shared = old.get(MEMBERS, {}).keys() & new.get(MEMBERS, {}).keys()
    found = []
    for value, names in before.items():
        others = after.get(value)
        # An alias may come and go, and the member stays the same.
        if not names or not others or names[0] in others or others[0] in names:
            continue
        if not shared.isdisjoint([*names, *others]):
            found.append(Move(json.loads(value), f"{_what(new, value)} was {names[0]} and is now {others[0]}"))
    return found


def member_differences(name: str, old: Schema, new: Schema, *, knows_names: bool) -> Iterator[Difference]:
    """Yield the differences of two types. `knows_names`: the old one would have the names of its members."""
    if not knows_names:
        new = {word: one for word, one in new.items() if word != MEMBERS}
    if moved := moves(old, new):
        advice = "keep the order" if _is_positional(new) else "give each member the value that it had"
        reason = f"{moved[0].text}, so each release misreads the rows of the other: {advice}"
        yield Difference(Change.MEMBERS_MOVED, name, reason)
        return
    before, after = _names(old), _names(new)
    if "enum" not in old and (MEMBERS in old) != (MEMBERS in new):
        reason = "only one release has names for its values, so plan cannot tell whether they mean the same"
        yield Difference(Change.MEMBER_RENAMED, name, reason)
        return
    # Another length is another type.
    if not _is_positional(new):
        yield from _of_values(name, before, after)
    yield from _of_names(name, new, before, after)


def reused_values(name: str, others: Mapping[str, Any], new: Schema) -> Iterator[Difference]:
    """Yield a difference if a member has the value of one of the `others`, which earlier releases have had."""
    return _of_names(name, new, _names({MEMBERS: others}), _names(new))


def _of_values(name: str, before: _Names, after: _Names) -> Iterator[Difference]:
    if removed := _listed(before, after):
        fault = "so this release cannot read such rows, and its indexes do not find them"
        reason = f"no longer has {removed}, {fault}: first backfill them with another member"
        if respelt := _respelt(before, after):
            reason = f"{respelt}, {fault}: give the member the value that it had"
        yield Difference(Change.MEMBER_REMOVED, name, reason)
    if added := _listed(after, before):
        reason = f"now also has {added}, which the release before cannot read: write it only when that has stopped"
        yield Difference(Change.MEMBER_ADDED, name, reason)


def _respelt(before: _Names, after: _Names) -> str:
    """Describe a member that has kept its name and lost its value, or return an empty text."""
    values = {member: value for value, names in after.items() for member in names}
    for value, names in before.items():
        if value not in after and names and names[0] in values:
            return f"{names[0]} was stored as {json.loads(value)!r} and is now {json.loads(values[names[0]])!r}"
    return ""


def _listed(own: _Names, other: _Names) -> str:
    return ", ".join(
        names[0] if names else repr(json.loads(value)) for value, names in own.items() if value not in other
    )


def _of_names(name: str, new: Schema, before: _Names, after: _Names) -> Iterator[Difference]:
    renamed = [value for value, names in before.items() if value in after and names[:1] != after[value][:1]]
    # A string value shows its own meaning, and so does a name that is kept as an alias.
    replaced = [
        value
        for value in renamed
        if before[value] and after[value] and {*before[value]}.isdisjoint(after[value]) and not value.startswith('"')
    ]
    for value in (replaced or renamed)[:1]:
        was, now = (next(iter(names[value]), "without a name") for names in (before, after))
        reason = f"{_what(new, value)} was {was} and is now {now}, which is right only if both mean the same"
        yield Difference(Change.MEMBER_REPLACED if replaced else Change.MEMBER_RENAMED, name, reason)
