"""The stored JSON form of expressions, which docs/reference/table-format.md describes."""

import base64
import decimal
import json
import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from pytikv._support.dates import datetime
from pytikv.model.errors import SchemaError, shown
from pytikv.model.expressions.nodes import (
    COMPARISONS,
    METHODS,
    And,
    Comparison,
    Expression,
    In,
    Not,
    Or,
    all_of,
    any_of,
    negated,
)
from pytikv.model.records.scalars import bytes_of_text, scalar_of
from pytikv.model.records.terms import Term

FORMAT: Final = 1
"""The format version. It also fixes the meaning of expressions, including the Unicode version (`letter_case`)."""

_MICROSECOND: Final = datetime.timedelta(microseconds=1)
_KEPT: Final = frozenset({type(None), bool, int, float, str, bytes, uuid.UUID, decimal.Decimal, datetime.date})
"""The classes whose values are unchanged by being stored as constants and read back."""


class _Notation(NamedTuple):
    write: Callable[[Any], str]
    read: Callable[[str], object]


_NOTATIONS: Final[Mapping[str, _Notation]] = {
    "float": _Notation(float.__repr__, float),
    "bytes": _Notation(lambda value: base64.b64encode(value).decode(), bytes_of_text),
    "UUID": _Notation(str, uuid.UUID),
    "Decimal": _Notation(str, decimal.Decimal),
    "datetime": _Notation(datetime.datetime.isoformat, datetime.datetime.fromisoformat),
    "date": _Notation(datetime.date.isoformat, datetime.date.fromisoformat),
    "time": _Notation(datetime.time.isoformat, datetime.time.fromisoformat),
    "timedelta": _Notation(lambda value: str(value // _MICROSECOND), lambda text: int(text) * _MICROSECOND),
}
"""How to write and read the constants that JSON cannot represent exactly, by class name."""


def to_json(expression: Expression) -> dict[str, Any]:
    """Return the JSON object to store. It is the same in every process."""
    return {"format": FORMAT, "condition": _encoded(expression)}


def from_json(stored: Any) -> Expression:
    """Decode a stored expression. Raises SchemaError if it is damaged or has a newer format."""
    try:
        if stored["format"] == FORMAT:
            return _decoded(stored["condition"])
    except (ValueError, TypeError, LookupError, ArithmeticError, RecursionError) as error:
        raise SchemaError(f"a stored condition is damaged ({error!r})") from error
    raise SchemaError(f"a stored condition has the format {stored['format']!r}: upgrade pytikv")


def stored_constant(value: object) -> object:
    """Return a constant as it would be read back after being stored. Raises SchemaError if it cannot be stored."""
    if type(value) in _KEPT or _is_plain_time(value):
        return value
    return _decoded_constant(json.loads(json.dumps(_encoded_constant(value))))


def _is_plain_time(value: object) -> bool:
    """Return True for a naive or UTC datetime, which needs no round trip. A query may have thousands."""
    return type(value) is datetime.datetime and value.tzinfo in (None, datetime.UTC) and not value.fold


def _encoded(expression: Expression) -> list[object]:
    match expression:
        case In(term, values):
            return ["in", term.text, *_sorted(map(_encoded_constant, values))]
        case Comparison(term, operator, Term() as other):
            return [operator, term.text, {"term": other.text}]
        case Comparison(term, operator, constant):
            return [operator, term.text, _encoded_constant(constant)]
        case Not(inner):
            return ["not", _encoded(inner)]
        case And(parts):
            return ["and", *_sorted(map(_encoded, parts))]
        case Or(parts):
            return ["or", *_sorted(map(_encoded, parts))]
        case _:
            raise AssertionError(expression)


def _sorted(values: Iterable[object]) -> list[object]:
    return sorted(values, key=json.dumps)


def _decoded(node: Any) -> Expression:
    match node:
        case ["in", str(term), *values]:
            return In(Term.parse(term), frozenset(map(_decoded_constant, values)))
        case [operator, str(term), {"term": str(other)}] if operator in COMPARISONS:
            return Comparison(Term.parse(term), operator, Term.parse(other))
        case [operator, str(term), constant] if operator in (*COMPARISONS, *METHODS):
            return Comparison(Term.parse(term), operator, _decoded_constant(constant))
        case ["not", inner]:
            return negated(_decoded(inner))
        case ["and", *parts]:
            return all_of(map(_decoded, parts))
        case ["or", *parts]:
            return any_of(map(_decoded, parts))
        case _:
            raise ValueError(f"{shown(node)} is not a condition")


def _encoded_constant(value: object) -> object:
    if value is None or isinstance(value, (int, str)):
        return value
    scalar = scalar_of(type(value))
    if scalar is None:
        raise SchemaError(f"the {type(value).__name__} {shown(value)} cannot be stored: compare a member, or length()")
    return {scalar.name: _NOTATIONS[scalar.name].write(value)}


def _decoded_constant(stored: Any) -> object:
    if stored is None or isinstance(stored, (int, str)):
        return stored
    (name,) = stored
    return _NOTATIONS[name].read(str(stored[name]))
