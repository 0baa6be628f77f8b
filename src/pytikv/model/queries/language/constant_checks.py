"""Find the values of a condition that may be mistakes: those that the field cannot have, and `c.author.name`. No I/O.

A right program has such values too, for example a member that its `Literal` has lost. An expression is built without a
client, so it cannot decide what follows. The query that gets it asks here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.hidden_names import has_hidden_names, hidden_name
from pytikv.model.queries.language.leaves import HasElement, Leaf, OneOf, operands_of
from pytikv.model.queries.language.nested import Nested
from pytikv.model.records.values import NO_TABLE, ValueType


class SuspectConstant(NamedTuple):
    """What may be wrong with a condition on a field."""

    field: str
    text: str
    excludes_nothing: bool = False
    """Whether the condition negates only impossible values, so that a misspelling lets it match every row."""


class _Use(NamedTuple):
    """A leaf, and its place in a condition."""

    leaf: Leaf
    is_negated: bool
    is_on_element: bool
    is_nested: bool = False


def suspect_constant(types: FieldTypes[Any], condition: Condition) -> SuspectConstant | None:
    """Return the most suspect constant of a resolved condition on the table of `types`, or None."""
    if not _may_be_suspect(types, condition):
        return None
    uses = list(_uses(condition, is_negated=False, is_on_element=False))
    found = None
    for use in uses:
        field = use.leaf.subject.field
        if text := _about_names(use.leaf):
            found = found or SuspectConstant(field, text)
        if text := _about_values(types, use):
            if use.is_negated and not _negates_possible_value(types, uses, field):
                return SuspectConstant(field, text, excludes_nothing=True)
            found = found or SuspectConstant(field, text)
    return found


def about_name(table: str, value: object) -> str:
    """Explain that a value is the `name` of a column where a nested value may be meant, or return an empty text."""
    name = hidden_name(value)
    # A condition cannot be about the rows of another table, so there the name of the column is all that can be meant.
    if name is None or (name.table != table and NO_TABLE not in (name.table, table)):
        return ""
    return f"is compared with the text {name.text!r}. {name.advice}"


def _may_be_suspect(types: FieldTypes[Any], condition: Condition) -> bool:
    """Spare most queries the search: their fields have plain types, and their tables no ambiguous names."""
    if has_hidden_names(types.records.table):
        return True
    for subject in condition.subjects():  # noqa: SIM110 (a generator would cost more than the check)
        if types.of(subject.field).may_object:
            return True
    return False


def _uses(condition: Condition, *, is_negated: bool, is_on_element: bool) -> Iterator[_Use]:
    if isinstance(condition, Nested):
        # Its column has refused the impossible values, but not the names.
        inner = _uses(condition.inner, is_negated=is_negated, is_on_element=False)
        yield from (use._replace(is_nested=True) for use in inner)
    elif isinstance(condition, HasElement):
        yield from _uses(condition.inner, is_negated=is_negated, is_on_element=True)
    elif isinstance(condition, Leaf):
        yield _Use(condition, is_negated, is_on_element)
    elif isinstance(condition, Negation):
        yield from _uses(condition.inner, is_negated=not is_negated, is_on_element=is_on_element)
    elif isinstance(condition, (AllOf, AnyOf)):
        for part in condition.parts:
            yield from _uses(part, is_negated=is_negated, is_on_element=is_on_element)


def _about_names(leaf: Leaf) -> str:
    for value in operands_of(leaf):
        if text := about_name(leaf.subject.table, value):
            return text
    return ""


def _about_values(types: FieldTypes[Any], use: _Use) -> str:
    # A prefix and the bounds of a range need not be possible values.
    if not isinstance(use.leaf, OneOf) or use.is_nested:
        return ""
    return next(filter(None, map(_type_of(types, use).objection, use.leaf.values)), "")


def _negates_possible_value(types: FieldTypes[Any], uses: list[_Use], field: str) -> bool:
    for use in uses:
        if use.is_negated and isinstance(use.leaf, OneOf) and use.leaf.subject.field == field:
            kind = _type_of(types, use)
            if any(_is_possible(kind, value) for value in use.leaf.values):
                return True
    return False


def _is_possible(kind: ValueType, value: object) -> bool:
    if value is None:
        return kind.allows_none
    return not kind.objection(value)


def _type_of(types: FieldTypes[Any], use: _Use) -> ValueType:
    if use.is_on_element:
        return types.of_element(use.leaf.subject.field)
    return types.of(use.leaf.subject.field)
