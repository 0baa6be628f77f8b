"""The `Rows` of a class under one schema. They take the ordinary paths of reads and writes, with other parts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TypeVar

from pytikv._dates import datetime
from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.managed import needs
from pytikv.model.managed.catalog import BoundCatalog, BoundDeclaration
from pytikv.model.managed.codec import ManagedCodec
from pytikv.model.managed.constraints import Constraints
from pytikv.model.managed.encoders import encoder_of, layout_of
from pytikv.model.managed.participants import (
    DeclaredCheck,
    KeptUpdated,
    OmittedExpiry,
    OmittedFields,
    OmittedIds,
    OmittedStamps,
    Validation,
)
from pytikv.model.records.classes import Records
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import Expiry, is_expired, time_of
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.rows.participants import Participant
from pytikv.model.rows.row_checks import RowChecks
from pytikv.model.rows.updated import Updated
from pytikv.model.schemas.fit import Fit, in_names_of
from pytikv.model.schemas.schema import Schema
from pytikv.model.schemas.types import is_nullable
from pytikv.model.storage.stored_rows import StoredRow

R = TypeVar("R")


class BoundRows(Rows[R]):
    """The rows of one class under one schema.

    Args:
        records: The records of the class.
        declared: What it declares. Its queries use only these indexes. It keeps these checks, this revision and this
            time of the last write even while the schema does not ask for them.
        schema: The stored schema.
        fit: How the class shows it.
        bindings: Those of the declaration, which choose other rows when the schema has changed.
        ids: The sequence that the class declares.
        keeps_updated: Whether updates leave the time of the last write as it is.
    """

    def __init__(
        self,
        records: Records[R],
        declared: Schema,
        schema: Schema,
        fit: Fit,
        bindings: Bindings[Rows[R]],
        ids: object = None,
        *,
        keeps_updated: bool = False,
    ) -> None:
        self.stored_schema = schema
        self.managed_codec = codec = ManagedCodec(records, schema, fit)
        encoder = encoder_of(records, codec, schema, fit)
        encoder.declared_indexes = {name: own for own, name in fit.indexes.items()}
        layout = encoder.layout
        if declared.indexes != layout.schema.indexes:
            layout = layout_of(records, codec, schema, fit, declared.indexes)
            layout.store_indexes_as(fit.indexes)
        self._own_names: dict[str | None, str] = {name: own for own, name in fit.names.items()}
        self.omits_expiry = schema.expires is not None and schema.expires not in self._own_names
        self.never_none = {own for own, name in fit.names.items() if not is_nullable(schema.fields[name].written_type)}
        catalog = BoundCatalog(BoundDeclaration(layout, encoder, schema, fit))
        self._revision = self._own_names.get(schema.revision, declared.revision)
        super().__init__(encoder, catalog, ids, self._revision, bindings)
        self.layout, self.schema = layout, layout.schema
        for participant in self._participants(declared, fit, KeptUpdated if keeps_updated else Updated):
            self.writer.add(participant)

    def _participants(self, declared: Schema, fit: Fit, time_rule: type[Updated]) -> Iterator[Participant]:
        schema, records = self.stored_schema, self.records
        if time := self._own_names.get(schema.updated, declared.updated):
            yield time_rule(time, self.schema, records, self._revision)
        id_field = self.schema.key_fields[-1]
        if schema.ids and self.writer.ids is None and records.fields[id_field].constant:
            yield OmittedIds(records, id_field, schema.ids)
        omits_fields = needs.omits_fields(records, fit, schema)
        if omits_fields or needs.nested_in(fit):
            yield OmittedFields(self.managed_codec, omits_fields)
        omitted = {field.name: field for field in fit.record.omitted}
        revision, updated = omitted.get(schema.revision or ""), omitted.get(schema.updated or "")
        if revision or updated:
            yield OmittedStamps(self.managed_codec, revision, updated)
        unproven = needs.unproven_fields(records, fit)
        if unproven or schema.checks:
            yield Validation(Constraints(schema, unproven))
        for name, check in in_names_of(declared.replace(indexes={}), schema).checks.items():
            if check not in schema.checks.values():
                yield DeclaredCheck(RowChecks(schema.name, {name: declared.checks[name]}, records.get))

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
