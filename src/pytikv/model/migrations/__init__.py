"""What migration files import: the steps, and the means to write types and rules without the application's classes."""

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
