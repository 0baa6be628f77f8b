"""Durations as people write them, and sizes as people read them. Options and commands share these forms."""

import re
from typing import Final

_UNITS_S: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}
_PART: Final = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,20})?)\s*(ms|[smhd])")


def parse_duration(text: str) -> float | None:
    """Return the seconds of a duration with units, or None for any other text, also for a bare number.

    >>> parse_duration("1h30m"), parse_duration("250ms"), parse_duration("10")
    (5400.0, 0.25, None)
    """
    parts = _PART.findall(text)
    if not parts or _PART.sub("", text).strip():
        return None
    return sum(float(number) * _UNITS_S[unit] for number, unit in parts)


def parse_rate(text: str) -> float | None:
    """Read a number per second, such as `5000`, `500kB` or `20MiB/s`. Return None for any other text."""
    match = re.fullmatch(r"(\d+(?:\.\d+)?) ?(?:([kmg])(i?))?b?(?:/s)?", text.strip(), re.IGNORECASE)
    if match is None:
        return None
    power = "kmg".index(match[2].lower()) + 1 if match[2] else 0
    return float(match[1]) * float(1024 if match[3] else 1000) ** power


def size_text(size_bytes: float) -> str:
    """Format a number of bytes, in powers of 1000.

    >>> size_text(999), size_text(4100)
    ('999 B', '4.1 kB')
    """
    for unit, factor in (("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if size_bytes >= factor:
            return f"{size_bytes / factor:,.1f} {unit}"
    return f"{size_bytes:.0f} B"
