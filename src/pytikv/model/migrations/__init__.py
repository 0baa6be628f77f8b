"""Migrations: Python files that change the stored schemas of tables while the application is running.

Migrations import their steps from this package, and also `Field`, `Record`, `Reference` and `c`, with which they
describe types and constraints without the application's classes.

- A *folder* holds a linear sequence of migrations. Each migration is one file with two lists of *steps*.
- `apply` runs the steps in `before`, ahead of a deployment. `finish` runs those in `after`, when the *old release* of
  the application has stopped. In between, the old and the *new release* both use the tables.
- A *stopped run* is `apply --stopped`, which runs both lists while no process uses the tables.
- A *data migration* is a step that calls a function: `Backfill` or `Run`. A *destructive step* deletes data.
- A *rule* is an index, a check or a reference. A *stored default* (`missing=`) is the value of a field in the rows that
  lack it.
- A step in `after` is *pending* from `apply` until `finish`. Meanwhile the schema *announces* it, so that the new
  release's classes are accepted. A later step can *cancel* a pending one, as `DropCheck` cancels `AddCheck`.
- An *adoption* is a `CreateTable` for a table that already exists, but has no migrations yet.
- A *squashed* migration replaces the first migrations of a folder.
- An *automatic schema* is the one that the first write stores for a table without migrations.
- A *record* is the type of a row or of a nested class. A *draft* is the list of steps that `make` is about to write.

For example, the class `User` gains a field and loses another:

    parent = "0001_initial"
    before = [AddField("user", "email", str | None)]
    after = [DropField("user", "fax")]

1. `make` writes this file. `drafting` finds its `steps` by comparing the classes with the folder's schemas.
2. `files` loads the folder, and replays all steps in memory to validate them.
3. For `apply`, `runner` reads the database's progress, adds `email` to the stored schema, and announces the drop.
4. For `finish`, `runner` waits until no process can still use `fax`, and drops it.

`api` has the public class `Migrations`, and `principles` the reasons for which a migration is refused.
"""

from pytikv.codec.tuples import Desc
from pytikv.model.migrations.definitions import Field, Limits, Record, Reference
from pytikv.model.migrations.steps.data import Backfill, Cancel, Run
from pytikv.model.migrations.steps.fields import AddField, AlterField, DropField, SetMissing
from pytikv.model.migrations.steps.references import AddReference, DropReference
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.migrations.steps.rules import AddCheck, AddIndex, DropCheck, DropIndex
from pytikv.model.migrations.steps.tables import AlterTable, CreateTable, DropTable
from pytikv.model.queries.language.rules import ANY_COLUMNS
from pytikv.model.storage.table_schema import Index

c = ANY_COLUMNS
"""The columns of any table, for indexes and checks. Brackets reach nested fields: `c.address["city"]`."""

__all__ = [
    "AddCheck",
    "AddField",
    "AddIndex",
    "AddReference",
    "AlterField",
    "AlterTable",
    "Backfill",
    "Cancel",
    "CreateTable",
    "Desc",
    "DropCheck",
    "DropField",
    "DropIndex",
    "DropReference",
    "DropTable",
    "Field",
    "Index",
    "Limits",
    "Record",
    "Reference",
    "RenameField",
    "Run",
    "SetMissing",
    "c",
]
