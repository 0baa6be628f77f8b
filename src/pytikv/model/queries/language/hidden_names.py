"""Tell the `name` of a column from an equal text, if the column's values have a `name` too. No I/O.

`c.author.name` is the text "author", although a program may mean the author's name. Programs also use it as a label,
and libraries such as msgspec take no subclass of str. So it is a plain str, and is known by its identity. The answer
depends on nothing but that object. Only `lowered_name` has to go by the text.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Container
from typing import Final, NamedTuple

from pytikv.model.records.values import NO_TABLE


class HiddenName(NamedTuple):
    """The name of a column of `table`, and how to write either meaning."""

    text: str
    table: str
    advice: str


_BY_ID: Final[dict[int, HiddenName]] = {}
"""One entry for each such column. It keeps its text alive, so no other object gets the id."""
_TABLES: Final[set[str]] = set()


@functools.cache
def marked(name: str, table: str, advice: str) -> str:
    """Return a copy of a column's name that `hidden_name` knows."""
    # Python has one object for each single character.
    if len(name) < 2:
        return name
    # The cache keeps the interned name alive, so Python never shares the copy as a literal or a keyword.
    interned = sys.intern(name)
    text = interned[:1] + interned[1:]
    _BY_ID[id(text)] = HiddenName(text, table, advice)
    _TABLES.add(table)
    return text


def has_hidden_names(table: str) -> bool:
    """Tell whether `hidden_name` may know a name of a table."""
    return table in _TABLES or NO_TABLE in _TABLES


def hidden_name(value: object) -> HiddenName | None:
    """Return what is known about a result of `marked`, and None for any other value."""
    return _BY_ID.get(id(value))


def lowered_name(table: str, values: Container[object]) -> HiddenName | None:
    """Return a column name that the program has asked for in a table, if its lower case is among `values`."""
    if not has_hidden_names(table):
        return None
    # The list is a copy, because other threads may ask for a name meanwhile.
    names = [name for name in list(_BY_ID.values()) if name.table == table]
    return next((name for name in names if name.text.lower() in values), None)
