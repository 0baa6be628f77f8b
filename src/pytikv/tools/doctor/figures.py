"""Compute and format the figures that findings show."""

import statistics
from collections.abc import Sequence
from typing import Final

from pytikv.types import Timestamp

SHOWN: Final = 10
"""How many items of a list a finding shows."""
DAY_S: Final = 86_400.0


def median(numbers: Sequence[float]) -> float:
    """Return the median, or 0 if there are no numbers."""
    return statistics.median(numbers) if numbers else 0.0


def percentile(numbers: Sequence[float], percent: float) -> float:
    """Return a percentile, or 0 if there are no numbers."""
    ranked = sorted(numbers)
    return ranked[min(len(ranked) - 1, int(len(ranked) * percent / 100))] if ranked else 0.0


def plural(number: int, what: str) -> str:
    """Return a count with its noun, such as `no rows`, `1 row` or `2,000 rows`."""
    return f"1 {what}" if number == 1 else f"{format(number, ',') if number else 'no'} {what}s"


def milliseconds(seconds: float) -> str:
    """Format a duration in milliseconds, with decimals if it is short."""
    ms = seconds * 1000
    return f"{ms:,.0f} ms" if ms >= 10 else f"{ms:.2f} ms"


def seconds_between(earlier: int, later: int) -> float:
    """Return the seconds between two PD timestamps."""
    return (Timestamp(later).physical_ms - Timestamp(earlier).physical_ms) / 1000


def duration(seconds: float) -> str:
    """Format a duration in days, hours, minutes or seconds, whichever suits its length."""
    for unit, size in (("days", DAY_S), ("h", 3600.0), ("min", 60.0)):
        if seconds >= 2 * size:
            return f"{seconds / size:,.0f} {unit}"
    return f"{seconds:,.1f} s"


def some_ids(ids: Sequence[int]) -> str:
    """Format the first `SHOWN` ids, followed by the number of the others."""
    more = f" and {len(ids) - SHOWN} more" if len(ids) > SHOWN else ""
    return ", ".join(map(str, ids[:SHOWN])) + more
