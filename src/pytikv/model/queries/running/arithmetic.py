"""Sums and extremes of values that come in several lots. No I/O.

The order in which rows are read depends on the index, so no result may depend on the order of the values. That is why
floats are added without rounding too. The methods raise TypeError and ArithmeticError.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Sequence
from typing import Any, Final

from pytikv._dates import datetime
from pytikv.model.queries.language.aggregates import SUMMABLE
from pytikv.model.queries.language.values import is_nan
from pytikv.model.records.values import NUMBERS, comparable

MAX_DIGITS: Final = 10_000
"""The most digits of an exact Decimal. Without a limit, 1E+999999999 plus 1 would fill the memory."""
EXACT: Final = decimal.Context(MAX_DIGITS, Emin=decimal.MIN_EMIN, Emax=decimal.MAX_EMAX, traps=[decimal.Inexact])
_FLOAT_BITS: Final = 1074
"""Every finite float is a whole multiple of 2 ** -1074."""
_PLAINLY_ORDERED: Final = ({int}, {str}, {bytes})


def rank(value: object) -> tuple[Any, ...]:
    """Return the sort key of a value: None, then numbers, NaN, and the other values class by class."""
    value = comparable(value)
    if value is None:
        return (0,)
    if is_nan(value):
        return (2,)
    if isinstance(value, NUMBERS):
        return (1, value)
    if isinstance(value, tuple):
        return (3, "tuple", tuple(map(rank, value)))
    if isinstance(value, str):
        return (3, "str", value)
    return (3, type(value).__name__, value)


class Tally:
    """The number of some values."""

    __slots__ = ("_count",)

    def __init__(self) -> None:
        self._count = 0

    def add(self, values: Sequence[Any]) -> None:
        """Take values that are not None."""
        self._count += len(values)

    def result(self) -> object:
        """Return the result for all values so far."""
        return self._count


class Extreme:
    """The least or the greatest of some values."""

    __slots__ = ("_best", "_choose")

    def __init__(self, *, is_greatest: bool) -> None:
        self._choose: Any = max if is_greatest else min
        self._best: object = None

    def add(self, values: Sequence[Any]) -> None:
        """See `Tally`."""
        if self._best is not None:
            values = [self._best, *values]
        if set(map(type, values)) in _PLAINLY_ORDERED:
            self._best = self._choose(values)
        else:
            self._best = self._choose([one for one in values if not is_nan(one)], key=rank, default=None)

    def result(self) -> object:
        """See `Tally`."""
        return self._best


class Total:
    """The sum or the mean of some values. Call `add` in the context `EXACT`."""

    __slots__ = ("_count", "_floats", "_is_mean", "_not_finite", "_others")

    def __init__(self, *, is_mean: bool) -> None:
        self._is_mean = is_mean
        self._count = 0
        self._floats: int | None = None
        """The sum of the finite floats, in units of 2 ** -1074. None if there was no float."""
        self._not_finite = 0.0
        self._others: Any = None

    def add(self, values: Sequence[Any]) -> None:
        """See `Tally`."""
        self._count += len(values)
        classes = set(map(type, values))
        for cls in classes:
            if not issubclass(cls, SUMMABLE):
                raise TypeError(f"a {cls.__name__} is no number")
        if any(issubclass(cls, float) for cls in classes):
            self._add_floats([one for one in values if isinstance(one, float)])
            values = [one for one in values if not isinstance(one, float)]
        if not values:
            return
        if self._others is None:
            self._others = datetime.timedelta() if isinstance(values[0], datetime.timedelta) else 0
        self._others = sum(values, self._others)

    def _add_floats(self, values: Sequence[float]) -> None:
        units = self._floats or 0
        for value in values:
            if math.isfinite(value):
                numerator, denominator = value.as_integer_ratio()
                units += numerator << (_FLOAT_BITS + 1 - denominator.bit_length())
            else:
                self._not_finite += value
        self._floats = units

    def result(self) -> object:
        """See `Tally`. The mean of Decimals is rounded by the current context."""
        if not self._count:
            return None
        if self._floats is not None:
            return self._as_float(self._floats)
        if self._is_mean:
            return self._others / self._count
        return self._others

    def _as_float(self, units: int) -> float:
        if self._others is not None:
            if not isinstance(self._others, int):
                raise TypeError(f"a float cannot be added to a {type(self._others).__name__}")
            units += self._others << _FLOAT_BITS
        if not math.isfinite(self._not_finite):
            return self._not_finite
        divisor = self._count if self._is_mean else 1
        try:
            return units / (divisor << _FLOAT_BITS)
        except OverflowError:
            return math.inf if units > 0 else -math.inf
