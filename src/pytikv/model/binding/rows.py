"""The `Rows`, the declaration and the catalog of a class that is bound to a stored schema."""

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from pytikv._support.dates import datetime
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.binding import codec
from pytikv.model.binding.codec import BoundCodec
from pytikv.model.binding.constraints import Constraints
from pytikv.model.binding.encoders import codec_of, encoder_of, layout_of
from pytikv.model.binding.hooks import (
    DeclaredCheck,
    KeptUpdated,
    OmittedExpiry,
    OmittedFields,
    OmittedIds,
    OmittedStamps,
    Validation,
    ZonedExpiry,
)
from pytikv.model.binding.messages import MessageCodec, group_check, message_hooks, wider_fields
from pytikv.model.binding.validators import ValidatorCheck
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.rules import divergent_index_error
from pytikv.model.records.bodies import Body
from pytikv.model.records.classes import Records
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import Expiry, is_expired, time_of
from pytikv.model.rows.hooks import WriteHook
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.rows.row_checks import RowChecks
from pytikv.model.rows.stamps import Updated
from pytikv.model.schema.catalog import groups
from pytikv.model.schema.catalog.followed import Followed
from pytikv.model.schema.catalog.index_forms import IndexForm
from pytikv.model.schema.catalog.leases import Leases, View, share
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.model.schema.catalog.rules import Rules
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.transitions import SchemaChanged, Transitions
from pytikv.model.schema.catalog.write_plans import Declaration, IndexStatus, WritePlan
from pytikv.model.schema.definition.fields import Field
from pytikv.model.schema.definition.fit import Fit, in_names_of
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.stored_form import digest_of
from pytikv.model.schema.definition.types import is_nullable
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.observe.redaction import free_of_values


class BoundRows[R](Rows[R]):
    """Reads and writes the rows of one class under one stored schema.

    Args:
        records: The description of the class.
        declared: The schema that the class declares. Queries use only its indexes. Its checks and its `revision` and
            `updated` fields are enforced even while the stored schema lacks them.
        schema: The stored schema.
        fit: The pairing of the class's fields and indexes with those of `schema`.
        bindings: The table's bindings, which supply other `Rows` when the schema has changed.
        ids: The sequence that the class declares.
        body: The class's untranslated `Body`, if the caller already has one.
        keeps_updated: Whether updates leave the `updated` field unchanged.
        has_unbuilt_index: Whether the schema has an index that writers do not maintain yet.
    """

    _has_program_class = True

    def __init__(
        self,
        records: Records[R],
        declared: StoredSchema,
        schema: StoredSchema,
        fit: Fit,
        bindings: Bindings[Rows[R]],
        ids: object = None,
        *,
        body: Body[R] | None = None,
        keeps_updated: bool = False,
        has_unbuilt_index: bool = False,
    ) -> None:
        self.stored_schema = schema
        self.schema_in_store = schema
        """The schema in the database. `stored_schema` may also have fields and indexes that no write has stored yet."""
        self.bound_codec = codec = codec_of(records, schema, fit, body)
        encoder = encoder_of(records, codec, schema, fit, has_unbuilt_index=has_unbuilt_index)
        encoder.declared_indexes = {name: own for own, name in fit.indexes.items()}
        layout = encoder.layout
        if declared.indexes != layout.schema.indexes:
            layout = layout_of(records, codec, schema, fit, declared.indexes)
            layout.store_indexes_as(fit.indexes)
        self._own_names: dict[str | None, str] = {name: own for own, name in fit.names.items()}
        self.omits_expiry = schema.expires is not None and schema.expires not in self._own_names
        self.never_none = {own for own, name in fit.names.items() if not is_nullable(schema.fields[name].written_type)}
        catalog = BoundCatalog(BoundDeclaration(layout, encoder, schema, fit, is_own=self._has_program_class))
        self._revision = self._own_names.get(schema.revision, declared.revision)
        super().__init__(encoder, catalog, ids, self._revision, bindings)
        self.layout, self.schema = layout, layout.schema
        for hook in self._hooks(declared, fit, KeptUpdated if keeps_updated else Updated):
            self.writer.add(hook)
        self._validators: ValidatorCheck | None = None
        if self._has_program_class and records.runs_code and isinstance(codec, BoundCodec):
            catalog.record_checks = self._validators = ValidatorCheck(encoder, codec, layout, declared, schema, fit)
        elif isinstance(codec, MessageCodec):
            catalog.record_checks = group_check(encoder.stored, fit)

    def validator_error(self, row: StoredRow, record: R) -> RowError | None:
        return None if self._validators is None else self._validators.error_for(row.row_key, row.values[0], record)

    def await_schema(self, in_store: StoredSchema) -> None:
        """Record that the database still has the schema `in_store`, until a write stores the additions."""
        self.awaits_schema, self.schema_in_store = True, in_store

    def _hooks(self, declared: StoredSchema, fit: Fit, time_rule: type[Updated]) -> Iterator[WriteHook]:
        schema, records = self.stored_schema, self.records
        if time := self._own_names.get(schema.updated, declared.updated):
            yield time_rule(time, self.schema, records, self._revision)
        id_field = self.schema.key_fields[-1]
        if schema.ids and self.writer.ids is None and records.fields[id_field].constant:
            yield OmittedIds(records, id_field, schema.ids)
        if schema.expiry_index and (until := self._own_names.get(schema.expires)):
            yield ZonedExpiry(records, until, schema.expiry_index)
        yield from self._for_omitted_fields(fit)
        unproven = self._unproven_fields(fit)
        if unproven or schema.checks:
            yield Validation(Constraints(schema, unproven, advice=". A wider type needs a migration"))
        if not declared.checks:
            return
        for name, check in in_names_of(declared.replace(indexes={}), schema).checks.items():
            if check not in schema.checks.values():
                yield DeclaredCheck(RowChecks(schema.name, {name: declared.checks[name]}, records.get))

    def _for_omitted_fields(self, fit: Fit) -> Iterator[WriteHook]:
        schema, records = self.stored_schema, self.records
        if isinstance(self.bound_codec, MessageCodec):
            yield from message_hooks(self.bound_codec, records, schema, fit)
            return
        omits_fields = codec.omits_fields(records, fit, schema)
        if omits_fields or codec.nested_in(fit):
            yield OmittedFields(self.bound_codec, omits_fields)
        omitted = {field.name: field for field in fit.record.omitted}
        revision, updated = omitted.get(schema.revision or ""), omitted.get(schema.updated or "")
        if revision or updated:
            yield OmittedStamps(self.bound_codec, revision, updated)

    def _unproven_fields(self, fit: Fit) -> list[str]:
        if isinstance(self.bound_codec, MessageCodec):
            return wider_fields(fit)
        return codec.unproven_fields(self.records, fit)

    # --- a class without the field by which rows expire ---------------------------------------------------------------

    def _new_expiry(self, encoder: Encoder[R], field: str) -> Expiry:
        if not self.omits_expiry:
            return super()._new_expiry(encoder, field)
        return OmittedExpiry(self.stored_schema.expires or "", encoder.entry_rows, self._delete_expired)

    def _if_alive(
        self, txn: Reader, row_key: bytes, values: Sequence[bytes], expiry: Expiry, now: datetime.datetime
    ) -> R | None:
        if not self.omits_expiry:
            return super()._if_alive(txn, row_key, values, expiry, now)
        if is_expired(expiry.until(StoredRow((), b"", row_key, values)), now):
            return None
        return self.record(txn, row_key, values)

    async def _rely_on(
        self, txn: Reader, encoded_keys: Sequence[bytes], records: Sequence[R | None], expiry: Expiry
    ) -> None:
        if not self.omits_expiry:
            return await super()._rely_on(txn, encoded_keys, records, expiry)
        # The transaction has just read these rows, so it has their values at hand.
        found = await txn.batch_get(self.layout.row_keys(encoded_keys))
        await expiry.expired(txn.batch_get, self.stored.all_at(found), await time_of(txn), relier=txn)
        return None


# --- catalog ----------------------------------------------------------------------------------------------------------
# The catalog of a class that is bound to a schema. Migrations and `automatic` change that schema.
#
# The schema says what the indexes and references are, and the row says which of them are in use.


class BoundDeclaration(Declaration):
    """The declaration of a class under a stored schema. `layout` has its declared indexes, under their declared names.

    `is_own` is False for a generated struct, as in a cascade. Such a class has all indexes, but relies on none of them.
    """

    def __init__(self, layout: Layout, encoder: Encoder[Any], schema: StoredSchema, fit: Fit, *, is_own: bool) -> None:
        super().__init__(layout, encoder.records, encoder.codec, 0)
        self._is_own = is_own
        self.stored_schema = schema
        self.digest = digest_of(schema)
        self._encoder = encoder
        self._index_names = fit.indexes
        errors = {name: divergent_index_error(one, self.records) for name, one in self.schema.indexes.items()}
        self.divergent = {name: str(error) for name, error in errors.items() if error}
        """Why no query may use each divergent index. The planner knows only the declared, rounded constants."""
        self._fields = {own: schema.fields[name] for own, name in fit.names.items()}
        self.first_names = {
            own.name: stored.stored_name
            for own, stored, _ in fit.record.fields
            if own.stored_name != stored.stored_name
        }
        self.all_names = {name for field in self._fields.values() for name in field.stored_names}
        self.rows = self._with_stored_names(self.rows)
        self.forms = {name: self._with_stored_names(form) for name, form in self.forms.items()}

    def _with_stored_names(self, form: IndexForm) -> IndexForm:
        # A field's current name is left out, because a later field may reuse it.
        fields = [self._fields.get(part.removeprefix("-")) for part in form["fields"]]
        pairs = zip(fields, form["fields"], strict=True)
        return {**form, "names": [_names_in_forms(field) if field else [part] for field, part in pairs]}

    def moved(self, row: CatalogRow) -> str:
        """Return "", meaning that the key matches the stored one. They were compared when the class was bound."""
        return ""

    def change(self, row: CatalogRow, name: str) -> str:
        """Return "", meaning that the index matches the stored one. A changed index is stored under a new name."""
        return ""

    def stored_index(self, name: str) -> str:
        """Return the schema's name for a declared index."""
        return self._index_names.get(name, name)

    def state(self, row: CatalogRow, name: str) -> str:
        return super().state(row, self.stored_index(name))

    def status(self, row: CatalogRow, name: str) -> IndexStatus:
        if row.is_automatic and name not in self.forms and name not in self._index_names.values():
            return IndexStatus("undeclared", "the table does not declare it")
        if self.state(row, name) == READY:
            return IndexStatus("ready")
        if row.is_automatic:
            return IndexStatus("unbuilt", "the table had rows before the index was declared, or it was dropped")
        return IndexStatus("unbuilt", "its migration has not built it")

    def write_plan(self, row: CatalogRow) -> WritePlan:
        layout, decoder = self._encoder.entry_layout, self._encoder.entry_rows
        # The schema defines the indexes, and the catalog row says which are maintained and which are complete.
        live = {name: index for name, index in layout.schema.indexes.items() if name in row.live()}
        ready = frozenset(name for name in live if row.indexes[name] == READY)

        # A migration builds an index before classes declare it. In a table without migrations, a class can declare a
        # unique index that is not built yet. That class must wait before it writes new values there.
        declared = set[str]()
        if row.is_automatic and self._is_own:
            declared.update(self._index_names.values())
        unique = {name: index for name, index in layout.schema.indexes.items() if index.is_unique}
        unchecked = frozenset(declared.intersection(unique).difference(ready, row.foreign))

        # pytikv 0.6.0 does not see the schema of a protobuf table, and so may have built an index.
        # Without its definition, no write can maintain that index.
        stray = set[str]()
        if row.is_automatic:
            stray = (row.index_states.keys() - self.stored_schema.indexes.keys()) & {*row.live()}

        # A write computes the entries of the live indexes, and of the unbuilt unique ones that the class declares. If
        # these are all of the schema's, the plan shares the encoder's layout, so that no entry is computed twice.
        kept = {name: index for name, index in layout.schema.indexes.items() if name in live or name in unchecked}
        if len(kept) < len(layout.schema.indexes):
            layout = type(layout)(dataclasses.replace(layout.schema, indexes=kept), decoder.records, decoder.codec)

        # Queries may use only the ready indexes that the class declares, and know them by the class's names.
        usable = {own: row.since.get(name, 0) for own, name in self._index_names.items() if name in ready}
        return WritePlan(
            layout=layout,
            live=frozenset(live),
            ready=ready,
            usable={own: since for own, since in usable.items() if own not in self.divergent},
            unsettled=frozenset(unique.keys() & kept.keys()) - ready,
            unique_since=row.complete_since(unique.keys() & ready),
            blocked=dict.fromkeys(stray, "the schema lacks it"),
            moved="",
            other_groups=frozenset((*self.stored_schema.groups, *row.rows.get("groups", ()))).difference(self.groups),
            unchecked=unchecked,
            links=tuple(filter(None, map(self._own_link, row.links_of(self.schema.place)))),
            children=self.children_in(row),
            is_copy=bool(row.original),
            schema=row.schema,
        )

    def _own_link(self, link: Link) -> Link | None:
        """Return `link` with the field names that the index entries use, or None if it belongs to a later schema."""
        return _named_like(link, self._fields if self._encoder.is_direct else self.stored_schema.fields)

    def link_in_class(self, link: Link) -> Link | None:
        """Return `link` with the field names of the class, or None if the class omits one of its fields."""
        return _named_like(link, self._fields)


def _names_in_forms(field: Field) -> list[str]:
    # The first releases noted only the name of a protobuf field. Links go by its number.
    return sorted([*field.stored_names, field.name] if field.number else field.stored_names)


def _named_like(link: Link, fields: Mapping[str, Field]) -> Link | None:
    own = {name: key for key, field in fields.items() for name in field.stored_names}
    found = tuple(next((own[name] for name in names if name in own), "") for names in link.names)
    return link._replace(fields=found) if all(found) else None


class _BoundRules(Rules):
    """Checks a bound class against the catalog row.

    The class may keep reading after the schema has changed, because stored names never change. Its writes are stopped
    elsewhere, by the check of the write plan.
    """

    def __init__(self, declaration: BoundDeclaration) -> None:
        self._declaration = declaration

    def _misfit(self, row: CatalogRow) -> str:
        own = self._declaration
        for name, index in own.schema.indexes.items() if row.lockout else ():
            if index.runs_code(own.records.fields):
                return f"its index {name!r} is declared with a function or a property: use the migration's expression"
        # Before its adoption, a table may have moved a field out of a group without rewriting its rows.
        if lacking := groups.lacking_group(row.rows, own.groups, own.all_names):
            return f"older rows have other field groups ({lacking}): give the class a field of that group"
        return ""

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        return not self._misfit(view.row)

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        if misfit := self._misfit(view.row):
            raise self._declaration.stored_schema.error(misfit)

    def known_write_plan(self, view: View, write_plan: WritePlan) -> WritePlan | None:
        if write_plan.blocked or (view.row.new_fields and self._writes_new_fields(view.row)):
            return None
        return write_plan

    def _writes_new_fields(self, row: CatalogRow) -> bool:
        return not self._declaration.all_names.isdisjoint(row.new_fields)

    async def prepare_writes(self, backend: TxnBackend, view: View, write_plan: WritePlan) -> tuple[View, WritePlan]:
        """Wait until no process can commit under a schema that lacks a field of this class, which it would erase."""
        own = self._declaration
        if write_plan.blocked:
            view = await Leases.of(backend, own.layout.catalog_key).read(backend)
            write_plan = own.write_plan(view.row)
        for name in sorted(write_plan.blocked) if view.row.schema == own.digest else ():
            raise own.stored_schema.error(
                f"an earlier version of pytikv has added the index {name!r}, which its schema lacks, so nothing was "
                f"written: run table.build_index(db, {name!r}) with a class that declares it, or else drop_index"
            )
        if view.row.schema != own.digest or not self._writes_new_fields(view.row):
            return view, write_plan
        leases = Leases.of(backend, own.layout.catalog_key)

        async def end_wait(txn: AsyncTransaction, row: CatalogRow) -> None:
            row.new_fields = []

        await leases.wait_for_expiry(backend, ("new fields", own.digest))
        # The caller notices a later schema in the write plan.
        with contextlib.suppress(SchemaChanged, Followed):
            await share(backend, (leases, own.digest), lambda: Transitions(own, backend).change(end_wait))
        view = await leases.read(backend)
        return view, own.write_plan(view.row)

    def digest(self) -> str:
        return self._declaration.digest


class BoundCatalog(Catalog):
    """The `Catalog` of a class that is bound to a stored schema."""

    def __init__(self, declaration: BoundDeclaration) -> None:
        super().__init__(declaration, lambda _: _BoundRules(declaration))
        self.identity += declaration.digest
        self._divergent = declaration.divergent

    def _not_ready(self, row: CatalogRow, index: str, status: IndexStatus) -> SchemaError:
        if index in self._divergent:
            return SchemaError(self._divergent[index])
        if row.is_automatic:
            return super()._not_ready(row, index, status)
        state = self.declaration.state(row, index)
        error = SchemaError(
            f"index {index!r} of table {self._schema.name!r} is {state}, because {status.reason}. "
            "Run pytikv schema apply"
        )
        return free_of_values(error)

    async def _is_new(self, backend: TxnBackend, view: View, moment: int | None) -> bool:
        is_provisional = view.row.is_automatic and view.row.schema != self.declaration.digest
        return is_provisional and await super()._is_new(backend, view, moment)

    def _wrong_entry(self, index: str) -> str:
        if not self.declaration.records.runs_code:
            return super()._wrong_entry(index)
        return (
            f"index {index!r} of table {self._schema.name!r} has an entry that does not match its record, so queries "
            "may miss rows. If a validator changes the stored value, store its result with a Backfill. "
            "table.check(db) lists the rows"
        )
