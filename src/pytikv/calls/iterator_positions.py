"""Finds out whether a failed attempt has read from an iterator, by its positions before and after. Nothing is moved."""

from __future__ import annotations

import contextlib
import csv
import functools
import io
import operator
import os
from collections.abc import Callable, Iterator
from typing import Any, Final, Literal, NamedTuple

_CSV_READERS: Final = (type(csv.reader(())), csv.DictReader)


class Position(NamedTuple):
    """How far an iterator has come."""

    kind: Literal["lines", "stream", "remaining"]
    offset: int | None
    """The lines read, the offset in a stream, or the items that remain. None: the iterator does not tell."""
    size: int | None = 0
    """The size of a writable stream, or None if that is unknown. Other iterators have 0."""


@functools.lru_cache(maxsize=256)
def has_position(kind: type) -> bool:
    """Return True if `watcher_of` takes the instances of a class."""
    is_counted = kind.__module__ == "builtins" and issubclass(kind, Iterator) and hasattr(kind, "__length_hint__")
    return is_counted or issubclass(kind, (io.IOBase, *_CSV_READERS))


def watcher_of(iterator: object) -> Callable[[], bool | None]:
    """Note the position of an iterator, and return a function that judges it later with `was_read`."""
    start = position_of(iterator)
    return lambda: was_read(start, position_of(iterator))


def position_of(iterator: Any) -> Position:
    """Return the position of a CSV reader, a stream, or an iterator over a built-in collection."""
    if isinstance(iterator, io.IOBase):
        return _stream_position(iterator)
    if hasattr(iterator, "line_num"):
        return Position("lines", iterator.line_num)
    return Position("remaining", operator.length_hint(iterator))


def was_read(before: Position, after: Position) -> bool | None:
    """Return whether an attempt has taken items that its retry needs, or None if the positions do not show that."""
    if before.size is None or after.size is None:
        return None
    if before.size != after.size:
        # The stream takes the function's output.
        return False
    if before.offset == after.offset:
        return None if after.offset is None else False
    if after.kind == "remaining" and after.offset:
        # An iterator over a long range may be a source of ids.
        return None
    return True


def _stream_position(stream: io.IOBase) -> Position:
    if stream.closed or not stream.readable():
        return Position("stream", None, None)
    offset = None
    # A pipe has no offset, and neither has a text file in the middle of an iteration.
    with contextlib.suppress(OSError):
        offset = stream.tell()
    return Position("stream", offset, _size_of(stream) if stream.writable() else 0)


def _size_of(stream: io.IOBase) -> int | None:
    # Seeking to the end and back could overwrite what another thread writes meanwhile.
    stored = stream.buffer if isinstance(stream, io.TextIOWrapper) else stream
    if isinstance(stored, (io.StringIO, io.BytesIO)):
        return len(stored.getvalue())
    try:
        # The offset includes what is still in the buffer.
        return max(os.fstat(stored.fileno()).st_size, stored.tell())
    except OSError:
        return None
