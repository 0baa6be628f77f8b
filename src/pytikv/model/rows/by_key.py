"""Read, write and delete rows with their index entries, in a transaction or snapshot. The asynchronous core of `Table`.

`reads` reads rows, `new_rows` encodes them and `writes` makes the changes. A table that has no index to maintain is
written without a read.

Threads and tasks can share a table, but not a transaction.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypeVar

from pytikv.client.txn.access import write_at_once
from pytikv.client.txn.record_batches import Operation
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError
from pytikv.model.rows.changes import NewRow
from pytikv.model.rows.new_rows import NewRows
from pytikv.model.rows.reads import Reader
from pytikv.model.rows.writes import Write, read_to_write, write_all
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow

__all__ = ["NewRow", "Reader", "Rows"]

R = TypeVar("R")


class Rows(NewRows[R]):
    """The rows of one table."""

    _write: type[Write] = Write

    async def put(self, txn: AsyncTransaction, records: Sequence[R], must_be_new: bool = False) -> None:
        """Write rows and replace those with the same keys. If one is refused, none is written.

        Raises UniqueViolation, RowError, and RowExists if `must_be_new`.
        """
        await self.put_rows(txn, [self.new_row(record) for record in records], must_be_new=must_be_new)

    async def put_rows(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]], *, must_be_new: bool = False) -> bool:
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
        wanted = [row.row_key for row in rows]
        for row in rows:
            wanted += [one.key for one in row.entries if one.is_exclusive or txn.is_pessimistic]
        seen = await read_to_write(txn, wanted)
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
                if duty.renamed:
                    self._mirror(kept[at], seen, duty)
        return kept

    async def update(self, txn: AsyncTransaction, key: Any, changes: Mapping[str, Any]) -> R | None:
        """Change fields of a row. Return the new row, or None if there is none.

        Raises the errors of `put`, and RowError for a change of the key.
        """
        self.records.refuse_unknown(changes)
        encoded = self.layout.encoded(key)
        places = self.stored.places(encoded)
        found = await self._update_seen(txn, [encoded], [places], await read_to_write(txn, places), changes, 0)
        return found[0].record if found else None

    async def update_rows(
        self, txn: AsyncTransaction, encoded_keys: Sequence[bytes], changes: Mapping[str, Any], version: int = 0
    ) -> Sequence[NewRow[R]]:
        """Change fields of the rows that exist, and return these rows.

        Even without changes, this stores upgrades and the defaults of missing fields. Everything else keeps its bytes,
        since programs of several releases may run at once. A row also keeps its version, so that `migrate` finds it,
        unless `version` is higher.
        """
        places = [self.stored.places(encoded) for encoded in encoded_keys]
        seen = await read_to_write(txn, [place for one in places for place in one])
        return await self._update_seen(txn, encoded_keys, places, seen, changes, version)

    async def _update_seen(
        self,
        txn: AsyncTransaction,
        encoded_keys: Sequence[bytes],
        places: Sequence[Sequence[bytes]],
        seen: dict[bytes, bytes],
        changes: Mapping[str, Any],
        version: int,
    ) -> Sequence[NewRow[R]]:
        old, rows = [], []
        for encoded, one in zip(encoded_keys, places, strict=True):
            if one[0] in seen:
                row, record = self._changed(encoded, one, [seen.get(place) for place in one], changes, version)
                old.append(StoredRow(row.key, encoded, one[0], [seen[place] for place in one if place in seen], record))
                rows.append(row)
                if not seen[one[0]].startswith(self._head):
                    self.other_versions.note(txn, one[0], seen[one[0]])
        if rows:
            duty = self.catalog.known_duty(txn) or await self.catalog.duty(txn)
            for row in rows if duty.renamed else ():
                self._mirror(row, seen, duty)
            await self._write(txn, self, duty, seen).update(old, self._for_duty(txn, duty, rows))
        return rows

    async def delete(self, txn: AsyncTransaction, keys: Sequence[Any]) -> int:
        """Delete rows with their entries. Return how many existed."""
        row_keys = [self.layout.row_key(self.layout.encoded(key)) for key in keys]
        return await self._delete_seen(txn, await read_to_write(txn, row_keys) if row_keys else {})

    async def delete_at(self, txn: AsyncTransaction, row_keys: Sequence[bytes]) -> int:
        """Like `delete`, by the stored keys of the rows."""
        return await self._delete_seen(txn, await read_to_write(txn, row_keys) if row_keys else {})

    async def _delete_seen(self, txn: AsyncTransaction, seen: dict[bytes, bytes]) -> int:
        old = [self.stored.at(row_key, value) for row_key, value in seen.items()]
        if old:
            await Write(txn, self, await self.catalog.duty(txn), seen).delete(old)
        return len(old)

    async def delete_expired(self, txn: AsyncTransaction, row_keys: Collection[bytes]) -> set[bytes]:
        """Delete those of some rows that are expired, and return their stored keys. See `expiring`."""
        return set()

    # --- for batch writers --------------------------------------------------------------------------------------------

    @property
    def home(self) -> tuple[bytes, str]:
        """Identifies the stored table, whichever object declares it."""
        return self.schema.prefix, self.schema.name

    def put_operation(self, record: R) -> Operation:
        """Check and encode a record. Raises RowError."""
        row = self.new_row(record)
        place = self.layout.unsharded_key(row.encoded_key)
        return Operation(self, place, (self.schema.name, given_key(row.key)), row.size, row)

    def delete_operation(self, key: Any) -> Operation:
        """Check and encode the key of a row to delete. Raises RowError."""
        encoded = self.layout.encoded(key)
        return Operation(self, self.layout.unsharded_key(encoded), (self.schema.name, key), len(encoded))

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]
    ) -> tuple[list[dict[bytes, bytes]], list[bytes]]:
        """Return the pairs that store each of some new rows, and those of their keys that must not exist yet."""
        rows = self._for_duty(txn, await self.catalog.duty(txn), rows)
        unique = [entry.key for row in rows for entry in row.entries if entry.is_exclusive]
        return [row.puts for row in rows], [row.row_key for row in rows] + unique
