"""Bind a class to a stored schema, or make rows for a schema that has no class at hand."""

from __future__ import annotations

import dataclasses
import functools
import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeVar

from pytikv._properties import cached_property
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.errors import TransactionAborted
from pytikv.model.catalog.leases import Leases
from pytikv.model.errors import SchemaError
from pytikv.model.managed.constraints import Constraints
from pytikv.model.managed.encoders import indexed_fields
from pytikv.model.managed.ending_references import EndingReferences
from pytikv.model.managed.recoding import recoder_of
from pytikv.model.managed.rows import BoundRows
from pytikv.model.managed.structs import struct_of
from pytikv.model.references.participant import References
from pytikv.model.references.relations import Relations, children_of
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.by_key import Rows
from pytikv.model.schemas.declared import declared_schema
from pytikv.model.schemas.fit import Fit, fit, waiting_rules
from pytikv.model.schemas.schema import Schema
from pytikv.model.schemas.stored_form import digest_of
from pytikv.model.storage.place import Place

R = TypeVar("R")

logger: Final = logging.getLogger("pytikv")


def bound(relations: Relations, options: Mapping[str, Any], schema: Schema) -> Rows[Any]:
    """Return the rows of a declared table under a schema. Raises SchemaError if its class does not fit."""
    declared = relations.rows
    own, view = _compared(declared, options, schema)
    for rule in waiting_rules(own, schema):
        logger.warning("table %r: %s has no effect until pytikv schema finish", schema.name, rule)
    rows = BoundRows(declared.records, own, schema, view, declared.bindings, options["ids"])
    rows.catalog.ignored = declared.catalog.ignored
    rows.catalog.declaration.children = declared.catalog.declaration.children
    rows.origin = lambda: (_bound_again, (declared, schema))
    rows.writer.recoder = recoder_of(declared, rows, view)
    return _with_references(rows, relations.children)


def _compared(declared: Rows[Any], options: Mapping[str, Any], schema: Schema) -> tuple[Schema, Fit]:
    """Return what a table declares, and how that shows a schema.

    The release before an adoption may have indexes with code. The adoption has shown that the schema's index of the
    same name has the same entries. The catalog admits such a class until `finish`.
    """
    table, records = declared.schema, declared.records
    coded = {
        name: name for name, one in table.indexes.items() if one.runs_code(records.fields) and name in schema.indexes
    }
    others = {name: index for name, index in table.indexes.items() if name not in coded}
    own = declared_schema(dataclasses.replace(table, indexes=others), records, options)
    view = fit(own, schema)
    return own.replace(indexes=table.indexes), view._replace(indexes={**view.indexes, **coded})


def _bound_again(declared: Rows[R], schema: Schema) -> Rows[R]:
    return declared.bindings.to(digest_of(schema), schema)


def _with_references(rows: BoundRows[R], children: Mapping[Place, Relations]) -> Rows[R]:
    rows.catalog.declaration.children_by_name = functools.partial(children_of, rows.schema.place)
    rows.writer.add(References(rows.catalog, children, indexed_rows))
    return rows


class _StructRows(BoundRows[Any]):
    """The rows of a generated struct."""

    @cached_property
    def _constraints(self) -> Constraints:
        return Constraints(self.stored_schema, self.records.fields)

    def check_record(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        # The struct accepts values that the schema does not, and a check of the table must report them.
        self._constraints.check_stored(values)


def rows_of(schema: Schema, *, is_for_deletes: bool = False, keeps_updated: bool = False) -> Rows[Any]:
    """Return rows with all indexes of a schema, whose records are generated structs; see `structs`.

    They have all fields, unless they are those of `indexed_rows`. Like those of any class, their reads and writes
    follow the schema that the store has at that moment. `keeps_updated` is as in `BoundRows`.
    """
    records, declared = struct_of(schema, indexed_fields(schema) if is_for_deletes else schema.fields)
    again = functools.partial(rows_of, is_for_deletes=is_for_deletes, keeps_updated=keeps_updated)

    def bind(stored: Schema | None) -> Rows[Any]:
        if stored is None:
            raise schema.error("it is no longer managed, because it was dropped or restored meanwhile")
        view = fit(declared, stored)._replace(indexes={name: name for name in schema.indexes})
        own = declared.replace(indexes=schema.indexes)
        rows = _StructRows(records, own, stored, view, bindings, keeps_updated=keeps_updated)
        rows.origin = lambda: (again, (schema,))
        if is_for_deletes and stored.announced.ending_refs:
            rows.writer.add(EndingReferences(stored, rows))
        return _with_references(rows, {})

    def bind_or_abort(stored: Schema | None) -> Rows[Any]:
        try:
            return bind(stored)
        except SchemaError:
            raise _overtaken(schema.place) from None

    bindings: Bindings[Rows[Any]] = Bindings(schema.place, bind_or_abort if is_for_deletes else bind)
    return bindings.to(digest_of(schema), schema)


async def indexed_rows(txn: Reader, place: Place) -> Rows[Any]:
    """Return the rows of a managed table with only its indexed fields, for a cascade, a sweep or a truncation.

    They serve one transaction. If a migration takes one of these fields meanwhile, they raise TransactionAborted.
    """

    def bind(schema: Schema | None) -> Rows[Any]:
        if schema is None:
            raise _overtaken(place)
        return rows_of(schema, is_for_deletes=True)

    leases = Leases.of(backend_of(txn), place.catalog_key)
    bindings: Bindings[Rows[Any]] = leases.bindings or Bindings(place, bind)
    leases.bindings = bindings
    return await bindings.on(txn)


def _overtaken(place: Place) -> TransactionAborted:
    return TransactionAborted(
        f"table {place.name!r} was migrated, dropped or restored while the transaction ran: retry it"
    )
