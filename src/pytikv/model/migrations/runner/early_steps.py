"""Find the steps of `after` that `apply` runs at once, because no old release uses what they change. No I/O.

    0002  before = [CreateTable("job", ...)]
    0003  after = [AlterField("job", "owner", int | None)]

If one deployment brings both, the new release needs the wider type, and no release has the narrower one. So a step that
loosens or drops a *new* table or field does not wait for `finish`. New means that a migration creates it which is not
marked as applied. `apply` marks these migrations in one commit after the last early step. So a call that continues an
interrupted one finds the same steps, and the `apply` of a release in between marks them before that release runs.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Sequence

from pytikv.model.expressions.evaluation import implies
from pytikv.model.expressions.nodes import Expression
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.data import Run
from pytikv.model.migrations.steps.fields import AddField, AlterField, DropField, FieldStep
from pytikv.model.migrations.steps.references import AddReference, DropReference
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.migrations.steps.rules import AddCheck, AddIndex, DropCheck, DropIndex
from pytikv.model.migrations.steps.tables import AlterTable, CreateTable, DropTable
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.rules import Path
from pytikv.model.schema.definition.schema import FIELD_OPTIONS
from pytikv.model.schema.definition.subtypes import includes
from pytikv.model.storage.location import TableLocation


def early_keys(folder: Folder, state: State, pending: Sequence[Task]) -> set[str]:
    """Return the keys of those `pending` tasks of `after` that `apply` can run at once."""
    due = {task.key: task for task in pending if task.step is not None}
    deployment = _Deployment(folder, state, pending)
    found = set()
    for task in folder.tasks:
        own = due.get(task.key)
        if task.step is None or not task.places or task.file < state.folder.initial:
            continue
        if own is None and state.is_applied(folder, task.file):
            continue
        if _is_skipped(state, task, own):
            deployment.skip(task.step)
        elif own is None or not own.is_after:
            deployment.run(task, task.step)
        elif deployment.may_run(task.step):
            found.add(task.key)
            deployment.run(task, task.step)
        else:
            deployment.postpone(task.step)
    return found


def _is_skipped(state: State, task: Task, pending: Task | None) -> bool:
    if pending is not None:
        return pending.kind is Kind.SKIP
    record = state.history_of(task.place)
    return record is not None and task.key in record.skipped


def new_tables(folder: Folder, state: State) -> set[TableLocation]:
    """Return the tables that the current deployment has already created, which no old release can be using."""
    created = [task for task in folder.tasks if isinstance(task.step, CreateTable) and not state.is_pending(task)]
    new = {task.place for task in created if _is_new(folder, state, task)}
    return {place for place in new if place in state.records and not state.records[place].adoption}


def _is_new(folder: Folder, state: State, task: Task) -> bool:
    """Return True if the migration of `task` is applied neither to the folder nor to the task's table.

    A table that was restored from another database may be ahead of the folder's record.
    """
    record = state.records.get(task.place)
    return not state.is_applied(folder, task.file) and (record is None or record.position.applied <= task.file)


@dataclasses.dataclass
class _Table:
    """What the deployment's steps have done to one table so far. Paths and names follow its renames."""

    new_paths: set[Path] = dataclasses.field(default_factory=set)
    """The new fields. The empty path stands for the whole table."""
    new_indexes: set[str] = dataclasses.field(default_factory=set)
    new_checks: dict[str, Expression | None] = dataclasses.field(default_factory=dict)
    """The checks on new fields. None stands for one that was skipped."""
    skipped_types: list[AlterField] = dataclasses.field(default_factory=list)
    held: set[tuple[str, str]] = dataclasses.field(default_factory=set)
    """The (kind, name) of each field, rule or option that no early step may change, as a pending step depends on it."""
    has_data_migration: bool = False
    has_run: bool = False

    def is_new(self, path: Path) -> bool:
        return any(path[:depth] in self.new_paths for depth in range(len(path) + 1))

    def reads_new(self, paths: Iterable[Path]) -> bool:
        return () in self.new_paths or any(map(self.is_new, paths))

    def rename(self, step: RenameField) -> None:
        old, depth, new = step.path, len(step.path), (*step.path[:-1], step.new_name)
        # A path in a union has two spellings, so an old field could otherwise take over the entry of a new one.
        kept = [path for path in self.new_paths if path[:depth] == old or step.new_name not in path]
        self.new_paths = {new + path[depth:] if path[:depth] == old else path for path in kept}
        self.skipped_types = [_renamed(step, one) for one in self.skipped_types]
        self.held |= {(kind, step.new_name) for kind, name in self.held if name == old[-1]}


def _renamed(rename: RenameField, step: AlterField) -> AlterField:
    renamed = rename.renames_in(step)
    assert isinstance(renamed, AlterField)
    return renamed


class _Deployment:
    """Tracks the tables, fields and rules that one deployment adds, to decide which steps can run early."""

    def __init__(self, folder: Folder, state: State, pending: Sequence[Task]) -> None:
        self._folder = folder
        self._state = state
        self._tables = defaultdict[str, _Table](_Table)
        self._adopted = {task.place for task in pending if task.kind is Kind.END_ADOPTION}
        # An old release can use a new field as an extra one.
        self._with_extras = {place.name for place, schema in state.schemas.items() if schema.has_extras}
        for task in folder.tasks:
            if isinstance(task.step, AlterTable) and "has_extras" in task.step.options and _is_new(folder, state, task):
                self._with_extras.add(task.step.table)

    def run(self, task: Task, step: MigrationStep) -> None:
        """Record a step that `apply` runs, or has run before an interruption."""
        table = self._tables[step.tables[0]]
        is_new = _is_new(self._folder, self._state, task) and task.place not in self._adopted
        self._note_function(step)
        match step:
            case CreateTable() if is_new:
                self._tables[step.table] = _Table({()}, set(step.schema.indexes), dict(step.schema.checks))
            case DropTable():
                self._tables[step.table] = _Table()
            case AddField() if is_new and not step.cancelled and step.table not in self._with_extras:
                table.new_paths.add(step.path)
            case DropField():
                table.new_paths.discard(step.path)
            case RenameField():
                table.rename(step)
            case AlterField():
                table.skipped_types = [one for one in table.skipped_types if one.path != step.path]
            case AddIndex() if table.reads_new(rules.index_paths(step.index)):
                table.new_indexes.add(step.index.name)
            case AddCheck() if table.reads_new(rules.paths(step.condition)):
                table.new_checks[step.name] = step.condition
            case AddCheck() | DropCheck():
                table.new_checks.pop(step.name, None)
            case DropIndex():
                table.new_indexes.discard(step.name)
            case _:
                pass

    def skip(self, step: MigrationStep) -> None:
        """Record that `step` is skipped, because a later step that cancels it then finds the schema unchanged."""
        table = self._tables[step.tables[0]]
        if isinstance(step, AlterField):
            table.skipped_types.append(step)
        elif isinstance(step, AddIndex) and table.reads_new(rules.index_paths(step.index)):
            table.new_indexes.add(step.index.name)
        elif isinstance(step, AddCheck) and table.reads_new(rules.paths(step.condition)):
            stored = [schema.checks for place, schema in self._state.schemas.items() if place.name == step.table]
            if not any(step.name in checks for checks in stored):
                table.new_checks.setdefault(step.name, None)

    def postpone(self, step: MigrationStep) -> None:
        """Record a step that is left to `finish`."""
        self._note_function(step)
        for name, need in _needs_of(step):
            self._tables[name].held.add(need)
        if isinstance(step, RenameField):
            self._tables[step.table].rename(step)

    def _note_function(self, step: MigrationStep) -> None:
        for name in step.tables if step.is_data else ():
            self._tables[name].has_data_migration = True
            self._tables[name].has_run |= isinstance(step, Run)

    def may_run(self, step: MigrationStep) -> bool:
        """Return True if `step` only loosens or drops something new, and no postponed step has to precede it."""
        table = self._tables[step.tables[0]]
        if isinstance(step, FieldStep):
            return _may_change_field(table, step)
        if any((one.kind, one.name) in table.held for one in step.touches if one.kind in ("index", "check", "option")):
            return False
        match step:
            case DropIndex():
                # The function of a `Run` may declare the index.
                return step.name in table.new_indexes and not table.has_run
            case DropCheck():
                return step.name in table.new_checks
            case AddCheck():
                replaced = table.new_checks.get(step.name)
                return replaced is not None and _may_replace_check(table, replaced, step.condition)
            case AddReference() | DropReference():
                return self._may_change_reference(table, step)
            case AlterTable():
                return _may_change_options(table, step)
            case DropTable():
                return table.is_new(()) and not table.has_data_migration and not table.held
            case _:
                return False

    def _may_change_reference(self, table: _Table, step: AddReference | DropReference) -> bool:
        # A cascade may begin at any table above the parent.
        if any(one.has_run for one in self._tables.values()):
            return False
        if any(("reference", name) in table.held for name in step.fields):
            return False
        if isinstance(step, AddReference):
            parent = step.reference.parent
            if step.reference.on_delete == "restrict" or (parent, "table", parent) not in step.supersedes:
                return False
            if table.has_data_migration or not table.is_new(()):
                return False
        return table.reads_new((name,) for name in step.fields)


def _may_change_field(table: _Table, step: FieldStep) -> bool:
    path = step.path
    if not table.is_new(path) or ("around", path[-1]) in table.held:
        return False
    if any(("changed", name) in table.held for name in path):
        return False
    if isinstance(step, AlterField):
        skipped = [one for one in table.skipped_types if one.path[0] == path[0]]
        return not step.narrowed_field and all(one.path != path or includes(step.type, one.replaced) for one in skipped)
    is_top_field_held = ("field", path[0]) in table.held
    # No schema says whether an old record allows extra members, so the old release may have stored this field as one.
    if not isinstance(step, DropField) or (len(path) > 1 and not table.is_new(path[:-1])):
        return False
    return not table.has_data_migration and not is_top_field_held


def _may_replace_check(table: _Table, old: Expression, new: Expression) -> bool:
    """Return True if the check `old` can be replaced early by `new`, which may allow rows that the new release writes.

    This is safe only in a new table, which has no rows that break `new`, and no writer that does not know it.
    """
    is_held = any(("changed", name) in table.held or ("around", name) in table.held for name in new.fields)
    return table.is_new(()) and not table.has_data_migration and not is_held and not implies(new, old)


def _may_change_options(table: _Table, step: AlterTable) -> bool:
    loosens = all(value is (True if name == "has_extras" else None) for name, value in step.options.items())
    if not loosens or table.has_data_migration:
        return False
    fields = [step.replaced[name] if name in FIELD_OPTIONS else None for name in step.options]
    return all(table.is_new((name,) if isinstance(name, str) else ()) for name in fields)


def _needs_of(step: MigrationStep) -> list[tuple[str, tuple[str, str]]]:
    """Return (table, (kind, name)) for everything that early steps must not change while `step` is pending.

    Besides the kinds of schema objects, such as "field" and "index", there are three: "changed" for the field that the
    step changes, "around" for that field and those that enclose it, and "reference" for the fields of its reference.
    Nested fields count by their last name.
    """
    if isinstance(step, FieldStep):
        needs = [("changed", step.path[-1]), *(("around", name) for name in step.path)]
        return [(step.table, need) for need in needs]
    removed = step.frees | step.supersedes
    found = [(one.table, (one.kind, one.name)) for one in step.touches | removed]
    # A rule may exclude the wider type until it is gone.
    found += [(one.table, ("changed", one.name)) for one in removed if one.kind == "field"]
    if isinstance(step, (AddReference, DropReference)):
        found += [(step.table, ("reference", name)) for name in step.fields]
    if isinstance(step, AddReference):
        found.append((step.reference.parent, ("table", step.reference.parent)))
    return found
