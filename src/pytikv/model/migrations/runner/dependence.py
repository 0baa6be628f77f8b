"""Decide whether a migration can be applied before the steps of earlier migrations are finished. No I/O.

One deployment may include several migrations. It runs all their `before` lists and then all their `after` lists. This
module simulates that order on the schemas. It must give the same result as one deployment for each migration, and no
additional error.

Only data migrations, adoptions, expiry and reused numbers of an enum need special cases, because no schema shows their
effects.
"""

import bisect
import contextlib
import itertools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.files import check_applied
from pytikv.model.migrations.runner.effects import schema_before, step_for
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.commuting import is_hidden_from
from pytikv.model.migrations.steps.references import AddReference, DropReference
from pytikv.model.migrations.steps.rules import DropCheck
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.schema.definition.evolution import check_schema
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation


def blockers(folder: Folder, state: State, due: Sequence[Task], opening: Collection[int]) -> Iterator[tuple[Task, int]]:
    """Yield (task, file) for each `after` task in `due` that must finish before the migration `file` is applied.

    `due` has the pending tasks. `opening` has the indexes of the migrations that this `apply` would apply.
    """
    # A task can only block a later migration than its own.
    waiting = [task for task in due if task.is_after and task.file < max(opening, default=0)]
    narrowings = _pending_narrowings(folder, state) if waiting else []
    functions = [task for task in due if task.is_data]

    # First find the dependencies that no schema shows.
    for task in waiting:
        if task.step is None or task.is_data or task.deleted_data:  # noqa: SIM108 (each branch has a comment)
            # Any later step may depend on the end of an adoption, on a data migration or on a destructive step.
            candidates = due
        else:
            # Any other step matters here only to later data migrations. The simulation below covers the rest.
            candidates = functions
        files = [later.file for later in candidates if later.file > task.file and _needs(state, later, task)]
        # A task also stands for the type narrowings that it cancels, because it checks the rows in their place.
        replaced = [one for one in narrowings if folder.canceller_of(one) == task]
        for one in (task, *replaced):
            files += [file for file in folder.files_that_await(one) if file > task.file]
        if task.is_data:
            # The data migration may still write values that the release with a narrower type cannot read.
            files += [one.file for one in narrowings if one.file > task.file and one.place in task.places]
        if task.is_data or task.kind is Kind.END_ADOPTION:
            # An empty migration marks a release that relies on all earlier ones.
            files += [file for file in range(task.file + 1, len(folder.names)) if folder.migrations[file].is_empty]
        # Only the migrations that this `apply` would apply can be blocked. The first of them is reported.
        if blocked := [file for file in files if file in opening]:
            yield task, min(blocked)

    # All other dependencies show in the schemas, so a simulation of the deployment finds them.
    if waiting:
        yield from _blockers_in_schemas(_schemas_in(state), due, opening)


def schemas_after(state: State, due: Sequence[Task]) -> dict[str, StoredSchema]:
    """Return the schemas by table name, as they would be after the tasks `due`, run one migration at a time."""
    return _Simulation(_schemas_in(state), _by_file(_steps_among(due))).schemas


def may_reorder(state: State, due: Sequence[Task], reordered: Sequence[Task]) -> bool:
    """Return True if the pending tasks `due` may run in one deployment, in the order `reordered`.

    That must give the same schemas as one deployment for each migration in the folder's order, and no additional error.
    """
    schemas = _schemas_in(state)
    return _Simulation(schemas, [_steps_among(reordered)]).is_as_good_as(
        _Simulation(schemas, _by_file(_steps_among(due)))
    )


def _schemas_in(state: State) -> dict[str, StoredSchema]:
    return {place.name: schema_before(state, place).without_announcements() for place in state.schemas}


def _steps_among(tasks: Iterable[Task]) -> list[Task]:
    return [task for task in tasks if task.step is not None and task.places]


def blocking_checks(folder: Folder, state: State, pending: Sequence[Task]) -> set[str]:
    """Return the keys of the pending `DropCheck` tasks on a field that a later, unapplied migration drops.

    `apply` runs them, since the new release lacks the field. Within one migration, `make` puts them into `before`.
    """
    drops = [task for task in pending if task.is_drop and not state.is_applied(folder, task.file)]
    last_drops = {subject: drop.file for drop in drops if drop.step for subject in drop.step.touches}

    def is_in_the_way(task: Task) -> bool:
        if task.kind is not Kind.STEP or not isinstance(task.step, DropCheck):
            return False
        return any(last_drops.get(subject, -1) > task.file for subject in task.step.frees)

    return {task.key for task in pending if is_in_the_way(task)}


# --- data migrations, adoptions and expiry ----------------------------------------------------------------------------


def _needs(state: State, later: Task, waiting: Task) -> bool:
    if later.step is None:
        return False
    shares_table = not set(later.places).isdisjoint(waiting.places)
    if waiting.step is None:
        # Until an adoption has ended, the table may have writers that know no schema.
        return shares_table or waiting.place.name in _parents_of(later.step)
    if not shares_table:
        return False
    if waiting.is_data:
        return later.is_drop or not (later.is_after or later.is_early or is_hidden_from(waiting.step, later.step))
    # Run together, the steps would go straight to the later option, and not delete the rows that expire in between.
    if waiting.deleted_data and any(one.kind == "option" for one in later.step.touches & waiting.step.touches):
        return True
    # A reference that has failed on orphans cannot be finished until a data migration has deleted them.
    if isinstance(waiting.step, AddReference) and not waiting.step.cascade_from and state.error_of(waiting):
        return False
    return later.is_data and not later.is_after and waiting.step.prepares(later.step)


def ending_cascades(folder: Folder, state: State, function: Task) -> dict[TableLocation, set[tuple[str, ...]]]:
    """Return the `cascade` and `set_null` references that the `Run` task `function` must not follow.

    An earlier migration removes them, but its `finish` has yet to run, so the function would change children that it
    leaves alone in other databases. The result maps each child table to the fields of these references.
    """
    found: dict[TableLocation, set[tuple[str, ...]]] = {}
    for task in folder.tasks:
        if task.file >= function.file or not isinstance(task.step, (AddReference, DropReference)):
            continue
        if task.place not in state.schemas or not state.is_pending(task):
            continue
        schema = state.schemas[task.place]
        step = task.step.in_names_of(schema)
        ending = found.setdefault(task.place, set())
        if isinstance(step, AddReference) and step.reference in schema.refs:
            # This migration goes back to the stored rule.
            ending.discard(step.fields)
        elif step.cascade_from:
            ending.add(step.fields)
    return found


def _pending_narrowings(folder: Folder, state: State) -> list[Task]:
    """Return the unfinished steps that narrow a type, including those that a later step replaces."""
    return [one for one in folder.tasks if one.step and one.step.narrowed_field and state.is_pending(one)]


def _parents_of(step: MigrationStep) -> list[str]:
    if isinstance(step, CreateTable):
        return [ref.parent for ref in step.schema.refs]
    return [step.reference.parent] if isinstance(step, AddReference) else []


def has_release(folder: Folder, state: State, task: Task) -> bool:
    """Return True if a release with `task` may have been deployed: an `apply` that knew the task has completed."""
    counts = range(task.file + 1, state.folder.position.applied + 1)
    return any(Folder(folder.migrations[:count]).version in state.folder.versions for count in counts)


# --- all other steps --------------------------------------------------------------------------------------------------


def _blockers_in_schemas(
    schemas: Mapping[str, StoredSchema], due: Sequence[Task], opening: Collection[int]
) -> Iterator[tuple[Task, int]]:
    """Find the first migration in `opening` that one deployment of all tasks `due` would get wrong.

    Yield (task, index of that migration) for each task that must finish before it is applied.
    """
    steps = _steps_among(due)
    if not _order_matters(schemas, steps):
        return

    def up_to(file: int) -> list[Task]:
        return [task for task in steps if task.file <= file]

    for file in _from_first_failure(sorted(opening), lambda file: _order_matters(schemas, up_to(file))):
        if found := _needed_by(schemas, up_to(file), file):
            yield from ((task, file) for task in found)
            return


def _order_matters(schemas: Mapping[str, StoredSchema], steps: Sequence[Task]) -> bool:
    return not _Simulation(schemas, [steps]).is_as_good_as(_Simulation(schemas, _by_file(steps)))


def _from_first_failure(candidates: Sequence[int], fails: Callable[[int], bool]) -> list[int]:
    """Return `candidates` rotated to begin with the first for which `fails` is true, according to a binary search.

    The earlier ones are kept at the end, because a later step can hide a failure from the search.
    """
    first = bisect.bisect_left(candidates, True, key=fails)
    return [*candidates[first:], *candidates[:first]]


def _needed_by(schemas: Mapping[str, StoredSchema], steps: Sequence[Task], file: int) -> list[Task]:
    """Return the tasks among `steps` that an error should name as blocking the migration `file`.

    The last of them is the latest task that must finish before `file` is applied. Any others are destructive steps that
    must also finish first.
    """
    wanted = _Simulation(schemas, _by_file(steps))

    def fails(first: Iterable[Task], rest: Sequence[Task]) -> bool:
        return not _Simulation(schemas, [*_by_file(first), rest]).is_as_good_as(wanted)

    if not fails([], steps):
        return []
    waiting = [at for at, task in enumerate(steps) if task.is_after and task.file < file]
    for at in _from_first_failure(waiting[::-1], lambda at: fails(steps[:at], steps[at:])):
        if fails(steps[:at], steps[at:]):
            drops = [task for task in steps[:at] if task.is_after and task.deleted_data]
            return [*(one for one in drops if fails((task for task in steps if task != one), [one])), steps[at]]
    return []


def _by_file(tasks: Iterable[Task]) -> list[list[Task]]:
    return [list(own) for _, own in itertools.groupby(tasks, lambda task: task.file)]


class _Simulation:
    """Simulates `deployments` on `schemas`, and collects the resulting schemas and errors.

    A database that skips cancelled steps may give errors in any order. So errors matter only when two simulations are
    compared.
    """

    def __init__(self, schemas: Mapping[str, StoredSchema], deployments: Iterable[Sequence[Task]]) -> None:
        self.schemas = dict(schemas)
        self.faults: set[tuple[str, str]] = set()
        for tasks in deployments:
            self._apply([task for task in tasks if not task.is_after])
            waiting = [task for task in tasks if task.is_after]
            self._serve(waiting)
            for task in waiting:
                self._take(task)

    def is_as_good_as(self, other: _Simulation) -> bool:
        return self.faults <= other.faults and self.schemas == other.schemas

    @contextlib.contextmanager
    def _noting(self, stage: str, key: str = "") -> Iterator[None]:
        try:
            yield
        except SchemaError as error:
            self.faults.add((stage, key or str(error)))

    def _apply(self, tasks: Sequence[Task]) -> None:
        start = dict(self.schemas)
        for task in tasks:
            self._take(task)
        with self._noting("applied"):
            check_applied([task.step for task in tasks if task.step], start, self.schemas)

    def _serve(self, waiting: Sequence[Task]) -> None:
        """Check that the new release could work between `apply` and `finish`, while the tasks `waiting` are pending."""
        schemas = dict(self.schemas)
        known = [(task, task.place.name) for task in waiting if task.place.name in schemas]
        for task, table in known:
            with self._noting("announce", task.key):
                schemas[table] = step_for(schemas[table], task).announce(schemas[table])
        for task, table in known:
            with self._noting("wait", task.key):
                step_for(schemas[table], task).check_waiting(schemas[table])

    def _take(self, task: Task) -> None:
        table = task.place.name
        if (table in self.schemas) == isinstance(task.step, CreateTable):
            self.faults.add(("table", task.key))
        if isinstance(task.step, CreateTable):
            self.schemas[table] = task.step.schema
        elif table in self.schemas:
            self._change(task, self.schemas[table])

    def _change(self, task: Task, schema: StoredSchema) -> None:
        step = step_for(schema, task)
        if step.deletes == "table":
            del self.schemas[schema.name]
            return
        with self._noting("check", task.key):
            step.check(schema)
        with self._noting("apply", task.key):
            self.schemas[schema.name] = step.apply(schema)
            check_schema(self.schemas[schema.name])
