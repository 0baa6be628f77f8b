"""Warnings and advice about steps that may be right, but need a second look. No I/O."""

import datetime
import itertools
from collections.abc import Iterator, Sequence

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.runner.destructive_steps import drop_warnings, repeated_drops
from pytikv.model.migrations.runner.planning import Command, functions_that_keep, pending_tasks
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.stopped_runs import conversions, waiver_options
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task, skip_name
from pytikv.model.migrations.steps.data import EMPTY_MIGRATION_ADVICE
from pytikv.model.migrations.steps.fields import AddField, DropField
from pytikv.model.migrations.steps.references import AddReference, DropReference
from pytikv.model.migrations.steps.tables import AlterTable
from pytikv.model.rows.expiry import is_expired
from pytikv.model.schema.catalog.closed_tables import LET_COMPLETE
from pytikv.model.schema.definition.fit import MIGRATE

_PASSED_ROWS = (
    "keeps what it has changed, and does not visit those rows again, even if they are written meanwhile. To redo "
    "them, add a second Backfill after it"
)


def warnings_for(folder: Folder, state: State, tasks: Sequence[Task], command: Command) -> Iterator[str]:
    """Yield the warnings about a plan. Raises SchemaError if `finish` was called in place of `apply`."""
    unapplied = folder.names[state.folder.position.applied :]
    if command == "finish" and unapplied:
        text = (
            f"{unapplied[0]} is not applied, so finish leaves it out: run pytikv schema apply, and deploy its release"
        )
        if not tasks:
            raise SchemaError(text)
        yield text
    if command == "apply":
        yield from _left_for_finish(folder, state, tasks)
        early = {task.key for task in tasks if task.is_early}
        pending = [task for task in pending_tasks(folder, state, len(folder.names)) if task.key not in early]
        yield from drop_warnings(folder, state, pending)
        yield from _functions_behind_drops(folder, state, pending)
        yield from _functions_after_restore(folder, state, tasks)
        yield from _interrupted_stops(folder, state, pending)
    for task in repeated_drops(folder, state, tasks):
        yield f"`{task}` of {folder.names[task.file]} runs again, and deletes what a restore has brought back"
    yield from _repeated_backfills(folder, state)
    for task in tasks:
        if task.kind is not Kind.STEP or not task.job:
            continue
        subject = f"`{task}` of {folder.names[task.file]}"
        if _has_changed_rows(state, task) and not state.is_running(task):
            yield f"{subject} continues where it has stopped. It {_PASSED_ROWS}"
        if command == "apply" and _misses_old_release(folder, state, task):
            yield (
                f"{subject} is in `before`, so it misses what the old release writes from now on. Unless that release "
                "keeps the result up to date, also list a Backfill in `after`"
            )


def _left_for_finish(folder: Folder, state: State, planned: Sequence[Task]) -> Iterator[str]:
    """Warn of each step left to `finish` whose absence could silently give the new release wrong results."""
    keys = {task.key for task in planned}
    for task in folder.tasks:
        if task.file < state.folder.position.finished or task.key in keys or not state.is_pending(task):
            continue
        step, text = task.step, f"`{task}` of {folder.names[task.file]} has no effect until pytikv schema finish"
        if task.is_data and step in folder.migrations[task.file].data_migrations_of_finish:
            yield f"{text}. {EMPTY_MIGRATION_ADVICE}"
        elif isinstance(step, DropReference) and step.dropped.on_delete != "restrict":
            yield f"{text}, so the new release cannot delete a row of {step.dropped.parent!r} that has such children"
        elif isinstance(step, AddReference) or (isinstance(step, AlterTable) and "expires" in step.options):
            yield f"{text}, so the new release must not rely on it before"


def _functions_behind_drops(folder: Folder, state: State, pending: Sequence[Task]) -> Iterator[str]:
    drops = [task for task in pending if task.is_drop and task.deleted_data]
    functions = [task for task in pending if task.is_data and not state.is_applied(folder, task.file)]
    for drop, function in itertools.product(drops, functions):
        if drop.file < function.file and drop.place in state.existing.intersection(function.places):
            yield (
                f"`{function}` of {folder.names[function.file]} still gets {drop.deleted_data}, which the new release "
                f"no longer writes. If it reads them, leave the drop of {folder.names[drop.file]} to a later release"
            )


def _functions_after_restore(folder: Folder, state: State, planned: Sequence[Task]) -> Iterator[str]:
    """Warn if `apply` repeats a data migration after a restore, since an old release may have been restored too."""
    for task in planned:
        is_repeated = task.is_after and state.is_finished(folder, task.file) and task.place in state.existing
        if task.kind is Kind.STEP and task.is_data and is_repeated:
            name = folder.names[task.file]
            yield (
                f"`{task}` of {name} runs again now, because a restore has undone it, and finish will not repeat it. "
                f"It misses what a release without {name} writes from now on. If such a release runs, correct those "
                "rows with a step in `after` of a new migration"
            )


def _interrupted_stops(folder: Folder, state: State, pending: Sequence[Task]) -> Iterator[str]:
    """Warn of a migration with `stopped = True` whose `after` steps were interrupted.

    This is not an error, because the application's processes run `apply` when they start, and must be able to.
    """
    for file in sorted({task.file for task in pending if task.step and task.step.narrowed_field}):
        steps = [task for task in folder.tasks if task.file == file and task.is_after and task.places]
        has_begun = any(state.is_running(one) or state.error_of(one) or not state.is_pending(one) for one in steps)
        if has_begun and folder.migrations[file].is_stopped:
            yield (
                f"{folder.names[file]} has stopped = True, and its steps were interrupted, so its release may meet "
                "rows that it cannot read. Run pytikv schema finish again"
            )


def _repeated_backfills(folder: Folder, state: State) -> Iterator[str]:
    """Warn if one migration cancels a backfill and adds another, which would convert some rows a second time."""
    backfills = [task for task in folder.tasks if task.job and task.place in state.records]
    for new, old in itertools.product(filter(state.is_pending, backfills), backfills):
        has_run = state.has_run(old, old.place) or _has_changed_rows(state, old)
        canceller = folder.canceller_of(old) if has_run and old.place == new.place else None
        if canceller is not None and canceller.file == new.file:
            yield (
                f"`{new}` of {folder.names[new.file]} also gets the rows that the cancelled `{old}` of "
                f"{folder.names[old.file]} has changed in this database. If they must not be converted twice, correct "
                "that backfill in its own migration instead"
            )


def _has_changed_rows(state: State, task: Task) -> bool:
    return task.place in state.records and task.job in state.records[task.place].backfills


def _misses_old_release(folder: Folder, state: State, task: Task) -> bool:
    has_old_release = task.file >= max(state.folder.initial, state.folder.position.finished)
    if task.is_after or task.place not in state.existing or not has_old_release:
        return False
    return not any(
        one.job and one.is_after and (one.file, one.place) == (task.file, task.place) for one in folder.tasks
    )


def refuse_past_expiry(folder: Folder, state: State, now: datetime.datetime) -> None:
    """Raise SchemaError if a release that lacks the field of `expires` would insert rows that have already expired."""
    tasks = [task for task in folder.tasks if task.file >= state.folder.position.applied and state.is_pending(task)]
    expiring = {(place, schema.expires) for place, schema in state.schemas.items()}
    expiring |= {(one.place, str(one.step.options.get("expires"))) for one in tasks if isinstance(one.step, AlterTable)}
    for task in tasks:
        step = task.step
        if not isinstance(step, (AddField, DropField)) or (task.place, step.name) not in expiring:
            continue
        for value in step.field.missing if isinstance(step, AddField) else (step.fill,):
            time = datetime.datetime.fromisoformat(value) if isinstance(value, str) else value
            if task.place in state.existing and task.file >= state.folder.initial and is_expired(time, now):
                raise Principle.BOTH_RELEASES.refusal(
                    f"`{task}` of {folder.names[task.file]} gives the expiry {time} to the rows of a release without "
                    "that field, so they would vanish at once",
                    "Choose a time in the future, such as the year 9999",
                )


def within_step(error: str) -> str:
    """Return the message `error` of a failed data migration, with advice that fits code inside a migration.

    The usual advice, to run `apply`, would mislead there.
    """
    own_table = (
        "a data migration gets the schema of its own step, so declare its Table in the migration, with only the "
        "fields that it needs, and do not import that of the application"
    )
    return error.replace(MIGRATE, own_table).replace(f": {LET_COMPLETE}", ". ")


def after_failure(folder: Folder, state: State, task: Task) -> str:
    """Return the advice for the user after `task` has failed and was withdrawn."""
    advice = _how_to_correct(folder, state, task)
    if isinstance(task.step, AddReference) and (functions := functions_that_keep(folder, state, task)):
        cancels = ", ".join(f"Cancel{tuple(skip_name(one).rsplit('.', 1))}" for one in functions)
        advice += (
            ".\nA later migration undoes this step, but a Run in between may rely on it. To skip both, here and "
            f"in every new database, add a migration with {cancels}"
        )
    if converted := [one for place in task.places for one in conversions(folder, state, place)]:
        advice += (
            f".\nIf you correct a converted row while all processes stay stopped, pass {waiver_options(converted)}"
        )
    return advice


def _usable_declaration(folder: Folder, state: State, task: Task) -> str:
    """Return a phrase that tells the user which release's classes can correct the rows that failed `task`, or "".

    The newest classes cannot use a table until all its steps in `before` have succeeded.
    """
    name = folder.names[task.file]
    if not task.is_after:
        return f" with the tables as they were declared before {name}, as in the running release"
    later = [one for one in folder.tasks if one.file > task.file and not one.is_after and task.place in one.places]
    return f" with the tables as they were declared for {name}" if any(map(state.is_pending, later)) else ""


def _how_to_correct(folder: Folder, state: State, task: Task) -> str:
    if task.kind is not Kind.STEP:
        return "Correct the rows, and run the command again"
    if not task.is_data:
        return f"Correct the rows{_usable_declaration(folder, state, task)}, and run the command again"
    advice = (
        "Correct the rows or the data migration, and run the command again.\n"
        f"After an edit, a database that has finished the step needs apply with --skip {skip_name(task)}"
    )
    return f"{advice}.\nThe backfill {_PASSED_ROWS}" if _has_changed_rows(state, task) else advice
