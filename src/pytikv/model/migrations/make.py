"""Compare declared tables with a folder, and write the next migration. Only `from_store` needs a database."""

import logging
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.errors import WrongType
from pytikv.model.binding.divergent_rules import divergent_rules
from pytikv.model.errors import SchemaError, shown
from pytikv.model.migrations.divergent_steps import refuse_divergent_steps
from pytikv.model.migrations.drafting.answers import Answers
from pytikv.model.migrations.drafting.differences import differences
from pytikv.model.migrations.drafting.draft import Draft, file_text
from pytikv.model.migrations.files import Migration, load, log_warnings, migration_of, read_text, replay, save
from pytikv.model.migrations.steps.data import EMPTY_MIGRATION_ADVICE
from pytikv.model.migrations.stored_schemas import automatic_schemas
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import fit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.dispatch import in_transaction
from pytikv.model.table import ReflectedTable, Table

logger: Final = logging.getLogger("pytikv")


def make(
    folder: str | os.PathLike[str],
    tables: Iterable[Table[Any]],
    name: str,
    *,
    renames: Mapping[str, str] | None = None,
    drops: Iterable[str] = (),
    values: Mapping[str, object] | None = None,
    empty: bool = False,
    from_store: TransactionClient | None = None,
) -> Path | None:
    """Write the next migration and return its path, or None if nothing has changed; see `Migrations.make`."""
    check_migration_name(name)
    maker = Maker(folder, tables, from_store)
    draft = maker.draft(Answers(renames, drops, values))
    if empty:
        require_no_changes(draft)
    if draft.entries or empty:
        return maker.write(name, draft)
    if reminder := maker.reminder:
        logger.warning("%s", reminder)
    return None


def require_no_changes(draft: Draft) -> None:
    """Raise SchemaError if `draft` has steps, although an empty migration was requested."""
    if draft.entries:
        raise SchemaError(
            "the classes have changes, so the migration would not be empty: first make one without --empty"
        )


def check_migration_name(name: object) -> None:
    """Raise SchemaError unless `name` is valid as the part of a migration's name after its number."""
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_-]{1,100}", name):
        raise SchemaError(f"{name!r} is not a valid name for a migration: use up to 100 letters, digits, '_' and '-'")


def _check_part_names(schema: StoredSchema) -> None:
    """Refuse indexed fields whose names begin with "-", which marks descending order in a stored schema."""
    for part in (*schema.key, *(part for index in schema.indexes.values() for part in index.parts)):
        if part.field.startswith("-") and not part.is_descending:
            raise schema.error(f"a key or an index cannot have {part.field!r}: give the field a name without the '-'")


def _declared_table(table: object) -> Table[Any]:
    if not isinstance(table, Table) or isinstance(table, ReflectedTable):
        raise WrongType(f"make needs a list of tables that are declared with their classes, not {shown(table)}")
    return table


def _as_stored(db: TransactionClient, tables: list[Table[Any]]) -> list[StoredSchema]:
    """Return each table's automatic schema, which its first write has stored, or else its declared schema."""
    if not isinstance(db, TransactionClient):
        raise WrongType(f"from_store must be a blocking TransactionClient, not {type(db).__name__}")
    stored = in_transaction(db, automatic_schemas, [table.schema.place for table in tables])
    # The schema of an earlier version's table allows unknown members only until an adoption has searched for them.
    with_extras = {table.schema.place for table in tables if table.rows.records.has_extras}
    schemas = [one.replace(has_extras=one.has_extras and place in with_extras) for place, one in stored.items()]
    return schemas + [schema_of(table) for table in tables if table.schema.place not in stored]


class Maker:
    """Drafts and writes the next migration of a folder, which need not exist yet.

    With `from_store`, the migration only creates the tables that the folder lacks. If that database has an automatic
    schema for a table, the migration uses it instead of the schema of the table's class.
    """

    def __init__(
        self,
        folder: str | os.PathLike[str],
        tables: Iterable[object] | Table[Any],
        from_store: TransactionClient | None = None,
    ) -> None:
        given = list(map(_declared_table, tables if isinstance(tables, Iterable) else [tables]))
        self._folder = Path(folder)
        self._migrations = load(folder) if self._folder.exists() else ()
        self._schemas = replay(self._migrations)
        log_warnings(self._migrations)
        self._given = {table.name for table in given}
        self._is_from_store = from_store is not None
        if from_store is None:
            self._declared = [schema_of(table) for table in given]
        else:
            self._declared = _as_stored(from_store, [table for table in given if table.name not in self._schemas])
        for schema in self._declared:
            _check_part_names(schema)

    @property
    def undeclared(self) -> list[str]:
        """The names of the tables that the folder's migrations have, but that were not passed in `tables`."""
        return sorted(self._schemas.keys() - self._given)

    @property
    def reminder(self) -> str:
        """A hint to write an empty migration if the last one has a data migration in `after`, or an empty string."""
        steps = [step for last in self._migrations[-1:] for step in last.data_migrations_of_finish]
        return f"the last migration has `{steps[0]}` in `after`. {EMPTY_MIGRATION_ADVICE}" if steps else ""

    def draft(self, answers: Answers) -> Draft:
        """Return the steps that lead from the folder's schemas to the declared ones.

        Raises SchemaError for an impossible change, and `Question` if `answers` lacks a rename, a drop or a value.
        """
        history = [step for migration in self._migrations for step in migration.steps]
        draft = differences(self._schemas, self._declared, answers, history)
        before, after = ([entry.step for entry in entries] for entries in (draft.before, draft.after))
        # Do not write a migration that `apply` or the application would refuse.
        schemas = self._check_fit(migration_of(Path("the next migration"), None, before, after))
        if not self._is_from_store:
            refuse_divergent_steps([*before, *after], schemas)
        for schema in schemas.values():
            for text in divergent_rules(schema).values():
                logger.warning("table %r: %s. Correct its declaration, and run make again", schema.name, text)
        return draft

    def write(self, name: str, draft: Draft) -> Path:
        """Save `draft` as the next migration. Raises SchemaError if its source would not load or match the classes."""
        names = [file for one in self._migrations for file in (*one.replaced, one.name)]
        number = max((int(file.partition("_")[0]) for file in names), default=0) + 1
        path = self._folder / f"{number:04}_{name}.py"
        text = file_text(self._parent, draft)
        try:
            self._check_fit(read_text(path.absolute(), text))
        except SchemaError as error:
            raise SchemaError(f"no migration was written, because its source code would be invalid: {error}") from None
        save(path, text)
        return path

    @property
    def _parent(self) -> str | None:
        if not self._migrations:
            return None
        last = self._migrations[-1]
        # Naming the last replaced migration works both with the squashed migration and with the originals.
        return last.replaced[-1] if last.replaced else last.name

    def _check_fit(self, migration: Migration) -> dict[str, StoredSchema]:
        """Return the schemas after `migration`. Raises SchemaError if a class does not fit its schema."""
        schemas = replay([migration], self._schemas)
        for one in self._declared:
            fit(one, schemas[one.name])
        return schemas
