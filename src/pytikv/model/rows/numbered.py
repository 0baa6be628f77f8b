"""Give rows their ids and revisions before they are written. `ids` and `revisions` have the rules."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from functools import cached_property, partial
from typing import TypeVar

from pytikv.client.txn.access import backend_of
from pytikv.client.txn.backend import TxnBackend
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError, RowExists, shown
from pytikv.model.rows.changes import NewRow
from pytikv.model.rows.ids import Ids, numbering_fields, replacement_refused
from pytikv.model.rows.new_rows import NewRows
from pytikv.model.rows.revisions import Revisions
from pytikv.model.rows.writes import read_to_write

R = TypeVar("R")


class NumberedRows(NewRows[R]):
    """The part of `Rows` for tables with `ids` or `revision`."""

    @property
    def put_needs_old_row(self) -> bool:
        """Whether a put depends on the row that it replaces: by its revision, or because its key may be unset."""
        return self.revisions is not None or self._may_have_unset_keys

    @cached_property
    def _may_have_unset_keys(self) -> bool:
        return self.ids is None and bool(numbering_fields(self.schema, self.records))

    def needs_id(self, record: R) -> bool:
        """Tell whether the table's sequence fills the key of a record."""
        if self.ids is None or not self.ids.is_missing(record):
            return False
        # A record with a revision was read from a row, so a default such as 0 is its real id.
        if self.revisions is not None and self.records.get(record, self.ids.field) is not None:
            return not self.records.get(record, self.revisions.field)
        return True

    async def next_id(self, backend: TxnBackend) -> int:
        """Return an id of the table's sequence."""
        assert self.ids is not None
        return (await self.ids.take(backend, 1))[0]

    def keys_to_read(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> list[bytes]:
        """Return the keys that a write of prepared rows reads first, or in a pessimistic transaction locks first."""
        keys = [row.row_key for row in rows]
        if txn.is_pessimistic:
            return keys
        for row in rows:
            keys += [entry.key for entry in row.entries if entry.is_exclusive]
        if self.schema.groups and self._judges_whole_records:
            keys += [place for row in rows for place in self.stored.places(row.encoded_key)[1:]]
        return keys

    @property
    def _judges_whole_records(self) -> bool:
        """Whether the main value of a stored row is not enough to tell its entries or its revision."""
        return self.records.runs_code or (self.revisions is not None and not self.has_exact_fields)

    async def _replaced(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> dict[bytes, bytes]:
        """Return the stored main values at the keys of prepared rows.

        The request has all `keys_to_read`. The transaction remembers them, so the write does not ask again.
        """
        seen = await read_to_write(txn, self.keys_to_read(txn, rows))
        return {row.row_key: seen[row.row_key] for row in rows if row.row_key in seen}

    async def _with_free_ids(self, txn: AsyncTransaction, ids: Ids[R], records: Sequence[R]) -> list[NewRow[R]]:
        """Prepare rows. Records without an id get one that no stored row and no other record has."""
        rows = {at: self.given_row(record) for at, record in enumerate(records) if not self.needs_id(record)}
        given = {row.row_key for row in rows.values()}
        backend, stride = backend_of(txn), 0
        while waiting := [at for at in range(len(records)) if at not in rows]:
            numbers = await ids.take(backend, len(waiting))
            tried = {at: self.given_row(ids.filled(records[at], id)) for at, id in zip(waiting, numbers, strict=True)}
            stored = await self._replaced(txn, [*tried.values(), *rows.values()])
            rows |= {at: row for at, row in tried.items() if row.row_key not in stored and row.row_key not in given}
            if len(rows) < len(records):
                # Rows were stored with their own ids. Growing strides get past any number of them in a few steps.
                await ids.blocks.skip(backend, numbers[-1] + stride)
                stride = 2 * stride + 1
        return [rows[at] for at in range(len(records))]

    async def _refuse_taken_ids(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> None:
        """Raise RowExists if a stored row has a new id. A batch has returned that id, so it cannot change."""
        new = {row.row_key: row for row in rows if row.has_new_id}
        if new and (taken := new.keys() & await self._replaced(txn, rows)):
            row = new[min(taken)]
            raise RowExists(
                f"table {self.schema.name!r} already has a row with the new id {shown(row.key[-1])}: move its sequence "
                "past the stored ids with sequence.advance(db, highest_id)",
                table=self.schema.name,
                key=row.row_key,
            )

    async def _refuse_unset_keys(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> None:
        """Raise RowError if a row with an `unset_field` would replace a stored row, or another one of `rows`."""
        unset = [row for row in rows if row.unset_field]
        stored = await self._replaced(txn, rows)
        seen = {row.row_key: stored[row.row_key] for row in unset if row.row_key in stored}
        taken = seen.keys() - await self.expired_to_write(txn, seen)
        for row in unset:
            if row.row_key in taken:
                raise replacement_refused(self.records, row.unset_field)
            taken.add(row.row_key)

    async def _revised(
        self, txn: AsyncTransaction, revisions: Revisions[R], rows: Sequence[NewRow[R]], must_be_new: bool
    ) -> list[NewRow[R]]:
        """Compare rows with the stored ones, and return them with revisions above those. Raises StaleRow."""
        seen = await self._replaced(txn, rows)
        expired = await self.expired_to_write(txn, seen)
        revised = []
        written: dict[bytes, int] = {}
        for row in rows:
            value = seen.get(row.row_key)
            stored = 0 if value is None else await self.stored_revision(txn, revisions.field, row.row_key, value)
            exists = value is not None and row.row_key not in expired
            if row.row_key in written:  # an earlier record of this call has the same key
                stored, exists = written[row.row_key], True
            if row.revision is not None and not must_be_new:
                revisions.refuse_stale(row.key, row.revision, stored if exists else None)
                if value is not None and exists:  # the revisions match, so the record was made from this row
                    self.other_versions.note(txn, row.row_key, value)
            is_behind = revisions.of(row.record) <= stored
            revised.append(self.new_row(revisions.changed(row.record, stored + 1)) if is_behind else row)
            written[row.row_key] = revisions.of(revised[-1].record)
        return revised

    async def stored_revision(self, txn: AsyncTransaction, field: str, row_key: bytes, value: bytes) -> int:
        """Return the revision of a stored row, even if its other fields do not fit the class."""
        if not self.has_exact_fields:
            with contextlib.suppress(RowError):
                record = self.stored.record(row_key, await self._whole_values(txn, row_key, value))
                return int(self.records.get(record, field) or 0)
        try:
            found = {}
            if not self.stored.is_old(value):
                found = self.codec.stored_fields((value,), (field,))
            # The field may come from an upgrade, or have belonged to a group.
            if not found:
                values = self.stored.upgraded(await self._whole_values(txn, row_key, value))
                found = self.codec.stored_fields(values, (field,))
        except RowError as error:
            raise self.stored.named(error, row_key) from error.__cause__
        if found:
            return int(found[field])
        default = self.records.fields[field].default
        if default is None:
            return 0
        return int(default() or 0)

    async def _whole_values(self, txn: AsyncTransaction, row_key: bytes, value: bytes) -> Sequence[bytes]:
        (whole,) = await self.stored.whole(partial(read_to_write, txn), [self.stored.at(row_key, value)])
        return whole.values

    async def expired_to_write(self, txn: AsyncTransaction, seen: Mapping[bytes, bytes]) -> set[bytes]:
        """Return the stored keys of the expired rows among main values that were read to write. See `expiring`."""
        return set()
