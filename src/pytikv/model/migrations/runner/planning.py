"""Compute the tasks that a command still has to do, from the folder and the state of the database. No I/O.

A plan depends on nothing else, so resuming an interrupted call needs no special code. The runner keeps its plan for as
long as only its own progress changes the state.
"""

import contextlib
import dataclasses
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Literal, NamedTuple

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.runner.dependence import blockers, blocking_checks, may_reorder
from pytikv.model.migrations.runner.destructive_steps import blocked_by, refuse_data_loss, with_destructive_steps_last
from pytikv.model.migrations.runner.early_steps import early_keys, new_tables
from pytikv.model.migrations.runner.effects import announced, is_being_created
from pytikv.model.migrations.runner.history import check_history, is_ahead, is_later_use, is_superseded
from pytikv.model.migrations.runner.records import file_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.stopped_runs import ended_runs, refuse_plain_apply
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task, needs_cascade, skip_name
from pytikv.model.migrations.steps.tables import CreateTable

Command = Literal["apply", "stopped", "finish"]


class Validation(NamedTuple):
    """The result of validating a command. It is kept, because validation takes most of the time of planning.

    Attributes:
        finishes: The number of leading migrations whose `after` steps the command runs completely.
        moved: The keys of other `after` steps that `apply` runs, because later steps need them.
        early: The keys of the early steps.
        is_lasting: Whether this result stays valid while the tasks of its plan are completed.
    """

    finishes: int
    moved: Collection[str] = ()
    early: Collection[str] = ()
    is_lasting: bool = True


def plan(folder: Folder, state: State, command: Command, skip: Collection[str] = ()) -> list[Task]:
    """Return the ordered tasks of `command`, or raise SchemaError. `skip` names data migrations to leave out."""
    return tasks_for(folder, state, command, skip, validate(folder, state, command, skip))


def validate(folder: Folder, state: State, command: Command, skip: Collection[str]) -> Validation | None:
    """Validate `command`, or raise SchemaError. Return None if the database is ahead, so that nothing is to be done."""
    if state.is_past_folder or (folder.later and state.folder.position.applied > len(folder.names)):
        return None
    if command == "apply":
        refuse_plain_apply(folder, state)
        if is_superseded(folder, state):
            return None
    check_history(folder, state, skip)
    if command != "apply":
        return Validation(len(folder.names))
    pending = pending_tasks(folder, state, len(folder.names), _keys_to_skip(folder, state, command, skip))
    return _validate_apply(folder, state, pending)


def _files_to_apply(folder: Folder, state: State, command: Command) -> int:
    # The release of a migration that is not applied cannot be running.
    return min(len(folder.names), state.folder.position.applied) if command == "finish" else len(folder.names)


def tasks_for(
    folder: Folder, state: State, command: Command, skip: Collection[str], validation: Validation | None
) -> list[Task]:
    """Return the ordered tasks of `command`. Raises SchemaError if a step is done for only some of its tables.

    `validation` is the result of `validate` for `state`. An earlier result of the same call may be passed instead, if
    it has `is_lasting`.
    """
    # The database is ahead of this folder.
    if validation is None:
        return []

    # Find the steps to run, and move those of `after` that `apply` must run itself.
    applies = _files_to_apply(folder, state, command)
    finishes = min(applies, validation.finishes)
    skipped_keys = _keys_to_skip(folder, state, command, skip)
    pending = pending_tasks(folder, state, applies, skipped_keys)
    pending = _rescheduled(pending, validation)

    # Begin with the folder's order. Then move the marks behind the early steps, and each destructive step behind the
    # data migrations that may still need its data.
    tasks = list(_in_order(folder, state, pending, applies, finishes))
    tasks = _with_marks_last(state, tasks)
    tasks = with_destructive_steps_last(state, tasks)
    for task in tasks:
        _refuse_partial(folder, state, task)

    # The announcements may be out of date even if no step is due, as after an edit of an `after` list.
    if announced(folder, state) != state:
        tasks.insert(0, Task(Kind.ANNOUNCE, applies - 1))
    # An interrupted step continues only if it is the first task, so this needs the final order. Otherwise it is
    # withdrawn before anything else runs.
    tasks = [*_withdrawals(folder, state, pending, tasks), *tasks]
    tasks += upkeep_tasks(folder, state, purges=finishes > 0)
    if is_being_created(folder, state) and finishes >= state.folder.initial:
        # The creation of a database ends with a wait of its own, which replaces the ordinary one.
        tasks = [task for task in tasks if task.kind is not Kind.WAIT]
        tasks.append(Task(Kind.END_CREATION, applies - 1))
    return tasks


def rest_of(tasks: Sequence[Task], state: State) -> list[Task]:
    """Return what is left of the plan `tasks` in `state`, or an empty list if the caller must plan again.

    A new plan is needed when no step is left, because the steps may have changed which maintenance tasks are due.
    """
    applied, finished = _reached_by_all(state)
    for at, task in enumerate(tasks):
        if task.kind in (Kind.MARK_APPLIED, Kind.MARK_FINISHED):
            is_due = task.file >= (applied if task.kind is Kind.MARK_APPLIED else finished)
        elif task.step is not None:
            is_due = state.is_pending(task)
        else:
            break
        if is_due:
            return list(tasks[at:])
    return []


def _keys_to_skip(folder: Folder, state: State, command: Command, skip: Collection[str]) -> set[str]:
    named = [task for task in folder.tasks if skip_name(task) in skip] if skip else []
    # A database that accepts a corrected function with `apply` still needs it for what the old release writes.
    return {task.key for task in named if command == "finish" or not is_later_use(folder, state, task)}


def pending_tasks(folder: Folder, state: State, files: int, skipped_keys: Collection[str] = ()) -> list[Task]:
    """Return the unfinished tasks of the first `files` migrations in order. Cancelled ones get the kind SKIP."""
    tasks = []
    for task in folder.tasks:
        if task.file >= files:
            break
        if isinstance(task.step, CreateTable):
            tasks += _creation(folder, state, task)
        elif state.is_pending(task):
            is_skipped = task.key in skipped_keys or is_cancelled(folder, state, task, files)
            tasks.append(task.with_kind(Kind.SKIP) if is_skipped else task)
    return sorted(tasks, key=lambda task: (task.file, task.is_after))


def is_cancelled(folder: Folder, state: State, task: Task, files: int) -> bool:
    """Return True if `task` can be skipped because a later step undoes it. The command runs `files` migrations."""
    # The steps in between may need an index or a reference of `before`, so it is tried first.
    if not (task.is_after or task.is_data or state.error_of(task)):
        return False
    canceller = folder.canceller_of(task)
    if canceller is None or functions_that_keep(folder, state, task):
        return False
    if canceller.file >= len(folder.names):
        # The canceller comes after the target of `apply --to`. A new database has no rows to protect, and gets exactly
        # the target's schema.
        return task.is_data or task.file >= state.folder.initial
    # Skip a removal even if its canceller is not applied yet, because it could not be undone in time.
    removes = bool(task.deleted_data or (task.step and task.step.frees))
    return canceller.file < files or removes


def functions_that_keep(folder: Folder, state: State, task: Task) -> list[Task]:
    """Return the pending `Run` tasks for which the `AddReference` `task` must run, although a later step cancels it.

    They come between the two steps, and may rely on the reference's cascading deletes.
    """
    canceller = folder.canceller_of(task)
    between = folder.between(task, canceller) if canceller else []
    functions = [one for one in between if needs_cascade(one, task)]
    return [one for one in functions if state.is_pending(one) and not folder.canceller_of(one)]


def _creation(folder: Folder, state: State, task: Task) -> list[Task]:
    end, name = folder.end_of_adoption(task.file, task.place), folder.names[task.file]
    adopted = {place for place, record in state.records.items() if record.adoption == name}
    if not state.is_pending(task):
        return [end] if task.place in adopted else []
    # If an old release uses one table of the migration, it may also begin to use those that it has never written.
    created = [one for one in folder.tasks if one.file == task.file and isinstance(one.step, CreateTable)]
    if adopted or any(state.is_unowned(one.place) and state.is_pending(one) for one in created):
        return [task.with_kind(Kind.ADOPT), end]
    return [task]


def _in_order(folder: Folder, state: State, pending: Sequence[Task], applies: int, finishes: int) -> Iterator[Task]:
    applied, finished = _reached_by_all(state)
    by_file = defaultdict[int, list[Task]](list)
    for task in pending:
        by_file[task.file].append(task)
    for file in range(applies):
        own = by_file[file]
        yield from (task for task in own if not task.is_after)
        if file >= applied or any(not task.is_after for task in own):
            yield Task(Kind.MARK_APPLIED, file)
        for task in own:
            if task.is_after and (file < finishes or task.kind is Kind.SKIP or _is_repeated(folder, state, task)):
                yield task
        if file < finishes and (file >= finished or own):
            yield Task(Kind.MARK_FINISHED, file)


def _rescheduled(pending: Sequence[Task], validation: Validation) -> list[Task]:
    """Return the `pending` tasks, with those of `after` that `validation` assigns to `apply` moved to `before`."""
    tasks = []
    for task in pending:
        if task.kind is Kind.STEP and task.key in validation.early:
            tasks.append(task.as_early())
        else:
            tasks.append(dataclasses.replace(task, is_after=False) if task.key in validation.moved else task)
    return tasks


def _with_marks_last(state: State, tasks: list[Task]) -> list[Task]:
    """Return `tasks` reordered so that new migrations are marked as applied only after the last early step.

    Otherwise, after an interruption, their tables would no longer count as new.
    """
    end = max((at for at, task in enumerate(tasks) if task.is_early), default=0)
    first_new = max(state.folder.position.applied, state.folder.initial)
    others, marks = list[Task](), list[Task]()
    for task in tasks[:end]:
        is_mark = task.kind is Kind.MARK_APPLIED and task.file >= first_new
        (marks if is_mark else others).append(task)
    return [*others, *tasks[end : end + 1], *marks, *tasks[end + 1 :]]


def _reached_by_all(state: State) -> tuple[int, int]:
    """Return how many migrations are (applied, finished) for all tables. A restored table may be behind the folder."""
    positions = [state.folder.position, *(record.position for record in state.records.values())]
    return min(one.applied for one in positions), min(one.finished for one in positions)


# --- what `apply` must refuse -----------------------------------------------------------------------------------------


def _validate_apply(folder: Folder, state: State, pending: Sequence[Task]) -> Validation:
    """Decide which of the `pending` steps of `after` this `apply` runs. Raises SchemaError for an unsafe deployment.

    Early steps are used only if the resulting schemas are the same as without them.
    """
    first = min(state.folder.initial, len(folder.names))
    moved = blocking_checks(folder, state, pending)
    pending = _rescheduled(pending, Validation(first, moved))
    if early := early_keys(folder, state, pending):
        reordered = _rescheduled(pending, Validation(first, early=early))
        with contextlib.suppress(SchemaError):
            finishes = _files_to_finish(folder, state, reordered)
            if may_reorder(state, _unskipped(pending), _unskipped(reordered)):
                return Validation(finishes, moved, early, is_lasting=finishes == first)
    finishes = _files_to_finish(folder, state, pending)
    return Validation(finishes, moved, is_lasting=finishes == first and not early)


def _unskipped(tasks: Sequence[Task]) -> list[Task]:
    return [task for task in tasks if task.kind is not Kind.SKIP]


def _files_to_finish(folder: Folder, state: State, pending: Sequence[Task]) -> int:
    """Return how many leading migrations `apply` must also finish. Raises SchemaError if the deployment is unsafe."""
    count = min(state.folder.initial, len(folder.names))
    due = [task for task in _unskipped(pending) if task.file >= count]
    while (needed := _blocking_restored_drop(folder, state, due, count)) is not None:
        count = needed.file + 1
    refuse_data_loss(folder, state.replace(existing=state.existing - new_tables(folder, state)), due)
    return count


def _blocking_restored_drop(folder: Folder, state: State, due: Sequence[Task], count: int) -> Task | None:
    """Return the last drop that a restore has undone and that an already applied migration depends on, or None.

    The first `count` migrations are finished anyway. Raises SchemaError if any other unfinished step blocks `apply`.
    """
    _, applied, finished = state.folder.position
    merged = {file for file in range(applied, len(folder.names)) if state.is_applied(folder, file)}
    opening = set(range(_reached_by_all(state)[0], len(folder.names))) - merged
    opening.update(one.file for one in due if not one.is_after)
    due = [
        dataclasses.replace(task, is_after=False) if task.file < count or _is_repeated(folder, state, task) else task
        for task in due
    ]
    # An error must name a drop if there is one, because its advice to finish would delete values.
    found = sorted(blockers(folder, state, due, opening), key=lambda pair: (not pair[0].deleted_data, pair[0].file))
    for task, blocked in found:
        if task.file >= finished or blocked >= applied:
            raise blocked_by(folder, state, task, blocked)
    return max((task for task, _ in found), key=lambda task: task.file, default=None)


def _is_repeated(folder: Folder, state: State, task: Task) -> bool:
    """Return True if a restore has undone the pending `task`, and `apply` must repeat it. Drops are excluded."""
    return state.is_finished(folder, task.file) and not task.is_drop


def _refuse_partial(folder: Folder, state: State, task: Task) -> None:
    if task.kind is not Kind.STEP or len(task.places) == 1 or not (passed := state.passed_by(task)):
        return
    others = ", ".join(repr(place.name) for place in passed)
    behind = ", ".join(repr(place.name) for place in task.places if place not in passed)
    raise Principle.ONE_HISTORY.refusal(
        f"the step `{task}` of {folder.names[task.file]} is finished for table {others}, but not for {behind}, which "
        "was restored or dropped",
        "Restore all of these tables from one backup",
        f"If you have corrected the rows yourself, --skip {skip_name(task)} (skip=[...]) leaves the step out.",
    )


# --- the runner's own tasks -------------------------------------------------------------------------------------------


def _withdrawals(folder: Folder, state: State, pending: Sequence[Task], tasks: Sequence[Task]) -> Iterator[Task]:
    """Yield a WITHDRAW task for each interrupted step that was removed from the folder, or is no longer next."""
    keys = {task.key for task in (*folder.tasks, *pending)}
    for place, record in state.records.items():
        if record.running is None:
            continue
        if tasks:
            stays = tasks[0].kind is not Kind.SKIP and place in tasks[0].places and state.is_running(tasks[0])
        else:
            stays = record.running.key in keys or is_ahead(folder, record.position)
        if not stays:
            yield Task(Kind.WITHDRAW, len(folder.names) - 1, (place,))


def upkeep_tasks(folder: Folder, state: State, *, purges: bool) -> Iterator[Task]:
    """Yield the cleanup tasks that steps and restores have left, such as purging dropped fields or repairing indexes.

    They run last, because a step may make them unnecessary.
    """
    last = max(min(len(folder.names), state.folder.position.applied) - 1, 0)
    jobs = {task.job for task in folder.tasks if task.job and state.is_pending(task)}
    for place, record in state.records.items():
        for job in record.backfills:
            if job not in jobs and file_of(job) in folder.names:
                yield Task(Kind.CANCEL_JOB, last, (place,), job=job)
        if record.needs_purge and purges:
            yield Task(Kind.PURGE, last, (place,), is_after=True)
        if place in state.incomplete and record.running is None and not is_ahead(folder, record.position):
            yield Task(Kind.REPAIR, last, (place,), key=f"{folder.names[last]}/repair")
    # The plain `apply` of a starting replica must not wait for a long purge because of this task.
    if purges and (ended := ended_runs(folder, state)):
        yield Task(Kind.END_STOPPED_RUN, last, tuple(ended))
    if any(record.needs_wait for record in state.records.values()):
        yield Task(Kind.WAIT, last)
