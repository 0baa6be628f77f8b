"""Tasks: the steps of a folder's migrations, and the runner's own work between them. No I/O."""

import dataclasses
import enum
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from pytikv.model.migrations.files import Migration
from pytikv.model.migrations.runner.records import END_OF_ADOPTION, file_of, folder_key
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.data import Backfill, DataStep, Run
from pytikv.model.migrations.steps.fields import AddField, DropField, FieldStep
from pytikv.model.migrations.steps.references import AddReference
from pytikv.model.migrations.steps.rules import AddIndex, DropIndex
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.schema.definition.stored_description import checksum
from pytikv.model.storage.location import TableLocation


class Kind(enum.Enum):
    """What a task does. Each value is the template for the task's description."""

    STEP = "{step}"
    SKIP = "skip: {step}"
    ADOPT = "adopt the table {table}"
    END_ADOPTION = "complete the adoption of the table {table}, and check its rows"
    REPAIR = "complete the indexes and references of {table}"
    PURGE = "delete the values of dropped fields from {table}"
    WITHDRAW = "take back the interrupted step on {table}"
    CANCEL_JOB = "give up the backfill {job}"
    ANNOUNCE = "announce the steps that wait for finish"
    MARK_APPLIED = "mark the migration as applied"
    MARK_FINISHED = "mark the migration as finished"
    WAIT = "wait until all processes have the new schemas"
    END_STOPPED_RUN = "delete the record of the stopped run on {table}"
    END_CREATION = "wait for all processes, and check the rows of the new database"


@dataclasses.dataclass(frozen=True)
class Task:
    """One unit of a plan. `file` is the index of its migration, and `key` identifies it in the stored records."""

    kind: Kind
    file: int
    places: tuple[TableLocation, ...] = ()
    is_after: bool = False
    step: MigrationStep | None = None
    key: str = ""
    job: str = ""
    """For a backfill, the name of its job. Unlike `key`, it stays the same when the function is corrected."""
    deleted_data: str = ""
    """For a destructive step, a description of the data that it deletes, for use in messages. Otherwise empty."""
    is_early: bool = False
    """Whether `apply` runs the step although it is in `after`; see `early_steps`."""

    @property
    def place(self) -> TableLocation:
        """The location of the task's first table. Only a `Run` step may have several."""
        return self.places[0]

    @property
    def is_data(self) -> bool:
        """Whether the task runs a data migration."""
        return self.kind is Kind.STEP and self.step is not None and self.step.is_data

    @property
    def is_drop(self) -> bool:
        """Whether the task drops a field or a table that a release may have used."""
        return self.kind is Kind.STEP and self.step is not None and self.step.is_drop and not self.is_early

    def is_recorded_as(self, key: str, text: str) -> bool:
        """Return True if the step recorded with `key` and the description `text` is this one, maybe edited."""
        return self.step is not None and file_of(key) == file_of(self.key) and self.step.is_recorded_as(text)

    def with_kind(self, kind: Kind) -> Task:
        """Return a copy of the task with another `kind`."""
        return dataclasses.replace(self, kind=kind)

    def as_early(self) -> Task:
        """Return a copy that `apply` runs as an early step. It is not destructive, since what it drops is new."""
        return dataclasses.replace(self, is_after=False, deleted_data="", is_early=True)

    def __str__(self) -> str:
        return self.kind.value.format(step=self.step, table=", ".join(one.name for one in self.places), job=self.job)


class Folder:
    """The migrations of a folder, with a task for each of their steps.

    `later` has the migrations after the target of `apply(to=)`. They are not run, but they can cancel steps.
    """

    def __init__(self, migrations: Sequence[Migration], later: Sequence[Migration] = ()) -> None:
        self.migrations = migrations
        self.later = later
        self.names = tuple(one.name for one in migrations)
        self._all_tasks = list(_tasks_of([*migrations, *later]))
        self._positions = {task.key: at for at, task in enumerate(self._all_tasks)}
        self._cancellers: dict[str, Task | None] = {}
        self._by_table = defaultdict[str, list[Task]](list)
        for task in self._all_tasks:
            # `Cancel` names no table.
            for table in [place.name for place in task.places] or [""]:
                self._by_table[table].append(task)
        self.tasks = [task for task in self._all_tasks if task.file < len(migrations)]
        self.places = list(dict.fromkeys(place for task in self.tasks for place in task.places))
        self.first_run = next((task.file for task in self.tasks if isinstance(task.step, Run)), len(migrations))
        """The index of the first migration with a `Run` step, or else the number of migrations."""
        self.version = checksum(" ".join([*self.names, *(task.key for task in self.tasks)]).encode())
        """A checksum of all migrations and their steps."""

    @property
    def name(self) -> str:
        """The folder's name in the database, which is that of its first table. A path would differ between machines."""
        return self.places[0].name

    @property
    def record_key(self) -> bytes:
        """The key of the folder's record."""
        return folder_key(self.name, self.places[0].prefix)

    def canceller_of(self, task: Task) -> Task | None:
        """Return the first task of a later migration that cancels `task`, or None."""
        if task.key not in self._cancellers:
            self._cancellers[task.key] = self._find_canceller(task)
        return self._cancellers[task.key]

    def _find_canceller(self, task: Task) -> Task | None:
        found = self._first_opposite(task)
        # A field that is not dropped after all needs the steps that its drop has made needless.
        if found is not None and isinstance(found.step, DropField) and self.canceller_of(found):
            return None
        if found is not None and task.step is not None and (task.step.frees or task.step.supersedes):
            between = self.between(task, found)
            if any(needs_rule_gone(one, task) and not self.canceller_of(one) for one in between):
                return None
        return found

    def between(self, first: Task, last: Task) -> list[Task]:
        """Return the tasks that follow `first` and precede `last`."""
        return self._all_tasks[self._positions[first.key] + 1 : self._positions[last.key]]

    def _first_opposite(self, task: Task) -> Task | None:
        for one, later, step in self._later_steps(task):
            if later.cancels(step):
                return one
            if later.relies_on(step):
                break
        return None

    def files_that_await(self, task: Task) -> list[int]:
        """Return the later migrations with a step that is only correct after `task` is done."""
        return [one.file for one, later, step in self._later_steps(task) if later.awaits(step)]

    def _later_steps(self, task: Task) -> Iterator[tuple[Task, MigrationStep, MigrationStep]]:
        """Yield (later task, its step, the step of `task`) for each task of a later migration that may affect `task`.

        The step of `task` is given with the field names that hold at the later task.
        """
        step = task.step
        related = self._by_table["" if step and step.is_data else task.place.name] if task.places else []
        for later in related:
            if self._positions[later.key] < self._positions.get(task.key, 0):
                continue
            if step is None or later.step is None:
                continue
            if later.file > task.file:
                yield later, later.step, step
            step = later.step.renames_in(step)

    def end_of_adoption(self, file: int, place: TableLocation) -> Task:
        """Return the task with which `finish` completes the adoption of a table by the migration `file`."""
        return Task(Kind.END_ADOPTION, file, (place,), is_after=True, key=self.names[file] + END_OF_ADOPTION)


def skip_name(task: Task) -> str:
    """Return the name of a data migration in `skip`, such as `0002_cents.to_cents`, or "" for any other task."""
    step = task.step
    return f"{step.migration}.{step.function.__name__}" if isinstance(step, DataStep) else ""


def needs_rule_gone(later: Task, removal: Task) -> bool:
    """Return True if the task `later` may fail or misbehave while the rule or option that `removal` removes exists."""
    step = later.step
    if step is None or removal.step is None or isinstance(step, AddField):
        return False
    subjects = removal.step.frees | removal.step.supersedes
    # A cascade may begin at any table above the parent.
    if isinstance(step, Run) and removal.step.cascade_from:
        return True
    if step.is_data:
        tables = {subject.table for subject in subjects}
        return not removal.deleted_data and not tables.isdisjoint(step.tables)
    if isinstance(step, DropTable) and later.place == removal.place:
        return True
    if isinstance(step, AddIndex) and not isinstance(removal.step, DropIndex):
        return False
    # Other rules on the same fields only read them.
    return any(isinstance(step, FieldStep) or one.kind != "field" for one in step.touches & subjects)


def needs_cascade(later: Task, addition: Task) -> bool:
    """Return True if the deletes of the task `later` may rely on a `cascade` or `set_null` that `addition` adds."""
    step = addition.step
    if not isinstance(later.step, Run) or not isinstance(step, AddReference) or step.reference.on_delete == "restrict":
        return False
    return step.table in later.step.tables or step.reference.parent in later.step.tables


def _tasks_of(migrations: Sequence[Migration]) -> Iterator[Task]:
    places: dict[str, TableLocation] = {}
    seen = Counter[str]()

    def numbered(name: str) -> str:
        seen[name] += 1
        return name if seen[name] == 1 else f"{name}.{seen[name]}"

    for number, migration in enumerate(migrations):
        for at, step in enumerate(migration.steps):
            if isinstance(step, CreateTable):
                places[step.table] = step.schema.place
            job = ""
            if isinstance(step, Backfill):
                job = numbered(f"{migration.name}/{step.table}.{step.function.__name__}")
            own = tuple(places[table] for table in step.tables)
            key = numbered(f"{migration.name}/{step.digest}")
            yield Task(
                Kind.STEP, number, own, at >= len(migration.before), step, key, job, migration.data_deleted_by(step)
            )
