"""Options that take a time: a number of seconds, or a duration such as `10m`."""

from __future__ import annotations

import math
from typing import Final

import typer
from typer.models import ParameterInfo

from pytikv.settings.units import parse_duration

SECONDS: Final = "SECONDS"
"""The `metavar` that marks such an option. A float has it by default."""


def accept_durations(info: ParameterInfo, *, is_whole: bool) -> None:
    """Let an option take durations too. The command still gets seconds, within the option's `min` and `max`."""
    low = -math.inf if info.min is None else info.min
    high = math.inf if info.max is None else info.max
    # A `partial` would not do: older releases of typer need a parser that has a `__name__`.
    info.parser = lambda given: _seconds(given, low=low, high=high, is_whole=is_whole)
    info.min = info.max = None
    info.metavar = "DURATION"


def _seconds(given: str | float, *, low: float, high: float, is_whole: bool) -> float:
    seconds = _number(given)
    if math.isnan(seconds):
        raise typer.BadParameter(f"{given!r} is neither seconds nor a duration such as 500ms, 90s, 10m, 1h30m or 7d")
    if seconds < low:
        raise typer.BadParameter(f"{given} is less than {low:g} s")
    if seconds > high:
        raise typer.BadParameter(f"{given} is more than {high:g} s")
    if not is_whole:
        return seconds
    # 1.1h is not exactly 3960.0 as a float.
    if not round(seconds, 6).is_integer():
        raise typer.BadParameter(f"{given} is not a whole number of seconds")
    return round(seconds)


def _number(given: str | float) -> float:
    """Return the seconds, or NaN for a text that has none."""
    try:
        return float(given)
    except ValueError:
        seconds = parse_duration(str(given))
    return math.nan if seconds is None else seconds
