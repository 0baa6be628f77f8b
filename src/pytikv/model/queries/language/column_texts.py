"""Notice a text that stands for a column where a program has meant a value. No I/O.

`c.author.name` is the text "author", although a program may mean the author's name. Programs also use it as a label,
and libraries such as msgspec take no subclass of str. So it is a plain str, and is known by its identity. The answer
depends on nothing but that object. Only `lowered_name` has to go by the text.

`f"old-{c.email}"` in an update is a plain text too, because programs format columns for labels and logs. Users' texts
may contain "c.email". So it counts only as a whole word, and only if this process has formatted that table's column.
Only Latin letters continue a word: programs join texts as in `f"deleted_{c.email}"`, and some scripts have no spaces.
"""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Container, Iterable, Iterator
from typing import Any, Final, NamedTuple

from pytikv.model.records.values import NO_TABLE, Subject, owner_of

_LATIN_LETTER: Final = "[A-Za-z\u00c0-\u024f]"
_AFTER_C: Final = re.compile(rf"(?<!{_LATIN_LETTER})c\.(?=(\w+))")
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)

_formatted: Final[dict[str, set[str]]] = {}
"""The fields whose columns have been formatted, by their table or class."""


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


# --- a formatted column -----------------------------------------------------------------------------------------------


def note_formatted(subjects: Iterable[Subject]) -> None:
    """Remember that the program has made a text of the columns of these fields."""
    for subject in subjects:
        _formatted.setdefault(owner_of(subject.table, subject.cls), set()).add(subject.field)


def has_formatted_column(table: str, cls: type, value: object) -> bool:
    """Tell whether a value has the text of a formatted column of a table or its class, at any depth."""
    if not _formatted:
        return False
    # The list is a copy, because other threads may format a column meanwhile.
    fields = [*_formatted.get(owner_of(table, cls), ()), *_formatted.get(owner_of(NO_TABLE, cls), ())]
    if not fields:
        return False
    names = (name for text in _texts_in(value) for name in _AFTER_C.findall(text))
    return any(_starts_with_word(name, field) for name in names for field in fields)


def _starts_with_word(text: str, word: str) -> bool:
    return text.startswith(word) and not re.match(_LATIN_LETTER, text[len(word) :])


def _texts_in(value: object) -> Iterator[str]:
    waiting: list[Any] = [value]
    # A list may contain itself, which the codec reports.
    seen: set[int] = set()
    while waiting:
        one = waiting.pop()
        if isinstance(one, str):
            yield one
        elif isinstance(one, _CONTAINERS) and id(one) not in seen:
            seen.add(id(one))
            waiting.extend(one)
            if isinstance(one, dict):
                waiting.extend(one.values())
