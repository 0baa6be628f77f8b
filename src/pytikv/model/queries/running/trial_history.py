"""What earlier trials of the same form have shown, and what the next one does with that. No I/O.

The history decides when each option starts, and which one wins if several are short. It never changes an answer.

* An option is *preferred* if queries have searched it for more different values. An index on the customer then comes
  before one on the status, whose few ranges are shared by all transactions and are full of deleted entries.
* The options after the last winner start late, and so usually not at all.
* So does an option whose first response was slow. The store's work on deleted entries shows only as time.
"""

from __future__ import annotations

import weakref
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.model.queries.planning.access_paths import Shape
from pytikv.model.queries.planning.plans import AfterSubqueries, CheapestOf, Node, Plan, UnionOf
from pytikv.model.rows.by_key import Rows

HEAD_START_BYTES: Final = 16_384
"""An option that starts late waits until the others have cost this much."""
_FULL_TRIAL_EVERY: Final = 256
"""Now and then all options start together, because the data changes."""
_MAX_VALUES: Final = 64
_MAX_HISTORIES: Final = 256
_SLOW_FACTOR: Final = 4
_LEAST_LAG_S: Final = 0.005
_MOST_LAG_S: Final = 0.1
_BYTES_PER_S: Final = 10_000_000
"""About how fast the client decodes rows. It converts an option's lag into a cost."""


class Start(NamedTuple):
    """The option at `place` of its trial starts once the options that are running have cost `delay` bytes."""

    place: int
    delay: int


class History:
    """The trials of one form of query. Threads may share it: a lost update only makes a later trial less informed."""

    def __init__(self, options: int) -> None:
        self.winner: int | None = None
        """The place of the option that has won last."""
        self._values: list[set[int]] = [set() for _ in range(options)]
        self._lags = [0] * options
        self._trials = 0

    def starts(self, options: Sequence[Node], *, is_serializable: bool, tries_all: bool) -> list[Start]:
        """Take note of a new trial, and return the starts of its options, the most preferred one first."""
        self._note_values(options)
        self._trials += 1
        places = sorted(range(len(options)), key=lambda place: -len(self._values[place]))
        winner, lags = self.winner, list(self._lags)
        if tries_all or self._trials % _FULL_TRIAL_EVERY == 0:
            winner, lags = None, [0] * len(options)
        if is_serializable:
            # What a transaction conflicts with must not depend on one slow response.
            lags[places[0]] = 0
            # Asking takes more round trips than reading a short subquery, but depends on fewer rows of others.
            if self._values[places[0]] and _asks_subqueries(options[places[0]]):
                winner = places[0]
        return _starts(places, winner, lags)

    def _note_values(self, options: Sequence[Node]) -> None:
        for seen, option in zip(self._values, options, strict=True):
            if len(seen) < _MAX_VALUES and (values := _searched_values(option)):
                seen.add(hash(repr(values)))

    def note_times(self, seconds: Mapping[int, float]) -> None:
        """Take note of how long the options at some places have waited for their first responses.

        Only requests that were sent together are compared, since a busy client or network delays them alike.
        """
        least = min(seconds.values())
        for place, took in seconds.items():
            self._lags[place] = 0
            if took > max(_SLOW_FACTOR * least, least + _LEAST_LAG_S):
                self._lags[place] = int(min(took - least, _MOST_LAG_S) * _BYTES_PER_S)


_histories: Final[weakref.WeakKeyDictionary[Rows[Any], dict[object, History]]] = weakref.WeakKeyDictionary()


def history_of(rows: Rows[Any], shape: Shape | None, options: Sequence[Node]) -> History:
    """Return the history of a trial within the queries of a table that have a shape."""
    known = _histories.setdefault(rows, {})
    form = (shape, *map(_name_of, options))
    history = known.get(form)
    if history is None:
        if len(known) >= _MAX_HISTORIES:
            known.clear()
        history = known[form] = History(len(options))
    return history


def _starts(places: Sequence[int], winner: int | None, lags: Sequence[int]) -> list[Start]:
    delays = list(lags)
    if winner is not None:
        for place in places[places.index(winner) + 1 :]:
            delays[place] += HEAD_START_BYTES
    least = min(delays)
    return [Start(place, delays[place] - least) for place in places]


def _name_of(option: Node) -> object:
    return option.index_name if isinstance(option, Plan) else type(option)


def _asks_subqueries(option: Node) -> bool:
    return isinstance(option, Plan) and option.asks_subqueries


def _searched_values(option: Node) -> list[object]:
    """Return the values that an option searches by equality. Of a list of values, one stands for all."""
    match option:
        case CheapestOf(nodes) | UnionOf(nodes):
            return [value for node in nodes for value in _searched_values(node)]
        case AfterSubqueries():
            return []
        case Plan():
            return [value for field in option.searched for value in option.searches[field].values[:1]]
