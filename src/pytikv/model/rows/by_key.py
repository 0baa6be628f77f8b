"""Read, write and delete rows with their index entries, in a transaction or snapshot. The asynchronous core of `Table`.

`reads` reads rows, `new_rows` encodes them, `numbered` gives them ids and revisions, and `writes` makes the changes. A
table that has no index to maintain is written without a read.

Threads and tasks can share a table. `dispatch` lets the calls in one transaction take turns.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypeVar

from pytikv.client.txn.access import Reader, write_all, write_at_once
from pytikv.client.txn.record_batches import Operation
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import KeyExists
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError
from pytikv.model.rows.changes import NewRow
from pytikv.model.rows.numbered import NumberedRows
from pytikv.model.rows.writes import SURELY_STORABLE, Write, read_to_write
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow

__all__ = ["NewRow", "Reader", "Rows"]

R = TypeVar("R")


class Rows(NumberedRows[R]):
    """The rows of one table."""

    _write: type[Write] = Write

    async def put_one(self, txn: AsyncTransaction, record: R, must_be_new: bool = False) -> R:
        """Like `put`, for one record."""
        if self.ids is not None or self.revisions is not None:
            return (await self.put(txn, (record,), must_be_new))[0]
        row = self.given_row(record)
        if row.unset_field and not must_be_new:
            await self._refuse_unset_keys(txn, (row,))
        await self._put_rows(txn, (row,), must_be_new)
        return row.record

    async def put(self, txn: AsyncTransaction, records: Sequence[R], must_be_new: bool = False) -> list[R]:
        """Write rows and replace those with the same keys. If one is refused, none is written.

        Return the records as they are stored. Raises UniqueViolation, RowError, StaleRow, and RowExists if
        `must_be_new`.
        """
        if self.ids is None:
            rows = [self.given_row(record) for record in records]
        else:
            rows = await self._with_free_ids(txn, self.ids, records)
        if self.revisions is not None:
            # A new record has revision 0, so it cannot replace a row even if its key is unset.
            rows = await self._revised(txn, self.revisions, rows, must_be_new)
        elif not must_be_new and any(row.unset_field for row in rows):
            await self._refuse_unset_keys(txn, rows)
        await self._put_rows(txn, rows, must_be_new)
        return [row.record for row in rows]

    async def replace(self, txn: AsyncTransaction, records: Sequence[R], *, are_changed: bool) -> None:
        """Write the records of stored rows again. Only if they `are_changed`, this raises their revisions."""
        rows = [self.new_row(record) for record in records]
        if self.revisions is not None and are_changed:
            rows = await self._revised(txn, self.revisions, rows, False)
        await self._put_rows(txn, rows, False)

    async def _put_rows(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]], must_be_new: bool) -> bool:
        """Write prepared rows like `put`. Return whether that removed index entries of older rows.

        Only the result counts for unique indexes, so rows can exchange their values. Of several rows with one key, the
        last is written.
        """
        if not rows:
            return False
        duty = self.catalog.known_duty(txn) or await self.catalog.duty(txn)
        if self.other_versions.is_used and not must_be_new:
            rows = await self._with_kept_versions(txn, duty, rows)
        if duty.layout is not self.layout or duty.leaves_notes:
            rows = self._for_duty(txn, duty, rows)
        if not duty.layout.schema.indexes and not must_be_new:
            writes = rows[0].puts if len(rows) == 1 else {key: value for row in rows for key, value in row.puts.items()}
            if not write_at_once(txn, writes):
                await write_all(txn, writes)
            return False
        seen = await read_to_write(txn, self.keys_to_read(txn, rows))
        return await self._write(txn, self, duty, seen).put(rows, must_be_new=must_be_new)

    async def _with_kept_versions(
        self, txn: AsyncTransaction, duty: Duty, rows: Sequence[NewRow[R]]
    ) -> Sequence[NewRow[R]]:
        """Encode rows as `update` would, if the transaction has read them with another version (`other_versions`)."""
        others = self.other_versions
        read = {row.row_key: self.stored.places(row.encoded_key) for row in rows if others.was_read(txn, row.row_key)}
        if not read:
            return rows
        seen = await read_to_write(txn, [place for places in read.values() for place in places])
        kept = list(rows)
        for at, row in enumerate(rows):
            if row.row_key in seen and others.is_other(seen[row.row_key]):
                places = read[row.row_key]
                # A row that does not fit the class cannot be the source of the record, so it is replaced.
                try:
                    old, values = self._readable([seen.get(place) for place in places], {})
                except RowError:
                    continue
                kept[at] = dataclasses.replace(row, puts=row.puts | self._merged(places, values, old, row.record, 0))
                before = StoredRow(row.key, row.encoded_key, row.row_key, (seen[row.row_key],), old)
                self._suit_other_releases(before, kept[at], seen, duty)
        return kept

    async def update(self, txn: AsyncTransaction, key: Any, changes: Mapping[str, Any]) -> R | None:
        """Change fields of a row. Return the new row, or None if there is none.

        Raises the errors of `put`, and RowError for a change of the key.
        """
        self.check_changes(changes)
        places = self.stored.places(self.layout.encoded(key))
        seen = await self._read_to_update(txn, places, changes)
        found = await self._update_seen(txn, [places], seen, changes, 0, counts=True)
        return found[0].record if found else None

    async def _read_to_update(
        self, txn: AsyncTransaction, places: Sequence[bytes], changes: Mapping[str, Any]
    ) -> dict[bytes, bytes]:
        """Return the values of a row. The same request has the unique entries that the changes alone determine.

        The transaction remembers these for the write. A pessimistic one would lock them even if there is no row, so it
        reads them later.
        """
        claimed = [] if txn.is_pessimistic else self._unique_keys(changes)
        seen = await read_to_write(txn, [*places, *claimed])
        for key in claimed:
            seen.pop(key, None)
        return seen

    def _unique_keys(self, fields: Mapping[str, Any]) -> list[bytes]:
        """Return the keys of the unique entries that a row with these fields will probably have."""
        keys = []
        for index in self.schema.indexes.values():
            if index.is_unique and index.each is None and all(fields.get(name) is not None for name in index.fields):
                # The check of the changed record reports a value that does not fit.
                with contextlib.suppress(ValueError, OverflowError):
                    values = [self.records.key_converter(name)(fields[name]) for name in index.fields]
                    keys.append(self.layout.unique_key(index, values))
        return [key for key in keys if len(key) <= SURELY_STORABLE]

    def check_changes(self, changes: Mapping[str, Any]) -> None:
        """Raise RowError if an update names an unknown field or the revision, or has an impossible value."""
        self.records.refuse_unknown(changes)
        self.records.refuse_impossible(changes)
        if self.revisions is not None and self.revisions.field in changes:
            text = "is the revision, which every write raises: leave it out. To save only an unchanged row, use put"
            raise self.records.error(text, self.revisions.field)

    async def update_rows(
        self, txn: AsyncTransaction, encoded_keys: Sequence[bytes], changes: Mapping[str, Any], version: int = 0
    ) -> Sequence[NewRow[R]]:
        """Change fields of the rows that exist, and return these rows.

        Even without changes, this stores upgrades, the defaults of missing fields and drifted values (`drift`).
        Everything else keeps its bytes, since programs of several releases may run at once. A row also keeps its
        version, so that `migrate` finds it, unless `version` is higher. Without changes it keeps its revision too.
        """
        places = [self.stored.places(encoded) for encoded in encoded_keys]
        seen = await read_to_write(txn, [place for one in places for place in one])
        return await self._update_seen(txn, places, seen, changes, version, counts=bool(changes))

    async def _update_seen(
        self,
        txn: AsyncTransaction,
        places: Sequence[Sequence[bytes]],
        seen: dict[bytes, bytes],
        changes: Mapping[str, Any],
        version: int,
        *,
        counts: bool,
    ) -> Sequence[NewRow[R]]:
        await self.catalog.require_table(txn)
        old, rows = [], []
        for one in places:
            if one[0] in seen:
                row, record = self._changed(one, seen, changes, version, counts)
                values = [seen[place] for place in one if place in seen]
                old.append(StoredRow(row.key, row.encoded_key, row.row_key, values, record))
                rows.append(row)
                if not seen[one[0]].startswith(self._head):
                    self.other_versions.note(txn, one[0], seen[one[0]])
        if rows:
            duty = self.catalog.known_duty(txn) or await self.catalog.duty(txn)
            if self.can_drift or duty.renamed:
                for before, row in zip(old, rows, strict=True):
                    self._suit_other_releases(before, row, seen, duty)
            await self._write(txn, self, duty, seen).update(old, self._for_duty(txn, duty, rows))
        return rows

    async def delete(self, txn: AsyncTransaction, keys: Sequence[Any]) -> int:
        """Delete rows with their entries. Return how many existed."""
        return await self.delete_at(txn, self.layout.row_keys(map(self.layout.encoded, keys)))

    async def delete_at(self, txn: AsyncTransaction, row_keys: Sequence[bytes]) -> int:
        """Like `delete`, by the stored keys of the rows."""
        return await self._delete_seen(txn, await read_to_write(txn, row_keys) if row_keys else {})

    async def _delete_seen(self, txn: AsyncTransaction, seen: dict[bytes, bytes]) -> int:
        await self.catalog.require_table(txn)
        old = [self.stored.at(row_key, value) for row_key, value in seen.items()]
        if old:
            await Write(txn, self, await self.catalog.duty(txn), seen).delete(old)
        return len(old)

    async def move(self, txn: AsyncTransaction, row_key: bytes) -> bool:
        """Move a row from its former key to its proper one (`former_keys`). Return False if another row is there."""
        seen = await read_to_write(txn, self.stored.places(self.layout.encoded_of_row(row_key)))
        if row_key not in seen:
            return True
        old = self.stored.at(row_key, seen[row_key])._replace(values=list(seen.values()))
        row = self.new_row(self.stored.record_of(old))
        if await read_to_write(txn, [row.row_key]):
            return False

        # The stored values may have fields of other releases, so they move as they are unless they need an upgrade.
        if not self.stored.is_old(seen[row_key]):
            pairs = zip(self.stored.places(old.encoded_key), self.stored.places(row.encoded_key), strict=True)
            row.puts.update((new, seen[former]) for former, new in pairs if former in seen)
        await self.delete_at(txn, [row_key])
        await self._put_rows(txn, [row], True)
        return True

    async def delete_expired(self, txn: AsyncTransaction, row_keys: Collection[bytes]) -> set[bytes]:
        """Delete those of some rows that are expired, and return their stored keys. See `expiring`."""
        return set()

    # --- for batch writers --------------------------------------------------------------------------------------------

    @property
    def home(self) -> tuple[bytes, str]:
        """Identifies the stored table, whichever object declares it."""
        return self.schema.prefix, self.schema.name

    def put_operation(self, record: R, id: int | None = None, replaces: bool = False) -> Operation:
        """Check and encode a record, with a new `id` if it needs one. See `given_row`. Raises RowError."""
        if id is None or self.ids is None:
            row = self.given_row(record, replaces=replaces)
        else:
            row = self.given_row(self.ids.filled(record, id), replaces=replaces)
            row.has_new_id = True
        place = self.layout.unsharded_key(row.encoded_key)
        return Operation(self, place, (self.schema.name, given_key(row.key)), row.size, row)

    def delete_operation(self, key: Any) -> Operation:
        """Check and encode the key of a row to delete. Raises RowError."""
        encoded = self.layout.encoded(key)
        return Operation(self, self.layout.unsharded_key(encoded), (self.schema.name, key), len(encoded))

    async def put_rows(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> bool:
        """Write the rows of `put_operation` like `put`. Return whether that removed index entries of older rows."""
        rows = self._as_encoded(await self.catalog.duty(txn), rows)
        if self.ids is not None:
            await self._refuse_taken_ids(txn, rows)
        if self.revisions is not None:
            rows = await self._revised(txn, self.revisions, rows, False)
        elif any(row.unset_field for row in rows):
            await self._refuse_unset_keys(txn, rows)
        return await self._put_rows(txn, rows, False)

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]
    ) -> tuple[list[dict[bytes, bytes]], list[bytes]]:
        """Return the pairs that store each of some new rows, and those of their keys that must not exist yet."""
        if self.revisions is not None and any(row.revision for row in rows):
            raise KeyExists("a record of the batch has been stored before")
        duty = await self.catalog.duty(txn)
        rows = self._for_duty(txn, duty, self._as_encoded(duty, rows))
        unique = [entry.key for row in rows for entry in row.entries if entry.is_exclusive]
        return [row.puts for row in rows], [row.row_key for row in rows] + unique
