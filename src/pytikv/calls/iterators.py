"""The rule that a retry does not take a used-up iterator for an empty one.

A generator from outside the retried function has given its items to the first attempt, whose writes are gone. Every
call that takes an iterable reads it with `take_all`. The retried transactions around the call remember how many items
each iterator gave. A later attempt is refused if it gets none of them. It goes on if it gets some, as from a cursor
that it has executed again, or if a write beside the transaction has committed them (`note_committed`).

An iterator that the program has wrapped or read itself cannot be recognized. If it is an argument of `run`, it is
judged before the retry, which is refused unless the argument shows that it is intact. If it is in the function's
closure or default values, the retry is refused if it shows that it has lost items (`iterator_positions`).

Here, "iterator" includes each iterable that is no collection, because it may wrap an iterator, as a progress bar does.
"""

import functools
import inspect
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, MappingView, Sequence, Set
from operator import length_hint
from types import FunctionType, MethodType
from typing import Any, Final, NamedTuple

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.calls.iterator_positions import has_stream, is_finished_generator, may_be_source, watcher_of
from pytikv.errors import InvalidArgument
from pytikv.introspection.functions import used_defaults

logger: Final = logging.getLogger("pytikv")

_REMEDY: Final = "make a list of it before the transaction"
_IDS_AS_ARGUMENT: Final = "If it only gives new ids, let the function take it from an outer scope. "
_IDS_IN_CLOSURE: Final = "If it only gives new ids, replace it with itertools.count or an endless generator. "
_FOR_FILES: Final = (
    "Or open the file inside the function; rewinding it there is not enough. If the function needs only the file's "
    "name or another attribute, pass that instead. "
)
_MAX_WRAPPERS: Final = 16
"""Ends the search through decorators. With a catch-all `__getattr__`, the chain of `__wrapped__` never ends."""
_COLLECTIONS: Final = (list, tuple, Sequence, Set, Mapping, MappingView)
"""The check for an abstract class is slow, so it comes last. `Collection` would match wrappers such as tqdm too."""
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


class _Watched(NamedTuple):
    """An argument of the retried function, a value in its closure, or a default value."""

    given: object
    is_intact: Callable[[], bool]
    is_argument: bool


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
        self._reported: set[type] = set()
        self._watched: dict[int, _Watched] = {}

    def watch(self, given: object, *, is_argument: bool) -> None:
        """Note where the sources in a value stand, before the first attempt."""
        if id(given) not in self._watched and (is_intact := watcher_of(given, is_argument=is_argument)):
            self._watched[id(given)] = _Watched(given, is_intact, is_argument)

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
        # An array or another collection has given all that it has, however many items it had before.
        if (
            isinstance(iterator, Collection)
            and not isinstance(iterator, Iterator)
            and length_hint(iterator, -1) == items
        ):
            self._present[id(iterator)] = _Use(iterator, items)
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
        """Prepare the retry. Raises InvalidArgument if a watched value may have lost items."""
        self._earlier |= self._present
        self._present = {}
        for watched in self._watched.values():
            if id(watched.given) not in self.committed:
                self._check(watched)
            elif watched.is_argument and id(watched.given) in self._begun:
                self._report_reuse(watched.given)

    def _check(self, watched: _Watched) -> None:
        given, is_intact, is_argument = watched
        use = self._earlier.get(id(given))
        if is_argument and is_finished_generator(given) and (use is None or use.items != 0):
            raise _used_up(given)
        # What a call has read is judged when the retry reads it again.
        if use is None and not is_intact():
            for_ids = _IDS_AS_ARGUMENT if is_argument else _IDS_IN_CLOSURE
            self._report_reuse(given, _FOR_FILES if has_stream(given) else for_ids)

    def _report_reuse(self, iterator: object, advice: str = "") -> None:
        if type(iterator) in self._reported:
            return
        self._reported.add(type(iterator))
        retry = f"with the same {type(iterator).__name__}"
        harm = "The retry may miss the items that the failed attempt has already read from it"
        error = InvalidArgument(
            f"the transaction must be retried {retry}. {harm}. It has written nothing: {_REMEDY}. {advice}With "
            "strict=False, this is a warning"
        )
        text = f"a transaction is retried {retry}. {harm}. If the retry needs them, {_REMEDY}"
        self._report(error, text=text)
        # Python shows a warning only once, but each such call may have lost rows.
        logger.warning(text)


def sources_of(fn: Any, args: Sequence[object]) -> Sequence[tuple[object, bool]]:
    """Return the values that `fn(txn, *args)` gets and that may be sources, each with whether it is an argument."""
    keywords: dict[str, object] = {}
    kept: list[object] = []
    # Partials, methods and decorators hide the program's function.
    for _ in range(_MAX_WRAPPERS):
        if isinstance(fn, functools.partial):
            fn, args, keywords = fn.func, [*fn.args, *args], fn.keywords | keywords
            continue
        if type(fn) is MethodType:
            # None takes the place of `self`, which is no source.
            fn, args = fn.__func__, [None, *args]
            continue
        # The closures of pytikv's own functions hold their state between attempts.
        if type(fn) is FunctionType and not str(fn.__module__).startswith("pytikv."):
            kept += _values_kept_by(fn, len(args), keywords)
        fn = getattr(fn, "__wrapped__", None)
        if fn is None:
            break
    found = [(given, True) for given in (*args, *keywords.values()) if may_be_source(type(given))]
    return found + [(value, False) for value in kept if may_be_source(type(value))]


def _values_kept_by(fn: FunctionType, argument_count: int, keywords: Collection[str]) -> list[object]:
    """Return the values in a function's closure, and the default values that its call uses."""
    values: list[object] = []
    if fn.__defaults__ or fn.__kwdefaults__:
        # The first parameter gets the transaction.
        values += used_defaults(fn, 1 + argument_count, keywords)
    for cell in fn.__closure__ or ():
        try:
            values.append(cell.cell_contents)
        except ValueError:
            # The variable has no value yet.
            pass_interrupt()
    return values


def take_all[T](values: Iterable[T]) -> list[T]:
    """Return the items of an argument. Raises InvalidArgument for an iterator that an earlier attempt has used up."""
    if isinstance(values, _COLLECTIONS):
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
    return None if isinstance(values, _COLLECTIONS) else values


def note_committed(values: object) -> None:
    """Note that the items of an argument stay stored if a surrounding transaction fails, so its retry misses none."""
    if current_block() and (iterator := iterator_of(values)) is not None:
        for ledger in _ledgers():
            ledger.committed[id(iterator)] = iterator


def _ledgers() -> list[UsedIterators]:
    found = [txn._used_iterators() for txn in surrounding_transactions()]
    return [ledger for ledger in found if ledger is not None]


def _used_up(iterator: object) -> InvalidArgument:
    return InvalidArgument(
        f"the transaction must be retried, but its earlier attempt has used up a {type(iterator).__name__}, so the "
        f"items would be missing. The transaction has written nothing: {_REMEDY}"
    )
