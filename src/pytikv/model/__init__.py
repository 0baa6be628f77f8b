"""Tables of typed records on top of transactions, with indexes, constraints, queries and migrations.

    users = Table("user", User, key="id", unique=["email"], index=["age"])
    users.insert(db, User(id=1, email="a@b", age=30))
    users.select(users.c.age >= 18).order_by("age").limit(10).all(db)

Tables need the extra `model` (msgspec). These terms are used throughout:

- A *record* is an instance of the table's class, and a *row* is its stored form. An *entry* is a key-value pair of an
  index. A *field group* is a set of large fields that is stored under its own key.
- The *declaration* is the `Table` in the application's code. The *stored schema* is what the database knows about the
  table. It comes from migrations, or from the first write as an *automatic schema*.
- A *reference* is a foreign key, from a *child* row to its *parent*.
- The *catalog row* of a table names its current schema and the states of its indexes. Each client caches it for the
  short time of a *lease*.
- A *terminal method*, such as `all` or `count`, runs a query.

The modules here are the public interface. `table` and `whole_table` define `Table`, and `select`, `grouped` and `has`
its queries. `batch` reads and writes several tables at once, `bulk` loads files, `export` writes them, and `regions`
reads a table in parallel parts. `errors` has the exceptions, and `typed` the bases of generated types.

The folders do the work:

    records      converts between records and bytes
    storage      maps a table to key-value pairs, and runs calls in transactions
    rows         reads rows by key, and writes them with their entries
    references   enforces foreign keys and cascades
    expressions  has the stored conditions of partial indexes and checks
    queries      plans and runs queries
    schema       defines stored schemas, and keeps the catalog
    binding      lets a class use a table whose stored schema differs from it
    migrations   writes and runs migrations
    upkeep       builds, checks, sweeps and drops indexes and rows
    formats      converts records to and from CSV, JSON, workbooks, Parquet and Arrow
    transfer     runs loads and exports
    reflection   reads a table without its class
    watch        streams the changes of a table
    patterns     has counters, sequences, leases and group commits

In the example, `insert` first stores the automatic schema (`binding`, `schema`). Then `rows` encodes the record with
`records`, checks that its key and email are free, and writes the row and two entries under the keys that `storage`
defines. For `all`, `queries` chooses the index on `age`, scans its entries, and gets the records from `rows`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytikv._support.lazy import LazyNames
from pytikv.codec.tuples import Desc
from pytikv.model.errors import (
    CheckViolation,
    CursorError,
    ReferenceViolation,
    RowError,
    RowExists,
    RowMissing,
    SchemaError,
    StaleRow,
    UniqueViolation,
)

if TYPE_CHECKING:
    from pytikv.model import batch as batch
    from pytikv.model import bulk as bulk
    from pytikv.model import errors as errors
    from pytikv.model import export as export
    from pytikv.model import migrations as migrations
    from pytikv.model import patterns as patterns
    from pytikv.model import regions as regions
    from pytikv.model.batch import multi_get
    from pytikv.model.formats.arrow.rows import ArrowRows, AsyncArrowRows
    from pytikv.model.grouped import Grouped
    from pytikv.model.has import Has
    from pytikv.model.migrations.api import Migrations
    from pytikv.model.migrations.runner.status import MigrationStatus, StepStatus
    from pytikv.model.patterns.sequence import Sequence
    from pytikv.model.patterns.sweeper import Sweeper
    from pytikv.model.queries.explaining import Explanation
    from pytikv.model.queries.language.aggregates import Aggregate, Avg, Count, Max, Min, Sum
    from pytikv.model.queries.language.columns import Column, Columns
    from pytikv.model.queries.language.conditions import Condition
    from pytikv.model.queries.language.formulas import Formula
    from pytikv.model.queries.language.query import QueryWarning
    from pytikv.model.queries.language.rules import columns
    from pytikv.model.queries.writing.returning import Returning
    from pytikv.model.references.declaration import Ref
    from pytikv.model.schema.catalog.write_plans import IndexStatus
    from pytikv.model.select import Select
    from pytikv.model.storage.table_schema import Index
    from pytikv.model.storage.walk import Progress
    from pytikv.model.table import Page, ReflectedTable, Table
    from pytikv.model.upkeep.checks import CheckReport, Problem
    from pytikv.model.watch.changes import RecordChange

__all__ = [
    "Aggregate",
    "ArrowRows",
    "AsyncArrowRows",
    "Avg",
    "CheckReport",
    "CheckViolation",
    "Column",
    "Columns",
    "Condition",
    "Count",
    "CursorError",
    "Desc",
    "Explanation",
    "Formula",
    "Grouped",
    "Has",
    "Index",
    "IndexStatus",
    "Max",
    "MigrationStatus",
    "Migrations",
    "Min",
    "Page",
    "Problem",
    "Progress",
    "QueryWarning",
    "RecordChange",
    "Ref",
    "ReferenceViolation",
    "ReflectedTable",
    "Returning",
    "RowError",
    "RowExists",
    "RowMissing",
    "SchemaError",
    "Select",
    "Sequence",
    "StaleRow",
    "StepStatus",
    "Sum",
    "Sweeper",
    "Table",
    "UniqueViolation",
    "columns",
    "multi_get",
]

_LAZY = {
    "Aggregate": "pytikv.model.queries.language.aggregates",
    "ArrowRows": "pytikv.model.formats.arrow.rows",
    "AsyncArrowRows": "pytikv.model.formats.arrow.rows",
    "Avg": "pytikv.model.queries.language.aggregates",
    "CheckReport": "pytikv.model.upkeep.checks",
    "Column": "pytikv.model.queries.language.columns",
    "Columns": "pytikv.model.queries.language.columns",
    "Condition": "pytikv.model.queries.language.conditions",
    "Count": "pytikv.model.queries.language.aggregates",
    "Explanation": "pytikv.model.queries.explaining",
    "Formula": "pytikv.model.queries.language.formulas",
    "Grouped": "pytikv.model.grouped",
    "Has": "pytikv.model.has",
    "Index": "pytikv.model.storage.table_schema",
    "IndexStatus": "pytikv.model.schema.catalog.write_plans",
    "Max": "pytikv.model.queries.language.aggregates",
    "MigrationStatus": "pytikv.model.migrations.runner.status",
    "Migrations": "pytikv.model.migrations.api",
    "Min": "pytikv.model.queries.language.aggregates",
    "Page": "pytikv.model.table",
    "Problem": "pytikv.model.upkeep.checks",
    "Progress": "pytikv.model.storage.walk",
    "QueryWarning": "pytikv.model.queries.language.query",
    "RecordChange": "pytikv.model.watch.changes",
    "Ref": "pytikv.model.references.declaration",
    "ReflectedTable": "pytikv.model.table",
    "Returning": "pytikv.model.queries.writing.returning",
    "Select": "pytikv.model.select",
    "Sequence": "pytikv.model.patterns.sequence",
    "StepStatus": "pytikv.model.migrations.runner.status",
    "Sum": "pytikv.model.queries.language.aggregates",
    "Sweeper": "pytikv.model.patterns.sweeper",
    "Table": "pytikv.model.table",
    "columns": "pytikv.model.queries.language.rules",
    "multi_get": "pytikv.model.batch",
}
"""Names that are imported when they are first used. So a program that only reads migrations loads no query engine."""
_MODULES = frozenset({"batch", "bulk", "export", "migrations", "patterns", "regions"})

# A type checker that saw `__getattr__` would accept every misspelt name.
if not TYPE_CHECKING:
    __getattr__ = LazyNames(globals(), _LAZY, _MODULES).get


def __dir__() -> list[str]:
    return sorted({*globals(), *_LAZY})
