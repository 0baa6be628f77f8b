"""Relate the stored entries of an index to the rows that should have them."""

import functools
from collections.abc import Iterable, Sequence
from typing import Any

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.rows.hooks import read_to_write
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.stored_rows import ExistingEntries, Read, StoredRow
from pytikv.model.storage.walk import Found


class EntryOwners:
    """Looks up the rows that the entries of one index point to, and the entries that these rows should have.

    In a transaction, the rows are read for update.
    """

    def __init__(self, rows: Rows[Any], txn: Reader, name: str) -> None:
        self._layout = rows.layout
        self._stored = rows.stored
        self._codec = rows.codec
        self.index = rows.schema.indexes[name]
        self._read: Read = functools.partial(read_to_write, txn) if isinstance(txn, AsyncTransaction) else txn.batch_get

    def owner(self, key: bytes, value: bytes) -> bytes | None:
        """Return the row key that the entry (`key`, `value`) points to, or None if the entry is unreadable."""
        try:
            row_key, _ = self._layout.read_entry(self.index, key, value)
            return self._layout.row_key(self._layout.encoded_key(row_key))
        except RowError:
            return None

    def covers_the_same(self, key: bytes, there: bytes, wanted: bytes) -> bool:
        """Return True if two values of a covering entry point to the same row, and decode to the same fields.

        Their bytes can differ after a field was renamed or a nested class was changed.
        """
        if not self.index.covering or self.owner(key, there) != self.owner(key, wanted):
            return False
        try:
            covered = [self._layout.read_entry(self.index, key, one)[1] or b"" for one in (there, wanted)]
            stored, computed = (self._codec.decode_fields([one], self.index.covering) for one in covered)
        except RowError:
            return False
        return stored == computed

    async def rows_at(self, row_keys: Iterable[bytes | None]) -> list[StoredRow]:
        """Return the rows with these stored keys. Missing rows are left out."""
        wanted = sorted({key for key in row_keys if key is not None})
        found = await self._read(wanted) if wanted else {}
        return [self._stored.at(*pair) for pair in found.items()]

    async def of_rows(self, row_keys: Iterable[bytes | None]) -> dict[bytes, ExistingEntries]:
        """Read the rows at `row_keys`, and map the key of each existing row to the entries that it should have."""
        rows = await self.rows_at(row_keys)
        held = await self._stored.held(self._read, self._layout, rows, [self.index.name])
        return {row.row_key: of_row for row, of_row in zip(rows, held, strict=True)}

    async def is_claimed(self, entry: Entry, row_key: bytes | None) -> bool:
        """Return True if the row with this stored key should have an entry with the key of `entry`."""
        return any(one.key == entry.key for held in (await self.of_rows([row_key])).values() for one in held.entries)

    async def is_taken(self, entry: Entry, there: bytes) -> bool:
        """Return True if the stored value `there` of the unique `entry` points to another row that needs it."""
        owner = self.owner(entry.key, there)
        if owner == self.owner(entry.key, entry.value):
            return False
        return await self.is_claimed(entry, owner)

    async def is_duplicate(self, row_key: bytes) -> bool:
        """Return True if the row at `row_key` needs a unique entry that another row validly owns."""
        held = await self.of_rows([row_key])
        wanted = {one.key: one for of_row in held.values() for one in of_row.entries if one.is_exclusive}
        there = await self._read(list(wanted))
        return any([await self.is_taken(wanted[key], value) for key, value in there.items()])

    async def dangling(self, found: Sequence[Found], *, trusts_unknown: bool) -> list[bytes]:
        """Return the keys of the entries in `found` that no row should have.

        With `trusts_unknown`, an entry is kept if its row exists but the row's entries cannot be computed.
        """
        owners = [self.owner(key, value) for key, value in found]
        held = await self.of_rows(owners)
        claimed = {(owner, one.key) for owner, of_row in held.items() for one in of_row.entries}
        trusted = {owner for owner, of_row in held.items() if of_row.unknown and trusts_unknown}
        pairs = zip(found, owners, strict=True)
        return [key for (key, _), owner in pairs if owner not in trusted and (owner, key) not in claimed]
