"""Special cell values of workbooks and Arrow, and the conversion of typed cells to strings. No I/O."""

import dataclasses
import datetime
from typing import Any, Final

_EXACT: Final = 2.0**53
"""From this magnitude on, a float cannot represent every integer."""


@dataclasses.dataclass(frozen=True, slots=True, repr=False)
class Unreadable:
    """A cell without a usable value. Its row is rejected, unless the column is ignored."""

    text: str
    reason: str

    def __repr__(self) -> str:
        return self.text


@dataclasses.dataclass(frozen=True, slots=True, repr=False)
class Code:
    """A workbook number whose cell format displays it as a code, such as the postal code `02494` for 2494."""

    number: float
    text: str

    def __repr__(self) -> str:
        return self.text


@dataclasses.dataclass(frozen=True, slots=True, repr=False)
class LongNumber:
    """A workbook number with more than the 15 significant digits that a spreadsheet displays.

    A float field gets the exact number. Any other field gets it rounded to 15 digits.
    """

    number: float

    def __repr__(self) -> str:
        return cell_text(self)


def significant(number: float) -> float:
    """Round to the 15 significant digits that spreadsheets display, which removes floating-point noise.

    Digits before the decimal point are never rounded away.

    >>> significant(4.35 * 100), significant(0.1 + 0.2)
    (435.0, 0.3)
    """
    return float(f"{number:.15g}") if abs(number) < 1e15 else number


def is_exact_integer(value: float) -> bool:
    """Return True if a float is a whole number, and small enough not to have lost digits."""
    return value.is_integer() and abs(value) < _EXACT


def check_digits(value: Any) -> None:
    """Raise ValueError for a float that is too large to have kept all digits of a whole number."""
    if type(value) is float and value.is_integer() and abs(value) >= _EXACT:
        raise ValueError("a floating-point number of this size may have lost digits: store the column as text")


def cell_text(value: Any) -> str:
    """Return a cell as text: numbers with a decimal point, dates in ISO 8601. Raises ValueError if it is `Unreadable`.

    >>> [cell_text(one) for one in (5.0, 0.25, True, datetime.timedelta(hours=30))]
    ['5', '0.25', 'true', '30:00:00']
    """
    if isinstance(value, Unreadable):
        raise ValueError(value.reason)
    if isinstance(value, Code):
        return value.text
    if isinstance(value, LongNumber):
        return cell_text(significant(value.number))
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float) and is_exact_integer(value):
        return str(int(value))
    if isinstance(value, (datetime.date, datetime.time)):
        return value.isoformat()
    if isinstance(value, datetime.timedelta):
        hours, rest = divmod(abs(value), datetime.timedelta(hours=1))
        return f"{'-' if value.days < 0 else ''}{hours:02}{str(rest)[1:]}"
    return str(value)
