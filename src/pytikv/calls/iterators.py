"""The rule that a retry does not take a used-up iterator for an empty one.

A generator from outside the retried function has given its items to the first attempt, whose writes are gone. Every
call that takes an iterable reads it with `take_all`, or announces it with `note_use`. The retried transactions around
the call remember each iterator, and refuse it in a later attempt.

An iterator that the program has wrapped or read itself cannot be recognized. If it is an argument of `run`, it is
judged before the retry. Otherwise the log says when a retry gets an empty iterator and the attempt before got none.
"""

from __future__ import annotations

import functools
import inspect
import io
import logging
import warnings
from collections.abc import Iterable, Iterator
from typing import Final, TypeVar

from pytikv.calls.blocks import surrounding_transactions
from pytikv.errors import InvalidArgument

T = TypeVar("T")

logger: Final = logging.getLogger("pytikv")

_REMEDY: Final = "make a list of it before the transaction"
_EMPTY: Final = (
    "a retried transaction has passed an empty %s, where its earlier attempt had items. If they came from an iterator "
    f"outside the retried function, they are not stored: {_REMEDY}"
)


class UsedIterators:
    """The iterators that the attempts of one call have used."""

    __slots__ = ("_earlier", "_may_be_empty", "_present", "_was_warned")

    def __init__(self) -> None:
        # An iterator may have no hash. It is kept so that no other object gets its id.
        self._earlier: dict[int, object] = {}
        self._present: dict[int, object] = {}
        self._may_be_empty = False
        self._was_warned = False

    def use(self, iterator: object) -> None:
        """Note an iterator. Raises InvalidArgument if an earlier attempt has used it."""
        if id(iterator) in self._earlier:
            raise _used_up(iterator)
        self._present[id(iterator)] = iterator

    def note_empty(self, iterator: object) -> None:
        """Note that an iterator had no items."""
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
            if id(given) in self._earlier or _is_finished(given):
                raise _used_up(given)
            self._warn_once(given)

    def _warn_once(self, iterator: object) -> None:
        if self._was_warned:
            return
        self._was_warned = True
        text = (
            f"a transaction is retried with the same {type(iterator).__name__} as an argument. The items that the "
            f"failed attempt has taken from it do not come again: {_REMEDY}"
        )
        warnings.warn(text, stacklevel=2)


def take_all(values: Iterable[T]) -> list[T]:
    """Return the items of an argument. Raises InvalidArgument for an iterator that an earlier attempt has used."""
    # Lists and tuples come first, because the check for an abstract class is slow.
    if isinstance(values, (list, tuple)):
        return list(values)
    ledgers = note_use(values)
    items = list(values)
    if not items:
        for ledger in ledgers:
            ledger.note_empty(values)
    return items


def note_use(values: object) -> list[UsedIterators]:
    """Announce that an argument will be read, and return who has noted that. Raises like `take_all`."""
    if not isinstance(values, Iterator):
        return []
    found = [txn._used_iterators() for txn in surrounding_transactions()]
    ledgers = [ledger for ledger in found if ledger is not None]
    for ledger in ledgers:
        ledger.use(values)
    return ledgers


def _is_source(given: object) -> bool:
    if isinstance(given, io.IOBase):
        # A file is an iterator even if it is open only for writing.
        return not given.closed and given.readable()
    return isinstance(given, Iterator)


def _is_finished(iterator: object) -> bool:
    return inspect.isgenerator(iterator) and inspect.getgeneratorstate(iterator) == inspect.GEN_CLOSED


def _used_up(iterator: object) -> InvalidArgument:
    return InvalidArgument(
        f"the transaction must be retried, but its earlier attempt has used up a {type(iterator).__name__}, so the "
        f"items would be missing. The transaction has written nothing: {_REMEDY}"
    )
