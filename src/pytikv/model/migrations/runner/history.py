"""Refuse a folder whose migrations contradict what the database has recorded. No I/O."""

from collections.abc import Collection, Iterator

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.files import lost_replaces
from pytikv.model.migrations.principles import UNLESS_RESET, Principle
from pytikv.model.migrations.runner.records import Position, TableRecord, file_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Task, skip_name
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.storage.location import TableLocation

_ONE_OWNER = "Give the classes of all services to `make` in the folder that owns the table"
_UNDO_EDIT = "Undo the edit, and put the change into a new migration"


def is_ahead(folder: Folder, position: Position) -> bool:
    """Return True if `position` has all migrations of `folder`, followed by those of a later release."""
    return len(position.files) > len(folder.names) and position.files[: len(folder.names)] == folder.names


def is_superseded(folder: Folder, state: State) -> bool:
    """Return True if exactly this folder was applied, and the database has since applied a corrected version of it.

    The replicas of the deployed release still have the earlier version, and must be able to start.
    """
    if folder.version not in state.folder.versions[:-1]:
        return False
    if any(not task.is_after and _is_needed(task, state) for task in folder.tasks):
        return False
    begun = {key for record in state.records.values() for key in record.done}
    begun.update(record.running.key for record in state.records.values() if record.running)
    if any(file_of(key) in folder.names for key in begun - {task.key for task in folder.tasks}):
        return True
    # The correction may only have removed a step.
    pending = [task for task in folder.tasks if state.is_pending(task) and task.place in state.records]
    return any(task.file < state.records[task.place].position.finished for task in pending)


def _is_needed(task: Task, state: State) -> bool:
    """Return True if `task` is pending, and no corrected version of its function has run in its place."""
    is_replaced = task.is_data and all(state.finished_uses(task, place) for place in task.places)
    return state.is_pending(task) and not is_replaced


def check_history(folder: Folder, state: State, skip: Collection[str] = ()) -> None:
    """Raise SchemaError if another folder owns a table, or if a step that the database has finished was edited.

    An edited data migration is accepted if it is named in `skip`. It may have been corrected because it failed in
    another database.
    """
    for place, record in state.records.items():
        _check_owner(folder, place, record)
    _check_files(folder, state)
    _check_created(folder, state)
    for place in folder.places:
        if history := state.history_of(place):
            # A later table of this name may have another prefix.
            tasks = [task for task in folder.tasks if task.step and place.name in task.step.tables]
            own = tasks if place in state.records else _before_drop(tasks, history)
            new = _new_steps(folder, own, history, _position_of(state, place))
            for task, edit in [*_edited_steps(folder, tasks, history), *new]:
                if not is_later_use(folder, state, task):
                    _check_skipped(folder, state, task, edit, skip)
            _check_backfills(tasks, history)
            _check_names(folder, state, own, skip)


def _check_owner(folder: Folder, place: TableLocation, record: TableRecord) -> None:
    if record.table != place.name:
        raise Principle.ONE_HISTORY.refusal(
            f"table {place.name!r} is a copy of table {record.table!r}, which has migrations, so it cannot be adopted",
            "Create a table of another name, and copy the rows",
        )
    if record.folder != folder.name:
        raise Principle.ONE_HISTORY.refusal(
            f"table {place.name!r} belongs to another folder of migrations, whose first table is {record.folder!r}",
            _ONE_OWNER,
        )


def _check_files(folder: Folder, state: State) -> None:
    records = state.records.values()
    # A migration that has left no trace may be replaced.
    used = state.files_with_effect()
    for position in (state.folder.position, *(record.position for record in records)):
        for number, (stored, own) in enumerate(zip(position.files, folder.names, strict=False)):
            if stored != own and (number < position.applied or stored in used):
                raise lost_replaces(folder.migrations[0], position.files) or _other_file(folder, stored, own)


def _other_file(folder: Folder, stored: str, own: str) -> SchemaError:
    if stored in folder.names:
        return Principle.ONE_HISTORY.refusal(
            f"the database has applied the migration {stored} without {own}, which comes first in this folder, and "
            "their branches change the same table in ways whose order matters",
            "Keep the order of production in the folder. If this database is not production, restore all its tables "
            "from there, and drop those that production lacks",
            UNLESS_RESET,
        )
    return Principle.ONE_HISTORY.refusal(
        f"the database has applied the migration {stored} where this folder has {own}. {_unless_changed(folder)}",
        f"Put {stored} back as the parent of {own}. If its release was abandoned, also empty its `after`, and undo "
        "its `before` with pytikv schema make before the next finish",
        UNLESS_RESET,
    )


def _unless_changed(folder: Folder) -> str:
    """Return a hint for an error about an edited migration: the table may belong to another folder instead."""
    return f"If you have not changed that migration, table {folder.name!r} belongs to another folder of migrations"


def _check_created(folder: Folder, state: State) -> None:
    created = {task.place.name for task in folder.tasks if isinstance(task.step, CreateTable)}
    for table, file in state.folder.created.items():
        if file in folder.names and table not in created:
            raise _edited(folder, file, f"create the table {table}")


def _edited_steps(folder: Folder, tasks: list[Task], record: TableRecord) -> Iterator[tuple[Task, str]]:
    """Yield (task, description of the edit) for each finished data migration that was edited.

    Raises SchemaError if any other finished step was edited or removed.
    """
    if record.adoption and record.failed and len(record.done) == 1:
        # The rows do not fit the adoption, so its step may be corrected.
        return
    keys = {task.key for task in tasks}
    for key, text in record.done.items():
        file = file_of(key)
        if file not in folder.names or key in keys:
            continue
        # A corrected `Run` may no longer name this table.
        new = [task for task in folder.tasks if task.is_data and task.key not in record.done]
        corrected = [task for task in new if task.is_recorded_as(key, text)]
        if not corrected:
            raise _edited(folder, file, text)
        yield from ((task, _edit(file, text)) for task in corrected if task.key in keys - record.skipped.keys())


def _edit(file: str, step: str) -> str:
    return f"{file} was edited after the database had finished its step `{step}`"


def _edited(folder: Folder, file: str, step: str) -> SchemaError:
    problem = _edit(file, step) + (f". {_unless_changed(folder)}" if file == folder.names[0] else "")
    return Principle.ONE_HISTORY.refusal(problem, _UNDO_EDIT, UNLESS_RESET)


def _before_drop(tasks: list[Task], record: TableRecord) -> list[Task]:
    """Return the `tasks` that precede the drop of the table of `record`. The rest are for a new table of that name."""
    return tasks[: max((at for at, task in enumerate(tasks) if task.key in record.done), default=0)]


def _new_steps(
    folder: Folder, tasks: list[Task], record: TableRecord, position: Position
) -> Iterator[tuple[Task, str]]:
    """Yield (task, description of the edit) for each step that was added to a migration after it ran on the table."""
    _, applied, finished = position
    for task in tasks:
        is_overtaken = task.file < finished or (not task.is_after and task.file < applied - 1)
        if is_overtaken and not record.has_passed(task.key) and not _is_cancelled(folder, task):
            yield task, f"{folder.names[task.file]} was edited after the database had passed it: `{task}` is new"


def _check_skipped(folder: Folder, state: State, task: Task, edit: str, skip: Collection[str]) -> None:
    """Raise SchemaError with the text `edit` for a `task` that was edited or added after its migration had run.

    A data migration is accepted if `skip` names it, and its tables have completed the list of steps that contains it.
    """
    name = skip_name(task)
    # The name covers each use of the function in its migration, and the database may still need one of them.
    uses = [one for one in folder.tasks if skip_name(one) == name and not is_later_use(folder, state, one)]
    if not name or not all(_is_behind(state, one) for one in uses):
        raise Principle.ONE_HISTORY.refusal(edit, _UNDO_EDIT, UNLESS_RESET)
    if name not in skip:
        exemption = f"If only another database needs the edited step, run apply here with --skip {name} (skip=[...])."
        raise Principle.ONE_HISTORY.refusal(edit, _UNDO_EDIT, exemption)


def is_later_use(folder: Folder, state: State, task: Task) -> bool:
    """Return True if `task` is a pending step of `after` whose function has already run in `before`, with older code.

    The edit of the function is then no reason to refuse or skip `task`.
    """
    if not (task.is_data and task.is_after) or _is_behind(state, task):
        return False
    uses = [one for one in folder.tasks if task.is_recorded_as(one.key, str(one))]
    replaced = state.finished_uses(task, task.place) - {one.key for one in uses}
    return 0 < len(replaced) <= sum(_is_behind(state, one) for one in uses)


def _is_behind(state: State, task: Task) -> bool:
    """Return True if all tables of `task` have completed the list, `before` or `after`, that contains `task`."""
    positions = [_position_of(state, place) for place in task.places]
    return all(task.file < (one.finished if task.is_after else one.applied) for one in positions)


def _position_of(state: State, place: TableLocation) -> Position:
    if place in state.records:
        return state.records[place].position
    return state.folder.position if place.name in state.folder.dropped else Position()


def _is_cancelled(folder: Folder, task: Task) -> bool:
    return task.is_data and folder.canceller_of(task) is not None


def _applied_rename(folder: Folder, state: State, task: Task) -> Task | None:
    """Return a `RenameField` of a later migration that has overtaken the pending `task` on one of its tables, or None.

    The caller then refuses `task`, whose function would use the field's old name.
    """
    for later in folder.tasks:
        is_rename = later.file > task.file and isinstance(later.step, RenameField) and later.place in task.places
        if is_rename and not state.is_pending(later) and later.place not in state.passed_by(task):
            return later
    return None


def _check_names(folder: Folder, state: State, tasks: list[Task], skip: Collection[str]) -> None:
    """Raise SchemaError for a data migration that was inserted before a rename that has already been applied."""
    for task in tasks:
        is_due = task.is_data and state.is_pending(task) and skip_name(task) not in skip
        if is_due and not _is_cancelled(folder, task) and (rename := _applied_rename(folder, state, task)):
            raise Principle.ONE_HISTORY.refusal(
                f"`{task}` was added to {folder.names[task.file]}, but {folder.names[rename.file]} has already renamed "
                "a field of its table",
                "Move the step to `before` of a new migration, and let it use the new names",
            )


def _check_backfills(tasks: list[Task], record: TableRecord) -> None:
    for job in set(record.backfills) - {task.job for task in tasks}:
        for task in tasks:
            if file_of(task.job) == file_of(job) and not record.has_passed(task.key):
                raise Principle.ONE_HISTORY.refusal(
                    f"the backfill {job} has changed some rows, and its migration no longer has it, so `{task}` might "
                    "change them twice",
                    "Keep the name of the function, so that the corrected one continues with the other rows",
                )
