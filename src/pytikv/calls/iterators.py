"""The rule that a retry does not take a used-up iterator for an empty one.

A generator from outside the retried function has given its items to the first attempt, whose writes are gone. Every
call that takes an iterable reads it with `take_all`. The retried transactions around the call remember how many items
each iterator gave. A later attempt is refused if it gets none of them. It goes on if it gets some, as from a cursor
that it has executed again, or if a write beside the transaction has committed them (`note_committed`).

An iterator that the program has wrapped or read itself cannot be recognized. If it is an argument of `run`, it is
judged before the retry, which is refused unless the argument shows that it is intact, or may be an endless source of
ids (`iterator_positions`).
"""

from __future__ import annotations

import functools
import inspect
import logging
import warnings
from collections.abc import Callable, Iterable, Iterator
from types import GeneratorType
from typing import Final, NamedTuple

from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.errors import InvalidArgument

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


class _Items[T](list[T]):
    """The items of an iterator. A blocking call passes them on in its place."""

    source: object


class UsedIterators:
    """The iterators that the attempts of one call have used."""

    __slots__ = ("_begun", "_earlier", "_may_be_empty", "_present", "_report", "_reported", "_watched", "committed")

    def __init__(self, report: Callable[..., None]) -> None:
        """`report(error, text=...)` gets the error for a partly read iterator, and raises it or warns."""
        # An iterator may have no hash, so the keys are ids.
        self._earlier: dict[int, _Use] = {}
        self._present: dict[int, _Use] = {}
        self.committed: dict[int, object] = {}
        """The iterators whose items stay stored if the attempt fails."""
        self._begun: set[int] = set()
        """The generators from which the program had taken items before a call read the rest."""
        self._report = report
        self._may_be_empty = False
        self._reported: set[tuple[type, bool]] = set()
        self._watched: dict[int, tuple[object, Callable[[], bool | None]]] = {}

    def watch(self, given: object, is_intact: Callable[[], bool | None]) -> None:
        """Note an argument, and the function that says whether it is intact (None: it may be a source of ids)."""
        self._watched.setdefault(id(given), (given, is_intact))

    def begin_use(self, iterator: object) -> None:
        """Note an iterator before it is read. Raises InvalidArgument if an earlier attempt may have read a part."""
        earlier = self._earlier.get(id(iterator))
        if earlier is not None and earlier.items is None:
            raise _used_up(iterator)
        if inspect.isgenerator(iterator) and inspect.getgeneratorstate(iterator) == inspect.GEN_SUSPENDED:
            self._begun.add(id(iterator))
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
            self._report_reuse(iterator)
        self._present[id(iterator)] = _Use(iterator, items)
        if not items:
            self._note_empty(iterator)

    def _note_empty(self, iterator: object) -> None:
        if self._earlier and not self._may_be_empty:
            logger.warning(_EMPTY, type(iterator).__name__)
        self._may_be_empty = True

    def end_attempt(self) -> None:
        """Prepare the retry. Raises InvalidArgument if an argument may have lost items."""
        self._earlier |= self._present
        self._present = {}
        for given, is_intact in self._watched.values():
            if id(given) not in self.committed:
                self._check_argument(given, is_intact)
            elif id(given) in self._begun:
                self._report_reuse(given)

    def _check_argument(self, given: object, is_intact: Callable[[], bool | None]) -> None:
        use = self._earlier.get(id(given))
        if _is_finished_generator(given) and (use is None or use.items != 0):
            raise _used_up(given)
        # What a call has read is judged when the retry reads it again.
        if use is None and not (verdict := is_intact()):
            self._report_reuse(given, may_be_ids=verdict is None)

    def _report_reuse(self, iterator: object, *, may_be_ids: bool = False) -> None:
        if (type(iterator), may_be_ids) in self._reported:
            return
        self._reported.add((type(iterator), may_be_ids))
        retry = f"with the same {type(iterator).__name__}"
        harm = "The retry may miss the items that the failed attempt has already read from it"
        error = InvalidArgument(
            f"the transaction must be retried {retry}. {harm}. It has written nothing: {_REMEDY}. If the retry "
            "needs none of them, as with new ids, let the function take it from an outer scope. With strict=False, "
            "this is a warning"
        )
        text = f"a transaction is retried {retry}. {harm}. If the retry needs them, {_REMEDY}"
        if may_be_ids:
            warnings.warn(text, stacklevel=1)
        else:
            self._report(error, text=text)
        # Python shows a warning only once, but each such call may have lost rows.
        logger.warning(text)


def all_arguments(fn: object, args: Iterable[object]) -> Iterable[object]:
    """Return the arguments of `fn(txn, *args)`, with those of a partial function."""
    return [*args, *fn.args, *fn.keywords.values()] if isinstance(fn, functools.partial) else args


def take_all[T](values: Iterable[T]) -> list[T]:
    """Return the items of an argument. Raises InvalidArgument for an iterator that an earlier attempt has used up."""
    # Lists and tuples come first, because the check for an abstract class is slow.
    if isinstance(values, (list, tuple)) or not isinstance(values, Iterator):
        return list(values)
    ledgers = [ledger for ledger in _ledgers() if id(values) not in ledger.committed]
    if not ledgers:
        return list(values)
    for ledger in ledgers:
        ledger.begin_use(values)
    items = _Items(values)
    items.source = values
    for ledger in ledgers:
        ledger.end_use(values, len(items))
    return items


def iterator_of(values: object) -> object | None:
    """Return the iterator that an argument is, or that `take_all` has read it from, or None."""
    if isinstance(values, _Items):
        return values.source
    return values if isinstance(values, Iterator) else None


def note_committed(values: object) -> None:
    """Note that the items of an argument stay stored if a surrounding transaction fails, so its retry misses none."""
    if current_block() and (iterator := iterator_of(values)) is not None:
        for ledger in _ledgers():
            ledger.committed[id(iterator)] = iterator


def _ledgers() -> list[UsedIterators]:
    found = [txn._used_iterators() for txn in surrounding_transactions()]
    return [ledger for ledger in found if ledger is not None]


def _is_finished_generator(iterator: object) -> bool:
    if type(iterator) is GeneratorType:
        return inspect.getgeneratorstate(iterator) == inspect.GEN_CLOSED
    return inspect.isasyncgen(iterator) and inspect.getasyncgenstate(iterator) == inspect.AGEN_CLOSED


def _used_up(iterator: object) -> InvalidArgument:
    return InvalidArgument(
        f"the transaction must be retried, but its earlier attempt has used up a {type(iterator).__name__}, so the "
        f"items would be missing. The transaction has written nothing: {_REMEDY}"
    )
