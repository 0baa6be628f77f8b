"""Track an unfinished `apply --stopped`. No I/O.

Such a run needs to convert each row only once, because no process writes. After an interruption that no longer holds:
the old release may have run again. So each table stores a `StoppedRun` until the run's migrations are finished for that
table, and every data migration of the run stores `checksums` of the rows that it has converted. `stale_rows` compares
them.
"""

from collections.abc import Collection, Sequence
from typing import Final

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.principles import APPLY_STOPPED, Principle
from pytikv.model.migrations.runner.dependence import has_release
from pytikv.model.migrations.runner.records import StoppedRun, file_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Task, skip_name
from pytikv.model.migrations.steps.data import DataStep
from pytikv.model.storage.location import TableLocation

AGAIN: Final = "_again"
"""The suffix in the name of a function that repeats another function's conversion, as in `to_cents_again`."""
_NO_RUN: Final = StoppedRun((), {})


def name_of(task: Task) -> str:
    """Return the name under which a stopped run records the data migration `task`. It survives edits of the code."""
    return task.job or f"{file_of(task.key)}/{'after' if task.is_after else 'before'}.{_function_name(task)}"


def unfinished_run(folder: Folder, state: State, place: TableLocation) -> StoppedRun | None:
    """Return the record of the stopped run on the table `place` if it has begun and is not finished, or else None."""
    run = state.stopped_runs.get(place) or _unrecorded_run(folder, state, place)
    migrations = _migrations_of(run)
    has_begun = any(name in state.folder.position.files or name in state.folder.merged for name in migrations)
    if not has_begun or not _unfinished_files(folder, state, place, migrations):
        return None
    # pytikv 0.6.0 may have continued the run without recording its steps.
    own = [task for task in folder.tasks if task.is_data and place in task.places]
    begun = [task for task in own if folder.names[task.file] in run.files and has_converted(state, task, place)]
    return StoppedRun(run.files, {**dict.fromkeys(map(name_of, begun), 0), **run.steps})


def _migrations_of(run: StoppedRun) -> set[str]:
    """Return the names of the migrations that `run` applies, or whose data migrations it has begun."""
    return {*run.files, *map(file_of, run.steps)}


def _unfinished_files(folder: Folder, state: State, place: TableLocation, names: Collection[str]) -> list[str]:
    numbered = enumerate(folder.names)
    return [name for file, name in numbered if name in names and not _is_finished(folder, state, place, file)]


def _is_applied(folder: Folder, state: State, place: TableLocation, file: int) -> bool:
    """Return True if the migration `file` is applied, and no restore of the table at `place` has undone that."""
    own = state.records.get(place, state.folder).position
    return state.is_applied(folder, file) and not own.applied <= file < state.folder.position.applied


def _is_finished(folder: Folder, state: State, place: TableLocation, file: int) -> bool:
    """Return True if the migration `file` is finished, and no restore of the table at `place` has undone that."""
    own = state.records[place].position
    return state.is_finished(folder, file) and not own.finished <= file < state.folder.position.finished


def _unrecorded_run(folder: Folder, state: State, place: TableLocation) -> StoppedRun:
    """Reconstruct the record of an interrupted stopped run of pytikv 0.6.0, which stored none, or return an empty one.

    Such a run shows in a conversion that has begun, although `apply` without `--stopped` would have refused it.
    """
    first = max(state.folder.position.finished, state.folder.initial)
    if first >= len(folder.names):
        return _NO_RUN
    # A plain `apply` may convert and drop in a table that the same deployment creates.
    if state.folder.created.get(place.name) in folder.names[first:]:
        return _NO_RUN
    own = [task for task in _unfinished_tasks(folder, state, place) if task.file >= first]
    drops = [task for task in own if task.is_drop and state.is_pending(task)]
    if not drops:
        return _NO_RUN
    earlier = own[: own.index(drops[-1])]
    begun = [task for task in earlier if task.is_data and has_converted(state, task, place)]
    for task in begun:
        # A restore of tables into a new database leaves no versions, and so no evidence.
        is_unreleased = task.is_after and bool(state.folder.versions) and not has_release(folder, state, task)
        if is_unreleased or any(drop.file == task.file for drop in drops):
            return StoppedRun(folder.names[task.file : drops[-1].file + 1], dict.fromkeys(map(name_of, begun), 0))
    return _NO_RUN


def _unfinished_tasks(folder: Folder, state: State, place: TableLocation) -> list[Task]:
    return [task for task in folder.tasks if not state.is_finished(folder, task.file) and place in task.places]


def has_converted(state: State, task: Task, place: TableLocation) -> bool:
    """Return True if the data migration `task` is done on the table, or is a backfill that may have changed rows."""
    record = state.records[place]
    return task.key in record.done or task.job in record.backfills


def recorded(folder: Folder, old: State, new: State, command: str) -> State:
    """Return the state `new` with updated records of stopped runs. `command` is about to commit `new` over `old`."""
    runs = {place: run for place, run in new.stopped_runs.items() if place in new.records}
    for place in () if old.folder.initial else new.records:
        # A plain `apply` compares no rows, so new checksums could hide a write.
        earlier = unfinished_run(folder, old, place) if place in old.records and command != "apply" else None
        run, step = earlier or _NO_RUN, _new_step(folder, old, new, place)
        files = list(run.files)
        if command == "stopped":
            files += [name for file, name in enumerate(folder.names) if not _is_applied(folder, old, place, file)]
        if earlier or files or (step and command == "stopped"):
            runs[place] = StoppedRun(tuple(dict.fromkeys(files)), {**run.steps, **step})
        elif step:
            # After an edit or a merge, this conversion could otherwise pass for an unrecorded run.
            runs.setdefault(place, _NO_RUN)
    return new.replace(stopped_runs=runs)


def _new_step(folder: Folder, old: State, new: State, place: TableLocation) -> dict[str, int]:
    """Return {name: timestamp} of a data migration that begins on the table in the state `new`, or {}.

    A backfill that only continues does not count.
    """
    running, before = new.records[place].running, old.records.get(place)
    if running is None or before is None or running == before.running:
        return {}
    tasks = [task for task in folder.tasks if task.key == running.key and task.is_data]
    return {name_of(task): running.since for task in tasks if not has_converted(old, task, place)}


def ended_runs(folder: Folder, state: State) -> list[TableLocation]:
    """Return the tables whose record of a stopped run can be deleted, because the run's migrations are finished."""
    return [place for place in state.stopped_runs if _has_ended(folder, state, place)]


def _has_ended(folder: Folder, state: State, place: TableLocation) -> bool:
    # The folder of an earlier release lacks the migrations that would decide this.
    if migrations := _migrations_of(state.stopped_runs[place]):
        return migrations.issubset(folder.names) and not _unfinished_files(folder, state, place, migrations)
    has_functions = any(task.is_data for task in _unfinished_tasks(folder, state, place))
    return not has_functions and set(state.folder.position.files).issubset(folder.names)


def refuse_plain_apply(folder: Folder, state: State) -> None:
    """Raise SchemaError if a stopped run has yet to finish a migration of this folder."""
    for place in state.records:
        run = unfinished_run(folder, state, place)
        # The release of a migration that was applied before the run may be deployed, and must be able to start.
        files = _unfinished_files(folder, state, place, run.files) if run else []
        if files and not _is_undone(folder, state, files):
            raise Principle.FINISH_FIRST.refusal(
                f"{files[0]} belongs to an unfinished apply --stopped, so its release cannot start yet",
                f"{APPLY_STOPPED} again",
            )


def _is_undone(folder: Folder, state: State, files: Collection[str]) -> bool:
    """Return True if later migrations cancel every pending step of `files`, and no converted rows need checking."""
    pending = [task for task in folder.tasks if folder.names[task.file] in files and state.is_pending(task)]
    has_conversions = any(conversions(folder, state, place) for place in state.records)
    return not has_conversions and all(map(folder.canceller_of, pending))


def conversions(folder: Folder, state: State, place: TableLocation) -> list[Task]:
    """Return the data migrations of the table's unfinished stopped run whose results could become out of date.

    That happens if the old release writes a row that is already converted. A data migration is left out if a later step
    repeats or cancels it. It is also left out once its input is being dropped.
    """
    # A table that is not created yet, or already dropped, has no run.
    if place not in state.records:
        return []
    run = unfinished_run(folder, state, place)
    if run is None:
        return []

    # Consider only the steps that take effect, up to the run's last migration.
    last = max(file for file, name in enumerate(folder.names) if name in _migrations_of(run))
    skipped = state.records[place].skipped
    tasks = [task for task in folder.tasks if task.file <= last and task.key not in skipped]
    tasks = [task for task in tasks if folder.canceller_of(task) is None]

    found = []
    for at, task in enumerate(tasks):
        # Only a data migration that the run has begun on this table can have converted its rows.
        if not (task.is_data and place in task.places and name_of(task) in run.steps):
            continue
        # A backfill without a job starts over. The function of a `Run` may skip the rows that it has converted.
        if task.job and not has_converted(state, task, place):
            continue
        later = tasks[at + 1 :]
        # A repetition converts the rows again, including those that were written meanwhile.
        is_repeated = any(one.is_data and place in one.places and _repeats(one, task) for one in later)
        # After these drops the old release cannot run, and the function may have lost its input.
        drops = [one for one in later if one.is_drop and one.place in task.places]
        is_source_dropped = bool(drops) and all(state.is_running(one) or not state.is_pending(one) for one in drops)
        if not is_repeated and not is_source_dropped:
            found.append(task)
    return found


def with_dependents(folder: Folder, state: State, stale: Sequence[Task]) -> list[Task]:
    """Return the conversions to repeat: the outdated ones in `stale`, and later ones on the same tables."""
    converted = {task.key for place in state.records for task in conversions(folder, state, place)}
    found, changed = list[Task](), set[TableLocation]()
    for task in folder.tasks:
        if task in stale or (task.key in converted and not changed.isdisjoint(task.places)):
            found.append(task)
            changed.update(task.places)
    return found


def _repeats(later: Task, task: Task) -> bool:
    # Functions of different migrations may share a name by chance.
    name, later_name = _function_name(task), _function_name(later)
    return later_name == name + AGAIN or (later_name == name and later.file == task.file)


def _function_name(task: Task) -> str:
    assert isinstance(task.step, DataStep)
    return task.step.function.__name__


def waiver_of(task: Task) -> str:
    """Return the name that the user passes to `--skip` to declare that the results of `task` are up to date."""
    return skip_name(task) + AGAIN


def waiver_options(tasks: Sequence[Task]) -> str:
    """Return the `--skip` options that declare the results of `tasks` to be up to date."""
    return " ".join(dict.fromkeys(f"--skip {waiver_of(task)}" for task in tasks))


def stale_conversion(folder: Folder, state: State, stale: Sequence[Task], evidence: str) -> SchemaError:
    """Return the error for converted rows that may have been written since the interruption."""
    done = " and ".join(f"`{task}`" for task in stale)
    steps = " and ".join(map(_repetition, stale))
    file, position = _position_behind(folder, state, stale[-1])
    skips = " ".join(f"--skip {file}.{_function_name(task)}{AGAIN}" for task in stale)
    return Principle.DROP_LAST.refusal(
        f"the result of {done} may be out of date: apply --stopped was interrupted, and {evidence}",
        f"To convert the rows again, add {steps} to {file} {position}, and run apply with --stopped (stopped=True).\n"
        "The new function also gets the rows that are already converted, so it must not convert a value twice. A "
        f"database that has finished {file} then needs {skips} once",
        "If you know that the results are up to date, as after your own correction of a row, add no step and pass "
        f"{waiver_options(stale)} (skip=[...]).",
    )


def _position_behind(folder: Folder, state: State, task: Task) -> tuple[str, str]:
    """Tell the user where to add a step that repeats `task`: return a migration's name, and a position in words.

    The earliest possible position is chosen, because any pending step may need the new step's results.
    """
    place = next(place for place in task.places if place in state.records)
    later = range(task.file, len(folder.names))
    file = next((file for file in later if not _is_finished(folder, state, place, file)), task.file)
    if file == task.file and (task.is_after or file >= state.records[place].position.applied - 1):
        return folder.names[file], f"directly after `{task}`"
    steps = "after" if _is_applied(folder, state, place, file) else "before"
    return folder.names[file], f"at the start of `{steps}`"


def _repetition(task: Task) -> str:
    function = _function_name(task) + AGAIN
    if task.job:
        return f"Backfill({task.place.name!r}, {function})"
    return f"Run({function}, {[one.name for one in task.places]!r})"
