"""Create the `Rows` of a table under a stored schema, for the application's class or for a generated struct."""

import dataclasses
import functools
import logging
import weakref
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.errors import TransactionAborted
from pytikv.model.binding.codec import records_within
from pytikv.model.binding.constraints import Constraints
from pytikv.model.binding.divergent_rules import with_stored_constants
from pytikv.model.binding.encoders import indexed_fields
from pytikv.model.binding.recoding import recoder_of
from pytikv.model.binding.rows import BoundRows
from pytikv.model.binding.structs import struct_of
from pytikv.model.errors import ReferenceViolation, SchemaError, shown
from pytikv.model.references.declaration import AnyTable
from pytikv.model.references.hook import References
from pytikv.model.references.parents import Parent, parent_at, violation
from pytikv.model.references.relations import Relations, children_of, program_tables
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.changes import Write
from pytikv.model.rows.expiry import time_of
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.links import RESTRICT, Link
from pytikv.model.schema.catalog.table_catalog import Contradiction
from pytikv.model.schema.definition.declared import declared_schema, schema_of
from pytikv.model.schema.definition.fields import records_in
from pytikv.model.schema.definition.fit import Fit, fit, in_names_of, waiting_rules
from pytikv.model.schema.definition.schema import Reference, StoredSchema
from pytikv.model.schema.definition.stored_form import decode, digest_of, encode
from pytikv.model.schema.definition.types import Type, arms_within
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.stored_rows import StoredRow

logger: Final = logging.getLogger("pytikv")


def bound(
    relations: Relations,
    options: Mapping[str, Any],
    schema: StoredSchema,
    unstored_indexes: Collection[str] = (),
    *,
    has_unbuilt_index: bool = False,
    own: StoredSchema | None = None,
) -> BoundRows[Any]:
    """Bind a declared table to `schema`, and return its `Rows`. Raises SchemaError if the class is incompatible.

    `unstored_indexes` are declared with a function or a property, and the schema lacks them. They are never ready.
    `own` is the table's `declared_schema` without any such index, if the caller has already derived it.
    """
    declared = relations.rows
    own, view = _compared(declared, options, schema, unstored_indexes, own)
    for rule in waiting_rules(own, schema):
        logger.warning("table %r: %s has no effect until pytikv schema finish", schema.name, rule)
    # Only a class on the allowlists is known to have had all its hints resolved when the table was declared.
    body = None if declared.records.runs_code else declared.codec.body
    rows = BoundRows(
        declared.records,
        own,
        schema,
        view,
        declared.bindings,
        options["ids"],
        body=body,
        has_unbuilt_index=has_unbuilt_index,
    )
    rows.catalog.ignored = declared.catalog.ignored
    rows.catalog.contradiction = _contradiction(own, schema, view)
    rows.catalog.declaration.children = declared.catalog.declaration.children
    rows.origin = lambda: (_bound_again, (declared, schema))
    rows.writer.recoder = recoder_of(declared, rows, view)
    return _with_references(rows, relations.children)


def _compared(
    declared: Rows[Any],
    options: Mapping[str, Any],
    schema: StoredSchema,
    unstored_indexes: Collection[str],
    own: StoredSchema | None,
) -> tuple[StoredSchema, Fit]:
    """Return the schema that the table declares, and its fit to the stored `schema`.

    An index that is declared with a function or a property is paired with the stored index of the same name. The
    release before an adoption may still declare such indexes, and the adoption has verified that their entries are the
    same.
    """
    table, records = declared.schema, declared.records
    coded = {
        name: name for name, one in table.indexes.items() if one.runs_code(records.fields) and name in schema.indexes
    }
    coded |= {name: f"~{name}" for name in unstored_indexes}
    if own is None:
        others = {name: index for name, index in table.indexes.items() if name not in coded}
        own = declared_schema(dataclasses.replace(table, indexes=others), records, options)
    own = with_stored_constants(own, schema)
    view = fit(own, schema)
    indexes = {name: own.indexes.get(name, index) for name, index in table.indexes.items()}
    return own.replace(indexes=indexes), view._replace(indexes={**view.indexes, **coded})


def _contradiction(declared: StoredSchema, stored: StoredSchema, view: Fit) -> Contradiction | None:
    """Describe a stored rule that deletes data and that the class lacks, or a declared option that has no effect.

    Return None if there is none, or if the class omits a field. Such a class is a view, and may omit rules too.
    """
    if any(record.omitted for record in records_within([view.record])):
        return None
    if stored.expires and not declared.expires:
        return Contradiction(f"is stored with expires={stored.expires!r}, but is declared without it")
    if declared.compress and not stored.compress:
        return Contradiction("is stored without compression, but is declared with compress=True")
    for ref in stored.refs:
        if ref.on_delete != RESTRICT and ref not in in_names_of(declared.replace(indexes={}), stored).refs:
            rule = f"a reference of {', '.join(ref.fields)} to {ref.parent!r} with on_delete={ref.on_delete!r}"
            return Contradiction(f"is stored with {rule}, but is declared without it", is_reference=True)
    return None


def _bound_again[R](declared: Rows[R], schema: StoredSchema) -> Rows[R]:
    return declared.bindings.to(digest_of(schema), schema)


def _with_references[R](rows: BoundRows[R], children: Mapping[TableLocation, Relations]) -> BoundRows[R]:
    rows.catalog.declaration.children_by_name = functools.partial(children_of, rows.schema.place)
    rows.writer.add(References(rows.catalog, children, indexed_rows))
    return rows


class _StructRows(BoundRows[Any]):
    """The `Rows` of a generated struct, for code that has no class of the application."""

    _has_program_class = False

    @cached_property
    def _constraints(self) -> Constraints:
        return Constraints(self.stored_schema, self.records.fields)

    def _unproven_fields(self, fit: Fit) -> list[str]:
        # The struct declares enumerations, but accepts any value of their class.
        open_fields = [field.stored.name for field in fit.record.fields if _has_enumeration(field.stored.type)]
        return list(dict.fromkeys([*super()._unproven_fields(fit), *open_fields]))

    def check_record(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        # The struct accepts values that the schema does not, and a check of the table must report them.
        self._constraints.check_stored(values)


def _has_enumeration(type_: Type) -> bool:
    nested = [field.type for record in records_in(type_) for field in record.fields.values()]
    return any("enum" in arm for arm in arms_within(type_)) or any(map(_has_enumeration, nested))


def rows_of(schema: StoredSchema, *, is_for_deletes: bool = False, keeps_updated: bool = False) -> Rows[Any]:
    """Return `Rows` that read and write the table of `schema` with a generated struct.

    The struct has all fields, or with `is_for_deletes` only the key and the indexed fields. Reads and writes follow the
    schema that is stored at the time of each call. With `keeps_updated`, updates leave the table's `updated` field
    unchanged.
    """
    records, declared = struct_of(schema, indexed_fields(schema) if is_for_deletes else schema.fields)
    again = functools.partial(rows_of, is_for_deletes=is_for_deletes, keeps_updated=keeps_updated)

    def bind(stored: StoredSchema | None) -> Rows[Any]:
        if stored is None:
            raise schema.error("it no longer has a stored schema, because it was dropped or restored meanwhile")
        view = fit(declared, stored)._replace(indexes={name: name for name in schema.indexes})
        own = declared.replace(indexes=schema.indexes)
        rows = _StructRows(records, own, stored, view, bindings, keeps_updated=keeps_updated)
        rows.origin = lambda: (again, (schema,))
        if is_for_deletes and stored.announced.ending_refs:
            rows.writer.add(EndingReferences(stored, rows))
        return _with_references(rows, {})

    def bind_or_abort(stored: StoredSchema | None) -> Rows[Any]:
        try:
            return bind(stored)
        except SchemaError:
            raise _schema_changed(schema.place) from None

    bindings: Bindings[Rows[Any]] = Bindings(schema.place, bind_or_abort if is_for_deletes else bind)
    return bindings.to(digest_of(schema), schema)


def shared_rows(schema: StoredSchema) -> Rows[Any]:
    """Return cached `Rows` that read and write the table of `schema` with a generated struct of all fields.

    They are cached because creating them takes milliseconds, and leaves reference cycles.
    """
    return _rows_at(schema.place, encode(schema))


@functools.lru_cache(256)
def _rows_at(place: TableLocation, encoded: bytes) -> Rows[Any]:
    return rows_of(decode(encoded, place))


async def indexed_rows(txn: Reader, place: TableLocation) -> Rows[Any]:
    """Return `Rows` that decode only the key and the indexed fields, for a cascade, a sweep or a truncation.

    The table must have a stored schema. The result serves one transaction, and raises TransactionAborted if a migration
    removes one of these fields meanwhile.
    """

    def bind(schema: StoredSchema | None) -> Rows[Any]:
        if schema is None:
            raise _schema_changed(place)
        return rows_of(schema, is_for_deletes=True)

    leases = Leases.of(backend_of(txn), place.catalog_key)
    bindings: Bindings[Rows[Any]] = leases.bindings or Bindings(place, bind)
    leases.bindings = bindings
    return await bindings.on(txn)


def _schema_changed(place: TableLocation) -> TransactionAborted:
    return TransactionAborted(
        f"table {place.name!r} was migrated, dropped or restored while the transaction ran: retry it"
    )


# --- ending references ------------------------------------------------------------------------------------------------
# Keep a release from deleting or changing children by an `on_delete` that it no longer declares.
#
# The stored reference stays until `finish`, because the old release relies on it. The new release cannot follow its own
# rule yet either, since the old one might meet orphans or None. So its delete is refused.


class EndingReferences(WriteHook):
    """A write hook that refuses a cascade whose stored `on_delete` action this process no longer declares."""

    sees_records = False

    def __init__(self, schema: StoredSchema, rows: Rows[Any]) -> None:
        self._schema = schema
        self._rows = rows
        self._declared = weakref.WeakKeyDictionary[AnyTable, tuple[Reference, ...]]()

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        """Raise ReferenceViolation if deleting a parent changes a row by an `on_delete` that is no longer declared."""
        for link in self._given_up(write) if pending.writes else ():
            for parent in _parents(write, link, await self._live_rows(write, pending)):
                if pending.writes.get(parent.row_key, b"") is None:
                    raise _refusal(parent)

    async def _live_rows(self, write: Write[Any], pending: Pending) -> list[StoredRow]:
        # The deletes of a cascade do not set `is_expired`.
        old = [row.old for row in write.rows if row.old is not None]
        expired = await self._rows.expired(pending.read, old, await time_of(pending.txn))
        return [row for row in old if row.row_key not in expired]

    def _given_up(self, write: Write[Any]) -> list[Link]:
        stored = self._schema
        views = [table for table in program_tables() if table.schema.place == stored.place]
        declared = {ref for view in views for ref in self._references_of(view)}
        # A process that does not declare the table follows the stored rule.
        ending = {(ref.fields, ref.on_delete) for ref in stored.announced.ending_refs if views and ref not in declared}
        return [link for link in write.write_plan.links if (link.fields, link.on_delete) in ending]

    def _references_of(self, table: AnyTable) -> tuple[Reference, ...]:
        if table not in self._declared:
            self._declared[table] = in_names_of(schema_of(table).replace(indexes={}), self._schema).refs
        return self._declared[table]


def _parents(write: Write[Any], link: Link, rows: Iterable[StoredRow]) -> Iterator[Parent]:
    """Yield the parent that each row referred to before the write."""
    decoder = write.encoder.entry_rows
    key_of = decoder.records.key_picker(link.fields)
    for row in rows:
        if parent := parent_at(link, key_of(decoder.codec.decode_one(row.values[0]))):
            yield parent


def _refusal(parent: Parent) -> ReferenceViolation:
    link = parent.link
    text = (
        f"cannot delete the row {shown(given_key(parent.key))} of table {link.target.place.name!r}, because rows of "
        f"table {link.child.name!r} refer to it in {link.name!r}. This release no longer declares their "
        f"on_delete={link.on_delete!r}, which stays stored until pytikv schema finish: change these rows first"
    )
    return violation(link, parent.key, text)
