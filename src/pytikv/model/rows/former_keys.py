"""Rows that an earlier version of pytikv has stored under a key that was not converted to its declared type.

That takes a class whose own code or default puts an int into a tuple of floats, for example. Such a row has its
*former* key until `check` with `repair` moves it. Meanwhile calls find it there and change it in place. Other tables
use `Rows` itself, so they run none of this code.
"""

from __future__ import annotations

import dataclasses
import decimal
import functools
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import KeyExists
from pytikv.model.errors import RowError
from pytikv.model.records.classes import Records
from pytikv.model.rows.by_key import NewRow, Reader, Rows
from pytikv.model.rows.expiring import ExpiringRows
from pytikv.model.rows.revisions import Revisions
from pytikv.model.rows.writes import read_to_write
from pytikv.model.storage.layout import EncodedKey
from pytikv.model.storage.stored_rows import Read
from pytikv.model.storage.table_schema import TableSchema

R = TypeVar("R")


def rows_class(schema: TableSchema, records: Records[R]) -> type[Rows[R]]:
    """Return the class for the rows of a declared table."""
    has_former_keys = not schema.is_text and any(
        records.may_misfit(name) and records.type_of(name).may_be(float, decimal.Decimal, tuple)
        for name in schema.key_fields
    )
    if has_former_keys and schema.expires is not None:
        return _ExpiringFormerKeys
    if has_former_keys:
        return _FormerKeys
    if schema.expires is not None:
        return ExpiringRows
    return Rows


class _FormerKeys(Rows[R]):
    """Looks for a row under its former key first. That takes a read only if the conversion changes the key."""

    def _former(self, values: Sequence[Any], encoded: bytes) -> bytes | None:
        """Return the encoded form of unconverted values, or None if that is the converted key `encoded`."""
        try:
            former = self.layout.encoded_key(values)
        except RowError:
            return None
        if former == encoded:
            return None
        return former

    async def _existing(self, read: Read, formers: Sequence[bytes | None]) -> set[bytes]:
        """Return those of some encoded keys that have a row."""
        places = {self.layout.row_key(former): former for former in formers if former is not None}
        if not places:
            return set()
        return {places[row_key] for row_key in await read(list(places))}

    async def _located(self, read: Read, keys: Sequence[Any]) -> list[Any]:
        """Return the keys of a caller, with the former key in place of each one whose row is stored there."""
        layout = self.layout
        # Such keys come from index entries or a scan, which know where the row is.
        if any(type(key) is EncodedKey for key in keys):
            return list(keys)
        formers = [self._former(layout.given_parts(key), layout.encoded(key)) for key in keys]
        existing = await self._existing(read, formers)
        return [
            EncodedKey(former) if former and former in existing else key
            for key, former in zip(keys, formers, strict=True)
        ]

    def _former_of(self, row: NewRow[R]) -> bytes | None:
        return self._former(self.records.picker(self.schema.key_fields)(row.record), row.encoded_key)

    async def _placed(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> list[NewRow[R]]:
        """Return prepared rows, each under its former key if it replaces a row there."""
        formers = list(map(self._former_of, rows))
        existing = await self._existing(functools.partial(read_to_write, txn), formers)
        placed = list(rows)
        for at, (row, former) in enumerate(zip(rows, formers, strict=True)):
            if former in existing:
                moved = self.new_row(row.record, self.records.picker(self.schema.key_fields)(row.record))
                placed[at] = dataclasses.replace(moved, has_new_id=row.has_new_id, revision=row.revision)
        return placed

    # --- reading ------------------------------------------------------------------------------------------------------

    async def get(self, txn: Reader, key: Any) -> R | None:
        return await super().get(txn, *await self._located(txn.batch_get, [key]))

    async def exists(self, txn: Reader, key: Any) -> bool:
        return await super().exists(txn, *await self._located(txn.batch_get, [key]))

    async def get_many(self, txn: Reader, keys: Sequence[Any]) -> list[R | None]:
        return await super().get_many(txn, await self._located(txn.batch_get, keys))

    async def get_fields(self, txn: Reader, keys: Sequence[Any], fields: Sequence[str]) -> list[dict[str, Any] | None]:
        return await super().get_fields(txn, await self._located(txn.batch_get, keys), fields)

    async def get_for_update(
        self, txn: AsyncTransaction, keys: Sequence[Any], wait: float | None = None
    ) -> list[R | None]:
        return await super().get_for_update(txn, await self._located(txn.batch_get, keys), wait)

    # --- writing ------------------------------------------------------------------------------------------------------

    async def update(self, txn: AsyncTransaction, key: Any, changes: Mapping[str, Any]) -> R | None:
        (located,) = await self._located(functools.partial(read_to_write, txn), [key])
        return await super().update(txn, located, changes)

    async def delete(self, txn: AsyncTransaction, keys: Sequence[Any]) -> int:
        return await super().delete(txn, await self._located(functools.partial(read_to_write, txn), keys))

    async def _revised(
        self, txn: AsyncTransaction, revisions: Revisions[R], rows: Sequence[NewRow[R]], must_be_new: bool
    ) -> list[NewRow[R]]:
        return await super()._revised(txn, revisions, await self._placed(txn, rows), must_be_new)

    async def _put_rows(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]], must_be_new: bool) -> bool:
        return await super()._put_rows(txn, await self._placed(txn, rows), must_be_new)

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]
    ) -> tuple[list[dict[bytes, bytes]], list[bytes]]:
        # The batch writer answers this error with ordinary puts.
        if any(map(self._former_of, rows)):
            raise KeyExists("a record of the batch may be stored under its former key")
        return await super().insertions(txn, rows)


class _ExpiringFormerKeys(_FormerKeys[R], ExpiringRows[R]):
    pass
