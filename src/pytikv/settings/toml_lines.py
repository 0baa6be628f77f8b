"""Finds the line of each key in a TOML file, because `tomllib` returns no positions.

The text is split into statements (a header, or a key with its value), and `tomllib` parses each of them. The result has
the keys of that statement, so no second TOML parser is needed.

The whole text must be valid TOML. Keys inside an inline table get the first line of the statement. Tables in arrays
(`[[x]]`) get the line of their first occurrence.
"""

import itertools
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any

from pytikv.settings.documents import toml_marks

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
    """Yield each statement with its first line and its parsed content."""
    ends = [end for mark, end, depth in toml_marks(text) if mark == "\n" and depth == 0]
    line = 1
    for start, end in itertools.pairwise([0, *ends, len(text)]):
        statement = text[start:end].lstrip()
        # Comments are not worth a call of the parser.
        if statement and not statement.startswith("#"):
            yield line, statement, tomllib.loads(statement)
        line += text.count("\n", start, end)


def _paths(values: Mapping[str, Any]) -> Iterator[Path]:
    for key, value in values.items():
        yield (key,)
        if isinstance(value, Mapping):
            yield from ((key, *rest) for rest in _paths(value))
