"""One call of `apply` or `finish`: read the state, plan, do the first tasks, and again until nothing is left."""

import contextlib
import dataclasses
import functools
import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, for_deleting
from pytikv.errors import TikvError, TransactionTooLarge, WrongType
from pytikv.jobs.errors import JobCancelled, JobTakenOver
from pytikv.jobs.pools import check_workers
from pytikv.model.errors import RowError, SchemaError, UniqueViolation
from pytikv.model.migrations.divergent_steps import refuse_divergent_steps
from pytikv.model.migrations.files import replay
from pytikv.model.migrations.principles import APPLY_STOPPED, Principle
from pytikv.model.migrations.runner import effects, stopped_runs
from pytikv.model.migrations.runner.adoption import check_adoption, first_repair, read_past
from pytikv.model.migrations.runner.advice import after_failure, refuse_past_expiry, warnings_for, within_step
from pytikv.model.migrations.runner.backfills import BackfillJob
from pytikv.model.migrations.runner.catalog_rows import parent_of
from pytikv.model.migrations.runner.checksums import all_checksums, delete_checksums
from pytikv.model.migrations.runner.dependence import ending_cascades
from pytikv.model.migrations.runner.destructive_steps import refuse_repeated_drops
from pytikv.model.migrations.runner.downtime import due_narrowings, refuse_without_stop, stopped_by_finish
from pytikv.model.migrations.runner.lock import FolderLock
from pytikv.model.migrations.runner.parents import refuse_missing_parents
from pytikv.model.migrations.runner.planning import Command, Validation, is_cancelled, rest_of, tasks_for, validate
from pytikv.model.migrations.runner.samples import refuse_changing_validators, warn_of_classes
from pytikv.model.migrations.runner.stale_rows import checksums_for, record_rows, refuse_stale_conversions
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.status import StepStatus, steps_of
from pytikv.model.migrations.runner.store import StateChanged, commit, folder_and_state, read_state, write_state
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.runner.upgrading import RowUpgrade, upgrade_rows
from pytikv.model.migrations.runner.work import NO_ROWS, Work
from pytikv.model.migrations.steps.data import Backfill, Run
from pytikv.model.migrations.steps.rules import AddIndex
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.references.relations import program_tables
from pytikv.model.schema.catalog import leases
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.walk import OnProgress, Pace, Progress
from pytikv.model.upkeep.dropping import drop_table

logger: Final = logging.getLogger("pytikv")

_FIRST_POLL_S: Final = 0.02
_LAST_POLL_S: Final = 1.0
_REPAIRS: Final = 3
_ERROR_LENGTH: Final = 1000
_FOR_LOCK: Final = "waiting for another process that runs the migrations"
_FOR_LEASES: Final = "waiting for other processes to see the new schema"
_OVERTAKEN: Final = (StateChanged, JobTakenOver)
"""Another runner has done a part of this one's work. The step has not failed, so this runner plans again."""
_REFUSALS: Final = (SchemaError, RowError, UniqueViolation, TransactionTooLarge, WrongType, JobCancelled)
"""The errors after which a step has failed. After any other, it was interrupted, and the next call continues it."""


class Options(NamedTuple):
    """The validated arguments of one `apply` or `finish`."""

    command: Command
    pace: Pace
    skip: Collection[str]
    dry_run: bool
    on_plan: Callable[[list[StepStatus]], object] | None
    on_progress: Callable[[StepStatus, Progress], object] | None
    on_wait: Callable[[str | None], object] | None = None


class FunctionCall(NamedTuple):
    """A `Run` step that has begun. The runner's caller executes `function`, which may need a blocking client."""

    function: Callable[..., object]
    state: State
    task: Task
    later: Sequence[Task]
    """The tasks that follow `task` in the plan."""
    ending_cascades: Mapping[TableLocation, Collection[tuple[str, ...]]]
    """For each child table, the fields of the references whose cascade an earlier migration is about to remove."""


def _inputs_of(folder: Folder, state: State) -> object:
    """Return the values on which the validation of a command depends, to detect when it must be repeated.

    Schemas are left out, because they change only together with the records.
    """
    return folder, state.folder, state.records, state.stopped_runs, state.existing.difference(state.records)


def _errors_in(state: State) -> dict[str, str]:
    return {key: error for record in state.records.values() for key, error in record.failed.items()}


class Runner:
    """Executes one `apply` or `finish`. Call `start`, then `proceed` until it returns None, and always `close`."""

    _state: State
    """The state that was read last."""

    def __init__(self, db: AsyncTransactionClient, folder: Folder, options: Options) -> None:
        self._db = db
        self._folder = folder
        self._options = options
        self._lock = FolderLock(for_deleting(db), folder.record_key)
        self._restored: int | None = None
        self._adoptable: set[Task] = set()
        self._has_checked_conversions = False
        self._repairs = Counter[Task]()
        self._validation: Validation | None = None
        self._validated_inputs: object = None
        """The folder and the parts of the state for which `_validation` was computed."""
        self._tasks: list[Task] = []
        """The last plan."""
        self.close = self._lock.release
        self.steps: list[StepStatus] = []
        """The steps that this call has done, or would do in a dry run."""

    async def _plan(self) -> tuple[State, list[Task]]:
        self._folder, state = await folder_and_state(self._db, self._folder)
        # The order of drops depends on which tables exist.
        if self._tasks and state.existing != self._state.existing:
            self._tasks = []
        self._state = state
        if self._restored is None:
            self._restored = state.restored
        # The restore may be meant to undo these very steps.
        if state.restored != self._restored:
            raise JobCancelled("the migrations have stopped, because a table was restored meanwhile: run them again")
        command, skip = self._options.command, self._options.skip
        if self._validated_inputs != _inputs_of(self._folder, state):
            self._validation = validate(self._folder, state, command, skip)
            self._validated_inputs, self._tasks = _inputs_of(self._folder, state), []
        self._tasks = rest_of(self._tasks, state) or tasks_for(self._folder, state, command, skip, self._validation)
        return state, self._tasks

    def _keep_validation(self, old: State, new: State) -> None:
        """After this runner has committed `new` over `old`, mark the command's validation as current if it still holds.

        Otherwise a long plan would be validated again after each step.
        """
        is_lasting = self._validation is not None and self._validation.is_lasting
        has_same_errors = _errors_in(old) == _errors_in(new)
        if is_lasting and has_same_errors and self._validated_inputs == _inputs_of(self._folder, old):
            self._validated_inputs = _inputs_of(self._folder, new)

    async def start(self) -> bool:
        """Plan and validate the command, and log warnings, without any change. Return True if there is work to do."""
        options, (state, tasks) = self._options, await self._plan()
        steps = steps_of(self._folder, state, tasks)
        if tasks and options.command == "apply":
            # Later plans may also drop from a table that this call has created. A restore meanwhile stops the call.
            refuse_repeated_drops(self._folder, state, tasks)
            refuse_past_expiry(self._folder, state, (await self._db.current_timestamp()).datetime)
            await refuse_without_stop(self._db, self._folder, state, options.pace)
            await refuse_changing_validators(self._db, self._folder, state, tasks)
        if options.command != "finish":
            self._refuse_divergent_rules(state)
        await refuse_missing_parents(self._db, self._folder, state, tasks)
        for text in warnings_for(self._folder, state, tasks, options.command):
            logger.warning("%s", text)
        if options.command == "finish":
            for text in stopped_by_finish(self._folder, state, tasks, program_tables()):
                logger.warning("%s", text)
        if options.on_plan is not None:
            options.on_plan(steps)
        if options.dry_run:
            await self._check_adoptions(state, tasks)
            with contextlib.suppress(StateChanged):
                await self._check_conversions(state)
            self.steps = steps
            return False
        if steps:
            functions = [task.step.function for task in tasks if isinstance(task.step, Backfill)]
            await check_workers(backend_of(self._db).rt, [self._db], options.pace.executor, functions)
        return bool(tasks)

    def _refuse_divergent_rules(self, state: State) -> None:
        folder = self._folder
        tasks = [task for task in folder.tasks if not state.is_applied(folder, task.file) and state.is_pending(task)]
        # A table that is adopted has its rules already.
        steps = [one.step for one in tasks if not (isinstance(one.step, CreateTable) and one.place in state.existing)]
        if steps:
            refuse_divergent_steps(steps, replay([*folder.migrations, *folder.later]))

    async def proceed(self) -> FunctionCall | None:
        """Run tasks up to the next `Run` step, and return its call, or None at the end of the plan.

        The caller executes the function, and then calls `end_call`.
        """
        pause_s = _FIRST_POLL_S
        while True:
            state, tasks = await self._plan()
            if not tasks:
                return None
            if self._lock.is_held:
                with contextlib.suppress(*_OVERTAKEN), self._reporting_waits():
                    if call := await self._advance(state, tasks):
                        return call
            elif not await self._lock.acquire():
                if pause_s < _LAST_POLL_S <= 2 * pause_s:
                    logger.warning(_FOR_LOCK)
                with self._waiting(_FOR_LOCK):
                    await backend_of(self._db).rt.sleep(pause_s)
                pause_s = min(2 * pause_s, _LAST_POLL_S)

    @contextlib.contextmanager
    def _waiting(self, text: str) -> Iterator[None]:
        on_wait = self._options.on_wait or (lambda text: None)
        on_wait(text)
        try:
            yield
        finally:
            on_wait(None)

    @contextlib.contextmanager
    def _reporting_waits(self) -> Iterator[None]:
        """Report all waits for schema leases to `on_wait`, including those inside index builds and drops."""
        places = self._folder.places if self._options.on_wait else ()
        own = [leases.Leases.of(backend_of(self._db), place.catalog_key) for place in places]
        for one in own:
            one.around_wait = functools.partial(self._waiting, _FOR_LEASES)
        try:
            yield
        finally:
            for one in own:
                one.around_wait = contextlib.nullcontext

    async def try_classes(self) -> None:
        """Warn if the classes declared in this process misread the first rows of their tables."""
        narrowed = [task.place for task in due_narrowings(self._folder, self._state, range(len(self._folder.names)))]
        await warn_of_classes(self._db, self._folder.places, narrowed)

    async def _advance(self, state: State, tasks: Sequence[Task]) -> FunctionCall | None:
        task = tasks[0]
        await self._check_adoptions(state, tasks)
        await self._check_conversions(state)
        if not self._has_work(state, task):
            await self._complete_first(state, tasks)
        elif task.kind is Kind.END_STOPPED_RUN:
            await self._end_stopped_run(state, task)
        elif await self._build_postponed(state):
            return None
        elif task.kind in (Kind.STEP, Kind.END_ADOPTION) and not state.is_running(task):
            await self._begin(state, task)
        elif task.kind is Kind.END_CREATION:
            await self._end_creation(state, task)
        elif any(record.needs_wait for record in state.records.values()) and not self._skips_waits(state, task):
            await self._outwait(state)
        elif isinstance(task.step, Run):
            return FunctionCall(task.step.function, state, task, tasks[1:], ending_cascades(self._folder, state, task))
        else:
            with self._leases_for(state, task):
                await self._work(state, task)
        return None

    def _has_work(self, state: State, task: Task) -> bool:
        """Return True if `task` needs more than a commit now, such as a scan or a wait.

        A new database postpones building its non-unique indexes, because that cannot fail.
        """
        if not effects.has_work(state, task):
            return False
        is_plain = isinstance(task.step, AddIndex) and not task.step.index.is_unique and not state.is_running(task)
        return not (is_plain and self._skips_waits(state, task) and self._folder.canceller_of(task) is None)

    async def _build_postponed(self, state: State) -> bool:
        """Build the indexes that were postponed while a new database is created. Return True if there were any."""
        for place in state.incomplete if effects.is_being_created(self._folder, state) else ():
            task = Task(Kind.REPAIR, 0, (place,))
            work = Work(self._db, state, task, self._options.pace, None)
            try:
                with self._leases_for(state, task):
                    if state.records[place].running is None and await work.build_missing():
                        return True
            except SchemaError:
                await self._require(state)
                raise
        return False

    async def _check_adoptions(self, state: State, tasks: Sequence[Task]) -> None:
        upgrading: list[CreateTable] = []
        for task in tasks:
            is_due = task.kind is Kind.ADOPT and task not in self._adoptable
            if is_due and isinstance(task.step, CreateTable) and task.place in state.existing:
                is_last, repair = task.step.migration == self._folder.names[-1], first_repair(task, tasks)
                if await check_adoption(self._db, task.step, repair, self._options.pace, is_last=is_last):
                    upgrading.append(task.step)
                self._adoptable.add(task)
        # No row changes until all tables are known to be adoptable.
        for step in upgrading:
            if self._options.command != "stopped":
                raise Principle.BOTH_RELEASES.refusal(
                    f"{step.migration} must upgrade rows of table {step.table!r}, which is unchanged so far",
                    APPLY_STOPPED,
                )
            if not self._options.dry_run:
                past = await read_past(await self._db.snapshot(), step.schema)
                upgrade = RowUpgrade(step.schema, step.upgrade, past)
                await upgrade_rows(self._db, step.schema, upgrade, self._options.pace)

    async def _check_conversions(self, state: State) -> None:
        """Refuse to resume a stopped run whose converted rows have changed since.

        This must precede the call's first change, because another data migration would give the rows new checksums.
        """
        if self._has_checked_conversions or self._options.command == "apply":
            return
        try:
            await refuse_stale_conversions(self._db, self._folder, state, self._options.pace.batch, self._options.skip)
        except SchemaError:
            await self._require(state)
            raise
        self._has_checked_conversions = True

    async def _end_stopped_run(self, state: State, task: Task) -> None:
        for place in task.places:
            await delete_checksums(self._db, all_checksums(place))
        await self._commit(state, effects.completed(self._folder, state, task))

    async def _commit(self, old: State, new: State) -> State:
        new = effects.with_version(self._folder, effects.announced(self._folder, new))
        new = stopped_runs.recorded(self._folder, old, new, self._options.command)
        # A drop must get through when the disks are almost full, and the records are small.
        await commit(for_deleting(self._db), self._folder, old, new)
        self._keep_validation(old, new)
        return new

    async def _complete_first(self, state: State, tasks: Sequence[Task]) -> None:
        new, done = self._up_to_work(state, tasks)
        await self._commit(state, new)
        self._report(state, done, NO_ROWS)

    def _up_to_work(self, state: State, tasks: Sequence[Task]) -> tuple[State, list[Task]]:
        """Complete in memory the leading `tasks` that need only a commit. Return the new state and these tasks."""
        done = []
        for task in tasks:
            if self._has_work(state, task):
                break
            state = effects.completed(self._folder, state, task)
            done.append(task)
        return state, done

    async def _begin(self, state: State, task: Task) -> None:
        if task.kind is Kind.END_ADOPTION and self._options.on_plan is None:
            logger.warning("from now on, pytikv 0.4 and earlier cannot use table %r", task.place.name)
        await self._commit(state, effects.begun(self._folder, state, task, int(await self._db.current_timestamp())))

    def _skips_waits(self, state: State, task: Task) -> bool:
        """Return True if `task` need not wait for schema leases, because a new database waits once at the end."""
        if not effects.is_being_created(self._folder, state) or task.file >= state.folder.initial or not task.places:
            return False
        schemas = [*state.schemas.values(), *effects.completed(self._folder, state, task).schemas.values()]
        parents = {parent_of(one, ref).name for one in schemas if one.place in task.places for ref in one.refs}
        # Workers have leases of their own, and the table of another folder may be in use.
        return self._options.pace.executor is None and parents <= {place.name for place in self._folder.places}

    @contextlib.contextmanager
    def _leases_for(self, state: State, task: Task) -> Iterator[None]:
        skipped = task.places if self._skips_waits(state, task) else ()
        own = [leases.Leases.of(backend_of(self._db), place.catalog_key) for place in skipped]
        for one in own:
            one.waits_for_others = False
        try:
            yield
        finally:
            for one in own:
                one.waits_for_others = True

    async def _outwait(self, state: State) -> None:
        await self._wait_for_leases([place for place, record in state.records.items() if record.needs_wait])
        await self._commit(state, effects.completed(self._folder, state, Task(Kind.WAIT, 0)))

    async def _wait_for_leases(self, places: Sequence[TableLocation]) -> None:
        backend = backend_of(self._db)
        # In a cluster, the leases of all tables end within one wait.
        for place in places if leases.is_alone(backend) else places[:1]:
            await leases.Leases.of(backend, place.catalog_key).wait_for_expiry(backend)

    async def _end_creation(self, state: State, task: Task) -> None:
        await self._wait_for_leases(list(state.records))
        for place in state.records:
            try:
                await Work(self._db, state, dataclasses.replace(task, places=(place,)), self._options.pace, None).run()
            except SchemaError as error:
                await self._require(state)
                raise SchemaError(
                    f"a process has written table {place.name!r} while apply created it: {str(error).rstrip('.')}. "
                    "Correct the rows, and run the command again"
                ) from error
        await self._commit(state, effects.completed(self._folder, state, task))

    async def _require(self, state: State) -> None:
        """Raise StateChanged if `state` is outdated, since an error may then stem from another runner's progress."""
        if await read_state(await self._db.snapshot(), self._folder) != state:
            raise StateChanged

    async def _work(self, state: State, task: Task) -> None:
        self._count_repair(task)
        work = Work(self._db, state, task, self._options.pace, self._reporter(state, task))
        done = effects.completed(self._folder, state, task)
        try:
            if isinstance(task.step, DropTable):
                # The table's record ends with its catalog row, and the folder's record must take over at once.
                record = functools.partial(write_state, folder=self._folder, old=state, new=done)
                rows = await drop_table(self._db, work.rows, self._reporter(state, task), record) or 0
                progress = Progress(rows, rows, None)
            else:
                progress = await work.run(checksums_for(state, task, task.place))
                await self._commit(state, done)
        except _OVERTAKEN:
            raise
        except Exception as error:
            await self._fail(state, task, error)
        else:
            self._report(state, [task], progress)

    def _count_repair(self, task: Task) -> None:
        self._repairs[task] += task.kind is Kind.REPAIR
        if self._repairs[task] > _REPAIRS:
            raise SchemaError(f"cannot {task}, because another process keeps changing them: stop it, and run again")

    async def end_call(self, call: FunctionCall, error: Exception | None) -> None:
        """Record the outcome of a `Run` function, and raise its `error` unless a later step cancels the `Run`."""
        with contextlib.suppress(StateChanged):
            if error is not None:
                await self._record_unfinished_call(call, error)
                await self._fail(call.state, call.task, error)
                return
            new, done = effects.completed(self._folder, call.state, call.task), [call.task]
            if self._has_checksums(call):
                # If the run ends in the same commit, no later call could compare the rows.
                new, following = self._up_to_work(new, call.later)
                done += following
                if any(stopped_runs.conversions(self._folder, new, place) for place in call.task.places):
                    await record_rows(self._db, self._folder, call.state, call.task, self._options.pace)
            await self._commit(call.state, new)
            self._report(call.state, done, NO_ROWS)

    async def interrupt_call(self, call: FunctionCall, interrupt: KeyboardInterrupt) -> None:
        """Record that the function of a `Run` was interrupted by Ctrl-C."""
        with contextlib.suppress(StateChanged):
            await self._record_unfinished_call(call, interrupt)

    def _has_checksums(self, call: FunctionCall) -> bool:
        return any(checksums_for(call.state, call.task, place) for place in call.task.places)

    async def _record_unfinished_call(self, call: FunctionCall, error: BaseException) -> None:
        """In a stopped run, store checksums of the rows after the function of a `Run` step has raised `error`.

        The next run can then tell the function's writes from those of the application.
        """
        if not self._has_checksums(call):
            return
        logger.warning(
            "`%s` has raised %s. Storing checksums of the rows now, so that the next apply --stopped can tell whether "
            "a process has written them. Ctrl-C skips this",
            call.task,
            type(error).__name__,
        )
        # Without these checksums the next run is refused, which is safe. The function's own error matters more.
        with contextlib.suppress(TikvError):
            await record_rows(self._db, self._folder, call.state, call.task, self._options.pace)

    async def _fail(self, state: State, task: Task, error: Exception) -> None:
        """Withdraw the failed `task`, and raise `error` with advice, unless a later migration cancels the task.

        After an error that is only an interruption, such as a timeout, the task stays running for the next call.
        """
        is_refusal, name = isinstance(error, _REFUSALS), self._folder.names[task.file]
        if not is_refusal and (not task.is_data or isinstance(error, TikvError)):
            raise error
        await self._require(state)
        if not task.key:
            raise error
        cause = within_step(str(error)) if is_refusal else f"{type(error).__name__}: {error}"
        reason = " ".join([f"{cause.rstrip('.')}.", *getattr(error, "__notes__", ())[:1]])
        failed = await self._withdraw(state, task, reason[:_ERROR_LENGTH])
        if self._options.command != "finish" and is_cancelled(self._folder, failed, task, len(self._folder.names)):
            return
        advice = after_failure(self._folder, failed, task)
        if is_refusal and not isinstance(error, JobCancelled):
            raise SchemaError(f"{name} failed to {task}: {reason}\n{advice}") from error
        error.add_note(f"{name} failed to {task}.\n{advice}.")
        raise error

    async def _withdraw(self, state: State, task: Task, reason: str) -> State:
        await Work(self._db, state, task, self._options.pace, None).withdraw()
        is_unused = task.job and await BackfillJob(self._db, task).forget_if_unused()
        failed = effects.failed(effects.without_backfill(state, task) if is_unused else state, task, reason)
        failed = await self._commit(state, failed)
        if failed.records[task.place].needs_wait:
            await self._outwait(failed)
        return failed

    def _reporter(self, state: State, task: Task) -> OnProgress | None:
        on_progress = self._options.on_progress
        if on_progress is None:
            return None
        (step,) = steps_of(self._folder, state, [task])

        def report(progress: Progress) -> None:
            # The end of a job need not be the end of its step.
            on_progress(
                dataclasses.replace(step, state="running"),
                Progress(progress.rows, progress.changed, progress.position or b""),
            )

        return report

    def _report(self, state: State, tasks: Sequence[Task], progress: Progress) -> None:
        for step in steps_of(self._folder, state, tasks, are_done=True):
            self.steps.append(step)
            if self._options.on_progress is not None:
                self._options.on_progress(step, progress)
