"""Divide the conditions of a query into what a key or an index can search, field by field, and the rest. No I/O."""

import operator
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence, Set
from typing import Any, Final, Literal, NamedTuple

from pytikv.model.errors import SchemaError
from pytikv.model.expressions.evaluation import finds_none, implies, is_unset_class
from pytikv.model.expressions.nodes import Expression, all_of
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.leaves import Between, HasElement, OneOf, StartsWith, one_of
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.rules import expression_of
from pytikv.model.queries.language.subqueries import BoundSubquery, on_terms
from pytikv.model.queries.language.values import equal_numbers
from pytikv.model.records.classes import Records
from pytikv.model.records.terms import Term
from pytikv.model.records.values import ValueType
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.settings.strictness import warn_caller

Kind = Literal["value", "none", "number", "list", "range", "all", "except", "prefix", "mixed", "filter"]
"""The kind of a search.

`value`, `none`: one key. `number`: one number, with a key for each class that it may have. `list`: any other number of
keys. `range`: ranges. `all`: a range without bounds. `except`: ranges with a negation, which usually hold most rows.
`prefix`: strings with a common prefix. `mixed`: prefixes with ranges or a negation. `filter`: no index can search it.
"""

SINGLE: Final = ("value", "none", "number")
EQUAL: Final = (*SINGLE, "list")


_MAX_JUDGED: Final = 256
"""The most kinds of queries for which a table checks whether they scan a whole partial index."""


class Search(NamedTuple):
    """What an index can search for in one field."""

    kind: Kind
    values: Sequence[object] = ()
    """For an equality search: the values to look up, converted to the form that they have in keys."""
    within: Condition | None = None
    """For a range or prefix search: the condition that the values in the keys must meet."""
    replaces: Sequence[Condition] = ()
    """The conditions of the query that the search guarantees, and that therefore need no filter."""
    is_loose: bool = False
    """Whether the field may have values of several classes, which keys keep apart."""

    def finds_none(self) -> bool:
        """Return True if a row with None in this field can match the search."""
        if self.within is not None:
            return self.within.matches(lambda _: None)
        return self.kind == "filter" or any(value is None for value in self.values)


_MAX_ELEMENT_SEARCHES: Final = 8
_MANY_GAPS: Final = 32

FILTER: Final = Search("filter")

_Usable = dict[Condition, Condition]
"""The searchable conditions on one field, each mapped to the condition that it imposes on an index entry."""
_field_of: Final = operator.attrgetter("field")


def searches_of[R](conditions: Sequence[Condition], types: FieldTypes[R], *, trusts_types: bool) -> dict[str, Search]:
    """Return a search for each field that the conditions read.

    With `trusts_types`, each value is searched only in its own class, whatever the field's type is.
    """
    found = equality_searches(conditions, types.plain)
    return _combined_searches(conditions, types, trusts_types=trusts_types) if found is None else found


def equality_searches(conditions: Sequence[Condition], plain_fields: Set[str]) -> dict[str, Search] | None:
    """Return the searches if each condition compares a different one of `plain_fields` with one value, not None.

    Most queries have this form, in which there is nothing to combine or convert. For any other, return None.
    """
    found = {}
    for condition in conditions:
        if type(condition) is not OneOf or len(condition.values) != 1:
            return None
        field, [value] = condition.subject.field, condition.values
        if value is None or field in found or field not in plain_fields:
            return None
        found[field] = tuple.__new__(Search, ("value", [value], None, [condition], False))
    return found


def _combined_searches[R](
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


def further_searches[R](
    conditions: Sequence[Condition], types: FieldTypes[R], *, trusts_types: bool
) -> list[tuple[str, Search]]:
    """Return other possible searches for the fields of the conditions, as (field, search) pairs for a plan race."""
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
    """Return the condition that `given` imposes on the value in an index entry, or None if it cannot be searched."""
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
    """Combine `usable`, the searchable conditions on one field, into a single search."""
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
    """Return those values of `listed` that also meet the other `conditions` on its field."""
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


def _is_always_single(listed: OneOf, conditions: Collection[Condition]) -> bool:
    """Return True if `conditions` leave exactly one of the values in `listed`, whatever their subqueries return."""
    if BoundSubquery in map(type, conditions):
        return False
    given = [one for one in conditions if BoundSubquery not in map(type, _nodes(one))]
    return len(given) == len(conditions) or len(_allowed(listed, given)) == 1


def _equality(listed: OneOf, usable: _Usable, kind: ValueType, *, is_loose: bool) -> Search:
    values = list(listed.values) if len(usable) == 1 else _allowed(listed, usable.values())
    form: Kind = "list"
    if len(values) == 1 and _is_always_single(listed, usable.values()):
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


# --- partial indexes --------------------------------------------------------------------------------------------------


class PartialIndexes:
    """Decides which partial indexes of a table a query can use. Threads may share it.

    An index treats msgspec's UNSET as None, whereas a query tells them apart. So if `a` may be UNSET, a row with `a !=
    None` need not be in the index with that condition, and a row of the index with `a == None` need not meet it in a
    query.
    """

    def __init__(self, schema: DeclaredTable, records: Records[Any]) -> None:
        self.conditions = {name: index.condition for name, index in schema.indexes.items() if index.condition}
        terms = {term for condition in self.conditions.values() for term in condition.terms}
        self.fields = frozenset(term.field for term in terms)
        self._may_be_unset = {term for term in terms if any(map(is_unset_class, records.classes_of(term.text) or ()))}
        self._last: tuple[Expression | None, frozenset[str]] = (None, frozenset())
        """The last input and result of `implied_by`. A query for children repeats that call for each parent."""
        self._records = records
        self._judged: set[object] = set()

    def warn_of_scan(self, query: Query, index: str, can_search: Callable[[], bool]) -> None:
        """Warn once if `query` reads the whole partial `index` and filters its rows.

        There is no warning if `can_search()` says that another candidate searches an index. The partial index may have
        nearly all rows of the table. Earlier releases ran such queries, so they are not refused.
        """
        fields = frozenset([subject.field for condition in query.conditions for subject in condition.subjects()])
        kind = (index, fields, tuple(map(type, query.conditions)), query.where is not None)
        if kind in self._judged or len(self._judged) >= _MAX_JUDGED:
            return
        self._judged.add(kind)
        own = [self.conditions[name] for name in self.implied_by(query)]
        given = self._expressions(query.conditions, self.fields, is_given=True)
        others = [
            one for one in query.conditions if one not in given or not any(implies(its, given[one]) for its in own)
        ]
        filtered = sorted({Term.parse(subject.field).field for one in others for subject in one.subjects()})
        if (not filtered and query.where is None) or can_search():
            return
        text = (
            f"has no key or index for a query by {' and '.join(filtered) or 'a function'}, so the query may read all "
            f"rows of the partial index {index!r}: add an index, or call allow_scan()"
        )
        warn_caller(str(self._records.error(text)))

    def implied_by(self, query: Query) -> frozenset[str]:
        """Return the names of the partial indexes whose condition follows from the conditions of `query`."""
        stated = self._expressions(_without_correlated_values(query, self.fields), self.fields, is_given=True)
        if not stated:
            return frozenset()
        given = all_of(stated.values())
        asked, names = self._last
        if given != asked:
            names = frozenset([name for name, wanted in self.conditions.items() if implies(given, wanted)])
            self._last = (given, names)
        return names

    def guaranteed(self, index: str, conditions: Iterable[Condition]) -> list[Condition]:
        """Return those of `conditions` that every row of the partial `index` meets, so that they need no filter."""
        stated = self._expressions(conditions, self.fields, is_given=False)
        return [condition for condition, wanted in stated.items() if implies(self.conditions[index], wanted)]

    def _expressions(
        self, conditions: Iterable[Condition], fields: Set[str], *, is_given: bool
    ) -> dict[Condition, Expression]:
        """Convert the `conditions` that read one of `fields` to expressions, to compare them with partial indexes.

        Conditions that cannot be converted are left out. With `is_given`, each condition must imply its expression.
        Otherwise the expression must imply the condition.
        """
        found = {}
        for condition in conditions:
            if fields.isdisjoint([subject.field for subject in condition.subjects()]):
                continue
            try:
                expression = expression_of(condition)
            except SchemaError:
                continue
            if not (self._may_be_unset and finds_none(expression, self._may_be_unset, is_negated=is_given)):
                found[condition] = expression
        return found


def _without_correlated_values(query: Query, fields: Set[str]) -> Sequence[Condition]:
    """Return the conditions of `query` that hold for any values of its correlated fields.

    A correlated query is accepted before these values are known. It is only known whether None is among them, so a
    condition `!= None` is kept for the correlated fields that are in `fields`.
    """
    count = len(query.correlated)
    lists = [one for one in query.conditions[:count] if isinstance(one, OneOf) and one.subject.field in fields]
    not_none = [~one_of(one.subject, [None]) for one in lists if None not in one.values]
    if not query.is_negated:
        # The result of a subquery has no None either, but a list that was joined with it may.
        results = [one for one in query.conditions if isinstance(one, BoundSubquery) and None not in one.values]
        not_none += [~one_of(one.subject, [None]) for one in results]
    return [*not_none, *query.conditions[count:]]
