"""Finds the line of each key in a TOML file, because `tomllib` returns no positions.

Lines are joined until `tomllib` accepts them. Then they are one statement (a header, or a key with its value), and the
parsed result has its keys. So no second TOML parser is needed.

The whole text must be valid TOML. Keys inside an inline table get the first line of the statement. Tables in arrays
(`[[x]]`) get the line of their first occurrence.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping
from typing import Any

Path = tuple[str, ...]


def key_lines(text: str) -> dict[Path, int]:
    """Return the line, from 1, on which each key and each table of `text` first appears.

    >>> key_lines('timeout = 5\\n\\n[tls]\\nca = "ca.pem"\\n')
    {('timeout',): 1, ('tls',): 3, ('tls', 'ca'): 4}
    """
    found: dict[Path, int] = {}
    table: Path = ()
    for line, statement, values in _statements(text):
        if statement.startswith("["):
            # A header is parsed as nested tables with one key each.
            places = list(_paths(values))
            table = places[-1]
        else:
            places = [table + path for path in _paths(values)]
        for path in places:
            found.setdefault(path, line)
    return found


def _statements(text: str) -> Iterator[tuple[int, str, dict[str, Any]]]:
    begin, gathered = 1, ""
    for number, line in enumerate(text.split("\n"), start=1):
        gathered += line + "\n"
        try:
            values = tomllib.loads(gathered)
        except tomllib.TOMLDecodeError:
            continue
        if values:
            yield begin, gathered.lstrip(), values
        begin, gathered = number + 1, ""


def _paths(values: Mapping[str, Any]) -> Iterator[Path]:
    for key, value in values.items():
        yield (key,)
        if isinstance(value, Mapping):
            yield from ((key, *rest) for rest in _paths(value))
