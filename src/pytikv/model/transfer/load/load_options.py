"""The options of a load as plain values that can be sent to workers, and the context that is built from them."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, cast

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import InvalidArgument
from pytikv.jobs.fence import Scope
from pytikv.model.formats.conversion.field_mapping import Allowed, FieldMapping
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog.links import Link
from pytikv.model.storage.job_ledgers import scope_of
from pytikv.model.table import Table
from pytikv.model.transfer.load.data_loss import DataLossGuard, DeferredFields
from pytikv.model.transfer.load.load_report import LoadFinisher, LoadReport

if TYPE_CHECKING:
    from pytikv.model.binding.rows import BoundRows
    from pytikv.model.schema.definition.schema import StoredSchema


@dataclasses.dataclass(frozen=True)
class LoadOptions:
    """The options that say which data loss a load may cause, and how it writes. `bulk.load` describes them."""

    drop_columns: Allowed
    reset_fields: Allowed
    keep_last: bool
    defer_fields: Collection[str]
    max_errors: int
    max_bytes: int
    concurrency: int
    null: str | None = None


@dataclasses.dataclass
class LoadContext:
    """The state that all components of one load share within a process. `note` adds a warning to the report."""

    db: AsyncTransactionClient
    table: Table[Any]
    options: LoadOptions
    report: LoadReport
    note: Callable[[str], None]

    def __post_init__(self) -> None:
        options, rows = self.options, self.table.rows
        self.field_mapping = field_mapping_of(self.table, self.note, options.drop_columns, options.reset_fields)
        self.deferred = DeferredFields(rows, options.defer_fields)
        self.field_mapping.refuse_dropped_fields()
        self.loss_guard = DataLossGuard(rows, self.field_mapping, keep_last=options.keep_last)
        self.finisher = LoadFinisher(self.table.name, self.report, self.loss_guard, self.deferred)

    @property
    def links(self) -> list[Link]:
        """The references that the load must satisfy, without the deferred ones.

        References that only the stored schema has are included once the table has been used.
        """
        rows = self.table.rows
        links = [*rows.catalog.declaration.parents, *rows.writer.schema_links.values()]
        return [link for link in links if set(link.fields).isdisjoint(self.deferred.names)]

    @property
    def scope(self) -> Scope:
        """The table and its parent tables, none of which may be restored during the load.

        A half-restored parent table would make valid rows fail their reference checks.
        """
        parents = {link.target.place for link in self.links}
        return scope_of(self.table.schema.place, has_files=True)._replace(related=tuple(map(scope_of, sorted(parents))))

    def note_omitted_ids(self) -> None:
        """Warn if the stored schema has an id sequence that the table's declaration lacks.

        The load cannot advance such a sequence, because the schema does not say where it is stored.
        """
        if not self.report.rows or self.table.rows.writer.ids is not None:
            return
        schema = latest_schema(self.table.rows)
        if schema is not None and (name := schema.ids):
            self.note(
                f"the sequence {name!r} was not moved past the loaded ids, because the table is declared without it: "
                "add ids=..., or call advance on the sequence"
            )

    def row_key(self, unsharded_key: bytes) -> bytes:
        """Convert a key from the key log, which has no shard, to the stored key of its row."""
        layout = self.table.rows.layout
        return layout.row_key(unsharded_key[len(layout.unsharded_key(b"")) :])

    def errors_left(self, bad_before: int) -> int:
        """Return how many more bad rows `max_errors` allows, after the `bad_before` of earlier runs.

        Raises InvalidArgument if the earlier runs have already exceeded it.
        """
        if bad_before:
            self.note(f"bad rows that earlier runs have skipped: {bad_before:,}")
        if bad_before > self.options.max_errors:
            raise InvalidArgument(
                f"earlier runs have skipped more bad rows than this one allows: pass max_errors={bad_before} or more. "
                "To start again, delete the progress file, or cancel the job if it has no such file"
            )
        return self.options.max_errors - bad_before


def field_mapping_of(
    table: Table[Any],
    note: Callable[[str], None],
    drop_columns: Allowed = False,
    reset_fields: Allowed = False,
) -> FieldMapping:
    """Return a new mapping from the columns of a source to the fields of `table`."""
    rows = table.rows
    oldest = (rows.stored.upgrades or rows.codec).version
    own = [one.owns[0] for one in rows.writer.pipeline.hooks if one.owns is not None]
    key = table.schema.key_fields
    ids = rows.writer.ids
    id_field, needs_id = (None, None) if ids is None else (ids.field, ids.is_needed)
    return FieldMapping(
        rows.records, note, rows.codec.renamed, oldest, key, own, drop_columns, reset_fields, id_field, needs_id
    )


# --- latest schema ----------------------------------------------------------------------------------------------------


def latest_schema(rows: Rows[Any]) -> StoredSchema | None:
    """Return the stored schema that the table's most recent call has used, or None if it has used none."""
    latest = rows.bindings.latest
    return None if latest is None else cast("BoundRows[Any]", latest[0]).stored_schema
