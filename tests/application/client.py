"""One client of an application. A new way to run calls is a method with a weight in `Client.work`."""

import collections
import contextlib
import contextvars
import dataclasses
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, NamedTuple, Protocol

from pytikv import AsyncTransaction, AsyncTransactionClient, errors
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.model import RowError, RowExists, SchemaError, UniqueViolation
from pytikv.model.patterns import GroupCommit
from pytikv.model.schema.catalog import leases
from pytikv.rt.tasks import Cancelled
from tests.application.log_witness import LogWitness
from tests.application.program import ProblemsFound, Program
from tests.application.truth.answers import UNKNOWN, Call, Refusal, refused_with
from tests.application.truth.database import Database
from tests.application.truth.query import Query
from tests.application.truth.rules import Excluded, Rules, rules_of
from tests.application.truth.schema import Key, Table
from tests.application.witness import Activity, Overtake, Witness
from tests.application.workload.aiming import fruitful_read
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw
from tests.application.workload.jobs import Job, draw_job
from tests.application.workload.pairs import change_pairs, read_pairs, write_pair
from tests.application.workload.reads import all_of, draw_read, multi_get, overlapping_reads, without_class
from tests.application.workload.rereads import read_and_use
from tests.application.workload.rivals import reads_of_parts, rival_of
from tests.application.workload.tables import has_pauses
from tests.application.workload.writes import (
    change_all,
    change_row,
    clashing_insert,
    delete,
    draw_write,
    draw_write_by_key,
    draw_write_in_transaction,
    new_rows,
    put,
    store_with_new_ids,
    update,
)

CONFLICTS = (errors.WriteConflict, errors.Deadlock, errors.KeyLocked, errors.LockTimeout, errors.TransactionAborted)
"""The errors that other clients can cause."""
_REFUSALS = (RowError, RowExists, UniqueViolation)

_SAVEPOINT = Call("savepoint", Database.begin_savepoint)
_RELEASE = Call("release savepoint", Database.release_savepoint)
_ROLLBACK = Call("rollback to savepoint", Database.roll_back_savepoint)


class Runtime(Protocol):
    async def sleep(self, seconds: float) -> None: ...
    async def gather(self, *calls: Any) -> list[Any]: ...


class _Savepoint(NamedTuple):
    steps: list[Call | _Savepoint]
    is_undone: bool


class _OwnError(Exception):
    """A function of the program gives up."""


@dataclasses.dataclass
class Client:
    name: str
    db: AsyncTransactionClient
    draw: Draw
    program: Program
    old_program: Program
    """The release before the new indexes were declared."""
    witness: Witness
    rt: Runtime
    expected_errors: tuple[type[Exception], ...]
    counts: collections.Counter[str]
    rules: Rules | None = None
    """The rules during the present piece of work, if migrations change them."""
    is_alone: bool = False
    """Whether there are no other clients and no faults."""
    log: LogWitness | None = None
    """The application's log, if it has one."""

    async def work(self) -> None:
        """Do one drawn piece of work."""
        kinds = {
            self.overtaken_transaction: 10,
            self.crossed_transactions: 3,
            self.explicit_transaction: 3,
            self.retried_transaction: 3,
            self.late_transaction: 1,
            self.snapshot: 2,
            self.single_read: 3,
            self.single_write: 3,
            self.overtaken_write: 1,
            self.racing_writes: 0.5,
            self.audit: 0.5,
            self.any_job: 0.7,
        }
        if self.is_alone and not any("expires" in table.options for table in self.draw.schema.tables.values()):
            kinds |= {self.lone_transaction: 12, self.overtaken_search: 1}
            kinds |= {self.repeated_insert: 2, self.overtaken_read_committed: 1}
        if self.draw.has("GroupCommit", 0.4):
            kinds[self.grouped_calls] = 3
        if self.log is not None:
            kinds |= {self.competing_readers: 5, self.paused_writer: 2, self.overtaken_append: 2}
        # With several releases, the store may have other names for the fields than the program.
        # Only a class has UNSET.
        if self.rules is None and self.draw.has("reflection", 0.4) and not self.draw.has("UNSET", 0):
            kinds[self.reflected_read] = 3
        if self.rules is not None:
            # It is mostly writes that can break a migration.
            kinds = {self.short_write: 16, self.slow_transaction: 4} | kinds
            kinds |= {self.overtaken_transaction: 3, self.any_job: 4}
            if self.rules.ending():
                kinds[self.delete_of_parent] = 12
        with self.surviving():
            await self._refill()
            await self._pause(0.3)
            await self.draw.kind(kinds)(self.draw.table())

    async def _refill(self) -> None:
        """Deletes would soon leave small tables empty."""
        for table in self.draw.schema.tables.values():
            db = self.witness.guess()
            if len(db.stored[table.name]) < table.ids / 3 and self.draw.chance(0.5):
                await self.single(new_rows(self.draw, db, table))

    async def _pause(self, share: float) -> None:
        """Sometimes be idle until the leases have nearly run out, or have just done so, or did so long ago."""
        if has_pauses(self.draw) and self.draw.chance(share):
            low, high = self.draw.choice([(0.9, 1), (1, 1.1), (1, 3)])
            await self.rt.sleep(self.draw.uniform(low, high) * leases.LEASE_S)

    @contextlib.contextmanager
    def surviving(self) -> Iterator[None]:
        """Count and suppress the errors that are no failure of the run."""
        try:
            yield
        except errors.TikvError as error:
            if not isinstance(error, self.expected_errors) and not _is_lost_race(error):
                raise
            self.counts[type(error).__name__] += 1

    # --- calls --------------------------------------------------------------------------------------------------------

    async def _call(self, activity: Activity, call: Call, txn: Any) -> Call | None:
        """Make a call and record its answer. Return the call that follows from it."""
        try:
            answer = await self.program.run(call.source, txn)
        except Exception as error:
            if await self._lacks_permission(call, txn, error):
                self.counts["queries without a path"] += 1
                return None
            if not isinstance(error, _REFUSALS) or _is_lost_race(error):
                error.add_note("\n".join([*activity.event.lines(), f"    {call.source}  # raised this"]))
                raise
            self.counts["refusals"] += 1
            activity.event.steps.append((call, Refusal(type(error).__name__, str(error))))
            return None
        self.counts["answers"] += 1
        activity.event.steps.append((call, answer))
        return call.then(answer)

    async def _lacks_permission(self, call: Call, txn: Any, error: Exception) -> bool:
        if isinstance(error, SchemaError) and call.lacks:
            # A query may need an index that is not built only if it did not work before that was declared.
            try:
                await self.old_program.run(call.source, txn)
            except RowError as earlier:
                error = earlier
        return isinstance(error, RowError) and any(permission in str(error) for permission in call.lacks)

    async def _steps(self, activity: Activity, steps: list[Call | _Savepoint], txn: Any) -> None:
        for step in steps:
            await self._pause(0.1)
            if isinstance(step, _Savepoint):
                await self._savepoint(activity, step, txn)
                continue
            while step is not None:
                step = await self._call(activity, step, txn)

    async def _savepoint(self, activity: Activity, block: _Savepoint, txn: AsyncTransaction) -> None:
        activity.event.steps.append((_SAVEPOINT, None))
        with txn.savepoint() as savepoint:
            await self._steps(activity, block.steps, txn)
            if block.is_undone:
                savepoint.rollback()
        activity.event.steps.append((_ROLLBACK if block.is_undone else _RELEASE, None))

    # --- without a transaction ----------------------------------------------------------------------------------------

    async def single_read(self, table: Table) -> None:
        [call] = self._draw_reads(table, 1)
        while call := await self.single(call):
            # A cursor must keep its place while the rows change.
            if self.draw.chance(0.3):
                await self.single_write(table)

    async def reflected_read(self, table: Table) -> None:
        # Without migrations, only the first write stores a schema.
        if self.witness.guess().stored[table.name]:
            await self.single(without_class(self.draw, table))

    async def single_write(self, table: Table) -> None:
        # The truth needs the new ids, which it would not learn after a fault.
        takes_ids = self.is_alone and "ids" in table.options and self.draw.chance(0.2)
        await self.single((store_with_new_ids if takes_ids else draw_write)(self.draw, table))

    async def racing_writes(self, table: Table) -> None:
        write = draw_write(self.draw, table)
        await self._at_once(self.single(write), self.single(rival_of([write], self.draw, table)))

    async def _at_once(self, *pieces: Awaitable[object]) -> None:
        async def survive(piece: Awaitable[object]) -> None:
            with self.surviving():
                await piece

        await self.rt.gather(*map(survive, pieces))

    async def audit(self, table: Table) -> None:
        """Look at all rows and entries, before a later write replaces a wrong one."""
        await self.single(all_of(Query(table)))
        await self.job(Job(table, f"check({table.name}, txn)"))

    async def short_write(self, table: Table) -> None:
        await self.single(self.draw.choice([put, put, update])(self.draw, table))

    async def replace_row(self, table: str, key: Key) -> None:
        with self.surviving():
            await self.single(put(self.draw, self.draw.schema.tables[table], key))

    async def delete_of_parent(self, _: Table) -> None:
        parent = self.draw.choice(self.rules.ending()).reference.parent
        await self.single(delete(self.draw, self.draw.schema.tables[parent]))

    async def repeated_insert(self, table: Table) -> None:
        """The truth accepts the error of any broken rule. But the client must raise the one that a transaction does."""
        call, txn = clashing_insert(self.draw, table), await self.db.begin()
        activity = self._begin("txn = db.begin()", txn)
        try:
            await self._call(activity, call, txn)
        finally:
            await txn.rollback()
        [(_, answer)] = activity.event.steps
        await self._pause(0.3)
        await self.single(refused_with(answer.name, call) if isinstance(answer, Refusal) else call)

    async def single(self, call: Call, reader: Any = None) -> Call | None:
        """Make a call that takes its own timestamp: with the client, or with a reader whose isolation is RC."""
        title = "db" if reader is None else f"an {type(reader).__name__} with RC"
        activity = self.witness.begin(f"{self.name}: txn = {title}", self.rules)
        try:
            with self.witness.following(activity), self._ending([activity]):
                return await self._call(activity, call, reader or self.db)
        except BaseException:
            # The call may have committed all the same.
            activity.event.steps.append((call, UNKNOWN))
            raise

    async def snapshot(self, table: Table) -> None:
        options = {"cache": self.draw.chance(0.7)}
        if self.draw.chance(0.3):
            options |= {"ts": await self._past_ts(table), "stale_read": self.draw.chance(0.3)}
        activity = self.witness.begin(f"{self.name}: txn = db.snapshot(**{options})")
        snapshot = await self.db.snapshot(**options)
        activity.event.start_ts = ts = int(snapshot.ts)
        activity.event.window = ts, ts
        if self.rules is not None and self.draw.chance(0.5):
            await self.rt.sleep(self.draw.uniform(0, 3 * leases.LEASE_S))
        await self._steps(activity, self._draw_reads(table, 4), snapshot)

    async def _past_ts(self, table: Table) -> int:
        """Return a timestamp after which the rows may have changed, and the catalog too."""
        ts = await self.db.current_timestamp()
        await self.single_write(table)
        await self._pause(0.7)
        return int(ts)

    # --- the log ------------------------------------------------------------------------------------------------------

    async def _append(self, txn: AsyncTransaction) -> None:
        # The truth would judge the reads of a weaker isolation at the commit, if the transaction only had one.
        if self.log is not None and txn._options.isolation == "serializable" and self.draw.chance(0.7):
            await self.log.append(txn, self.draw)

    async def competing_readers(self, _: Table | None = None) -> None:
        log, draw = self.log, self.draw
        readers = [draw.choice([log.read, log.follow, log.consume, log.consume]) for _ in range(draw.randint(1, 3))]
        await self._at_once(log.last(self.db), *(reader(self.db, draw) for reader in readers))

    async def paused_writer(self, table: Table) -> None:
        """Stand still during a commit, while other entries let the readers move their floor past its stamp."""

        async def write() -> None:
            with self.log.pausing(self.draw, self.rt.sleep):
                await self.draw.choice([self.explicit_transaction, self.retried_transaction])(table)

        async def go_on() -> None:
            await self.rt.sleep(self.log.window_s + self.draw.uniform(0, 0.15))
            await self._retried([])
            await self.competing_readers()

        await self._at_once(write(), go_on())

    async def overtaken_append(self, _: Table) -> None:
        """A pessimistic transaction overwrites the key of a younger one, so its entries must come later."""
        write = write_pair(self.draw)

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            await self._retried([write])
            await self._steps(activity, [write], txn)

        await self._transact(body, pessimistic=True)

    # --- jobs ---------------------------------------------------------------------------------------------------------

    async def any_job(self, table: Table) -> None:
        has_writer = self.draw.chance(0.5)
        job = draw_job(self.draw, table, is_alone=self.is_alone and not has_writer)
        await (self.job_beside_writes(job) if has_writer else self.job(job))
        await self.single(all_of(Query(table)))

    async def job_beside_writes(self, job: Job, *, waits_for_leases: bool = False) -> None:
        draw = self.draw
        # A release that lacks a new index must maintain it.
        is_old = waits_for_leases and draw.chance(0.5)
        writer = dataclasses.replace(self, program=self.old_program) if is_old else self

        async def write() -> None:
            pause_s = draw.choice([0.005, 0.02, 0.05])
            if waits_for_leases:
                await self.rt.sleep(draw.choice([0, 0.95, 1]) * leases.LEASE_S)
            for _ in range(5):
                await self.rt.sleep(draw.uniform(0, pause_s))
                if job in self.witness.running_jobs:
                    await writer.single(draw_write_by_key(draw, job.table if draw.chance(0.7) else draw.table()))

        async with writer._overtaking(job.table) as overtake:
            slow = [writer.slow_transaction(job.table)] if waits_for_leases and has_pauses(draw) else []
            await self._at_once(self.job(job, overtake), write(), *slow)

    @contextlib.asynccontextmanager
    async def _overtaking(self, table: Table) -> AsyncIterator[Overtake]:
        """Yield a function that changes a row of a step before that step commits. Chance would seldom do that."""
        rt, context = backend_of(self.db).rt, contextvars.copy_context()
        running, failures = [], []

        async def write(call: Call) -> None:
            try:
                with self.surviving():
                    await self.single(call)
            except Exception as error:
                failures.append(error)
            running.clear()

        async def overtake(keys: list[Key]) -> None:
            if keys and not running and self.draw.chance(0.4):
                running.append(change_row(self.draw, table, self.draw.choice(keys)))
                # In the step's own context, the write would be a nested transaction.
                context.run(rt.spawn, write(*running), name="overtaking write")
                await rt.sleep(0.02)

        try:
            yield overtake
        except Exception as error:
            failures.append(error)
        while running:
            await rt.sleep(0.003)
        if failures:
            raise failures[0]

    async def job(self, job: Job, overtake: Overtake | None = None) -> None:
        running = self.witness.running_jobs
        # The truth could not tell at which row a truncation ends another job.
        while running and any(one.ends_other_jobs for one in (job, *running)):
            await self.rt.sleep(0.05)
        activity = self.witness.begin(f"{self.name}: {job.source}", self.rules, job)
        activity.overtake = overtake
        running.append(job)
        try:
            with self.witness.following(activity):
                await self.program.run(job.source, self.db)
        except Exception as error:
            self.witness.note_commits(activity)
            if self.is_alone and isinstance(error, CONFLICTS):
                raise AssertionError(f"{activity.event.title} has given up at a conflict") from error
            if not self._may_end(job, error):
                error.add_note(activity.event.title)
                raise
            self.counts["refused jobs"] += 1
        else:
            self.counts["jobs"] += 1
            self.witness.succeed(activity)
        finally:
            running.remove(job)

    def _may_end(self, job: Job, error: Exception) -> bool:
        if isinstance(error, ProblemsFound):
            return self.rules is not None and all(self.rules.may_explain(job.table.name, one) for one in error.args)
        return type(error).__name__ in (*job.refusals, *self._errors_of_other_rules(job))

    def _errors_of_other_rules(self, job: Job) -> Iterator[str]:
        """Yield what may end a job because of rules that are being added, or of those that only others declare."""
        if self.rules is None:
            return
        own = set(rules_of(self.draw.schema)) - set(self.rules.uncertain())
        others = self.rules.is_certain.keys() - own if job.changes_rows_once else self.rules.uncertain()
        yield from (rule.error for rule in others if not isinstance(rule, Excluded))
        references = {*self.rules.references(), *self.rules.ending()}
        if "delete_in_steps" in job.source and not references <= set(rules_of(self.draw.schema)):
            yield from ("ReferenceViolation", "InvalidArgument")

    # --- transactions -------------------------------------------------------------------------------------------------

    async def overtaken_transaction(self, table: Table) -> None:
        """Let a write commit between the reads and the commit of a transaction. Only its check can notice that."""
        draw, subject = self.draw, self._table_or_pairs(table)

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            # The other write would wait for the locks of a pessimistic transaction.
            await self._steps(activity, self._draw_opening(subject, may_write=not txn.is_pessimistic), txn)
            rival = rival_of([call for call, _ in activity.event.steps], draw, subject)
            await (self.single(rival) if subject else self._retried([rival]))
            if draw.chance(0.4):
                await self._steps(activity, draw.choice([[rival], self._draw_steps(subject, 2)]), txn)
            if draw.chance(0.9):
                await txn.put(self.program.names["prefix"] + b"report %d" % txn.start_ts, b"done")

        await self._transact(body)

    async def overtaken_write(self, table: Table) -> None:
        """Without the check of a serializable commit, only locks and guards keep the rules of tables."""
        write = draw_write_by_key(self.draw, table)

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            rival = rival_of([write], self.draw, table)
            if txn.is_pessimistic:
                await self.single(rival)
            await self._steps(activity, [write], txn)
            if not txn.is_pessimistic:
                await self.single(rival)

        await self._transact(body, isolation="SI")

    async def overtaken_search(self, table: Table) -> None:
        """A pessimistic update or delete judges the newest version of each row that it has found in its snapshot."""
        draw = self.draw
        query = Query(table, Conditions(draw, table, with_subqueries=False).some(1, 1))
        write = change_all(draw, query)

        def matching() -> set[Key]:
            return set(map(table.key_of, query.rows(self.witness.guess())))

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            found = matching()
            await self.single(rival_of([write], draw, table))
            # It may miss a row that has begun to match.
            if matching() <= found:
                await self._steps(activity, [write], txn)

        await self._transact(body, isolation="SI", pessimistic=True)

    async def overtaken_read_committed(self, table: Table) -> None:
        """With this isolation, a second read must not be answered from the first."""
        read = multi_get(self.draw, table)
        txn = await self.db.begin(isolation="RC")
        reader = txn if self.draw.chance(0.5) else self.db.snapshot(isolation="RC")
        try:
            await self._pause(0.5)
            await self.single(read, reader)
            await self.single(rival_of([read], self.draw, table))
            await self.single(read, reader)
        finally:
            await txn.rollback()

    async def crossed_transactions(self, table: Table) -> None:
        """Commit transactions at once, each of which writes what the next has read. Their checks meet locks."""
        subject = self._table_or_pairs(table)
        reads = self._draw_reads(subject, self.draw.choice([2, 2, 3]))
        # A check may pass the lock of a row of which only other fields were read.
        if subject and self.draw.chance(0.4):
            reads = [reads_of_parts(self.draw, subject)[0] for _ in reads]
        writes = [rival_of([read], self.draw, subject) for read in reads[1:] + reads[:1]]
        ready = []

        async def body(steps: list[Call], activity: Activity, txn: AsyncTransaction) -> None:
            await self._steps(activity, steps, txn)
            ready.append(txn)
            # The wait has an end, because the other one may have failed or may need a lock of this one.
            for _ in range(100):
                if len(ready) < len(reads):
                    await self.rt.sleep(0.003)

        bodies = [functools.partial(body, list(steps)) for steps in zip(reads, writes, strict=True)]
        await self._at_once(*map(self._transact, bodies))

    async def explicit_transaction(self, table: Table) -> None:
        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            await self._steps(activity, self._draw_steps(table, 5), txn)
            await self.rt.sleep(self.draw.choice([0, 0.01, 0.1]))

        await self._transact(body)

    async def late_transaction(self, table: Table) -> None:
        """Begin at a given timestamp of the past."""

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            await self._steps(activity, self._draw_steps(table, 2), txn)

        try:
            await self._transact(body, start_ts=await self._past_ts(table))
        except errors.InvalidArgument as error:
            # Such a transaction can neither set a reference nor delete a parent.
            if "start_ts" not in str(error):
                raise

    async def slow_transaction(self, table: Table) -> None:
        """Stay open while the steps of a migration or a build pass. The first write may come only after that."""
        writes_first = self.draw.chance(0.6)

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            if writes_first:
                await self._steps(activity, [put(self.draw, table)], txn)
            await self.rt.sleep(self.draw.uniform(0, 3 * leases.LEASE_S))
            if not writes_first:
                await self._steps(activity, [put(self.draw, table)], txn)
            if self.draw.chance(0.5):
                await self._steps(activity, self._draw_steps(table, 2), txn)

        await self._transact(body)

    async def write_after(self, is_over: Callable[[], bool]) -> None:
        """Use a table, sleep through a whole command, and write. The transaction may begin before the command."""
        table = self.draw.table()

        async def wait() -> None:
            while not is_over():
                await self.rt.sleep(leases.LEASE_S / 4)

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            await wait()
            await self._steps(activity, [put(self.draw, table), put(self.draw, table)], txn)

        with self.surviving():
            await self.short_write(table)
            await self.rt.sleep(leases.LEASE_S)
            if self.draw.chance(0.5):
                await wait()
                await self.single(put(self.draw, table))
            else:
                await self._transact(body)
            await self.audit(table)
        await wait()

    async def lone_transaction(self, table: Table) -> None:
        """While nothing else changes the rows, all isolation levels give the same answers, and no check fails."""
        steps = self._draw_steps(table, 3) + self._draw_reads(table, 3)
        isolation = self.draw.choice(["RC", "RC", "SI", "serializable", "serializable"])

        async def body(activity: Activity, txn: AsyncTransaction) -> None:
            await self._steps(activity, steps, txn)

        for _ in range(3):
            with contextlib.suppress(errors.ReadConflict):
                return await self._transact(body, isolation=isolation)
            # The check may have met a lock that an earlier transaction was still removing.
            await self.resolve_locks()
        raise AssertionError(f"a transaction keeps conflicting although it runs alone: {steps}")

    async def resolve_locks(self) -> None:
        """Read all keys, so that the store has decided each earlier commit."""
        async for _ in self.db.snapshot().scan_prefix(self.program.names["prefix"]):
            pass

    async def retried_transaction(self, table: Table) -> None:
        await self._retried(self._draw_steps(table, 3))

    async def _retried(self, steps: list[Call | _Savepoint]) -> None:
        options = self._draw_options()
        attempts: list[Activity] = []

        async def attempt(txn: AsyncTransaction) -> None:
            if attempts:
                attempts[-1].is_not_applied = True
            attempts.append(self._begin(f"db.run(..., **{options})", txn))
            await self._steps(attempts[-1], steps, txn)
            await self._append(txn)

        with self._ending(attempts):
            await self.db.run(attempt, attempts=5, **options)

    async def grouped_calls(self, table: Table) -> None:
        """Make calls at once that may share commits. Each transaction is one event, with a savepoint for each call."""
        draw = self.draw
        group = GroupCommit(self.db, max_calls=draw.choice([1, 2, 128]), max_bytes=draw.choice([100, 1 << 20]))
        activity_of = functools.cache(functools.partial(self._begin, "GroupCommit(db).run(...)"))
        blocks = [_Savepoint(self._draw_steps(table, 2), draw.chance(0.25)) for _ in range(draw.randint(3, 5))]
        await self.rt.gather(*(self._grouped_call(group, block, activity_of) for block in blocks))

    async def _grouped_call(
        self, group: GroupCommit, block: _Savepoint, activity_of: Callable[[Any], Activity]
    ) -> None:
        attempts: list[Activity] = []
        latest: Activity | None = None

        async def attempt(txn: AsyncTransaction) -> None:
            nonlocal latest
            if attempts:
                attempts[-1].is_not_applied = True
            lender = getattr(txn, "_lender", txn)
            latest = activity = activity_of(lender)
            steps = activity.event.steps
            first = len(steps)
            steps.append((_SAVEPOINT, None))
            try:
                await self._steps(activity, block.steps, txn)
                await self._append(txn)
            except errors.TikvError:
                del steps[first:]
                raise
            finally:
                if getattr(lender, "assumed_free", None) and activity.event.certain_steps is None:
                    activity.event.certain_steps = first
            steps.append((_ROLLBACK if block.is_undone else _RELEASE, None))
            if block.is_undone:
                raise _OwnError
            attempts.append(activity)

        with self.surviving(), contextlib.suppress(_OwnError), self._ending(attempts):
            try:
                await group.run(attempt)
            except _OwnError:
                # The caller has got the error, so all answers that led to it must be right.
                latest.event.certain_steps = None
                raise
            self.counts["grouped calls"] += 1

    async def _transact(self, body: Callable[[Activity, AsyncTransaction], Awaitable[None]], **options: Any) -> None:
        options |= self._draw_options()
        txn = await self.db.begin(**options)
        activity = self._begin(f"txn = db.begin(**{options})", txn)
        try:
            await body(activity, txn)
            await self._append(txn)
        except Exception, Cancelled:
            # If one of two crossed transactions fails, the other is cancelled, and must not keep its locks.
            with self.surviving():
                await txn.rollback()
            raise
        if self.draw.chance(0.07):
            await txn.rollback()
            activity.is_not_applied = True
            self.witness.succeed(activity)
            return
        with self._ending([activity]):
            await txn.commit()

    def _begin(self, title: str, txn: AsyncTransaction) -> Activity:
        activity = self.witness.begin(f"{self.name}: {title}", self.rules)
        activity.transactions.append(txn)
        activity.after_ts = activity.event.start_ts = ts = int(txn.start_ts)
        # An optimistic transaction sees its snapshot even if it fails. A pessimistic one may see a mix then.
        if not txn.is_pessimistic:
            activity.event.window = ts, ts
        return activity

    @contextlib.contextmanager
    def _ending(self, attempts: list[Activity]) -> Iterator[None]:
        """Record what the client is told about the last of some attempts."""
        try:
            yield
        except errors.TikvError as error:
            if attempts:
                attempts[-1].is_not_applied = error.outcome is errors.Outcome.NOT_APPLIED
            raise
        attempts[-1].event.is_acknowledged = True
        # The calls of a group commit share their activity.
        if attempts[-1].ended_at is None:
            self.witness.succeed(attempts[-1])

    def _draw_options(self) -> dict[str, bool]:
        draw = self.draw
        options = {name: draw.chance(0.5) for name in draw.some(["async_commit", "one_pc", "cache"], 0, 2)}
        if draw.has("pessimistic", 0.7) and draw.chance(0.4):
            options |= {"pessimistic": True, "fair_locking": draw.chance(0.3)}
        return options

    def _table_or_pairs(self, table: Table) -> Table | None:
        """None stands for the plain keys."""
        return None if self.draw.has("plain keys") and self.draw.chance(0.5) else table

    def _draw_reads(self, table: Table | None, count: int) -> list[Call]:
        if table is None:
            return [read_pairs(self.draw) for _ in range(count)]
        return [fruitful_read(self.draw, table, self.witness.guess()) for _ in range(count)]

    def _draw_opening(self, table: Table | None, *, may_write: bool) -> list[Call | _Savepoint]:
        """Draw the calls before a rival's write. Reads count also if their savepoint is rolled back."""
        draw = self.draw
        if table and may_write and draw.chance(0.15):
            return self._draw_rereads(table)
        if table and draw.chance(0.4):
            steps = [*draw.choice([overlapping_reads, reads_of_parts])(draw, table)]
        else:
            steps = [*self._draw_reads(table, draw.choice([1, 1, 1, 2] if table else [1, 2, 3, 4]))]
        if may_write and draw.chance(0.5):
            steps += self._draw_steps(table, 3)
            steps = draw.sample(steps, draw.randint(1, len(steps)))
        if draw.has("savepoints") and draw.chance(0.2):
            count = draw.randint(1, len(steps))
            steps[:count] = [_Savepoint(steps[:count], is_undone=True)]
        return steps

    def _draw_rereads(self, table: Table) -> list[Call | _Savepoint]:
        """What a transaction keeps of a read must not include the writes that it takes back."""
        first, later = read_and_use(self.draw, table)
        if self.draw.has("savepoints") and self.draw.chance(0.4):
            return [_Savepoint([*first], is_undone=True), *later]
        return [*first, *later]

    def _draw_steps(self, table: Table | None, most: int) -> list[Call | _Savepoint]:
        draw, steps = self.draw, []
        for _ in range(draw.randint(1, most)):
            if draw.has("savepoints") and draw.chance(0.15):
                steps.append(_Savepoint(self._draw_steps(table, 3), is_undone=draw.chance(0.7)))
            elif table is None or (draw.has("plain keys") and draw.chance(0.25)):
                steps += [draw.choice([read_pairs, change_pairs])(draw) for _ in range(draw.randint(1, 2))]
            elif draw.has("read_and_use", 0.7) and draw.chance(0.2):
                steps += self._draw_rereads(table)
            else:
                kind = draw.kind({draw_write_in_transaction: 1, draw_read: 1})
                steps.append(kind(draw, table if draw.chance(0.7) else draw.table()))
        return steps


def _is_lost_race(error: Exception) -> bool:
    """Tell whether a pessimistic transaction has met a row that is newer than its snapshot, and should be retried."""
    return isinstance(error, errors.KeyExists) and error.retryable
