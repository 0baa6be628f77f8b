"""Write one migration that replaces the first migrations of a folder. No database is needed."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from pytikv.errors import WrongType
from pytikv.model.errors import SchemaError, shown
from pytikv.model.migrations.drafting.draft import squash_text
from pytikv.model.migrations.files import SQUASHED, Migration, load, read_text, replay, save
from pytikv.model.migrations.runner import effects
from pytikv.model.migrations.runner.planning import plan
from pytikv.model.migrations.runner.records import FolderRecord
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder
from pytikv.model.migrations.steps.base import SchemaStep
from pytikv.model.migrations.steps.data import Run
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.schema.definition.schema import StoredSchema


class Squashed(NamedTuple):
    """The result of a squash: the new file, the files that it replaces, and a warning for each `Run` it omits."""

    path: Path
    replaced: list[Path]
    warnings: list[str]


def squash(folder: str | os.PathLike[str], name: str) -> Squashed:
    """Write one migration that replaces those of `folder` up to and including `name`. Raises SchemaError."""
    migrations = load(folder)
    count = _count_up_to(migrations, name)
    old, later = Folder(migrations[:count]), migrations[count:]
    for one in old.migrations:
        _refuse_computed_prefix(one)
    schemas, runs = _of_new_store(old)

    path = old.migrations[-1].path.with_name(f"{old.names[-1]}{SQUASHED}.py")
    warnings = [_left_out(path, run) for run in runs]
    text = squash_text(old.names, _steps(old, schemas), warnings)
    try:
        _check(read_text(path, text), schemas, later)
    except SchemaError as error:
        raise SchemaError(f"the migrations up to {old.names[-1]} cannot be squashed: {error}") from None
    save(path, text)
    return Squashed(path, [one.path for one in old.migrations], warnings)


def _count_up_to(migrations: Sequence[Migration], name: object) -> int:
    if not isinstance(name, (str, os.PathLike)):
        raise WrongType(f"squash needs the name of a migration, such as '0040_orders', not {shown(name)}")
    names, stem = [one.name for one in migrations], Path(name).name.removesuffix(".py")
    if migrations and stem in migrations[0].replaced:
        raise SchemaError(f"{names[0]} already replaces {stem}: name a later migration")
    if stem not in names:
        raise SchemaError(f"the folder has no migration {stem!r}: name one such as {''.join(names[-1:]) or '0040_x'}")
    count = names.index(stem) + 1
    if count == 1 or not any(one.steps for one in migrations[:count]):
        raise SchemaError(f"there is nothing to squash up to {stem}: name a later migration")
    return count


def _refuse_computed_prefix(migration: Migration) -> None:
    if not migration.has_fixed_prefixes:
        raise SchemaError(
            f"{migration.name} may compute the name or the prefix of a table, and a squash would fix the present "
            "value.\nGive each CreateTable literal values while you squash. Then undo that edit, and let the squashed "
            "migration compute them in the same way"
        )


def _of_new_store(folder: Folder) -> tuple[dict[str, StoredSchema], list[Run]]:
    """Simulate `apply` on a new database. Return the resulting schemas, and the `Run` steps that would run."""
    state = State(FolderRecord(initial=len(folder.names)), {}, {})
    tasks = plan(folder, state, "apply")
    for task in tasks:
        state = effects.completed(folder, state, task)
    runs = [task.step for task in tasks if task.is_data and isinstance(task.step, Run)]
    return {schema.name: schema for schema in state.schemas.values()}, runs


def _left_out(path: Path, run: Run) -> str:
    return (
        f"New databases no longer {run} ({run.migration}). If it adds rows that they need, give {path.stem} a Run "
        "step that does so. The databases that have finished the replaced migrations leave that step out."
    )


def _steps(folder: Folder, schemas: Mapping[str, StoredSchema]) -> list[SchemaStep]:
    """Return the steps that create `schemas`. The folder's first table stays first, even if it was dropped.

    Databases identify a folder by its first table.
    """
    first = folder.places[0]
    steps: list[SchemaStep] = [CreateTable.of(one) for one in sorted(schemas.values(), key=lambda s: s.place != first)]
    if any(schema.place == first for schema in schemas.values()):
        return steps
    old = next(task.step.schema for task in folder.tasks if isinstance(task.step, CreateTable))
    key = {name: old.fields[name] for name in old.key_fields}
    bare = StoredSchema(name=old.name, prefix=old.prefix, keys=old.keys, key=old.key, fields=key)
    return [CreateTable.of(bare), DropTable(old.name), *steps]


def _check(new: Migration, schemas: Mapping[str, StoredSchema], later: Sequence[Migration]) -> None:
    written = replay([new])
    for name, schema in schemas.items():
        if written.get(name) != schema:
            raise SchemaError(f"no single CreateTable step can reproduce the schema of table {name!r}")
    try:
        replay(later, written)
    except SchemaError as error:
        raise SchemaError(f"{error}. Squash up to that migration") from None
