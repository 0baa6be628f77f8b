"""Configuration files of the real servers: TOML files whose options are identified by dotted names.

`read_toml` returns the values by name (``raftstore.sync-log``). An option that the real server does not have is an
error, so that typing mistakes are noticed. Many options have no effect here; `warn_of_unused` logs them. Durations and
sizes have the format of the real servers.
"""

import logging
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv.errors import ConfigError
from pytikv.rt.tls import TLS
from pytikv.settings import kinds
from pytikv.settings.document_files import read_text
from pytikv.settings.documents import LimitExceeded, parse_toml
from pytikv.settings.kinds import fail, relatives
from pytikv.settings.toml_lines import key_lines

_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_DURATION: Final = re.compile(r"(\d+(?:\.\d+)?)(ns|us|µs|ms|s|m|h|d)")
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?)\s*([KMGTP]?)(?:i?B)?", re.IGNORECASE)


Options = Mapping[str, tuple[str, Callable[[str, Any], Any]]]
"""For each option, its field and the function that checks its value."""

_log = logging.getLogger("pytikv.server")


def read_toml(path: str, known: Collection[str]) -> dict[str, Any]:
    """Return the values of a file by their dotted names. Raises ConfigError and OSError.

    If `known` contains the name of a table, all options in that table are known.
    """
    text, table = load_toml(path)
    values = dict(flat(table, known))
    for name in values:
        if name not in known:
            line = key_lines(text).get(tuple(name.split(".")))
            where = path if line is None else f"{path}:{line}"
            raise ConfigError(f"{where}: there is no option {name!r}{relatives(name, known)}")
    return values


def load_toml(path: str) -> tuple[str, dict[str, Any]]:
    """Return the text of a TOML file, and its contents. Raises ConfigError and OSError."""
    try:
        text = read_text(path)
        return text, parse_toml(text)
    except LimitExceeded as error:
        raise ConfigError(f"{path} {error}") from None
    except ValueError as error:
        raise ConfigError(f"{path} is not valid TOML: {error}") from None


def flat(table: Mapping[str, Any], whole: Collection[str], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the options of nested tables with their dotted names. The tables named in `whole` are single options."""
    for key, value in table.items():
        name = prefix + key
        if isinstance(value, dict) and name not in whole:
            yield from flat(value, whole, f"{name}.")
        else:
            yield name, value


def warn_of_unused(path: str | None, values: Mapping[str, Any], used: Iterable[str]) -> None:
    """Log the options of a file that have no effect."""
    if unused := sorted(values.keys() - used):
        _log.warning("%s: these options have no effect here: %s", path, ", ".join(unused))


def fields(values: Mapping[str, Any], options: Options) -> dict[str, Any]:
    """Return the fields that `values` set. Raises ConfigError."""
    return {field: read(name, values[name]) for name, (field, read) in options.items() if name in values}


def tls_options(ca: str) -> Options:
    """Return the options that name certificates. PD and TiKV have different names for that of the authority."""
    return {
        ca: ("ca", kinds.text),
        "security.cert-path": ("cert", kinds.text),
        "security.key-path": ("key", kinds.text),
    }


def tls_of(values: Mapping[str, Any], options: Options) -> TLS | None:
    """Return the certificates that `values` name, or None. An empty path names no file. Raises ConfigError."""
    files = {field: path for field, path in fields(values, options).items() if path}
    return TLS(**files) if files else None


def texts(name: str, value: object) -> tuple[str, ...]:
    """Read a list of strings, or one string of comma-separated values. Raises ConfigError."""
    if isinstance(value, str):
        value = [part for part in value.split(",") if part]
    if not isinstance(value, list | tuple) or not all(isinstance(item, str) for item in value):
        raise fail(name, "a list of strings", value)
    return tuple(value)


def count(name: str, value: object, least: int = 0) -> int:
    """Read a whole number. Raises ConfigError."""
    if not isinstance(value, int) or isinstance(value, bool) or value < least:
        raise fail(name, f"a number, {least} or more", value)
    return value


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
