"""Find rows that an earlier version of pytikv stored without converting the key to its declared type.

This happened if a class's own code or default put an int into a tuple of floats, for example. Such a row has its
*former* key until `check` with `repair` moves it. Meanwhile calls find it there and change it in place.
"""

import decimal
from collections.abc import Sequence
from typing import Any

from pytikv.model.errors import RowError
from pytikv.model.records.classes import Records
from pytikv.model.rows.changes import UPDATE, RowChange, Write
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.storage.layout import EncodedKey, Layout
from pytikv.model.storage.stored_rows import Read
from pytikv.model.storage.table_schema import DeclaredTable


def may_have_former_keys(schema: DeclaredTable, records: Records[Any]) -> bool:
    """Return True if the types of the key fields allow a row to have a former key."""
    return not schema.is_text and any(
        records.may_misfit(name) and records.type_of(name).may_be(float, decimal.Decimal, tuple)
        for name in schema.key_fields
    )


class FormerKeys(WriteHook):
    """A write hook that looks for each row under its former key, if that differs from the converted key."""

    sees_records = False

    def __init__(self, layout: Layout, records: Records[Any]) -> None:
        self._layout = layout
        self._unconverted = records.picker(layout.schema.key_fields)

    def _former(self, values: Sequence[Any], encoded: bytes) -> bytes | None:
        """Encode the unconverted key `values`. Return None if that fails, or gives the converted key `encoded`."""
        try:
            former = self._layout.encoded_key(values)
        except RowError:
            return None
        return None if former == encoded else former

    def _former_of_key(self, key: Any) -> bytes | None:
        # An encoded key comes from an index entry or a scan, which know where the row is.
        if key is None or type(key) is EncodedKey:
            return None
        return self._former(self._layout.given_parts(key), self._layout.encoded(key))

    def _former_of(self, row: RowChange[Any]) -> bytes | None:
        if row.new is None:
            return self._former_of_key(row.given)
        return self._former(self._unconverted(row.new.record), row.encoded_key)

    async def _existing(self, read: Read, formers: Sequence[bytes | None]) -> list[bytes | None]:
        """Return the encoded keys `formers`, with None in place of each one that has no row."""
        row_key = self._layout.row_key
        found = await read([row_key(former) for former in formers if former]) if any(formers) else {}
        return [former if former and row_key(former) in found else None for former in formers]

    async def located(self, read: Read, keys: Sequence[Any]) -> list[bytes]:
        """Encode `keys`, and use the former key for each row that is stored under one."""
        formers = await self._existing(read, list(map(self._former_of_key, keys)))
        return [former or self._layout.encoded(key) for key, former in zip(keys, formers, strict=True)]

    def may_skip_read(self, write: Write[Any]) -> bool:
        return not any(map(self._former_of, write.rows))

    async def examine(self, write: Write[Any], pending: Pending) -> None:
        formers, keys = await self._existing(pending.read, list(map(self._former_of, write.rows))), []
        for row, former in zip(write.rows, formers, strict=True):
            if former is None:
                continue
            row.encoded_key, row.row_key = former, self._layout.row_key(former)
            keys += write.encoder.stored.places(former) if write.kind == UPDATE else [row.row_key]
            if row.new is not None:
                row.new = write.encoder.again(row.new, row.new.record, self._unconverted(row.new.record))
        if keys:
            await pending.fetch(write, keys)
            write.find_old_rows()
