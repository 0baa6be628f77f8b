"""Compiles an expression into a function of a row, and proves that one condition implies another.

The condition of an index is true or false, as in `select`: None equals None, and is neither less nor greater than any
value. A check has SQL's third result, *unknown*, for a comparison with None, and fails only if it is false. msgspec's
UNSET counts as None, because a process without the class sees only that the value is missing.

A comparison of values of different types is false, since a field may have several types. But comparing an aware time
with a naive one is a mistake that could leave an index permanently empty. So a row is refused if its result depends on
such a comparison.

All releases must get the same result, so a protobuf message is compared as a message, even if it is a wrapper or a
`Timestamp`. A query compares their values. `queries.language.rules` finds the rules for which that makes a difference.
"""

import decimal
import operator
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.model.expressions.nodes import And, Comparison, Expression, In, Not, Or, all_of, negated
from pytikv.model.records.terms import Term
from pytikv.model.records.values import comparable

Get = Callable[[Any, str], object]
"""Takes a row and the name of a field, and returns the typed value."""
_Test = Callable[[Any], bool | None]
_PLAIN: Final = frozenset({type(None), bool, int, float, str, bytes})


class MixedZonesError(Exception):
    """The result of a condition depends on comparing a time that has a zone with one that has none."""


def is_unset_class(cls: type) -> bool:
    """Return True if this is the class of msgspec's UNSET, without importing msgspec."""
    return cls.__name__ == "UnsetType" and cls.__module__ == "msgspec"


def index_test(expression: Expression, get: Get = getattr) -> Callable[[Any], bool]:
    """Compile the condition of a partial index into a predicate on rows. The predicate may raise MixedZonesError."""
    test = _Compiler(get, unknown=False).test(expression)
    return lambda row: test(row) is True


def check_test(expression: Expression, get: Get = getattr) -> Callable[[Any], bool]:
    """Compile a check constraint into a predicate on rows. As in SQL, an unknown result passes."""
    test = _Compiler(get, unknown=None).test(expression)

    def passes(row: Any) -> bool:
        try:
            return test(row) is not False
        except MixedZonesError:
            return False

    return passes


def _contains(value: Any, part: Any) -> bool:
    if isinstance(value, (str, bytes)):
        return part in value
    return part in map(_compared_value, value)


_OPERATORS: Final[Mapping[str, Callable[[Any, Any], object]]] = {
    "==": operator.eq,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "startswith": lambda value, text: isinstance(value, (str, bytes)) and value.startswith(text),
    "endswith": lambda value, text: isinstance(value, (str, bytes)) and value.endswith(text),
    "contains": _contains,
}


def holds(left: Any, symbol: str, right: Any) -> bool:
    """Apply the operator `symbol` to two normalized values. Return False if they cannot be compared."""
    try:
        return bool(_OPERATORS[symbol](left, right))
    except TypeError, ValueError, decimal.InvalidOperation:
        return False


def _holds_in_row(left: Any, symbol: str, right: Any) -> bool:
    """Like `holds`, but raise MixedZonesError for ordering an aware time against a naive one."""
    if holds(left, symbol, right):
        return True
    if symbol != "==" and have_mixed_zones(left, right):
        raise MixedZonesError(f"{left} is not comparable with {right}: give both a time zone, or neither")
    return False


def have_mixed_zones(left: Any, right: Any) -> bool:
    """Return True if two values are datetimes or times, of which only one has a zone."""
    for cls in (datetime.datetime, datetime.time):
        if isinstance(left, cls) and isinstance(right, cls):
            return (left.utcoffset() is None) != (right.utcoffset() is None)
    return False


def _compared_value(value: object) -> object:
    # `comparable` would convert protobuf's messages and containers, which all have this method.
    if type(value) in _PLAIN or hasattr(type(value), "MergeFrom"):
        return value
    if is_unset_class(type(value)):
        return None
    return comparable(value)


class _Compiler:
    """Compiles expressions to predicates. A comparison with None gives `unknown`: False, or None as in SQL."""

    def __init__(self, get: Get, *, unknown: bool | None) -> None:
        self._get = get
        self._unknown = unknown

    def test(self, expression: Expression) -> _Test:
        match expression:
            case In(term, values):
                return self._in(term, values)
            case Comparison(term, symbol, Term() as other):
                return self._with_term(term, symbol, other)
            case Comparison(term, symbol, constant):
                return self._with_constant(term, symbol, constant)
            case Not(inner):
                return _negation(self.test(inner))
            case And(parts):
                return _junction(self._tests(parts), decisive=False)
            case Or(parts):
                return _junction(self._tests(parts), decisive=True)
            case _:
                raise AssertionError(expression)

    def _tests(self, parts: Iterable[Expression]) -> list[_Test]:
        # Use a fixed order, so that all processes agree on whether a damaged row's missing field is read.
        return [self.test(part) for part in sorted(parts, key=repr)]

    def _reader(self, term: Term) -> Callable[[Any], object]:
        get, field = self._get, term.field
        if term.is_field:
            return lambda row: _compared_value(get(row, field))
        return lambda row: _compared_value(term.of(get(row, field), as_stored=True))

    def _in(self, term: Term, values: frozenset[object]) -> _Test:
        read, for_none = self._reader(term), self._unknown
        # In SQL, `IS NULL` and an empty list are never unknown.
        if None in values or not values:
            for_none = None in values

        def test(row: Any) -> bool | None:
            value = read(row)
            if value is None:
                return for_none
            try:
                return value in values
            except TypeError:  # it has no hash
                return any(holds(value, "==", constant) for constant in values)

        return test

    def _with_constant(self, term: Term, symbol: str, constant: object) -> _Test:
        read, unknown = self._reader(term), self._unknown

        def test(row: Any) -> bool | None:
            value = read(row)
            if value is None:
                return unknown
            return _holds_in_row(value, symbol, constant)

        return test

    def _with_term(self, term: Term, symbol: str, other: Term) -> _Test:
        read_left, read_right = self._reader(term), self._reader(other)
        has_unknown = self._unknown is None

        def test(row: Any) -> bool | None:
            left, right = read_left(row), read_right(row)
            if has_unknown and (left is None or right is None):
                return None
            return _holds_in_row(left, symbol, right)

        return test


def _negation(inner: _Test) -> _Test:
    opposite = {True: False, False: True, None: None}
    return lambda row: opposite[inner(row)]


def _junction(parts: Sequence[_Test], *, decisive: bool) -> _Test:
    """Combine the predicates `parts`: with OR if `decisive` is True, and with AND if it is False."""

    def test(row: Any) -> bool | None:
        whole: bool | None = not decisive
        failure = None
        for part in parts:
            try:
                result = part(row)
            except MixedZonesError as error:
                failure = error
                continue
            if result is decisive:
                return decisive
            if result is None:
                whole = None
        if failure is not None:
            raise failure
        return whole

    return test


# --- implication ------------------------------------------------------------------------------------------------------
# Prove that all rows of one condition meet another one, by the logic of `select`.
#
# The proof goes by the form of the two, so it may fail although the statement is true. It is never wrong.

_NARROWER: Final = {
    (">", ">"): ">=",
    (">", ">="): ">=",
    (">=", ">="): ">=",
    (">=", ">"): ">",
    ("<", "<"): "<=",
    ("<", "<="): "<=",
    ("<=", "<="): "<=",
    ("<=", "<"): "<",
    ("startswith", "startswith"): "startswith",
}
"""For a given and a wanted operator: how the given constant must compare with the wanted one to imply it."""
_MIRRORED: Final = {"==": "==", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


def implies(given: Expression, wanted: Expression) -> bool:
    """Return True if every row that meets `given` provably meets `wanted`. False means that no proof was found."""
    if given in (wanted, _mirrored(wanted)):
        return True
    if isinstance(wanted, And):
        return all(implies(given, part) for part in wanted.parts)
    if isinstance(given, Or):
        return all(implies(part, wanted) for part in given.parts)
    if isinstance(given, And) and wanted in given.parts:
        return True
    if isinstance(wanted, Or):
        return _implies_alternatives(given, wanted)
    if isinstance(given, And):
        return any(implies(part, wanted) for part in given.parts)
    return _follows_from_constants(given, wanted)


def holds_without_none(condition: Expression, fields: Iterable[str]) -> bool:
    """Return True if `condition` provably holds for every row in which all `fields` are not None."""
    return implies(all_of(negated(In(Term(field), frozenset([None]))) for field in fields), condition)


def _mirrored(expression: Expression) -> Expression:
    """Return a comparison of two terms with its sides exchanged, and any other expression as it is."""
    match expression:
        case Comparison(term, operator, Term() as other):
            return Comparison(other, _MIRRORED[operator], term)
        case Not(Comparison() as inner):
            return Not(_mirrored(inner))
        case _:
            return expression


def _implies_alternatives(given: Expression, wanted: Or) -> bool:
    if any(implies(given, part) for part in wanted.parts):
        return True
    # A recursion into both sides would take exponential time.
    parts = given.parts if isinstance(given, And) else (given,)
    return any(_follows_from_constants(part, wanted) for part in parts)


def _follows_from_constants(given: Expression, wanted: Expression) -> bool:
    if len(given.terms | wanted.terms) > 1:
        return False
    match given, wanted:
        case In(_, values), _:
            return False not in _results(wanted, values)
        case _, Not(In(_, excluded)):
            return True not in _results(given, excluded)
        case Comparison(_, operator, constant), Comparison(_, wanted_operator, bound):
            relation = _NARROWER.get((operator, wanted_operator))
            return relation is not None and holds(constant, relation, bound)
        case _:
            return False


def _results(expression: Expression, values: frozenset[object]) -> set[bool]:
    """Evaluate a single-term `expression` for each of the term's `values`, and return the set of results."""
    on_value = expression.with_terms(lambda term: Term(term.field))
    test = index_test(on_value, lambda value, _: value)
    try:
        return set(map(test, values))
    except MixedZonesError:
        return {True, False}


def finds_none(expression: Expression, terms: Set[Term], *, is_negated: bool) -> bool:
    """Return True if a comparison in `expression` can be true because one of `terms` is None.

    With `is_negated`, only the comparisons under an odd number of negations count, and otherwise only the others.
    """
    match expression:
        case Not(inner):
            return finds_none(inner, terms, is_negated=not is_negated)
        case And(parts) | Or(parts):
            return any(finds_none(part, terms, is_negated=is_negated) for part in parts)
        case In(term, values):
            return not is_negated and term in terms and None in values
        case Comparison(term, "==", other):
            return not is_negated and not terms.isdisjoint([term, other])
        case _:
            return False
