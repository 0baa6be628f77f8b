"""Configuration files of the real servers: TOML files whose options are identified by dotted names.

`read_toml` returns the values by name (``raftstore.sync-log``). An option that the real server does not have is an
error, so that typing mistakes are noticed. Many options have no effect here; the caller logs them. Durations and sizes
have the format of the real servers.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from pytikv.errors import ConfigError
from pytikv.settings.kinds import fail, relatives
from pytikv.settings.toml_lines import key_lines

_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_DURATION: Final = re.compile(r"(\d+(?:\.\d+)?)(ns|us|µs|ms|s|m|h|d)")
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?)\s*([KMGTP]?)(?:i?B)?", re.IGNORECASE)


def read_toml(path: str, known: Collection[str]) -> dict[str, Any]:
    """Return the values of a file by their dotted names. Raises ConfigError and OSError.

    If `known` contains the name of a table, all options in that table are known.
    """
    text, table = load_toml(path)
    values = dict(_flat(table, frozenset(known)))
    for name in values:
        if name not in known:
            line = key_lines(text).get(tuple(name.split(".")))
            where = path if line is None else f"{path}:{line}"
            raise ConfigError(f"{where}: there is no option {name!r}{relatives(name, known)}")
    return values


def load_toml(path: str) -> tuple[str, dict[str, Any]]:
    """Return the text of a TOML file, and its contents. Raises ConfigError and OSError."""
    try:
        text = Path(path).read_text(encoding="utf-8-sig")
        return text, tomllib.loads(text)
    except (UnicodeDecodeError, tomllib.TOMLDecodeError) as error:
        raise ConfigError(f"{path} is not valid TOML: {error}") from None


def _flat(table: Mapping[str, Any], known: frozenset[str], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in table.items():
        name = prefix + key
        if isinstance(value, dict) and name not in known:
            yield from _flat(value, known, f"{name}.")
        else:
            yield name, value


def duration_s(name: str, value: object) -> float:
    """Convert a duration such as ``1h30m`` to seconds. Raises ConfigError.

    >>> duration_s("max-store-down-time", "1m30s")
    90.0
    """
    text = value if isinstance(value, str) else ""
    parts = _DURATION.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise fail(name, "a duration such as '30m' or '500ms'", value)
    return sum(float(number) * _UNITS_S[unit] for number, unit in parts)


def size_bytes(name: str, value: object) -> int:
    """Convert a size such as ``96MiB`` to bytes. Units are binary, also without the ``i``. Raises ConfigError.

    >>> size_bytes("region-split-size", "96MiB")
    100663296
    """
    if isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        return value
    match = _SIZE.fullmatch(value.strip()) if isinstance(value, str) else None
    if match is None:
        raise fail(name, "a size such as '96MiB'", value)
    number, unit = match.groups()
    return int(float(number) * 1024 ** "KMGTP".find(unit.upper()) * 1024) if unit else int(float(number))
