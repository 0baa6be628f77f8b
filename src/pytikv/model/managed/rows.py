"""The `Rows` of a class under one schema. They take the ordinary paths of reads and writes, with other parts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TypeVar

from pytikv._dates import datetime
from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.managed import needs
from pytikv.model.managed.catalog import BoundCatalog, BoundDeclaration
from pytikv.model.managed.codec import ManagedCodec
from pytikv.model.managed.constraints import Constraints
from pytikv.model.managed.encoders import encoder_of, layout_of
from pytikv.model.managed.participants import OmittedExpiry, OmittedFields, OmittedStamps, Validation
from pytikv.model.records.classes import Records
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import Expiry, is_expired, time_of
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.rows.participants import Participant
from pytikv.model.rows.updated import Updated
from pytikv.model.schemas.fit import Fit
from pytikv.model.schemas.schema import Schema
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.table_schema import IndexSchema

R = TypeVar("R")


class BoundRows(Rows[R]):
    """The rows of one class under one schema.

    Args:
        records: The records of the class.
        indexes: The indexes that it declares, which its queries can use. Its writes maintain all.
        schema: The stored schema.
        fit: How the class shows it.
        bindings: Those of the declaration, which choose other rows when the schema has changed.
        ids: The sequence that the class declares.
    """

    def __init__(
        self,
        records: Records[R],
        indexes: Mapping[str, IndexSchema],
        schema: Schema,
        fit: Fit,
        bindings: Bindings[Rows[R]],
        ids: object = None,
    ) -> None:
        self.stored_schema = schema
        self.managed_codec = codec = ManagedCodec(records, schema, fit)
        encoder = encoder_of(records, codec, schema, fit)
        layout = encoder.layout
        if indexes != layout.schema.indexes:
            layout = layout_of(records, codec, schema, fit, indexes)
            layout.store_indexes_as(fit.indexes)
        self._own_names: dict[str | None, str] = {name: own for own, name in fit.names.items()}
        self.omits_expiry = schema.expires is not None and schema.expires not in self._own_names
        catalog = BoundCatalog(BoundDeclaration(layout, encoder, schema, fit), encoder)
        super().__init__(encoder, catalog, ids, self._own_names.get(schema.revision), bindings)
        self.layout, self.schema = layout, layout.schema
        for participant in self._participants(fit):
            self.writer.add(participant)

    def _participants(self, fit: Fit) -> Iterator[Participant]:
        schema, records, own = self.stored_schema, self.records, self._own_names
        if schema.updated in own:
            yield Updated(own[schema.updated], self.schema, records, own.get(schema.revision))
        if needs.omits_fields(records, fit, schema):
            yield OmittedFields(self.managed_codec)
        omitted = {field.name: field for field in fit.record.omitted}
        revision, updated = omitted.get(schema.revision or ""), omitted.get(schema.updated or "")
        if revision or updated:
            yield OmittedStamps(self.managed_codec, revision, updated)
        unproven = needs.unproven_fields(records, fit)
        if unproven or schema.checks:
            yield Validation(Constraints(schema, unproven))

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
