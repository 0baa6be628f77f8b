"""Writing TOML: configuration files for PD and TiKV from Python objects."""

from __future__ import annotations

import datetime
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.settings.documents import LimitExceeded, check_limits

_BARE: Final = re.compile(r"[A-Za-z0-9_-]+\Z")


def to_toml(values: Mapping[str, Any], what: str = "the configuration") -> str:
    """Return `values` as TOML. Raises InvalidArgument that begins with `what` and names the key at fault.

    >>> print(to_toml({"log": {"level": "info"}, "memory-usage-limit": "8GB"}), end="")
    memory-usage-limit = "8GB"
    <BLANKLINE>
    [log]
    level = "info"
    """
    try:
        check_limits(values)
    except LimitExceeded as error:
        raise InvalidArgument(f"{what} {error}") from None
    return "\n".join(_table(values, (), what)).lstrip("\n") + "\n" if values else ""


def _table(values: Mapping[str, Any], path: tuple[str, ...], what: str) -> Iterator[str]:
    tables = {key: value for key, value in values.items() if isinstance(value, Mapping)}
    plain = {key: value for key, value in values.items() if key not in tables}
    if path and (plain or not tables):
        yield ""
        yield f"[{'.'.join(map(_key, path))}]"
    for key, value in plain.items():
        yield f"{_key(key)} = {_value(value, (*path, key), what)}"
    for key, table in tables.items():
        yield from _table(table, (*path, key), what)


def _key(key: str) -> str:
    return key if _BARE.match(key) else _text(key)


def _text(value: str) -> str:
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def _value(value: Any, path: tuple[str, ...], what: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return _text(value)
    if isinstance(value, int | float):
        return str(value)
    if isinstance(value, datetime.datetime | datetime.date | datetime.time):
        return value.isoformat()
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_key(key)} = {_value(one, (*path, key), what)}" for key, one in value.items()) + "}"
    if isinstance(value, Sequence) and not isinstance(value, bytes):
        return "[" + ", ".join(_value(one, path, what) for one in value) + "]"
    raise InvalidArgument(f"{what}: {'.'.join(path)} is of type {type(value).__name__}, which TOML does not have")
