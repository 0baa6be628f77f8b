"""Compare and join types. No I/O.

Records count as equal if their names are. Their fields are compared one by one elsewhere.
"""

from pytikv.model.schema.definition.field_types import LIMITS, MEMBERS, NULL
from pytikv.model.schema.definition.limits import implied_limits
from pytikv.model.schema.definition.types import (
    ANY,
    Type,
    arms_of,
    inner_types,
    kind_of,
    record_name,
    union,
    with_inner_types,
)
from pytikv.model.schema.definition.values import fault_of


def includes(wide: Type, narrow: Type) -> bool:
    """Return True if each value of one type is known to be a value of another.

    >>> includes({"type": "string"}, {"enum": ["a"]}), includes({"enum": ["a"]}, {"type": "string"})
    (True, False)
    """
    return wide == ANY or all(any(_arm_includes(one, arm) for one in arms_of(wide)) for arm in arms_of(narrow))


def _is_alike(one: Type, other: Type) -> bool:
    return kind_of(one) == kind_of(other) and record_name(one) == record_name(other)


def _arm_includes(wide: Type, narrow: Type) -> bool:
    if not _is_alike(wide, narrow):
        return False
    if "enum" in narrow:
        return all(fault_of(wide, value) is None for value in narrow["enum"])
    if "enum" in wide or (wide.get("uniqueItems") and not narrow.get("uniqueItems")):
        return False
    if implied_limits(wide, narrow) != wide.get(LIMITS, {}):
        return False
    return all(map(includes, inner_types(wide), inner_types(narrow)))


def is_same(one: Type, other: Type) -> bool:
    """Return True if two types allow the same values, and their enumerations have the same member names."""
    return includes(one, other) and includes(other, one) and _member_names(one) == _member_names(other)


def renames_members(old: Type, new: Type) -> bool:
    """Return True if a value of an enumeration has another member name in `new` than in `old`."""
    names = _member_names(new)
    return not {value for _, value in _member_names(old) - names}.isdisjoint(value for _, value in names)


def _member_names(type_: Type) -> set[tuple[str, int]]:
    found: set[tuple[str, int]] = set()
    for arm in arms_of(type_):
        found.update(arm.get(MEMBERS, {}).items(), *map(_member_names, inner_types(arm)))
    return found


def joined(first: Type, second: Type) -> Type:
    """Return a narrow type that allows the values of both types. A record that both have is taken from `first`."""
    if includes(first, second):
        return first
    arms = arms_of(first)
    for arm in arms_of(second):
        alike = [at for at, one in enumerate(arms_of(first)) if _is_alike(one, arm)]
        if alike:
            arms[alike[0]] = _joined_arms(arms[alike[0]], arm)
        else:
            arms.append(arm)
    return union(arms)


def _joined_arms(first: Type, second: Type) -> Type:
    if _arm_includes(first, second):
        return first
    if "enum" in first and "enum" in second:
        return _with_members({"enum": sorted({*first["enum"], *second["enum"]})}, first, second)
    if "enum" in first:
        return _joined_arms(second, first)
    if "mask" in first.get(LIMITS, {}) and "mask" in second.get(LIMITS, {}):
        mask = first[LIMITS]["mask"] | second[LIMITS]["mask"]
        return _with_members({"type": "integer", LIMITS: {"mask": mask}}, first, second)

    arm = {keyword: value for keyword, value in first.items() if keyword != LIMITS}
    limits = implied_limits(first, second) | implied_limits(second, first)
    for one in (first, second):
        # Two limits can say more together than each does alone.
        limits = implied_limits({**arm, LIMITS: limits}, one)
    if limits:
        arm[LIMITS] = limits
    if not second.get("uniqueItems"):
        arm.pop("uniqueItems", None)
    return with_inner_types(arm, list(map(joined, inner_types(first), inner_types(second))))


def _with_members(arm: Type, first: Type, second: Type) -> Type:
    if MEMBERS not in first or MEMBERS not in second:
        return arm
    names = {value: name for one in (first, second) for name, value in one[MEMBERS].items()}
    return {**arm, "title": second["title"], MEMBERS: {names[value]: value for value in sorted(names)}}


def conflict(stored: Type, declared: Type) -> str:
    """Return why `declared` would misread values of the type `stored`, or could read none. Otherwise return ""."""
    olds, news = ([arm for arm in arms_of(one) if arm != NULL] for one in (stored, declared))
    if not olds or not news or "any" in map(kind_of, olds + news):
        return ""
    by_kind: dict[str, list[str]] = {}
    for old in olds:
        for new in news:
            if kind_of(old) == kind_of(new):
                by_kind.setdefault(kind_of(old), []).append(_arm_conflict(old, new))
    if not by_kind:
        return "their values are stored differently"
    return next((reasons[0] for reasons in by_kind.values() if all(reasons)), "")


def _arm_conflict(old: Type, new: Type) -> str:
    for name, value in old.get(MEMBERS, {}).items():
        if new.get(MEMBERS, {}).get(name, value) != value:
            return f"{name} has moved from {value} to {new[MEMBERS][name]}"
    if "enum" in old and "enum" in new and set(old["enum"]).isdisjoint(new["enum"]):
        return "they have no value in common"
    return next(filter(None, map(conflict, inner_types(old), inner_types(new))), "")
