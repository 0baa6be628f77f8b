"""Relate the stored entries of an index to the rows that should have them."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence
from typing import Any

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.rows.participants import read_to_write
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.stored_rows import Held, Read, StoredRow
from pytikv.model.storage.walk import Found


class Claims:
    """Finds out which rows claim the entries of a declared index. A transaction reads the rows to write."""

    def __init__(self, rows: Rows[Any], txn: Reader, name: str) -> None:
        self._layout = rows.layout
        self._stored = rows.stored
        self._codec = rows.codec
        self.index = rows.schema.indexes[name]
        self._read: Read = functools.partial(read_to_write, txn) if isinstance(txn, AsyncTransaction) else txn.batch_get

    def owner(self, key: bytes, value: bytes) -> bytes | None:
        """Return the stored key of an entry's row, or None if the entry cannot be read."""
        try:
            row_key, _ = self._layout.read_entry(self.index, key, value)
            return self._layout.row_key(self._layout.encoded_key(row_key))
        except RowError:
            return None

    def covers_the_same(self, key: bytes, there: bytes, wanted: bytes) -> bool:
        """Tell whether two values of a covering entry belong to one row, and are read as the same fields.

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

    async def of_rows(self, row_keys: Iterable[bytes | None]) -> dict[bytes, Held]:
        """Like `rows_at`, but return the entries that each row should have."""
        rows = await self.rows_at(row_keys)
        held = await self._stored.held(self._read, self._layout, rows, [self.index.name])
        return {row.row_key: of_row for row, of_row in zip(rows, held, strict=True)}

    async def is_claimed(self, entry: Entry, row_key: bytes | None) -> bool:
        """Tell whether the row with this stored key should have an entry with the key of `entry`."""
        return any(one.key == entry.key for held in (await self.of_rows([row_key])).values() for one in held.entries)

    async def is_taken(self, entry: Entry, there: bytes) -> bool:
        """Tell whether the existing value `there` of a unique entry rightly belongs to another row."""
        owner = self.owner(entry.key, there)
        if owner == self.owner(entry.key, entry.value):
            return False
        return await self.is_claimed(entry, owner)

    async def is_duplicate(self, row_key: bytes) -> bool:
        """Tell whether a unique entry that this row should have rightly belongs to another row."""
        held = await self.of_rows([row_key])
        wanted = {one.key: one for of_row in held.values() for one in of_row.entries if one.is_exclusive}
        there = await self._read(list(wanted))
        return any([await self.is_taken(wanted[key], value) for key, value in there.items()])

    async def dangling(self, found: Sequence[Found], *, trusts_unknown: bool) -> list[bytes]:
        """Return the keys of the entries that belong to no row.

        `trusts_unknown`: whether a row whose entries cannot be computed keeps those that name it.
        """
        owners = [self.owner(key, value) for key, value in found]
        held = await self.of_rows(owners)
        claimed = {(owner, one.key) for owner, of_row in held.items() for one in of_row.entries}
        trusted = {owner for owner, of_row in held.items() if of_row.unknown and trusts_unknown}
        pairs = zip(found, owners, strict=True)
        return [key for (key, _), owner in pairs if owner not in trusted and (owner, key) not in claimed]
