"""The status of steps and migrations, as `Migrations` returns it. No I/O."""

import dataclasses
from collections.abc import Iterable
from typing import Final

from pytikv.model.migrations.runner.destructive_steps import awaited_releases
from pytikv.model.migrations.runner.effects import has_work
from pytikv.model.migrations.runner.history import check_history
from pytikv.model.migrations.runner.planning import pending_tasks, upkeep_tasks
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task

_BOOKKEEPING: Final = (Kind.ANNOUNCE, Kind.MARK_APPLIED, Kind.MARK_FINISHED, Kind.WAIT, Kind.END_STOPPED_RUN)


@dataclasses.dataclass(frozen=True)
class StepStatus:
    """A step of a migration in one database.

    Attributes:
        migration: The name of the step's migration.
        when: "before" for a step of `apply`, and "after" for one of `finish`.
        description: What the step does, such as "add the field user.cents".
        tables: The names of its tables.
        state: "pending", "running" (also after an interruption), "failed", "skipped" or "done".
        error: Why the step has failed, or an empty string.
        deletes_data: Whether the step drops an existing table, a field of one, or its expired rows.
        ends_adoption: Whether the step ends the adoption of a table, which locks out clients that ignore its schema.
    """

    migration: str
    when: str
    description: str
    tables: tuple[str, ...]
    state: str
    error: str = ""
    deletes_data: bool = False
    ends_adoption: bool = False

    def __str__(self) -> str:
        return f"{self.migration}: {self.description}"


@dataclasses.dataclass(frozen=True)
class MigrationStatus:
    """A migration in one database.

    `state` is "pending" if it needs `apply`, "applied" if it needs `finish`, and then "finished". It is "unknown" for
    the migration of a later release, which the database has and the folder does not.
    """

    name: str
    state: str
    steps: tuple[StepStatus, ...] = ()


def steps_of(folder: Folder, state: State, tasks: Iterable[Task], *, are_done: bool = False) -> list[StepStatus]:
    """Return a `StepStatus` for each of `tasks`, except for the runner's bookkeeping."""
    return [
        StepStatus(
            migration=folder.names[task.file],
            when="after" if task.is_after else "before",
            description=f"drop the expired rows, to {task}" if _sweeps(state, task) else str(task),
            tables=tuple(place.name for place in task.places),
            state=_end_of(task) if are_done else _state_of(state, task),
            error="" if are_done else state.error_of(task),
            deletes_data=_drops(state, task) or _sweeps(state, task),
            ends_adoption=task.kind is Kind.END_ADOPTION,
        )
        for task in tasks
        if task.kind not in _BOOKKEEPING and task.places
    ]


def _drops(state: State, task: Task) -> bool:
    return task.is_drop and task.place in state.existing


def _sweeps(state: State, task: Task) -> bool:
    is_due = task.step is not None and task.step.deletes == "expired rows" and state.is_pending(task)
    return is_due and not task.is_early and task.place in state.schemas and has_work(state, task)


def _end_of(task: Task) -> str:
    return "skipped" if task.kind is Kind.SKIP else "done"


def _state_of(state: State, task: Task) -> str:
    if (record := state.history_of(task.place)) and not state.is_pending(task):
        return "skipped" if task.key in record.skipped else "done"
    if state.is_running(task):
        return "running"
    return "failed" if state.error_of(task) else "pending"


def status_of(folder: Folder, state: State, *, is_behind_squash: bool = False) -> list[MigrationStatus]:
    """Return the status of each migration that the folder or the database has. Raises SchemaError."""
    unknown = [MigrationStatus(name, "unknown") for name in state.folder.position.files[len(folder.names) :]]
    if state.is_past_folder:
        return [MigrationStatus(name, "finished") for name in folder.names] + unknown
    check_history(folder, state)
    passed = [task for task in folder.tasks if not state.is_pending(task)]
    tasks = [*passed, *pending_tasks(folder, state, len(folder.names)), *upkeep_tasks(folder, state, purges=True)]
    awaited = awaited_releases(folder, state, passed)
    if is_behind_squash:
        # The database needs a replaced migration until `finish` has run, even if it has no step in `after`.
        awaited.update(range(state.folder.position.finished, len(folder.names)))
    found = []
    for number, name in enumerate(folder.names):
        steps = steps_of(folder, state, (task for task in tasks if task.file == number))
        due = {step.when for step in steps if step.state not in ("done", "skipped")}
        if "before" in due or number >= state.folder.position.applied:
            found.append(MigrationStatus(name, "pending", tuple(steps)))
        else:
            found.append(MigrationStatus(name, "applied" if due or number in awaited else "finished", tuple(steps)))
    return found + unknown
