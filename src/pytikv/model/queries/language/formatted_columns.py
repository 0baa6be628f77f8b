"""Notice the text of a column in the values of an update, as in `f"old-{c.email}"`. No I/O.

Programs also format columns for labels and logs, so that gives a plain text. Users' texts may contain "c.email" too.
So it counts only as a whole word, and only if this process has formatted that column of the updated table.
Only Latin letters continue a word: programs join texts as in `f"deleted_{c.email}"`, and some scripts have no spaces.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from pytikv.model.records.values import NO_TABLE, Subject, owner_of

_LATIN_LETTER: Final = "[A-Za-z\u00c0-\u024f]"
_AFTER_C: Final = re.compile(rf"(?<!{_LATIN_LETTER})c\.(?=(\w+))")
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)

_formatted: Final[dict[str, set[str]]] = {}
"""The fields whose columns have been formatted, by their table or class."""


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
