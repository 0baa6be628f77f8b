"""Gives the events of a history their timestamps. Only this module looks inside the client, and it only delays steps.

A job, or a call that is given the client, does not show its transactions. So the witness notes each transaction that is
made, with the `Activity` in whose context that happens.
"""

import contextlib
import contextvars
import dataclasses
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any
from unittest import mock

from pytikv import AsyncTransaction, Outcome
from pytikv.client.txn.for_tables.access import OwnTransaction, has_given_start
from pytikv.client.txn.for_tables.lending import SharedTransaction
from pytikv.client.txn.state.buffer import DELETED, UNCHANGED
from pytikv.model import Table
from pytikv.model.migrations.runner.backfills import BackfillJob
from pytikv.model.storage.passes import WritingWork
from tests.application.truth.answers import Call
from tests.application.truth.database import Database, empty
from tests.application.truth.replay import Disagreement, Event, after
from tests.application.truth.rules import Rules, rules_of
from tests.application.truth.schema import Key, Schema
from tests.application.workload.jobs import Job
from tests.support.table_parts import layout_of

Overtake = Callable[[list[Key]], Awaitable[None]]
"""Is awaited before an optimistic step of a job commits. It gets the keys of the rows that the step has walked."""

_NEVER = 1 << 62
_current: contextvars.ContextVar[Activity | None] = contextvars.ContextVar("activity", default=None)


@dataclasses.dataclass(eq=False)
class Activity:
    """What a client knows of an event."""

    event: Event
    after_ts: int
    """PD had issued this timestamp before it began."""
    job: Job | None = None
    transactions: list[AsyncTransaction] = dataclasses.field(default_factory=list)
    ended_at: int | None = None
    """How many transactions had been made when it succeeded. None if it did not."""
    is_not_applied: bool = False
    """Whether an error has said that nothing was written."""
    overtake: Overtake | None = None


class Witness:
    def __init__(self, schema: Schema, tables: list[Table[Any]]) -> None:
        self.latest_ts = 0
        """Every call that begins now must see the commits up to this timestamp."""
        self.running_jobs: list[Job] = []
        self._schema = schema
        self._rules = Rules(list(rules_of(schema)))
        self._guessed = empty(schema)
        self._layouts = {table.name: layout_of(table) for table in tables}
        self._activities: list[Activity] = []
        self._backfills: dict[str, Activity] = {}
        self._made: list[AsyncTransaction] = []

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        initialize, backfill = AsyncTransaction.__init__, BackfillJob.run

        def noting(txn: AsyncTransaction, *arguments: Any) -> None:
            initialize(txn, *arguments)
            # The loan of a group commit is only a view of the group's transaction.
            if isinstance(txn, SharedTransaction):
                return
            self._made.append(txn)
            if activity := _current.get():
                activity.transactions.append(txn)

        async def following(job: BackfillJob, schema: Any, step: Any, *arguments: Any) -> Any:
            function = step.function
            # A repeated conversion changes no row; see `Repository.add_repetitions`.
            if function.name_in_truth is None:
                return await backfill(job, schema, step, *arguments)
            if function.name_in_truth not in self._backfills:
                raise Disagreement(f"the backfill {function.name_in_truth} runs, although it is not due")
            with self.following(self._backfills[function.name_in_truth]):
                return await backfill(job, schema, step, *arguments)

        with (
            mock.patch.object(AsyncTransaction, "__init__", noting),
            mock.patch.object(BackfillJob, "run", following),
            mock.patch.object(WritingWork, "_step", self._overtaken(WritingWork._step)),
        ):
            yield

    def _overtaken(self, step: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def overtaken(work: WritingWork, turn: Any, txn: AsyncTransaction, batch: Any) -> Any:
            result, activity = await step(work, turn, txn, batch), _current.get()
            if activity and activity.overtake and not txn.is_pessimistic:
                name = activity.job.table.name
                walked = self._rows_among(name, dict(batch.found)).values()
                await activity.overtake([*walked, *self._written(txn)[name]])
            return result

        return overtaken

    @contextlib.contextmanager
    def expecting_backfills(self, jobs: Mapping[str, Job], rules: Rules) -> Iterator[None]:
        """Within this block, migrations must finish these backfills."""
        self._backfills = {function: self.begin(job.source, rules, job) for function, job in jobs.items()}
        yield
        while self._backfills:
            self.succeed(self._backfills.popitem()[1])

    def begin(self, title: str, rules: Rules | None = None, job: Job | None = None) -> Activity:
        self._activities.append(Activity(Event(title, missed=job and job.missed, rules=rules), self.latest_ts, job))
        return self._activities[-1]

    @contextlib.contextmanager
    def following(self, activity: Activity) -> Iterator[None]:
        """Add the transactions of this block to an activity."""
        outer = _current.get()
        _current.set(activity)
        try:
            yield
        finally:
            # The task of a killed client ends in the context of another.
            if _current.get() is activity:
                _current.set(outer)

    def succeed(self, activity: Activity) -> None:
        activity.ended_at = len(self._made)
        self.note_commits(activity)

    def note_commits(self, activity: Activity) -> None:
        """Let later calls rely on the commits of an activity that has ended."""
        for txn in activity.transactions:
            self.latest_ts = max(self.latest_ts, txn.commit_ts or txn._start_ts or 0)
        committed = [txn for txn in activity.transactions if txn.commit_ts and _is_of_program(txn)]
        for txn in committed:
            event = self._step(activity, txn, txn.commit_ts) if activity.job else activity.event
            self._guessed = after(event, self.guess())

    def row_ranges(self, table: str) -> list[tuple[bytes, bytes]]:
        return list(self._layouts[table].ranges(None))

    def guess(self) -> Database:
        """Return roughly the present rows, from the commits that clients were told of. No verdict depends on them."""
        return Database(self._schema, self._guessed, self.latest_ts, self._rules)

    def history(self, stored_commits: Mapping[int, int]) -> list[Event]:
        """Return all events. `stored_commits` maps the ids of transactions to the commit_ts in the store's records."""
        return [event for activity in self._activities for event in self._events(activity, stored_commits)]

    def forget(self) -> None:
        """Drop the transactions. Those of killed clients warn then."""
        self._made.clear()
        for activity in self._activities:
            activity.transactions.clear()

    def _events(self, activity: Activity, stored_commits: Mapping[int, int]) -> list[Event]:
        event = activity.event
        if activity.ended_at is not None and event.window is None:
            later = (
                txn._start_ts for txn in self._made[activity.ended_at :] if txn._start_ts and not has_given_start(txn)
            )
            event.window = activity.after_ts, next(later, _NEVER)
        steps = []
        for txn in filter(_is_of_program, activity.transactions):
            commit_ts = txn.commit_ts if txn.outcome is Outcome.APPLIED else stored_commits.get(txn._id)
            if activity.job is None:
                self._note_attempt(activity, txn, commit_ts)
            elif commit_ts:
                steps.append(self._step(activity, txn, commit_ts))
        if steps and activity.job.changes_rows_once:
            keys = [
                key for step in steps for key, is_stored in step.written[activity.job.table.name].items() if is_stored
            ]
            if len(set(keys)) < len(keys):
                raise Disagreement(f"{event.title} has changed a row twice: {keys}")
        return [*steps, event]

    def _note_attempt(self, activity: Activity, txn: AsyncTransaction, commit_ts: int | None) -> None:
        event = activity.event
        if event.commit_ts or (commit_ts and activity.is_not_applied):
            raise Disagreement("\n".join(["this has committed, but was repeated or said to fail:", *event.lines()]))
        event.start_ts = int(txn.start_ts)
        if commit_ts:
            event.commit_ts, event.written = int(commit_ts), self._written(txn)

    def _step(self, activity: Activity, txn: AsyncTransaction, commit_ts: int) -> Event:
        job, written = activity.job, self._written(txn)
        own = written[job.table.name]
        call = Call(f"wrongly_changed(among={list(own)})", lambda db: job.step(db, own))
        title = f"{activity.event.title}, one step"
        return Event(
            title, [(call, [])], int(txn.start_ts), int(commit_ts), written=written, rules=activity.event.rules
        )

    def _written(self, txn: AsyncTransaction) -> dict[str, dict[Key, bool]]:
        entries = {key: txn._buffer.written(key) for key in txn._buffer.sorted_keys()}
        flags = {key: entry.flags for key, entry in entries.items() if entry and not entry.flags & UNCHANGED}
        return {
            name: {key: not flags[stored] & DELETED for stored, key in self._rows_among(name, flags).items()}
            for name in self._layouts
        }

    def _rows_among(self, table: str, pairs: Mapping[bytes, object]) -> dict[bytes, Key]:
        layout = self._layouts[table]
        return {
            key: layout.key_of_row(key) for start, end in layout.ranges(None) for key in pairs if start <= key < end
        }


def _is_of_program(txn: AsyncTransaction) -> bool:
    """Tell whether a transaction has begun, and is not one that the library runs for its catalog."""
    retry = txn._writes.retry
    is_own = isinstance(txn, OwnTransaction) or (retry is not None and retry.is_own)
    return txn._start_ts is not None and not is_own
