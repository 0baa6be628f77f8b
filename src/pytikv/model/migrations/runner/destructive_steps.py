"""Keep destructive steps from deleting data that a data migration or a running release may still need. No I/O.

Nothing declares what a data migration reads, so all data migrations on a table run before anything is deleted from it.
That protects the stored values, but not what is written during a deployment. A safe conversion of a field takes three
releases: the first writes both fields and backfills, the second reads the new field, and the third drops the old one.
`apply` refuses what looks like a conversion in fewer releases.
"""

import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.principles import UNLESS_STOPPED, Principle
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task, needs_rule_gone
from pytikv.model.migrations.steps.base import Subject
from pytikv.model.migrations.steps.fields import DropField, FieldStep
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.migrations.steps.rules import DropIndex
from pytikv.model.migrations.steps.tables import AlterTable, DropTable
from pytikv.model.storage.location import TableLocation


def with_destructive_steps_last(state: State, tasks: Sequence[Task]) -> list[Task]:
    """Return `tasks` with each destructive `after` step moved behind its table's data migrations, where possible."""
    ordered, with_function = list(tasks), set[TableLocation]()
    for task in reversed(tasks):
        if task.is_data:
            with_function.update(state.existing.intersection(task.places))
        if task.kind is Kind.STEP and task.deleted_data and task.is_after and task.place in with_function:
            at = ordered.index(task)
            ordered[at:] = _postponed(task, ordered[at + 1 :])
    return ordered


def _postponed(deletion: Task, later: Sequence[Task]) -> list[Task]:
    ordered, ahead, held, steps = [deletion, *later], list[Task](), [deletion], [deletion]
    for at, task in enumerate(later):
        must_follow = any(_must_follow(task, one) for one in steps)
        # The drop of the old expiry index can wait too. Any other step may be one that the data migration needs.
        if must_follow and not (task.is_after and isinstance(task.step, (DropIndex, DropField))):
            break
        if must_follow:
            steps.append(task)
        if must_follow or task.kind is Kind.MARK_FINISHED:
            held.append(task)
        else:
            ahead.append(task)
        if task.is_data and deletion.place in task.places:
            ordered = [*ahead, *held, *later[at + 1 :]]
    return ordered


def _must_follow(later: Task, earlier: Task) -> bool:
    step, other = later.step, earlier.step
    if step is None or other is None or step.is_data or later.kind is Kind.SKIP:
        return False
    if needs_rule_gone(later, earlier):
        return True
    if isinstance(other, DropField):
        return isinstance(step, FieldStep) and _needs_field_gone(step, other)
    return not step.touches.isdisjoint(other.touches)


def _needs_field_gone(step: FieldStep, drop: DropField) -> bool:
    """Return True if `step` reuses the name of the field that `drop` removes, or changes a field that encloses it."""
    name = step.new_name if isinstance(step, RenameField) else step.path[-1]
    return not step.touches.isdisjoint(drop.touches) and (name in drop.path or step.path[-1] in drop.path)


def refuse_data_loss(folder: Folder, state: State, due: Sequence[Task]) -> None:
    """Raise SchemaError if a rolling deployment of the pending tasks `due` could lose data."""
    functions = [(at, task) for at, task in enumerate(due) if task.is_data and not state.is_applied(folder, task.file)]
    for at, task in enumerate(due):
        if (
            not (task.is_drop or task.deleted_data)
            or state.is_finished(folder, task.file)
            or task.place not in state.existing
        ):
            continue
        for position, function in functions:
            if task.place in function.places and position < at and task.is_drop:
                raise _drop_behind_function(folder, function, task)
            if task.place in function.places and position > at and _needs_own_release(folder, task, function):
                raise _function_after_deletion(folder, state, task, function)
        if task.is_drop and not state.is_applied(folder, task.file):
            _refuse_skipped_release(folder, state, task)


def _needs_own_release(folder: Folder, earlier: Task, function: Task) -> bool:
    """Return True if the destructive step `earlier` and the later data migration `function` need separate releases.

    That is so if the step is in `before`, or drops a field while the data migration gets a new field or table to fill.
    """
    if not earlier.is_after:
        return bool(earlier.deleted_data)
    added = [task for task in folder.tasks if task.step and task.step.adds_storage]
    has_target = any(earlier.file <= task.file <= function.file and task.place in function.places for task in added)
    return isinstance(earlier.step, DropField) and has_target


def _drop_behind_function(folder: Folder, function: Task, drop: Task) -> SchemaError:
    """Return the error for a deployment that both runs the data migration `function` and the later `drop`."""
    return Principle.DROP_LAST.refusal(
        f"one deployment would {function} ({folder.names[function.file]}) and {drop} ({folder.names[drop.file]}). "
        "If the data migration reads the dropped values, it misses what is written during the deployment",
        "Leave the drop to a later release",
        UNLESS_STOPPED,
    )


def _function_after_deletion(folder: Folder, state: State, deletion: Task, function: Task) -> SchemaError:
    return Principle.DROP_LAST.refusal(
        f"{folder.names[function.file]} cannot be applied, because {folder.names[deletion.file]} has yet to "
        f"{deletion}. That deletes {deletion.deleted_data}: if `{function}` needs them, move the destructive step "
        "after it",
        _how_to_finish(folder, state, deletion.file),
        UNLESS_STOPPED,
    )


class _Release(NamedTuple):
    """A migration whose release may be the first to read the result of a data migration.

    Until that migration is finished, a running release may read the old values. If `is_likely`, dropping them is
    refused; otherwise it only gives a warning.
    """

    file: int
    is_likely: bool


def _refuse_skipped_release(folder: Folder, state: State, drop: Task) -> None:
    for release, text in _skipped_releases(folder, state, drop):
        if release.is_likely:
            raise Principle.DROP_LAST.refusal(
                f"{folder.names[drop.file]} cannot be applied, because it would {drop}. {text}",
                _how_to_finish(folder, state, release.file),
                UNLESS_STOPPED,
            )


def drop_warnings(folder: Folder, state: State, pending: Sequence[Task]) -> Iterator[str]:
    """Warn of each pending drop whose values a running release might still read, though that is unlikely."""
    for drop in pending:
        if drop.is_drop and not state.is_applied(folder, drop.file) and drop.place in state.existing:
            for release, text in itertools.islice(_skipped_releases(folder, state, drop), 1):
                name = folder.names[release.file]
                yield f"finish will {drop}. {text}. If so, first deploy and finish the release with {name}"


def _skipped_releases(folder: Folder, state: State, drop: Task) -> Iterator[tuple[_Release, str]]:
    """Yield (release, explanation) for each unfinished release that should replace the running one before `drop` runs.

    The release that converts a field still reads the old field. So a second release, which reads only the new field,
    must be deployed before a third one drops the old field.
    """
    for task in reversed(folder.tasks):
        if not (task.is_data and state.has_run(task, drop.place)):
            continue
        name = folder.names[task.file]
        text = f"The release with {name} may still run, and read these values in place of the result of `{task}`"
        yield from ((one, text) for one in _second_releases(folder, state, task) if one.file < drop.file)
    text = f"The release with a conversion that {folder.names[0]} replaces may still run, and read these values"
    yield from ((one, text) for one in _after_squash(folder, state) if one.file < drop.file)


def awaited_releases(folder: Folder, state: State, passed: Sequence[Task]) -> set[int]:
    """Return the indexes of the migrations that must be finished before a later one may drop a field or table.

    `passed` has the completed tasks. A drop must wait until a release reads the results of the data migrations among
    them, instead of the old values. The returned migrations probably belong to such a release.
    """
    releases = [one for task in passed for one in _second_releases(folder, state, task)]
    return {one.file for one in (*releases, *_after_squash(folder, state)) if one.is_likely}


def _after_squash(folder: Folder, state: State) -> list[_Release]:
    """Return the unfinished empty migrations that follow a squash.

    Each may mark the release that first reads the result of a data migration which the squash has replaced.
    """
    return _empty_files(folder, state, 0) if folder.migrations[0].replaced else []


def _second_releases(folder: Folder, state: State, function: Task) -> list[_Release]:
    """Return the unfinished migrations whose release may be the first to read what the task `function` has converted.

    These are the later empty migrations. A further guess is the first migration that changes the field or table which
    was added for `function`. That guess is likely only until the database has finished a migration after that of
    `function`.
    """
    if not (function.is_data and function.is_after):
        return []
    found = _empty_files(folder, state, function.file)
    guess = next(_files_on_targets(folder, function), None)
    if guess is None or _has_ended(folder, state, guess):
        return found
    if any(one.is_empty for one in folder.migrations[function.file : guess]):
        return found
    return [_Release(guess, is_likely=not _has_ended(folder, state, function.file + 1)), *found]


def _empty_files(folder: Folder, state: State, file: int) -> list[_Release]:
    """Return the unfinished migrations without steps that follow `file`.

    Each may mark the release that first reads a data migration's result, since none says what it is for.
    """
    empty = [later for later in range(file + 1, len(folder.names)) if folder.migrations[later].is_empty]
    return [_Release(later, is_likely=True) for later in empty if not _has_ended(folder, state, later)]


def _has_ended(folder: Folder, state: State, file: int) -> bool:
    """Return True if no release that lacks the migration `file` can still be running."""
    return file < state.folder.initial or state.is_finished(folder, file)


def _files_on_targets(folder: Folder, function: Task) -> Iterator[int]:
    targets: set[Subject] = set()
    for task in folder.tasks:
        if task.step is None or set(task.places).isdisjoint(function.places):
            continue
        if task.file > function.file:
            tables = {Subject(name, "table", name) for name in task.step.tables}
            if not task.is_drop and not targets.isdisjoint(task.step.touches | tables):
                yield task.file
        # A data migration may have a migration of its own, after the one that `make` has written.
        elif task.file >= max(function.file - 1, 1) and task.step.adds_storage:
            targets |= task.step.touches


def repeated_drops(folder: Folder, state: State, tasks: Sequence[Task]) -> list[Task]:
    """Return the drops among `tasks` that were done before, and are pending again because their table was restored."""
    return [task for task in tasks if task.is_drop and task.place in state.existing and _was_done(folder, state, task)]


def _was_done(folder: Folder, state: State, task: Task) -> bool:
    if task.is_after:
        return state.is_finished(folder, task.file)
    # If the table has applied the migration too, the step was added to it afterwards.
    record = state.records.get(task.place)
    return (record.position.applied if record else 0) <= task.file and state.is_applied(folder, task.file)


def refuse_repeated_drops(folder: Folder, state: State, tasks: Sequence[Task]) -> None:
    """Raise SchemaError if `apply` would delete restored data. The restore may be meant to bring it back."""
    if repeated_drops(folder, state, tasks):
        raise _restored_data_at_risk(folder, state)


def _restored_data_at_risk(folder: Folder, state: State, remark: str = "") -> SchemaError:
    # The advised --stopped also runs the drops that this call would leave out.
    drops = repeated_drops(folder, state, [task for task in folder.tasks if state.is_pending(task)])
    steps = " and ".join(f"{task} ({folder.names[task.file]})" for task in drops)
    tables = dict.fromkeys(task.place.name for task in drops)
    copies = " and ".join(f"`pytikv restore FOLDER --table {name} --as {name}_kept`" for name in tables)
    return Principle.DROP_LAST.refusal(
        f"apply has changed nothing, because the migrations would {steps} a second time. That deletes what a restore "
        "has brought back, and what was written there since",
        f"To keep the data, stop all processes, and save it with `pytikv backup FOLDER` and {copies}.\n"
        f"Then run apply with --stopped (stopped=True), which drops it, and copy the saved data back{remark}",
    )


def blocked_by(folder: Folder, state: State, waiting: Task, file: int) -> SchemaError:
    """Return the error for applying the migration `file` while the task `waiting` is unfinished."""
    name, step, caution = folder.names[waiting.file], waiting.step, ""
    # The usual advice, to run finish, would delete the restored data.
    if repeated_drops(folder, state, [waiting]):
        remark = f".\nTo keep only this field without a stop, give cancels={name!r} to the later AddField"
        return _restored_data_at_risk(folder, state, remark if isinstance(step, DropField) else "")
    # After a rollback, the later migration may only be meant to undo a drop.
    if isinstance(step, DropField):
        caution = f". That deletes its values: to keep them, give cancels={name!r} to the later AddField"
    elif isinstance(step, (DropIndex, DropTable)):
        caution = ". To keep it, remove the drop and the step that adds it again, unless a database has run them"
    elif isinstance(step, AlterTable) and waiting.deleted_data:
        earlier = step.replaced["expires"]
        remedy = f"let the next migration go back to expires={earlier!r}"
        caution = f". That deletes {waiting.deleted_data}: to keep them, {remedy}"
    drops = [task for task in folder.tasks if task.file == file and task.is_drop and task.place in waiting.places]
    principle = Principle.DROP_LAST if waiting.is_data and drops else Principle.FINISH_FIRST
    return principle.refusal(
        f"{folder.names[file]} cannot be applied, because {name} has yet to {waiting}{caution}",
        _how_to_finish(folder, state, waiting.file),
        UNLESS_STOPPED,
    )


def _how_to_finish(folder: Folder, state: State, file: int) -> str:
    # `finish` stops at the first migration that the database lacks, even if a merged branch has applied later ones.
    if file < state.folder.position.applied:
        return f"When the release with {folder.names[file]} runs everywhere, run pytikv schema finish"
    merged = ", ".join(name for name in folder.names[file + 1 :] if name in state.folder.merged)
    also = f". Merge {merged} into it, which the database already has" if merged else ""
    return f"First deploy the release with {folder.names[file]}, with its apply and finish{also}"
