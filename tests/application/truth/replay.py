"""Replay the commits of a history in the order of their timestamps, and compare every answer with the truth."""

import bisect
import dataclasses
import itertools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from tests.application.truth.answers import AnyOrder, Call, Refusal, Refused
from tests.application.truth.database import Database, empty, ts_at
from tests.application.truth.rules import Rules, Stored
from tests.application.truth.schema import Key, Row, Schema

_SHOWN_COMMITS = 4
_SHOWN_CHARS = 700


@dataclasses.dataclass(eq=False)
class Event:
    """A transaction, a snapshot, or a call that was given the client."""

    title: str
    steps: list[tuple[Call, Any]] = dataclasses.field(default_factory=list)
    """The calls with their answers."""
    start_ts: int | None = None
    """Decides which rows have expired. If it is not known, the timestamp of the state decides."""
    commit_ts: int | None = None
    window: tuple[int, int] | None = None
    """If there was no commit, the answers must fit one state between these timestamps. None skips that check."""
    is_acknowledged: bool = False
    """Whether its client was told that its writes are stored."""
    written: dict[str, dict[Key, bool]] = dataclasses.field(default_factory=dict)
    """The rows that its commit has stored (True) or deleted (False)."""
    missed: Callable[[list[Database]], list[Row]] | None = None
    """For a job that has finished: takes all states of the window, and returns the rows that it has wrongly left."""
    rules: Rules | None = None
    """The rules while it ran, if migrations change them."""
    certain_steps: int | None = None
    """In a `GroupCommit`, the number of steps before the first function that has assumed a key to be free."""

    def certain_part(self) -> Event:
        """Return the event without the answers that only a successful commit would have confirmed."""
        if self.certain_steps is None or self.is_acknowledged:
            return self
        return dataclasses.replace(self, steps=self.steps[: self.certain_steps])

    def lines(self, steps: int | None = None) -> Iterator[str]:
        end = f"commit_ts {self.commit_ts}" if self.commit_ts else "no commit"
        yield f"{self.title}, start_ts {self.start_ts}, {end}"
        for call, answer in self.steps[:steps]:
            yield f"    {_cut(call.source, 2 * _SHOWN_CHARS)}  # {_cut(repr(answer), 80)}"


class Disagreement(Exception):
    """The history is not what the truth allows. The message has the part of it that matters."""


class _Mismatch(NamedTuple):
    step: int
    expected: Any


class _Version(NamedTuple):
    ts: int
    stored: Stored
    commits: tuple[Event, ...]


class Replay:
    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._versions = [_Version(0, empty(schema), ())]

    def check(self, history: list[Event]) -> None:
        """Raise `Disagreement` for the first wrong commit, or else for the first other event that is wrong."""
        commits = sorted((event for event in history if event.commit_ts), key=lambda event: event.commit_ts)
        for ts, tied in itertools.groupby(commits, lambda event: event.commit_ts):
            self._commit(ts, tuple(tied))
        for event in history:
            if event.window and not event.commit_ts:
                self._check_in_window(event.certain_part())

    def _commit(self, ts: int, tied: tuple[Event, ...]) -> None:
        # Stores can give several commits one timestamp. Any order of these is a serial one.
        for events in itertools.permutations(tied):
            stored = self._versions[-1].stored
            for event in events:
                db = Database(self._schema, stored, event.start_ts, event.rules)
                if mismatch := _play(event, db):
                    break
                if any(expiry <= ts for expiry in db.expiries):
                    raise Disagreement("\n".join(["a row that this has read by key had expired:", *event.lines()]))
                _drop_expired(db, stored, event)
                stored = db.stored
            else:
                self._versions.append(_Version(ts, stored, events))
                return
        raise Disagreement(self._shortened(event, mismatch, ts))

    def _check_in_window(self, event: Event) -> None:
        if event.missed and (rows := event.missed(list(self._states(event)))):
            raise Disagreement(f"{event.title} has finished, but missed {_cut(repr(rows))}")
        mismatches = []
        for db in self._states(event):
            before = db.visible()
            if mismatch := _play(event, db):
                mismatches.append(mismatch)
            elif not event.is_acknowledged or db.visible() == before:
                return
        if not mismatches:
            raise Disagreement("\n".join(["this has succeeded, but its writes are lost:", *event.lines()]))
        nearest = max(mismatches, key=lambda mismatch: mismatch.step)
        raise Disagreement(self._shortened(event, nearest, event.window[1]))

    def _states(self, event: Event) -> Iterator[Database]:
        """Yield each state in the window of an event. Commits make new states, and so does the expiry of a row."""
        low, high = event.window
        versions = self._versions[self._position(low) : self._position(high) + 1]
        moments = {max(low, version.ts) for version in versions}
        if event.start_ts is None:
            times = {
                row["until"] for one in versions for name in self._schema.tables for row in one.stored[name].values()
            }
            moments |= {ts for ts in map(ts_at, times - {None}) if low < ts <= high}
        for ts in sorted(moments):
            yield Database(self._schema, self._versions[self._position(ts)].stored, event.start_ts or ts, event.rules)

    def _position(self, ts: int) -> int:
        return bisect.bisect_right(self._versions, ts, key=lambda version: version.ts) - 1

    def _shortened(self, event: Event, mismatch: _Mismatch, ts: int) -> str:
        """Describe a wrong answer, after the last commits that have changed what the answer should be."""
        causes, before = [], None
        for version in self._versions[: self._position(ts) + 1]:
            db = Database(self._schema, version.stored, event.start_ts or ts, event.rules)
            expected = [true_answer(db, call, answer) for call, answer in event.steps[: mismatch.step + 1]]
            if repr(expected[-1]) != before:
                causes += version.commits
            before = repr(expected[-1])
        lines = [line for cause in causes[-_SHOWN_COMMITS:] for line in cause.lines()]
        lines += event.lines(mismatch.step + 1)
        lines += difference(event.steps[mismatch.step][1], mismatch.expected)
        return "\n".join(["the last answer of this history is wrong:", *lines])


def after(event: Event, db: Database) -> Stored:
    """Return the rows after an event, whether or not its answers are right."""
    for call, answer in event.steps:
        true_answer(db, call, answer)
    return db.stored


def _play(event: Event, db: Database) -> _Mismatch | None:
    for step, (call, answer) in enumerate(event.steps):
        expected = true_answer(db, call, answer)
        # In a list, NaN equals itself.
        if isinstance(expected, Refused) or [answer] != [expected]:
            return _Mismatch(step, expected)
    return None


def true_answer(db: Database, call: Call, answer: Any) -> Any:
    """Do a call, and return its true answer. That is `answer` if this is one of the refusals that are right."""
    before, db.tolerated, db.answer = db.stored, set(), answer
    try:
        expected = call.expect(db)
    except Refused as refused:
        db.stored, expected = before, refused
        db.tolerated.update(refused.args)
    if isinstance(answer, Refusal) and answer.name in db.tolerated:
        db.stored = before
        return answer
    return expected


def _drop_expired(db: Database, before: Stored, event: Event) -> None:
    """Any commit may remove expired rows. That matters to older transactions, for which they have not expired."""
    for name, table in db.schema.tables.items():
        written = event.written.get(name, {})
        for key, row in db.stored[name].items():
            is_stored = written.get(key, row == before[name].get(key))
            if not is_stored and not db.is_live(table, row):
                db.remove(table, [key])


def difference(found: Any, expected: Any) -> Iterator[str]:
    yield f"found:    {_cut(repr(found))}"
    yield f"expected: {_cut(repr(expected))}"
    items = expected.items if isinstance(expected, AnyOrder) else expected
    if isinstance(found, list) and isinstance(items, list):
        yield f"surplus:  {_cut(repr([item for item in found if item not in items]))}"
        yield f"missing:  {_cut(repr([item for item in items if item not in found]))}"


def _cut(text: str, most: int = _SHOWN_CHARS) -> str:
    return text if len(text) <= most else text[:most] + "..."
