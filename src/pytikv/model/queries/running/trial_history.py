"""What earlier trials of the same form have shown, and what the next one does with that. No I/O.

The history decides when each option starts, and which one wins if several are short. It never changes an answer.

* An option is *preferred* if queries have searched it for more different values. An index on the customer then comes
  before one on the status, whose few ranges are shared by all transactions and are full of deleted entries.
* The options after the last winner start late, and so usually not at all.
* A last winner that was short starts alone. If it is short again, the query needs no trial; see `executor`.
* So does an option whose first response was slow. The store's work on deleted entries shows only as time.
* In a serializable transaction, an option with far fewer values than the preferred one starts later still.
"""

from __future__ import annotations

import math
import weakref
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.model.queries.language.conditions import AllOf
from pytikv.model.queries.language.leaves import Between, OneOf
from pytikv.model.queries.language.subqueries import Use, innermost_first
from pytikv.model.queries.planning.access_paths import AccessPath, Shape
from pytikv.model.queries.planning.plans import AfterSubqueries, CheapestOf, Node, Plan, UnionOf
from pytikv.model.queries.planning.searches import Search
from pytikv.model.rows.by_key import Rows

HEAD_START_BYTES: Final = 16_384
"""An option that starts late waits until the others have cost this much."""
_SHARED_RANGE_BYTES: Final = 256 << 10
"""A serializable transaction rather reads this much than depend on a range that many others use too."""
_MAX_LOSSES: Final = 8
"""If the preferred option has lost in so many of these transactions in a row, that effort is spared."""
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
    free_requests: int = 0
    """The requests that the last winner needed. They have proved to be worth their cost."""


class History:
    """The trials of one form of query. Threads may share it: a lost update only makes a later trial less informed."""

    def __init__(self, options: int) -> None:
        self._winner: int | None = None
        """The place of the option that has won last."""
        self._was_cheap = False
        self._was_short = False
        self._preferred = 0
        self._free_requests: dict[int, int] = {}
        self._values: list[set[int]] = [set() for _ in range(options)]
        self._was_serializable = False
        self._losses = 0
        self._lags = [0] * options
        self._slow_in_a_row = [0] * options
        self._until_full_trial = _FULL_TRIAL_EVERY

    def starts(self, options: Sequence[Node], *, is_serializable: bool, tries_all: bool) -> list[Start]:
        """Take note of a new trial, and return the starts of its options, the most preferred one first."""
        alone = None if tries_all else self.short_winner(is_serializable=is_serializable)
        varieties = self._varieties(options)
        places = sorted(range(len(options)), key=lambda place: -varieties[place])
        self._preferred, self._was_short = places[0], False
        if self._was_serializable:
            self._losses = 0 if self._winner in (None, places[0]) else self._losses + 1
        self._was_serializable = is_serializable
        self._until_full_trial -= 1
        if tries_all or self._until_full_trial <= 0:
            self._until_full_trial, self._losses = _FULL_TRIAL_EVERY, 0
            self._free_requests = {}
            delays = [0] * len(options)
            if self._was_cheap and not tries_all:
                # A slow option could not gain as much as it costs to ask it again.
                for place in self._behind_winner(places):
                    delays[place] = self._lags[place]
        else:
            delays = self._delays(places)
        if alone is not None:
            delays = [0 if place == alone else max(1, delay) for place, delay in enumerate(delays)]
        if is_serializable:
            # What a transaction conflicts with must not depend on one slow response.
            delays[places[0]] = 0
            for place in places[1:]:
                if 2 * max(1, varieties[place]) <= varieties[places[0]] and self._losses < _MAX_LOSSES:
                    delays[place] += _SHARED_RANGE_BYTES
        least = min(delays)
        return [Start(place, delays[place] - least, self._free_requests.get(place, 0)) for place in places]

    def short_winner(self, *, is_serializable: bool) -> int | None:
        """Return the place of the option that the next query starts alone, if there is one."""
        place = self._winner
        if place is None or not self._was_short or self._lags[place] or self._until_full_trial <= 1:
            return None
        # What a transaction conflicts with must not depend on the values of the last query.
        if is_serializable and place != self._preferred:
            return None
        return place

    def note_short_again(self, paths: Sequence[AccessPath | None], searches: Mapping[str, Search]) -> None:
        """Take note of a query that the `short_winner` has answered. `paths` are those of `LastTrial`."""
        self._until_full_trial -= 1
        for place, (seen, path) in enumerate(zip(self._values, paths, strict=True)):
            if len(seen) < _MAX_VALUES and path is not None and (values := _values_in(searches, path)):
                seen.add(hash(repr(values)))
            if len(seen) > len(self._values[self._preferred]):
                self._preferred = place

    def _varieties(self, options: Sequence[Node]) -> list[int]:
        """Note the values that each option searches, and return how many different ones it has searched so far."""
        found = []
        for seen, option in zip(self._values, options, strict=True):
            if len(seen) < _MAX_VALUES and (values := _searched_values(option)):
                seen.add(hash(repr(values)))
            is_unique = isinstance(option, Plan) and option.has_one_row()
            found.append(_MAX_VALUES if is_unique else len(seen))
        return found

    def _delays(self, places: Sequence[int]) -> list[int]:
        delays = list(self._lags)
        for place in self._behind_winner(places):
            delays[place] += HEAD_START_BYTES
        return delays

    def _behind_winner(self, places: Sequence[int]) -> Sequence[int]:
        winner = self._winner
        return () if winner is None else places[places.index(winner) + 1 :]

    def note_winner(self, place: int, cost: int, requests: int, *, is_short: bool) -> None:
        """Take note of the option that leads or has won, and of what it has cost so far.

        `is_short`: its first request has reached the end of its ranges.
        """
        self._was_short = is_short
        self._winner, self._was_cheap = place, cost <= HEAD_START_BYTES
        self._free_requests = {place: requests}

    def note_times(self, seconds: Mapping[int, float]) -> None:
        """Take note of how long the options at some places have waited for their first responses.

        Only requests that were sent together are compared, since a busy client or network delays them alike.
        """
        least = min(seconds.values(), default=math.inf)
        if least == math.inf:
            return
        for place, took in seconds.items():
            if took <= max(_SLOW_FACTOR * least, least + _LEAST_LAG_S):
                self._lags[place] = self._slow_in_a_row[place] = 0
                continue
            self._lags[place] = int(min(took - least, _MOST_LAG_S) * _BYTES_PER_S)
            # One slow response may be an accident, so it is soon measured again. Repeats are trusted longer.
            trusted_for = 2 * 4 ** self._slow_in_a_row[place]
            if trusted_for < _FULL_TRIAL_EVERY:
                self._until_full_trial = min(self._until_full_trial, trusted_for)
                self._slow_in_a_row[place] += 1


class LastTrial(NamedTuple):
    """The outermost trial of the last query of a shape. An option has no path if it is not one of that shape."""

    history: History
    paths: Sequence[AccessPath | None]


class Histories:
    """The trials within the queries of one table. Threads may share it."""

    def __init__(self) -> None:
        self._by_form: dict[object, History] = {}
        self.last: dict[Shape | None, LastTrial] = {}

    def of(self, shape: Shape | None, options: Sequence[Node], *, is_outermost: bool) -> History:
        """Return the history of a trial within the queries of a shape."""
        form = (shape, *map(_name_of, options))
        history = self._by_form.get(form)
        if history is None:
            if len(self._by_form) >= _MAX_HISTORIES:
                self._by_form.clear()
                self.last.clear()
            history = self._by_form[form] = History(len(options))
        if is_outermost:
            paths = [one.path if isinstance(one, Plan) and one.shape == shape else None for one in options]
            self.last[shape] = LastTrial(history, paths)
        return history


_histories: Final[weakref.WeakKeyDictionary[Rows[Any], Histories]] = weakref.WeakKeyDictionary()


def histories_of(rows: Rows[Any]) -> Histories:
    """Return the histories of a table."""
    return _histories.get(rows) or _histories.setdefault(rows, Histories())


def _name_of(option: Node) -> object:
    return option.index_name if isinstance(option, Plan) else type(option)


def _searched_values(option: Node) -> list[object]:
    """Return the values that an option searches. Of a list or a closed range, one stands for all."""
    match option:
        case CheapestOf(nodes) | UnionOf(nodes):
            return [value for node in nodes for value in _searched_values(node)]
        case AfterSubqueries():
            queries = [use.query() for use in innermost_first(option.subqueries, Use.inner)]
            lists = [one.values for query in queries for one in query.conditions if isinstance(one, OneOf)]
            return [value for values in lists for value in _sample_of(values)]
        case Plan():
            return _values_in(option.searches, option.path)


def _values_in(searches: Mapping[str, Search], path: AccessPath) -> list[object]:
    return [value for field in path.searched for value in _values_of(searches[field])]


def _values_of(search: Search) -> Sequence[object]:
    if search.within is None:
        return _sample_of(search.values)
    parts = search.within.parts if isinstance(search.within, AllOf) else [search.within]
    lows = [one.low for one in parts if isinstance(one, Between) and one.low is not None]
    highs = [one.high for one in parts if isinstance(one, Between) and one.high is not None]
    # Ranges with an open end, such as "after now", overlap however their bounds differ.
    return lows if lows and highs else ()


def _sample_of(values: Collection[object]) -> list[object]:
    # The order of a set differs from process to process, and the choice of a path should not.
    return [min(map(repr, values))] if values else []
