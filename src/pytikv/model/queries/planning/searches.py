"""Divide the conditions of a query into what a key or an index can search, field by field, and the rest. No I/O."""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple, TypeVar

from pytikv.model.queries.language.binding import Bound, on_terms
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.leaves import Between, HasElement, OneOf, StartsWith, one_of
from pytikv.model.queries.language.values import equal_numbers
from pytikv.model.records.values import ValueType

R = TypeVar("R")

Kind = Literal["value", "none", "number", "list", "range", "all", "except", "prefix", "mixed", "filter"]
"""The form of a search.

`value`, `none`: one key. `number`: one number, with a key for each class that it may have. `list`: any other number of
keys. `range`: ranges. `all`: a range without bounds. `except`: ranges with a negation, which usually hold most rows.
`prefix`: texts that begin alike. `mixed`: prefixes with ranges or a negation. `filter`: no index can search it.
"""

SINGLE: Final = ("value", "none", "number")
EQUAL: Final = (*SINGLE, "list")


class Search(NamedTuple):
    """What an index can search for in one field."""

    kind: Kind
    values: Sequence[object] = ()
    """For the kinds in `EQUAL`: the values as keys have them."""
    within: Condition | None = None
    """For the other kinds: the condition on the values in keys."""
    replaces: Sequence[Condition] = ()
    """The conditions of the query that every row of the search meets, so they need no filter."""
    is_loose: bool = False
    """Whether the field may have values of several classes, which keys keep apart."""

    def finds_none(self) -> bool:
        """Tell whether None is one of the values that it searches for."""
        if self.within is not None:
            return self.within.matches(lambda _: None)
        return self.kind == "filter" or any(value is None for value in self.values)


_MAX_ELEMENT_SEARCHES: Final = 8
_MANY_GAPS: Final = 32

FILTER: Final = Search("filter")

_Usable = dict[Condition, Condition]
"""The conditions on one field that an index can search, each with its result of `_searched`."""
_field_of: Final = operator.attrgetter("field")


def searches_of(conditions: Sequence[Condition], types: FieldTypes[R], *, trusts_types: bool) -> dict[str, Search]:
    """Return a search for each field that the conditions read.

    With `trusts_types`, each value is searched only in its own class, whatever the field's type is.
    """
    found: dict[str, Search] = {}
    for condition in conditions:
        # Most conditions give one value for a field with one class, and there is nothing to combine or convert.
        if type(condition) is not OneOf or len(condition.values) != 1:
            break
        field, [value] = condition.subject.field, condition.values
        if field in found or field not in types.plain:
            break
        found[field] = Search("none" if value is None else "value", [value], None, [condition])
    else:
        return found
    return _combined_searches(conditions, types, trusts_types=trusts_types)


def _combined_searches(
    conditions: Sequence[Condition], types: FieldTypes[R], *, trusts_types: bool
) -> dict[str, Search]:
    by_field: dict[str, _Usable] = {}
    for condition in conditions:
        searched = on_terms(condition, types.terms) if types.terms else condition
        fields = dict.fromkeys(map(_field_of, searched.subjects()))
        for field in fields:
            usable = by_field.setdefault(field, {})
            if len(fields) == 1 and (inner := _searched(searched, field in types.by_element)) is not None:
                usable[condition] = inner

    found = {}
    for field, usable in by_field.items():
        if field in types.by_element:
            # Each condition may be met by another element, so an entry can answer only one of them.
            usable = dict(sorted(usable.items(), key=lambda pair: not isinstance(pair[1], OneOf))[:1])
        kind = types.searched(field)
        found[field] = _search(usable, kind, is_loose=kind.is_loose and not trusts_types)
    return found


def further_searches(
    conditions: Sequence[Condition], types: FieldTypes[R], *, trusts_types: bool
) -> list[tuple[str, Search]]:
    """Return the searches that may be cheaper than those of `searches_of`, each with its field."""
    found: list[tuple[str, Search]] = []
    # Any of several elements may be the rarest.
    for field in sorted(types.by_element):
        listed = [one for one in conditions if isinstance(one, HasElement) and isinstance(one.inner, OneOf)]
        for condition in [one for one in listed if one.subject.field == field][1:_MAX_ELEMENT_SEARCHES]:
            found += searches_of([condition], types, trusts_types=trusts_types).items()
    # Each gap between excluded values takes a request, so reading across them may cost less.
    if excluding := list(filter(_excludes_many, conditions)):
        rest = searches_of([one for one in conditions if one not in excluding], types, trusts_types=trusts_types)
        fields = dict.fromkeys(subject.field for one in excluding for subject in one.subjects())
        found += [(field, search) for field in fields if (search := rest.get(field, FILTER)).kind not in EQUAL]
    return found


def _excludes_many(condition: Condition) -> bool:
    if not isinstance(condition, Negation) or not isinstance(condition.inner, OneOf):
        return False
    return len(condition.inner.values) > _MANY_GAPS


def _searched(given: Condition, by_element: bool) -> Condition | None:
    """Return what a condition says about the value in an index entry. None if that is nothing that can be searched."""
    condition = given.searchable()
    if condition is None:
        return None
    if by_element:
        # The entries hold elements, so they say nothing about the field as a whole.
        if isinstance(condition, HasElement):
            return condition.inner
        return None
    if isinstance(condition, (OneOf, Between)):
        return condition
    if all(isinstance(one, _SEARCHABLE) for one in _nodes(condition)):
        return condition
    return None


_SEARCHABLE: Final = (OneOf, Between, StartsWith, Negation, AllOf, AnyOf)


def _nodes(condition: Condition) -> Iterator[Condition]:
    waiting = [condition]
    while waiting:
        yield (node := waiting.pop())
        if isinstance(node, Negation):
            waiting.append(node.inner)
        elif isinstance(node, (AllOf, AnyOf)):
            waiting += node.parts


def _search(usable: _Usable, kind: ValueType, *, is_loose: bool) -> Search:
    """Combine the conditions on one field."""
    for inner in usable.values():
        if isinstance(inner, OneOf):
            return _equality(inner, usable, kind, is_loose=is_loose)
    if is_loose:
        # Such ranges hold more rows than they should, so their complement would hold too few.
        usable = {given: inner for given, inner in usable.items() if not _has_negation(inner)}
    if not usable:
        return FILTER
    parts = tuple(usable.values())
    within = parts[0] if len(parts) == 1 else AllOf(parts)
    form = _range_kind(within)
    is_exact = not is_loose or form in ("prefix", "all")
    return Search(form, (), within, list(usable) if is_exact else (), is_loose)


def _has_negation(condition: Condition) -> bool:
    return any(isinstance(one, Negation) for one in _nodes(condition))


def _allowed(listed: OneOf, conditions: Iterable[Condition]) -> list[object]:
    """Return the values of a list that also meet the other conditions on its field."""
    # One look-up answers all `!=`, of which there may be as many as values.
    excluded: list[object] = []
    rest = []
    for other in conditions:
        if isinstance(other, Negation) and isinstance(other.inner, OneOf):
            excluded += other.inner.values
        elif other is not listed:
            rest.append(other)
    wanted = AllOf((Negation(one_of(listed.subject, excluded)), *rest))
    return [value for value in listed.values if wanted.matches({listed.subject.field: value}.__getitem__)]


def _equality(listed: OneOf, usable: _Usable, kind: ValueType, *, is_loose: bool) -> Search:
    values = list(listed.values) if len(usable) == 1 else _allowed(listed, usable.values())
    form: Kind = "list"
    # The path of a query must not depend on how many values a subquery happens to give.
    if len(values) == 1 and Bound not in map(type, usable.values()):
        form = "none" if values[0] is None else "value"
    replaces = list(usable)
    if not is_loose:
        return Search(form, values, None, replaces)
    keys = [key for value in values for key in equal_numbers(value, kind)]
    if len(keys) != len(values):
        form = "number" if form == "value" and keys else "list"
    return Search(form, keys, None, () if kind.is_rounded else replaces)


def _range_kind(within: Condition) -> Kind:
    if isinstance(within, Between):
        return "all" if within.constant() else "range"
    classes = {type(one) for one in _nodes(within)} - {AllOf, AnyOf}
    if StartsWith in classes:
        return "prefix" if len(classes) == 1 else "mixed"
    # `c.age >= 18, c.age != 30` is as narrow as its range.
    parts = within.parts if isinstance(within, AllOf) else (within,)
    return "except" if all(map(_has_negation, parts)) else "range"
