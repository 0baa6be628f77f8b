"""Keep the name or the text of a column from being used in place of the value in a row. No I/O.

`c.author.name` is the column's own name and `f"{c.email}"` is "c.email", which programs rely on for labels and logs.
So neither can raise. For the name, see `hidden_names`. A column leaves a note when it becomes a text. The next
update of the same thread or task takes the notes, and refuses a value that contains such a text.
"""

from __future__ import annotations

import contextvars
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

_MAX_NOTES: Final = 16


class Note(NamedTuple):
    """A text that was made of a column, and what an error says about it."""

    text: str
    advice: str


_notes: Final = contextvars.ContextVar[tuple[Note, ...]]("pytikv_column_texts", default=())


def noted(note: Note) -> str:
    """Keep a note for the next update, and return its text."""
    others = [one for one in _notes.get() if one != note]
    _notes.set((*others, note)[-_MAX_NOTES:])
    return note.text


def take_notes() -> tuple[Note, ...]:
    """Return the notes since the last update, and forget them."""
    notes = _notes.get()
    if notes:
        _notes.set(())
    return notes


def texts_in(value: object) -> Iterator[str]:
    """Yield a value if it is a text, and otherwise the texts among its elements."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        yield from (one for one in value.values() if isinstance(one, str))
    elif isinstance(value, (list, tuple, set, frozenset)):
        yield from (one for one in value if isinstance(one, str))
