"""Prove that all rows of one condition meet another one, by the logic of `select`. No I/O.

The proof goes by the form of the two, so it may fail although the statement is true. It is never wrong.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from typing import Final

from pytikv.model.expressions.evaluation import MixedZonesError, holds, index_test
from pytikv.model.expressions.nodes import And, Comparison, Expression, In, Not, Or, all_of, negated
from pytikv.model.records.terms import Term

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
"""For a given and a wanted operator: how the given constant must compare with the wanted one."""
_MIRRORED: Final = {"==": "==", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


def implies(given: Expression, wanted: Expression) -> bool:
    """Tell whether each row that meets `given` is known to meet `wanted`."""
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
    """Tell whether each row in which none of some fields is None is known to meet a condition."""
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
    """Return the results of an expression with a single term, for some values of that term."""
    on_value = expression.with_terms(lambda term: Term(term.field))
    test = index_test(on_value, lambda value, _: value)
    try:
        return set(map(test, values))
    except MixedZonesError:
        return {True, False}


def finds_none(expression: Expression, terms: Set[Term], *, is_negated: bool) -> bool:
    """Tell whether a comparison in an expression can be true because one of some terms is None.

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
