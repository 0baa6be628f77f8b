"""Finds out whether a value that a retried function gets still has the items that it had before the first attempt.

A *source* is an iterator or a readable stream. It is intact if its position is known and has not changed. An endless
counter and a stream for output are no sources, because a retry misses nothing of them. A wrapper, such as `enumerate`
or an uploaded file, stands for the sources inside it.

That is the rule for arguments, and for text files, which hide their offset during an iteration. Any other source in the
function's closure is intact unless it is known to have lost items, because that is where applications keep their
sources of ids, their HTTP responses, and the cursors that each attempt executes again.
"""

import contextlib
import csv
import functools
import inspect
import io
import itertools
import operator
from collections.abc import AsyncIterator, Callable, Iterator
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt

_CSV_READERS: Final = (type(csv.reader(())), csv.DictReader)
_ENDLESS: Final = (itertools.count, itertools.cycle)
_ADAPTERS: Final = (enumerate, filter, map, zip)
_FILE_ATTRIBUTES: Final = ("file", "stream", "_file")
"""Where the file wrappers of `tempfile`, aiofiles and the web frameworks keep their file."""


def _may_be_source(kind: type) -> bool:
    return issubclass(kind, (Iterator, AsyncIterator)) or _may_wrap_file(kind)


may_be_source: Final[Callable[[type], bool]] = functools.lru_cache(maxsize=256)(_may_be_source)
"""Return False if `watcher_of` finds no source in any instance of a class."""


def watcher_of(given: object, *, is_argument: bool) -> Callable[[], bool] | None:
    """Note the positions of a value's sources, and return a function that says whether all are still intact.

    Return None if there is no source.
    """
    measure = _position if is_argument else _progress
    starts = [(source, measure(source)) for source in _sources(given)]
    if not starts:
        return None
    if any(start is None and (is_argument or isinstance(source, io.TextIOBase)) for source, start in starts):
        return lambda: False
    return lambda: all(start == measure(source) for source, start in starts)


def has_stream(given: object) -> bool:
    """Return True for a stream, or for a wrapper of a file."""
    return _is_stream(type(given)) or _wrapped_file(given) is not None


def is_finished_generator(iterator: object) -> bool:
    """Return True for a generator, plain or asynchronous, that gives no more items."""
    if type(iterator) is GeneratorType:
        return inspect.getgeneratorstate(iterator) == inspect.GEN_CLOSED
    return type(iterator) is AsyncGeneratorType and inspect.getasyncgenstate(iterator) == inspect.AGEN_CLOSED


def _progress(source: object) -> object:
    """Like `_position`, but a generator counts as unchanged until it finishes, because it may give new ids."""
    return is_finished_generator(source) if type(source) in (GeneratorType, AsyncGeneratorType) else _position(source)


def _sources(given: Any) -> list[object]:
    kind: type = type(given)
    if kind in _ADAPTERS:
        # The pickle protocol is the only public way to the inner iterators.
        arguments = given.__reduce__()[1]
        return [source for inner in arguments if isinstance(inner, Iterator) for source in _sources(inner)]
    if (file := _wrapped_file(given)) is not None:
        return _sources(file)
    if _is_stream(kind):
        return [given] if _has_input(given) else []
    return [given] if _is_iterator(given) and not _is_endless(given) else []


def _is_iterator(given: object) -> bool:
    # Proxies and mocks have all special methods. A proxy shows the class of its target.
    kind = given.__class__
    return issubclass(kind, (Iterator, AsyncIterator)) and kind.__module__ != "unittest.mock"


def _is_endless(iterator: object) -> bool:
    if type(iterator) is itertools.repeat:
        return operator.length_hint(iterator, -1) < 0
    return type(iterator) in _ENDLESS


def _may_wrap_file(kind: type) -> bool:
    return hasattr(kind, "read") or (hasattr(kind, "__getattr__") and hasattr(kind, "__iter__"))


def _wrapped_file(given: object) -> object | None:
    # A stream or an iterator that reads from the file may have items in a buffer of its own.
    if not _may_wrap_file(type(given)) or isinstance(given, (io.IOBase, Iterator)):
        return None
    # Unlike `getattr`, this runs no property of the application.
    attributes = getattr(given, "__dict__", {})
    found = [attributes.get(name) for name in _FILE_ATTRIBUTES]
    return next((file for file in found if file is not given and _may_wrap_file(type(file))), None)


def _is_stream(kind: type) -> bool:
    if issubclass(kind, io.IOBase):
        return True
    tell = getattr(kind, "tell", None)
    return hasattr(kind, "read") and callable(tell) and not inspect.iscoroutinefunction(tell)


def _has_input(stream: Any) -> bool:
    """Return False for a stream that is closed or only takes output."""
    if not isinstance(stream, io.IOBase):
        return True
    try:
        return stream.readable() and not (stream.writable() and _is_at_end(stream))
    except ValueError:
        return False


def _is_at_end(stream: Any) -> bool:
    offset = _offset(stream)
    if offset is None or not stream.seekable():
        return False
    # Seeking to the end and back could overwrite what another thread appends. A read at the end moves nothing.
    with contextlib.suppress(UnicodeError):
        if not stream.read(1):
            return True
    stream.seek(offset)
    return False


def _position(source: Any) -> Any:
    """Return a value that changes when a source gives an item, or None if the source shows none."""
    kind: type = type(source)
    if _is_stream(kind):
        return _offset(source)
    if issubclass(kind, _CSV_READERS):
        return source.line_num
    if kind is GeneratorType:
        state = inspect.getgeneratorstate(source)
        return None if state == inspect.GEN_SUSPENDED else state
    if kind is AsyncGeneratorType:
        # The caller refuses a finished one.
        return None if inspect.getasyncgenstate(source) == inspect.AGEN_SUSPENDED else 0
    if kind.__module__ in ("builtins", "collections") and hasattr(kind, "__length_hint__"):
        return source.__length_hint__()
    return None


def _offset(stream: Any) -> Any:
    try:
        return stream.tell()
    except Exception:
        pass_interrupt()
        # A pipe has no offset, and neither has a closed file or a text file in the middle of an iteration.
        return None
