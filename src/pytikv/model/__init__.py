"""Tables of typed records on top of transactions, with unique and secondary indexes.

`Table` declares a table. Tables need the extra `model` (msgspec).

More tools are in modules of their own: `batch` (write records of several tables), `bulk` (load files), `export`,
`regions` (read a table in parallel parts) and `patterns` (retry strategies, counters, sequences, leases).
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
from pytikv.model.queries.explaining import Explanation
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
    from pytikv.model.queries.language.aggregates import Aggregate, Avg, Count, Max, Min, Sum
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
    "Count": "pytikv.model.queries.language.aggregates",
    "Grouped": "pytikv.model.grouped",
    "Has": "pytikv.model.has",
    "Max": "pytikv.model.queries.language.aggregates",
    "MigrationStatus": "pytikv.model.migrations.runner.status",
    "Migrations": "pytikv.model.migrations.api",
    "Min": "pytikv.model.queries.language.aggregates",
    "Problem": "pytikv.model.upkeep.checks",
    "RecordChange": "pytikv.model.watch.changes",
    "Sequence": "pytikv.model.patterns.sequence",
    "StepStatus": "pytikv.model.migrations.runner.status",
    "Sum": "pytikv.model.queries.language.aggregates",
    "Sweeper": "pytikv.model.patterns.sweeper",
    "multi_get": "pytikv.model.batch",
}
"""Names that few programs need. They are imported when they are first used."""
_MODULES = frozenset({"batch", "bulk", "export", "migrations", "patterns", "regions"})

# A type checker that saw `__getattr__` would accept every misspelt name.
if not TYPE_CHECKING:
    __getattr__ = LazyNames(globals(), _LAZY, _MODULES).get


def __dir__() -> list[str]:
    return sorted({*globals(), *_LAZY})
