"""Track an unfinished `apply --stopped`. No I/O.

Such a run may convert values and then drop their source, because no program writes. After an interruption that no
longer holds: the old release may have run again. So each table stores a `StoppedRun` until the run's migrations are
finished, and a pending destructive step depends on the `checksums` of the rows that were converted before it.
`stale_rows` compares them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.runner.dependence import has_release
from pytikv.model.migrations.runner.records import StoppedRun
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Task
from pytikv.model.migrations.steps.data import DataStep
from pytikv.model.storage.place import Place

_AGAIN: Final = "_again"
"""The suffix of a function that converts the rows of another function again."""
_NO_RUN: Final = StoppedRun((), {})


def name_of(task: Task) -> str:
    """Return the name of a data step in a `StoppedRun`. That of a backfill survives a correction of its function."""
    return task.job or task.key


def unfinished_run(folder: Folder, state: State, place: Place) -> StoppedRun | None:
    """Return the stopped run of a table, if it has begun and has yet to finish a migration of this folder."""
    run = state.stopped_runs.get(place) or _unrecorded_run(folder, state, place)
    has_begun = any(name in state.folder.position.files or name in state.folder.merged for name in run.files)
    if not has_begun or not _unfinished_files(folder, state, run):
        return None
    # pytikv 0.6.0 may have continued the run without recording its steps.
    own = [task for task in folder.tasks if task.is_data and place in task.places]
    begun = [task for task in own if folder.names[task.file] in run.files and has_converted(state, task, place)]
    return StoppedRun(run.files, {**dict.fromkeys(map(name_of, begun), 0), **run.steps})


def _unfinished_files(folder: Folder, state: State, run: StoppedRun) -> list[str]:
    return [name for file, name in enumerate(folder.names) if name in run.files and not state.is_finished(folder, file)]


def _unrecorded_run(folder: Folder, state: State, place: Place) -> StoppedRun:
    """Recognize a run of pytikv 0.6.0, which stored no `StoppedRun`, by a conversion that plain `apply` refuses."""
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


def _unfinished_tasks(folder: Folder, state: State, place: Place) -> list[Task]:
    return [task for task in folder.tasks if not state.is_finished(folder, task.file) and place in task.places]


def has_converted(state: State, task: Task, place: Place) -> bool:
    """Return True if a data step has passed rows that it will not visit again. An unfinished `Run` starts over."""
    record = state.records[place]
    return task.key in record.done or task.job in record.backfills


def recorded(folder: Folder, old: State, new: State, *, is_stopped: bool) -> State:
    """Return the `new` state with up-to-date stopped runs. `is_stopped`: the command is `apply --stopped`."""
    unfinished = {place: run for place in old.records if (run := unfinished_run(folder, old, place))}
    files = [name for run in unfinished.values() for name in run.files]
    if is_stopped and not old.folder.initial:
        files += [name for file, name in enumerate(folder.names) if not old.is_applied(folder, file)]
    runs = {place: run for place, run in new.stopped_runs.items() if place in new.records}
    for place in new.records:
        if files:
            steps = unfinished.get(place, _NO_RUN).steps
            runs[place] = StoppedRun(tuple(dict.fromkeys(files)), {**steps, **_new_step(folder, old, new, place)})
        elif place not in runs and not old.folder.initial and _new_step(folder, old, new, place):
            # After an edit or a merge, this conversion could otherwise pass for an unrecorded run.
            runs[place] = _NO_RUN
    return new.replace(stopped_runs=runs)


def _new_step(folder: Folder, old: State, new: State, place: Place) -> dict[str, int]:
    """Return the entry for a data step that begins at the first row with this change of the state."""
    running, before = new.records[place].running, old.records.get(place)
    if running is None or before is None or running == before.running:
        return {}
    tasks = [task for task in folder.tasks if task.key == running.key and task.is_data]
    return {name_of(task): running.since for task in tasks if not has_converted(old, task, place)}


def ended_runs(folder: Folder, state: State) -> list[Place]:
    """Return the tables whose stored run is no longer needed."""
    return [place for place in state.stopped_runs if _has_ended(folder, state, place)]


def _has_ended(folder: Folder, state: State, place: Place) -> bool:
    # The folder of an earlier release lacks the migrations that would decide this.
    run = state.stopped_runs[place]
    if run.files:
        return set(run.files).issubset(folder.names) and not _unfinished_files(folder, state, run)
    has_functions = any(task.is_data for task in _unfinished_tasks(folder, state, place))
    return not has_functions and set(state.folder.position.files).issubset(folder.names)


def refuse_plain_apply(folder: Folder, state: State) -> None:
    """Raise SchemaError if a stopped run has yet to finish a migration of this folder."""
    for place in state.records:
        if run := unfinished_run(folder, state, place):
            raise SchemaError(
                f"{_unfinished_files(folder, state, run)[0]} belongs to an unfinished apply --stopped, so its release "
                "cannot start yet: stop all programs that use the tables, and run apply with --stopped (stopped=True) "
                "again"
            )


def pending_loss(folder: Folder, state: State, place: Place) -> Task | None:
    """Return the first destructive step that a stopped run has yet to do in a table."""
    run = unfinished_run(folder, state, place)
    if run is None:
        return None
    last = folder.names.index(_unfinished_files(folder, state, run)[-1])
    for task in folder.tasks:
        is_loss = (task.is_drop or task.loss) and task.place == place and task.file <= last
        if is_loss and state.is_pending(task) and folder.canceller_of(task) is None:
            return task
    return None


def conversions(folder: Folder, state: State, place: Place, run: StoppedRun) -> list[Task]:
    """Return the data steps of a run whose results are final: they have passed rows, and no later step repeats them."""
    own = [task for task in folder.tasks if task.is_data and place in task.places]
    skipped = state.records[place].skipped
    found = []
    for at, task in enumerate(own):
        later = [one for one in own[at + 1 :] if one.key not in skipped and folder.canceller_of(one) is None]
        is_repeated = any(_repeats(one, task) and folder.names[one.file] in run.files for one in later)
        if name_of(task) in run.steps and has_converted(state, task, place) and not is_repeated:
            found.append(task)
    return found


def _repeats(later: Task, task: Task) -> bool:
    # Functions of different migrations may share a name by chance.
    name, later_name = _function_name(task), _function_name(later)
    return later_name == name + _AGAIN or (later_name == name and later.file == task.file)


def _function_name(task: Task) -> str:
    assert isinstance(task.step, DataStep)
    return task.step.function.__name__


def stale_conversion(folder: Folder, loss: Task, stale: Sequence[Task], evidence: str) -> SchemaError:
    """Return the error for converted rows that may have been written since the interruption."""
    done = " and ".join(f"`{task}`" for task in stale)
    steps = " and ".join(_repetition(task, loss.place) for task in stale)
    # A destructive step may have waited for the functions of later migrations.
    file = folder.names[max(loss.file, stale[-1].file)]
    position = "before that step" if stale[-1].file <= loss.file else f"after `{stale[-1]}`"
    skips = " ".join(f"--skip {file}.{_function_name(task)}{_AGAIN}" for task in stale)
    return SchemaError(
        f"cannot {loss}, because the result of {done} may be out of date: apply --stopped was interrupted, and "
        f"{evidence}. To convert the rows again, add {steps} to {file} directly {position}, and run apply with "
        "--stopped (stopped=True). The new function also gets the rows that are already converted. A database that "
        f"has finished {file} then needs {skips}"
    )


def _repetition(task: Task, place: Place) -> str:
    function = _function_name(task) + _AGAIN
    if task.job:
        return f"Backfill({place.name!r}, {function})"
    return f"Run({function}, {[one.name for one in task.places]!r})"
