"""Store the automatic schema of a table before a write, and bind classes to it."""

import contextlib
import dataclasses
import functools
import itertools
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import prefix_range
from pytikv.model.binding.automatic import additions, legacy
from pytikv.model.binding.automatic.legacy import LegacyMetadata
from pytikv.model.binding.binding import bound, rows_of
from pytikv.model.binding.divergent_rules import refuse_divergent, with_stored_constants
from pytikv.model.errors import SchemaError
from pytikv.model.records.framing import codec_of
from pytikv.model.references.relations import Relations
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog import groups, link_refusals
from pytikv.model.schema.catalog.advice import ADOPT_AND_CHANGE
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.linking import LinkTransitions, read_links_to
from pytikv.model.schema.catalog.lost_rows import rebuilt_row
from pytikv.model.schema.catalog.row import MISSING, READY, CatalogRow, is_catalog
from pytikv.model.schema.catalog.stored_description import read_stored
from pytikv.model.schema.catalog.stored_schema import read_schema, write_schema
from pytikv.model.schema.catalog.transitions import SchemaChanged, Transitions, claim_index_keys, is_empty
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.schema.definition.declared import declared_schema, inexpressible
from pytikv.model.schema.definition.evolution import check_schema
from pytikv.model.schema.definition.fit import MIGRATE, fit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.observe.redaction import free_of_values

_AS_STORED: Final = "Declare the table as it is stored"


class FirstUse:
    """Stores, extends and binds the automatic schema of one declared table, in any database.

    `options` are the arguments of its `Table`.
    """

    def __init__(self, relations: Relations, options: Mapping[str, Any]) -> None:
        self._relations = relations
        self._options = options
        self._rows = relations.rows
        self._place = relations.rows.schema.place
        self._declaration = relations.rows.catalog.declaration

    # --- binding ------------------------------------------------------------------------------------------------------

    def bind(self, stored: StoredSchema, row: CatalogRow) -> Rows[Any]:
        """Bind the class to the automatic schema `stored`, provisionally extended by its new fields and indexes.

        Raises SchemaError if the class needs a migration.
        """
        table, records = self._rows.schema, self._rows.records
        options = dict(self._options)
        if self._declaration.upgrades_to <= stored.version:
            # No row needs these functions, or the schema would not have been stored.
            options["upgrade"] = {}
        coded = [name for name, index in table.indexes.items() if index.runs_code(records.fields)]
        indexes = {name: index for name, index in table.indexes.items() if name not in coded}
        own = declared_schema(dataclasses.replace(table, indexes=indexes), records, options)
        schema = self._extended(stored, own, row)
        if schema == stored and not self._inexpressible():
            if stored.indexes.keys() & row.missing():
                return bound(self._relations, options, stored, has_unbuilt_index=True, own=own)
            bind = functools.partial(bound, self._relations, options, stored, own=own)
            return self._rows.bindings.cached(row.schema, bind)
        rows = bound(self._relations, options, schema, unstored_indexes=coded, own=own)
        rows.await_schema(stored)
        return rows

    def check_validators(self) -> None:
        """Make reads of a table without a schema check that validators change no indexed value, as bound reads do."""
        # An upgrade function changes stored values on purpose.
        if not self._options["upgrade"]:
            with contextlib.suppress(SchemaError):
                rows = bound(self._relations, self._options, self._own_schema())
                self._rows.catalog.record_checks = rows.catalog.record_checks

    def _extended(self, stored: StoredSchema, own: StoredSchema, row: CatalogRow) -> StoredSchema:
        # The text keys of these indexes belong to the table of which this one is a copy.
        self._declaration.refuse_foreign(row)
        # Usually this very class has stored the schema.
        if own == stored and not row.foreign:
            return stored
        stored = stored.replace(indexes={name: one for name, one in stored.indexes.items() if name not in row.foreign})
        stored = additions.with_key_defaults(stored, own)
        own = with_stored_constants(own, stored)
        with contextlib.suppress(SchemaError):
            fit(own, stored)
            return stored
        try:
            return additions.extended(stored, own, legacy.retired_names(row))
        except SchemaError as error:
            raise _with_advice(error) from None

    def _inexpressible(self) -> str:
        return inexpressible(self._rows.schema, self._rows.records, self._options)

    def _own_schema(self) -> StoredSchema:
        if reason := self._inexpressible():
            raise self._refusal(f"its declaration cannot be stored as a schema, because {reason}")
        return declared_schema(self._rows.schema, self._rows.records, self._options)

    def _refusal(self, reason: str) -> SchemaError:
        return free_of_values(SchemaError(f"table {self._place.name!r} cannot be written with this class: {reason}"))

    # --- storing ------------------------------------------------------------------------------------------------------

    async def store(self, backend: TxnBackend, builds: str | None) -> None:
        """Store the class's schema, or its new fields and indexes, unless another process changes the schema first.

        `builds` names the index that the caller is about to build. Raises SchemaError.
        """
        snapshot = snapshot_at(backend, None)
        value = await snapshot.get(self._place.catalog_key)
        row = CatalogRow.decode(value)
        with contextlib.suppress(_SchemaRace):
            if value is None:
                wiped = Leases.of(backend, self._place.catalog_key).wiped_row()
                if wiped is None and await self._store_if_new(backend):
                    return
                await self._store_first(
                    backend, snapshot, wiped or await rebuilt_row(snapshot, self._declaration) or row
                )
            elif not row.schema:
                await self._store_first(backend, snapshot, row)
            elif row.is_automatic and (stored := await read_schema(snapshot, self._place)):
                await self._store_additions(backend, stored, row, builds)

    async def check_first_write(self, reader: Reader) -> None:
        """Raise SchemaError if the table has no schema, and a write could not store that of the class."""
        value = await reader.get(self._place.catalog_key)
        row = CatalogRow.decode(value)
        if value is None:
            row = await rebuilt_row(reader, self._declaration) or row
        if not row.schema:
            await self._first_schema(reader, row)

    async def _store_if_new(self, backend: TxnBackend) -> bool:
        """Store the schema of a new table without foreign keys, which takes only one transaction.

        Return False, having written nothing, if the table needs `_store_first` instead.
        """
        if self._relations.outgoing:
            return False
        try:
            await _SameSchemaTransitions(self._declaration, backend, "").change(
                functools.partial(self._write_first, must_be_new=True)
            )
        except _NotNew, SchemaError:
            # `_store_first` makes its checks in the order that gives the most helpful refusal.
            return False
        return True

    async def _store_first(self, backend: TxnBackend, snapshot: Reader, row: CatalogRow) -> None:
        # A refused class must leave no trace, so it is tried before the steps that prepare the catalog row.
        is_new = (await self._first_schema(snapshot, row))[1] is None
        transitions = _SameSchemaTransitions(self._declaration, backend, "")
        has_parents = bool(self._relations.outgoing)
        if has_parents or not is_new:
            await transitions.introduce()
        if has_parents:
            await LinkTransitions(self._declaration, backend, transitions).introduce()
        if not is_new and self._declaration.groups:
            await transitions.add_groups()
        await transitions.change(self._write_first)

    async def _write_first(self, txn: AsyncTransaction, row: CatalogRow, *, must_be_new: bool = False) -> None:
        schema, past = await self._first_schema(txn, row)
        if past is None:
            await claim_index_keys(txn, self._declaration.schema, self._declaration.forms.keys() - row.indexes.keys())
            _start_anew(row, self._declaration)
        elif must_be_new:
            raise _NotNew
        else:
            row.new_fields = legacy.added_names(schema, past)
        _note_groups(row, self._declaration)
        row.is_automatic = True
        await write_schema(txn, row, schema)

    async def _first_schema(self, reader: Reader, row: CatalogRow) -> tuple[StoredSchema, LegacyMetadata | None]:
        """Return the first schema to store, and the legacy metadata (None for a new table). Raises SchemaError."""
        if self._rows.schema.expires is not None and row.children:
            for stored in await read_links_to(reader, self._place):
                raise link_refusals.expiring_parent(stored.link)
        described = await read_stored(reader, self._place)
        first_rows = [value async for _, value in reader.scan(*prefix_range(self._place.rows_head), limit=1)]
        # All versions but the first store a description before they write, so such a table has no running writer.
        if described is None and not first_rows and await is_empty(reader, self._place.data_ranges[1:]):
            await self._refuse_second_table(reader)
            schema = self._own_schema()
            check_schema(schema)
            refuse_divergent(schema)
            return schema, None

        past, declaration = LegacyMetadata(self._place, row, described), self._declaration
        self._rows.catalog.refuse_moved(declaration.moved(row))
        for reason in legacy.unfinished_conversions(past):
            raise self._refusal(reason)
        own = legacy.with_earlier_defaults(self._own_schema(), past)
        codecs = () if described or self._place.is_text else filter(None, map(codec_of, first_rows))
        for reason in itertools.chain(
            (
                f"its rows have codec={codec!r}: declare the table as it is stored"
                for codec in codecs
                if codec != own.codec
            ),
            legacy.read_mismatches(declaration, own, past),
            legacy.schema_mismatches(declaration, own, past),
            legacy.unchecked_references(declaration, row) if first_rows else (),
        ):
            raise self._refusal(reason)
        # The schema keeps the indexes of other applications. Nobody has read the rows, so they may have unknown
        # members.
        indexes = dict(declaration.write_plan(row).indexes)
        schema = own.replace(indexes=indexes, has_extras=own.has_extras or bool(first_rows))
        check_schema(schema)
        return schema, past

    async def _refuse_second_table(self, reader: Reader) -> None:
        """Raise SchemaError if the table only seems new, because it is stored with the other style of keys."""
        other = self._place._replace(is_text=not self._place.is_text)
        if is_catalog(await reader.get(other.catalog_key)):
            raise self._refusal(
                f"it has keys={other.keys!r}, but is declared with keys={self._place.keys!r}. {_AS_STORED}, or give "
                "the new table another name or prefix and copy the rows"
            )

    async def _store_additions(
        self, backend: TxnBackend, stored: StoredSchema, row: CatalogRow, builds: str | None
    ) -> None:
        schema = self._extended(stored, self._own_schema(), row)
        added = [name for name in schema.indexes if name not in stored.indexes]
        for name in added:
            if schema.indexes[name].is_unique and builds is None:
                raise self._refusal(f"the unique index {name!r} is new: first run table.build_index(db, {name!r})")
        if schema == stored:
            return
        refuse_divergent(schema, [("index", name) for name in added])
        declaration = rows_of(schema).catalog.declaration

        async def write(txn: AsyncTransaction, row: CatalogRow) -> None:
            if not row.is_automatic:
                raise _SchemaRace
            await claim_index_keys(txn, declaration.schema, added)
            for name in added:
                row.reset(name, MISSING)
                row.forms[name] = declaration.forms[name]
            row.new_fields = sorted({*row.new_fields, *additions.changed_fields(stored, schema)})
            _note_groups(row, declaration)
            await write_schema(txn, row, schema)

        await _SameSchemaTransitions(self._declaration, backend, row.schema).change(write)
        if added and builds is None and await is_empty(snapshot_at(backend, None), declaration.layout.everything()):
            transitions = Transitions(declaration, backend)
            with contextlib.suppress(SchemaChanged):
                await transitions.finish(await transitions.begin(added), if_empty=True)


def _with_advice(error: SchemaError) -> SchemaError:
    """Return `error`, a mismatch of class and schema, with advice for a table that has no migrations yet."""
    text = str(error)
    if text.endswith(_AS_STORED):
        return error
    reason = text.partition(f". If it is new, {MIGRATE}")[0].removesuffix(f": {MIGRATE}")
    return free_of_values(SchemaError(f"{reason}. This change needs a migration: {ADOPT_AND_CHANGE}"))


def _start_anew(row: CatalogRow, declaration: Declaration) -> None:
    """Reset the catalog row of an empty table to this class's indexes and foreign keys, dropping those of others."""
    for name in row.indexes.keys() - declaration.forms.keys():
        row.forget(name)
    for name in declaration.forms:
        if declaration.state(row, name) != READY:
            row.reset(name, READY)
    row.rows, row.forms, row.renamed = declaration.rows, dict(declaration.forms), dict(declaration.renamed)
    row.links = [link for link in declaration.declared_links(row) if link.among(row.links)]


def _note_groups(row: CatalogRow, declaration: Declaration) -> None:
    """Record the declared field groups in the catalog `row` as ready for use.

    No wait is needed here: either the table is new, or writers of the groups already wait because their fields are new.
    """
    if unsettled := groups.unsettled(row.rows, declaration.groups):
        row.rows = groups.settled(groups.announced(row.rows, declaration.groups), unsettled)


class _NotNew(Exception):
    """The table has rows or metadata already, so its catalog row must be prepared before it gets a schema."""


class _SchemaRace(Exception):
    """Another process has stored a schema first, so the class must be compared with that schema."""


class _SameSchemaTransitions(Transitions):
    """Changes the catalog row only while its schema digest equals `digest`. "" stands for no schema."""

    def __init__(self, declaration: Declaration, backend: TxnBackend, digest: str) -> None:
        super().__init__(declaration, backend)
        self._digest = digest

    async def change[T](self, edit: Callable[[AsyncTransaction, CatalogRow], Awaitable[T]]) -> T:
        async def unless_overtaken(txn: AsyncTransaction, row: CatalogRow) -> T:
            if row.schema != self._digest:
                raise _SchemaRace
            return await edit(txn, row)

        return await super().change(unless_overtaken)
