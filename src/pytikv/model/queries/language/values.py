"""Search a number in a field whose values may have several classes. No I/O.

Python finds 1, 1.0, True and `Decimal(1)` equal, whereas keys keep them apart.
"""

import decimal
import math
from collections.abc import Callable
from typing import Final

from pytikv.model.records.values import NUMBERS, ValueType

_HUGE: Final = 10**400
"""Above all floats. A Decimal beyond it could take minutes to become an int."""

_Number = int | float | decimal.Decimal


def is_nan(value: object) -> bool:
    """Return True if `value` is a float or Decimal NaN."""
    if isinstance(value, decimal.Decimal):
        return value.is_nan()
    return isinstance(value, float) and value != value


def _number_classes(kind: ValueType) -> list[type[_Number]]:
    known = kind.key_classes
    if known is None:
        return list(NUMBERS)
    # A bool is an int, but has keys of its own.
    return [cls for cls in NUMBERS if any(issubclass(one, cls) and (one is bool) == (cls is bool) for one in known)]


def _fits_int(number: float | decimal.Decimal) -> bool:
    # The floats of NumPy cannot be compared with such a large int.
    if isinstance(number, float):
        return math.isfinite(number)
    return -_HUGE < number < _HUGE


def _as_class(number: object, cls: type[_Number], rounded: Callable[[_Number], int] = math.floor) -> _Number | None:
    """Convert `number` to `cls`, rounding if necessary. Return None if it is too large, or is not a number."""
    if not isinstance(number, NUMBERS):
        return None
    if isinstance(number, float) and cls is decimal.Decimal:
        # The constructor would signal FloatOperation, which an application may trap.
        return decimal.Decimal.from_float(number)
    if cls is int and not isinstance(number, int) and not _fits_int(number):
        return None
    try:
        if cls is int:
            return rounded(number)
        return cls(number)
    except OverflowError:
        return None


def equal_numbers(value: object, kind: ValueType) -> list[object]:
    """Return the numbers that equal `value` and fit the field type `kind`, such as 1, 1.0 and True for 1.

    If `value` is not a number, it is the only result.
    """
    if not isinstance(value, NUMBERS):
        return [value]
    forms = [_as_class(value, cls) for cls in _number_classes(kind)]
    return [form for form in forms if form == value or (kind.is_rounded and isinstance(form, float))]


def wider_bounds(low: object, high: object, kind: ValueType) -> list[tuple[object, object, object]]:
    """Return the range from `low` to `high` once for each number class that the field type `kind` allows.

    Each result is a sample value of the class and two inclusive bounds, which may be wider than `low` and `high`.
    """
    sample = low
    if sample is None:
        sample = high
    if not isinstance(sample, NUMBERS):
        return [(sample, low, high)]
    found: list[tuple[object, object, object]] = []
    for cls in _number_classes(kind):
        if cls is bool:
            # A bool has only two values, so the range is left open and the filter decides.
            found.append((False, None, None))
        else:
            found.append((cls(0), _as_class(low, cls), _as_class(high, cls, math.ceil)))
    return found
