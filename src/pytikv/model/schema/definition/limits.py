"""The constraints of a type, such as `max_length`, by the names that pydantic and msgspec give them. No I/O.

A bound that is no int or float is kept as the codec JSON stores it. `mask` has the bits of a Flag, and `protobuf` a
wire type; see `wire_types`.
"""

import contextlib
import decimal
import fractions
import math
import operator
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from pytikv.model.schema.definition.field_types import LIMITS, scalar_in
from pytikv.model.schema.definition.types import Type, kind_of
from pytikv.model.schema.definition.wire_types import PLAIN, PROTOBUF, is_in_range, is_read_by


def _places(number: decimal.Decimal) -> int:
    """Count the digits after the point, without trailing zeros. Raises ValueError for NaN and infinity."""
    if not number:
        return 0
    _, digits, exponent = number.as_tuple()
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return max(-int(exponent) - zeros, 0)


def _whole_digits(number: decimal.Decimal) -> int:
    return max(number.adjusted() + 1, 0) if number else 0


TESTS: Final[Mapping[str, Callable[[Any, Any], object]]] = {
    "gt": operator.gt,
    "ge": operator.ge,
    "lt": operator.lt,
    "le": operator.le,
    "multiple_of": lambda value, step: fractions.Fraction(value) % fractions.Fraction(step) == 0,
    "min_length": lambda value, length: len(value) >= length,
    "max_length": lambda value, length: len(value) <= length,
    "pattern": lambda value, pattern: re.search(pattern, value),
    "tz": lambda value, has_zone: (value.tzinfo is not None) == has_zone,
    "max_digits": lambda value, count: _whole_digits(value) + _places(value) <= count,
    "decimal_places": lambda value, count: _places(value) <= count,
    "allow_inf_nan": lambda value, allows: allows or math.isfinite(value),
    "uuid_version": lambda value, version: value.version == version,
    "mask": lambda value, bits: not value & ~bits,
    PROTOBUF: is_in_range,
}
"""For each constraint, a function that takes a value and the limit, and returns whether the value meets it."""

_BOUNDS: Final = ("gt", "ge", "lt", "le")
_LENGTHS: Final = ("min_length", "max_length")
_BY_KIND: Final[Mapping[str, tuple[str, ...]]] = {
    "int": (*_BOUNDS, "multiple_of", "mask", PROTOBUF),
    # The libraries round in different ways to tell whether one float is a multiple of another.
    "float": (*_BOUNDS, "allow_inf_nan", PROTOBUF),
    "bytes": (*_LENGTHS, PROTOBUF),
    "Decimal": (*_BOUNDS, "multiple_of", "max_digits", "decimal_places"),
    "str": (*_LENGTHS, "pattern"),
    "UUID": ("uuid_version",),
    # pydantic compares a time that has a zone with a bound that has none, which Python cannot.
    **dict.fromkeys(("datetime", "time"), ("tz",)),
    **dict.fromkeys(("date", "timedelta"), _BOUNDS),
    **dict.fromkeys(("list", "dict"), _LENGTHS),
}
_LIBRARIES: Final = ("annotated_types", "msgspec", "pydantic", "pytikv", "sqlmodel")
_IMPLIED_BY: Final[Mapping[str, Mapping[str, Callable[[Any, Any], object]]]] = {
    "gt": {"gt": operator.ge, "ge": operator.gt},
    "ge": {"gt": operator.ge, "ge": operator.ge},
    "lt": {"lt": operator.le, "le": operator.lt},
    "le": {"lt": operator.le, "le": operator.le},
    "min_length": {"min_length": operator.ge},
    **{name: {name: operator.le} for name in ("max_length", "max_digits", "decimal_places")},
    **{name: {name: TESTS[name]} for name in ("multiple_of", "mask")},
    PROTOBUF: {PROTOBUF: is_read_by},
}
"""For each constraint, the constraints that may imply it, each with a test that compares the two limits."""


def limits_in(notes: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Yield the constraints in the arguments of `Annotated`."""
    for note in notes:
        if type(note).__module__.partition(".")[0] not in _LIBRARIES:
            continue
        yield from limits_in(getattr(note, "metadata", ()))
        yield from ((name, getattr(note, name)) for name in TESTS if getattr(note, name, None) is not None)


def with_limits(arm: Type, limits: Mapping[str, Any]) -> Type:
    """Return `arm` with `limits` added. Limits that a table cannot check for this type are left to the class."""
    if "enum" in arm and limits.get(PROTOBUF) == "enum":
        # An open enum allows the numbers that have no name yet.
        arm = {"type": "integer", **{word: value for word, value in arm.items() if word != "enum"}}
    if "enum" in arm:
        return arm
    kind = kind_of(arm)
    stored = {name: _stored(kind, name, limits[name]) for name in _BY_KIND.get(kind, ()) if name in limits}
    kept = {name: value for name, value in stored.items() if value is not None}
    if not kept:
        return arm
    return {**arm, LIMITS: {**arm.get(LIMITS, {}), **kept}}


def with_described_limits(arm: Type) -> Type:
    """Return `arm`, from a legacy description, with its constraints converted to the notation of schemas.

    A description has each fractional bound as Python prints it. The bound of a timedelta cannot be read back.
    """
    kind, limits = kind_of(arm), {}
    for name, limit in arm.get(LIMITS, {}).items():
        if not isinstance(limit, str) or name == "pattern" or kind == "date":
            limits[name] = limit
        elif kind in ("int", "float", "Decimal"):
            with contextlib.suppress(decimal.InvalidOperation):
                limits[name] = decimal.Decimal(limit)
    return with_limits({word: value for word, value in arm.items() if word != LIMITS}, limits)


def _stored(kind: str, name: str, value: Any) -> Any:
    if name == "pattern":
        return _portable(value)
    if (name, value) in (("allow_inf_nan", True), ("min_length", 0), (PROTOBUF, PLAIN.get(kind))):
        return None
    if not isinstance(value, (float, decimal.Decimal)):
        return msgspec.to_builtins(value)
    if not math.isfinite(value):
        return None
    if value == int(value):
        return int(value)
    return str(value) if kind == "Decimal" else float(value)


def _portable(pattern: str | re.Pattern[str]) -> str | None:
    """Return the source of `pattern`, or None if `re` could interpret it differently from pydantic's engine."""
    if isinstance(pattern, re.Pattern):
        return pattern.pattern if pattern.flags == re.UNICODE else None
    if any(mark in pattern for mark in ("[[", "[:", "&&", "--", "~~", "||", r"\z", r"\<", r"\>")):
        return None
    try:
        return re.compile(pattern).pattern
    except re.error:
        return None


def typed_limits(arm: Type) -> dict[str, Any]:
    """Return the constraints of `arm`, with JSON bounds converted to Python values such as Decimal or date."""
    limits, scalar = dict(arm.get(LIMITS, {})), scalar_in(arm)
    for name, value in limits.items():
        if scalar and name not in ("pattern", PROTOBUF) and isinstance(value, str):
            limits[name] = msgspec.convert(value, scalar.cls)
    return limits


def broken_limit(limits: Mapping[str, Any], value: Any) -> str:
    """Return the first of `limits` that `value` violates, such as `ge=0`, or "". `limits` is from `typed_limits`."""
    for name, limit in limits.items():
        if not _passes(TESTS[name], value, limit):
            return f"{name}={limit!r}"
    if (whole := _most_whole_digits(limits)) < math.inf and _whole_digits(value) > whole:
        return f"of {whole} digits before the point"
    return ""


def _most_whole_digits(limits: Mapping[str, Any]) -> float:
    # As in SQL's NUMERIC, the places count towards the digits even if a value does not use them.
    if "max_digits" in limits and "decimal_places" in limits:
        return int(max(limits["max_digits"] - limits["decimal_places"], 0))
    return math.inf


def _passes(test: Callable[[Any, Any], object], value: Any, limit: Any) -> bool:
    try:
        return bool(test(value, limit))
    except TypeError, ValueError, ArithmeticError:
        # NaN has no order and no digits.
        return False


def implied_limits(arm: Type, other: Type) -> dict[str, Any]:
    """Return those constraints of `arm` that every value of `other` is known to meet."""
    given = typed_limits(other)
    implied = {}
    for name, limit in typed_limits(arm).items():
        tests = _IMPLIED_BY.get(name, {name: operator.eq})
        if any(_passes(test, given[one], limit) for one, test in tests.items() if one in given):
            implied[name] = arm[LIMITS][name]
    if _most_whole_digits(implied) < _most_whole_digits(given):
        del implied["max_digits"]
    return implied
