"""Load a folder of migrations, and validate it by replaying the steps in memory."""

import dataclasses
import difflib
import logging
import os
import re
import traceback
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.jobs.source_modules import ModuleSource, loading_lock
from pytikv.model.errors import SchemaError
from pytikv.model.migrations.prefixes import has_fixed_prefixes
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.data import Backfill, Cancel, DataStep
from pytikv.model.migrations.steps.fields import AddField, DropField, FieldStep
from pytikv.model.migrations.steps.renames import DropName, RenameField
from pytikv.model.migrations.steps.tables import AlterTable, CreateTable, DropTable
from pytikv.model.schema.definition.evolution import check_parents, check_reads, check_schema, check_unions
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation

logger: Final = logging.getLogger("pytikv")

FILE_NAME: Final = re.compile(r"[0-9]+(_[\w-]+)?")
SQUASHED: Final = "_squashed"
"""`squash` names its migration like the last one that it replaces, with this suffix."""

_last_places: Final[dict[tuple[Path, ...], list[list[TableLocation]]]] = {}
"""The table locations that migrations with computed prefixes produced when they were last executed."""


@dataclasses.dataclass(frozen=True)
class Migration:
    """A loaded migration. `before` has the steps of `apply`, and `after` those of `finish`."""

    name: str
    parent: str | None
    path: Path
    before: tuple[MigrationStep, ...]
    after: tuple[MigrationStep, ...]
    is_stopped: bool = False
    replaced: tuple[str, ...] = ()
    """For a squashed migration, the names of those that it replaces. The next migration has the last as `parent`."""
    warnings: tuple[str, ...] = ()
    """Warnings about variables in the file that have no effect."""
    has_fixed_prefixes: bool = False
    """Whether the names and prefixes of its tables are literals, and so the same each time it is executed."""

    @property
    def steps(self) -> tuple[MigrationStep, ...]:
        """All steps, in their order."""
        return (*self.before, *self.after)

    @property
    def is_empty(self) -> bool:
        """Whether the migration has no steps. It then marks a release that needs all earlier data migrations."""
        return not self.steps

    @property
    def data_migrations_of_finish(self) -> list[MigrationStep]:
        """The data migrations that only `finish` runs. The migration's own release cannot rely on their results."""
        return [step for step in self.after if step.is_data and step not in self.before]

    def data_deleted_by(self, step: MigrationStep) -> str:
        """Describe the data that `step` makes unavailable to later data migrations, or return an empty string."""
        if isinstance(step, FieldStep) and step.is_drop:
            return f"the values of the field {step.name!r}"
        if not isinstance(step, AlterTable) or not (field := step.options.get("expires")):
            return ""
        added = [one.name for one in self.before if isinstance(one, AddField) and one.table == step.table]
        return "" if field in added and step in self.before else f"the rows whose {field!r} has passed"


def load(folder: str | os.PathLike[str]) -> tuple[Migration, ...]:
    """Return the migrations of a folder, parents first. Raises SchemaError unless their steps fit together."""
    path = Path(folder).absolute()
    if not path.is_dir():
        raise SchemaError(f"there is no folder of migrations at {path}: pytikv schema make creates one")
    files = [file for file in sorted(path.glob("*.py")) if not file.name.startswith(("_", "."))]
    found = _read_all(files)
    replaced = {name for one in found for name in one.replaced}
    history = History({})
    return tuple(map(history.add, _in_order([one for one in found if one.name not in replaced])))


def unsquashed(migrations: Sequence[Migration]) -> tuple[Migration, ...] | None:
    """Return `migrations` with the squashed first one replaced by its originals, or None if a file of these is gone."""
    first, *later = migrations
    paths = [first.path.with_name(f"{name}.py") for name in first.replaced]
    if not all(path.is_file() for path in paths):
        return None
    history = History({})
    return tuple(map(history.add, [*_in_order(_read_all(paths)), *later]))


def split_at(migrations: Sequence[Migration], target: str) -> tuple[Sequence[Migration], Sequence[Migration]]:
    """Return the migrations up to and including `target`, and the rest. A squash may have replaced `target`."""
    names = [one.name for one in migrations]
    if target in names:
        count = names.index(target) + 1
        return migrations[:count], migrations[count:]
    replaced = migrations[0].replaced if migrations else ()
    if replaced and (earlier := unsquashed(migrations)):
        return split_at(earlier, target)
    if target in replaced[-1:]:
        return migrations[:1], migrations[1:]
    if target in replaced:
        raise SchemaError(
            f"{names[0]} replaces {target}, and the folder lacks the replaced migrations: name a later one"
        )
    close = difflib.get_close_matches(target, names, 1, cutoff=0) or ["0001_initial"]
    raise SchemaError(f"the folder has no migration {target!r}: name one such as {close[0]}")


def lost_replaces(migration: Migration, known: Collection[str | None]) -> SchemaError | None:
    """Return an error if `migration` looks like a squashed one whose `replaces` was deleted, or else None.

    That is judged by its name, which must be that of a migration in `known` with the suffix `_squashed`.
    """
    last = migration.name.removesuffix(SQUASHED)
    if migration.replaced or migration.parent is not None or last == migration.name or last not in known:
        return None
    return Principle.ONE_HISTORY.refusal(
        f"{migration.name} has no `replaces`, so it no longer stands for the migrations up to {last}",
        f'Put `replaces = "{last}"` and the list `replaced_files` back into it, as squash wrote them',
    )


def replay(migrations: Iterable[Migration], start: Mapping[str, StoredSchema] | None = None) -> dict[str, StoredSchema]:
    """Return the schemas of the tables after all steps of `migrations`, beginning with the schemas in `start`."""
    history = History(start or {})
    for migration in migrations:
        history.add(migration)
    return history.schemas


def log_warnings(migrations: Iterable[Migration]) -> None:
    """Log a warning for each variable in the migrations that has no effect."""
    for migration in migrations:
        for text in migration.warnings:
            logger.warning("%s", text)


def read_text(path: Path, text: str) -> Migration:
    """Load a migration from the source `text`, as if it were saved at `path`. Raises SchemaError."""
    return _read(path, ModuleSource(str(path), text.encode()))


def save(path: Path, text: str) -> None:
    """Write the migration `text` to `path`, creating its folder if needed. The file must not exist yet."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("x", encoding="utf-8", newline="\n") as file:
        file.write(text)


def _read_all(paths: Sequence[Path]) -> list[Migration]:
    """Load the migrations at `paths`.

    Each file is executed once per process, and again if a table prefix that it computes has changed.
    """
    sources = {path: ModuleSource(str(path), path.read_bytes()) for path in paths}
    with loading_lock():
        found = [_read(path, source) for path, source in sources.items()]
        computed = [one for one in found if not one.has_fixed_prefixes]
        if not computed:
            return found
        places = [_present_places(one.path, sources[one.path]) for one in computed]
        # A file that was just executed has the current prefix, but the cached ones may still have the previous prefix.
        key = tuple(one.path for one in computed)
        is_same = _last_places.setdefault(key, places) == places == list(map(_places, computed))
        if not is_same:
            found = [_read(path, source, again=True) for path, source in sources.items()]
            _last_places[key] = places
        return found


def _present_places(path: Path, source: ModuleSource) -> list[TableLocation]:
    # The copy gets a module of its own, because a running job may yet send the file's functions to its workers.
    copy = source._replace(source=source.source + b"\n")
    return _places(_read(path, copy, again=True))


def _places(migration: Migration) -> list[TableLocation]:
    return [step.schema.place for step in migration.steps if isinstance(step, CreateTable)]


def _read(path: Path, source: ModuleSource, *, again: bool = False) -> Migration:
    if not FILE_NAME.fullmatch(path.stem):
        raise SchemaError(
            f"{path} is not named like 0002_add_cents.py. If it is not a migration, begin its name with _"
        )
    try:
        names = vars(source.load(again=again))
    except Exception as error:  # the file may raise anything
        pass_interrupt()
        lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == str(path)]
        place = f"{path}, line {lines[-1]}" if lines else path
        reason = error if isinstance(error, SchemaError) else f"{type(error).__name__}: {error}"
        raise SchemaError(f"{place}: {reason}") from error
    if not isinstance(names.get("parent", ...), (str, type(None))):
        raise SchemaError(f"{path} must set `parent` to the name of the migration before it, or to None")
    if "before" not in names and "after" not in names:
        raise SchemaError(f"{path} must list its steps in `before` and `after`")
    before, after = _steps(path, names, "before"), _steps(path, names, "after")
    warnings = tuple(f"{path}: {text}" for text in _without_effect(names, [*before, *after]))
    return dataclasses.replace(
        migration_of(path, names["parent"], before, after),
        is_stopped=names.get("stopped") is True,
        replaced=_replaced(path, names),
        warnings=warnings,
        has_fixed_prefixes=has_fixed_prefixes(source.source, names, [*before, *after]),
    )


def _replaced(path: Path, names: Mapping[str, Any]) -> tuple[str, ...]:
    last = names.get("replaces")
    if names["parent"] is not None or not isinstance(last, str) or not FILE_NAME.fullmatch(last):
        return ()
    listed: Any = names.get("replaced_files", [last])
    is_list = isinstance(listed, list) and all(isinstance(name, str) and FILE_NAME.fullmatch(name) for name in listed)
    if not is_list or listed[-1:] != [last]:
        raise SchemaError(f"{path}: `replaced_files` must be the list of migrations that ends with {last!r}")
    return tuple(listed)


def _without_effect(names: Mapping[str, object], listed: Sequence[MigrationStep]) -> Iterator[str]:
    """Yield a warning for each likely mistake among a migration's global variables, `names`."""
    stopped = names.get("stopped", False)
    if not isinstance(stopped, bool) and not callable(stopped):
        yield "`stopped` has no effect unless it is True"
    for name, value in names.items():
        steps = [one for one in value if isinstance(one, MigrationStep)] if isinstance(value, (list, tuple)) else []
        if not set(map(id, steps)) <= set(map(id, listed)):
            yield f"`{name}` has steps that never run, because only `before` and `after` count"


def _steps(path: Path, names: Mapping[str, object], name: str) -> Sequence[MigrationStep]:
    steps = names.get(name, ())
    if not isinstance(steps, (list, tuple)) or not all(isinstance(step, MigrationStep) for step in steps):
        raise SchemaError(f"{path}: `{name}` must be a list of steps, such as AddField or Backfill, not {steps!r}")
    return steps


def migration_of(
    path: Path, parent: str | None, before: Sequence[MigrationStep], after: Sequence[MigrationStep]
) -> Migration:
    """Build a migration, and add the `DropName` step that each `RenameField` implies to `after`."""
    finishing: list[MigrationStep] = [DropName(step) for step in before if isinstance(step, RenameField)]
    for step in after:
        finishing.append(step)
        if isinstance(step, RenameField):
            finishing.append(DropName(step))
    return Migration(path.stem, parent, path, tuple(before), tuple(finishing))


def _in_order(migrations: list[Migration]) -> Iterator[Migration]:
    names = {one.name for one in migrations}
    children: dict[str | None, Migration] = {}
    squashes = {name: one for one in migrations for name in one.replaced}
    known = names | {one.parent for one in migrations}
    for error in filter(None, (lost_replaces(one, known) for one in migrations)):
        raise error
    for one in migrations:
        parent = _present_parent(one, squashes)
        if parent is not None and parent not in names:
            raise SchemaError(f"{one.path} has the parent {one.parent!r}, which is not in its folder: put it back")
        if (other := children.setdefault(parent, one)) is not one:
            raise Principle.ONE_HISTORY.refusal(
                f"the migrations {other.name} and {one.name} both have the parent {one.parent}",
                "In the one that production has not applied, set `parent` to the last migration of the other branch. "
                "If both change the same field, delete it instead, and run pytikv schema make again",
            )
    name = None
    while child := children.pop(name, None):
        yield child
        name = child.name
    if children:
        raise SchemaError(
            f"the parents of {', '.join(one.name for one in children.values())} form a cycle: correct one `parent`"
        )


def _present_parent(migration: Migration, squashes: Mapping[str, Migration]) -> str | None:
    squash = squashes.get(migration.parent or "")
    if squash is None:
        return migration.parent
    if migration.parent != squash.replaced[-1]:
        raise SchemaError(
            f"{migration.path} has the parent {migration.parent!r}, which {squash.name} replaces together with later "
            "migrations: set `parent` to the last migration of the folder"
        )
    return squash.name


def _check_pair(migration: Migration, earlier: MigrationStep, step: MigrationStep) -> None:
    """Raise SchemaError if the data migration `step` must not follow `earlier`, a step on the same table."""
    if deleted := migration.data_deleted_by(earlier):
        # On an empty test database, nothing would show that the data migration needs the dropped data.
        raise Principle.DROP_LAST.refusal(
            f"the migration first drops {deleted}, so the data migration would not get them",
            f"List the data migration before the step `{earlier}`",
        )
    if not isinstance(earlier, Backfill) or not isinstance(step, Backfill):
        return
    if earlier.function.__name__ == step.function.__name__ and earlier.function is not step.function:
        raise SchemaError("two backfills share a function name, which identifies their progress: rename one function")


def _with_nested_steps(steps: Iterable[MigrationStep], old: Iterable[str], new: Iterable[str]) -> list[str]:
    """Return the names of the tables that are in both `old` and `new`, and in which `steps` change a nested field."""
    changed = {step.table for step in steps if isinstance(step, FieldStep) and len(step.path) > 1}
    return sorted(changed.intersection(old, new))


def _check_kept_rules(
    steps: Sequence[MigrationStep], old: Mapping[str, StoredSchema], new: Mapping[str, StoredSchema]
) -> None:
    """Raise SchemaError if `steps` break an index or a check that they keep, by changing a nested field.

    `old` and `new` are the schemas before and after `steps`.
    """
    touched = {subject for step in steps for subject in step.touches}
    for table in _with_nested_steps(steps, old, new):
        schema = old[table]
        indexes = {name: one for name, one in schema.indexes.items() if (table, "index", name) not in touched}
        checks = {name: one for name, one in schema.checks.items() if (table, "check", name) not in touched}
        check_reads(schema.replace(indexes=indexes, checks=checks), new[table])


def check_applied(
    steps: Sequence[MigrationStep], old: Mapping[str, StoredSchema], new: Mapping[str, StoredSchema]
) -> None:
    """Raise SchemaError if the schemas `new`, which `steps` have produced from `old`, are not usable."""
    check_parents(new)
    _check_unions(steps, old, new)
    _check_kept_rules(steps, old, new)


def _check_unions(
    steps: Sequence[MigrationStep], old: Mapping[str, StoredSchema], new: Mapping[str, StoredSchema]
) -> None:
    for table in _with_nested_steps(steps, old, new):
        check_unions(old[table], new[table])


class History:
    """Replays migrations one at a time, and keeps the resulting schema of each table."""

    def __init__(self, schemas: Mapping[str, StoredSchema]) -> None:
        self.schemas = dict(schemas)
        self._steps: list[MigrationStep] = []

    def add(self, migration: Migration) -> Migration:
        """Validate `migration`, and apply its steps to the schemas in memory. Raises SchemaError.

        Returns a copy whose steps have the attributes that depend on their position, such as a field's previous type.
        """
        start = dict(self.schemas)
        before = tuple(self._add(migration, step, waits=False) for step in migration.before)
        applied = dict(self.schemas)
        after = tuple(self._add(migration, step, waits=True) for step in migration.after)
        try:
            check_parents(applied)
            self._check_references(migration)
            _check_unions(migration.steps, start, self.schemas)
            _check_kept_rules(before, start, applied)
            _check_kept_rules(after, applied, self.schemas)
        except SchemaError as error:
            raise SchemaError(f"{migration.name}: {error}") from None
        return dataclasses.replace(migration, before=before, after=after)

    def _add(self, migration: Migration, step: MigrationStep, *, waits: bool) -> MigrationStep:
        try:
            self._check(step, waits=waits)
            for earlier in self._steps if isinstance(step, DataStep) else ():
                if earlier.migration == migration.name and not set(earlier.tables).isdisjoint(step.tables):
                    _check_pair(migration, earlier, step)
            self._steps.append(step.placed(migration.name, self.schemas))
            self._apply(self._steps[-1])
        except SchemaError as error:
            raise SchemaError(f"{migration.name} cannot {step}: {error}") from None
        return self._steps[-1]

    def _check(self, step: MigrationStep, *, waits: bool) -> None:
        if isinstance(step, CreateTable):
            if step.table in self.schemas:
                raise SchemaError("an earlier step has created it")
            return
        for table in step.tables:
            if table not in self.schemas:
                raise SchemaError(f"the folder has no table {table!r} at this step")
            step.check(self.schemas[table])
        if isinstance(step, Cancel) and not any(map(step.cancels, self._steps)):
            raise SchemaError("no earlier migration of this name has a step with this function")
        if isinstance(step, AddField) and step.cancelled:
            step.check_cancelled([one for one in self._steps if isinstance(one, DropField)])
        if waits and isinstance(step, DropField):
            step.check_fill(step.announce(self.schemas[step.table]))

    def _apply(self, step: MigrationStep) -> None:
        for table in step.tables:
            if isinstance(step, DropTable):
                del self.schemas[table]
                continue
            self.schemas[table] = step.schema if isinstance(step, CreateTable) else step.apply(self.schemas[table])
            check_schema(self.schemas[table])

    def _check_references(self, migration: Migration) -> None:
        check_parents(self.schemas)
        gone = {step.table for step in migration.steps if isinstance(step, DropTable)} - self.schemas.keys()
        for schema in self.schemas.values():
            for parent in gone & {ref.parent for ref in schema.refs}:
                raise schema.error(f"it refers to {parent!r}, which is dropped: drop the reference first")
