"""The rule that a retry does not take a used-up iterator for an empty one.

A generator from outside the retried function has given its items to the first attempt, whose writes are gone. Every
call that takes an iterable reads it with `take_all`, or announces it with `note_use`. The retried transactions around
the call remember how many items each iterator gave. A later attempt is refused if it gets none of them. It goes on if
it gets as many, as from a cursor that it has executed again.

An iterator that the program has wrapped or read itself cannot be recognized. If it is an argument of `run`, it is
judged before the retry. Otherwise the log says when a retry gets an empty iterator and the attempt before got none.
"""

from __future__ import annotations

import functools
import inspect
import io
import logging
import operator
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Final, NamedTuple, TypeVar

from pytikv.calls.blocks import surrounding_transactions
from pytikv.errors import InvalidArgument

T = TypeVar("T")

logger: Final = logging.getLogger("pytikv")

_REMEDY: Final = "make a list of it before the transaction"
_EMPTY: Final = (
    "a retried transaction has passed an empty %s, where its earlier attempt had items. If they came from an iterator "
    f"outside the retried function, they are not stored: {_REMEDY}"
)


class _Use(NamedTuple):
    """The first use of an iterator in one attempt."""

    iterator: object
    """Kept so that no other object gets its id."""
    items: int | None
    """How many it gave. None: it is not known to have been read to its end."""


class UsedIterators:
    """The iterators that the attempts of one call have used."""

    __slots__ = ("_earlier", "_may_be_empty", "_present", "_report", "_was_warned")

    def __init__(self, report: Callable[..., None]) -> None:
        """`report(error, text=...)` is called if items may be missing. It raises the error, or warns with the text."""
        # An iterator may have no hash, so the keys are ids.
        self._earlier: dict[int, _Use] = {}
        self._present: dict[int, _Use] = {}
        self._report = report
        self._may_be_empty = False
        self._was_warned = False

    def begin_use(self, iterator: object) -> None:
        """Note an iterator before it is read. Raises InvalidArgument if an earlier attempt may have read a part."""
        earlier = self._earlier.get(id(iterator))
        if earlier is not None and earlier.items is None:
            raise _used_up(iterator)
        self._present.setdefault(id(iterator), _Use(iterator, None))

    def end_use(self, iterator: object, items: int) -> None:
        """Note how many items an iterator gave. Raises InvalidArgument if those of an earlier attempt are missing."""
        present = self._present.get(id(iterator))
        if present is None or present.items is not None:
            return
        earlier = self._earlier.get(id(iterator))
        if earlier is not None and earlier.items and not items:
            raise _used_up(iterator)
        if earlier is not None and earlier.items and items != earlier.items:
            self._report_doubt(iterator)
        self._present[id(iterator)] = _Use(iterator, items)
        if not items:
            self._note_empty(iterator)

    def _note_empty(self, iterator: object) -> None:
        if self._earlier and not self._may_be_empty:
            logger.warning(_EMPTY, type(iterator).__name__)
        self._may_be_empty = True

    def end_attempt(self, fn: object, args: Iterable[object]) -> None:
        """Prepare the retry of `fn(txn, *args)`. Raises InvalidArgument if an argument is known to be used up."""
        self._earlier |= self._present
        self._present = {}
        if isinstance(fn, functools.partial):
            args = [*args, *fn.args, *fn.keywords.values()]
        for given in filter(_is_source, args):
            use = self._earlier.get(id(given))
            if _is_finished(given) and (use is None or use.items != 0):
                raise _used_up(given)
            # What a call has read is judged when the retry reads it again.
            if use is None and not _is_untouched(given):
                self._report_doubt(given)

    def _report_doubt(self, iterator: object) -> None:
        if self._was_warned:
            return
        retry = f"with the same {type(iterator).__name__}"
        harm = "The items that the failed attempt has taken from it may not come again"
        error = InvalidArgument(f"the transaction must be retried {retry}. {harm}. It has written nothing: {_REMEDY}")
        self._report(error, text=f"a transaction is retried {retry}. {harm}: {_REMEDY}")
        self._was_warned = True


def take_all(values: Iterable[T]) -> list[T]:
    """Return the items of an argument. Raises InvalidArgument for an iterator that an earlier attempt has used up."""
    # Lists and tuples come first, because the check for an abstract class is slow.
    if isinstance(values, (list, tuple)):
        return list(values)
    ledgers = note_use(values)
    items = list(values)
    for ledger in ledgers:
        ledger.end_use(values, len(items))
    return items


def note_use(values: object) -> list[UsedIterators]:
    """Announce that an argument will be read, and return who has noted that. A later attempt cannot read it again."""
    if not isinstance(values, Iterator):
        return []
    found = [txn._used_iterators() for txn in surrounding_transactions()]
    ledgers = [ledger for ledger in found if ledger is not None]
    for ledger in ledgers:
        ledger.begin_use(values)
    return ledgers


def _is_source(given: object) -> bool:
    if isinstance(given, io.IOBase):
        # A file is an iterator even if it is open only for writing.
        return not given.closed and given.readable()
    return isinstance(given, (Iterator, AsyncIterator))


def _is_untouched(iterator: object) -> bool:
    return inspect.isgenerator(iterator) and inspect.getgeneratorstate(iterator) == inspect.GEN_CREATED


def _is_finished(iterator: object) -> bool:
    """Tell whether an iterator is known to have no more items, and cannot be rewound."""
    if inspect.isgenerator(iterator):
        return inspect.getgeneratorstate(iterator) == inspect.GEN_CLOSED
    if inspect.isasyncgen(iterator):
        return iterator.ag_frame is None
    return type(iterator).__module__ == "builtins" and operator.length_hint(iterator, 1) == 0


def _used_up(iterator: object) -> InvalidArgument:
    return InvalidArgument(
        f"the transaction must be retried, but its earlier attempt has used up a {type(iterator).__name__}, so the "
        f"items would be missing. The transaction has written nothing: {_REMEDY}"
    )
