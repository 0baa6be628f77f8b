"""The rows of a table with `expires`. Other tables use `Rows` itself, so they run none of this code.

Reads skip expired rows (`expiry` has the rule). A write that needs the key or a unique value of an expired row deletes
that row in the same transaction, even if the row is one of those that it writes. So the stored rows always agree with
their indexes, also for a release that does not declare the expiry and still sees every row.

Maintenance works on the stored rows, expired or not: `update_rows` and `delete_at` do not skip any.
"""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from pytikv._dates import datetime
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.rows.changes import Changes, NewRow, removing
from pytikv.model.rows.expiry import is_expired, late_notes, time_of
from pytikv.model.rows.writes import Write, read_to_write
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.stored_rows import Read, StoredRow

R = TypeVar("R")


def _entries_of(rows: Iterable[NewRow[Any]]) -> list[Entry]:
    return [entry for row in rows for entry in row.entries]


class _ExpiringWrite(Write):
    """A write that deletes the expired rows in its way, and leaves notes for the sweep."""

    __slots__ = ("_new",)

    _rows: ExpiringRows[Any]  # pyright: ignore[reportIncompatibleVariableOverride] (it is set only by the constructor)
    _new: dict[bytes, NewRow[Any]]
    """The rows that `put` or `update` writes, by their encoded keys."""

    async def put(self, rows: Sequence[NewRow[Any]], *, must_be_new: bool) -> bool:
        self._new = {row.encoded_key: row for row in rows}
        if not must_be_new and not self._duty.other_groups:
            return await super().put(rows, must_be_new=False)
        stored = {row.row_key: self._seen[row.row_key] for row in rows if row.row_key in self._seen}
        expired = await self._rows.expired_to_write(self._txn, stored)
        if must_be_new:
            await self._refuse_existing(rows, stored.keys() - expired)
        has_removed = await super().put(rows, must_be_new=False)
        # A row that replaces an expired one must not inherit the groups that only other releases write.
        for row in rows:
            for group in self._duty.other_groups if row.row_key in expired else ():
                await self._txn.delete(self._layout.group_key(row.encoded_key, group))
        return has_removed

    async def update(self, old: Sequence[StoredRow], rows: Sequence[NewRow[Any]]) -> None:
        self._new = {row.encoded_key: row for row in rows}
        await super().update(old, rows)

    async def _apply(self, planned: Sequence[Changes]) -> None:
        planned = await self._give_way(planned)
        await self._free_unique_values(planned)
        written = {key for changes in planned for key in changes.puts}
        entries = [entry for entry in _entries_of(self._new.values()) if entry.key in written]
        if notes := late_notes(self._rows.layout, self._txn.start_ts, entries):
            planned = [*planned, Changes(b"", (), notes, [], [])]
        await super()._apply(planned)

    async def _give_way(self, planned: Sequence[Changes]) -> Sequence[Changes]:
        """Delete the rows that are written with a past time, if another row has or gets one of their unique values."""
        field, now = self._rows.field, await time_of(self._txn)
        expired = {key for key, row in self._new.items() if is_expired(getattr(row.record, field), now)}
        if not expired:
            return planned
        claims = collections.Counter(entry.key for entry in _entries_of(self._new.values()) if entry.is_exclusive)
        freed = {key for changes in planned for key in changes.deletes}

        def is_in_the_way(changes: Changes) -> bool:
            key = changes.encoded_key
            return any(claims[entry.key] > 1 for entry in self._new[key].entries) or any(
                entry.key not in freed and self._belongs_to_other(entry, key) for entry in changes.exclusive
            )

        return [
            removing(one.encoded_key, self._places(one.encoded_key), one.before)
            if one.encoded_key in expired and is_in_the_way(one)
            else one
            for one in planned
        ]

    async def _free_unique_values(self, planned: Sequence[Changes]) -> None:
        """Delete the expired rows that have the unique values of the new ones.

        If the write is then refused, they stay deleted, which no reader can tell.
        """
        seen = self._seen
        taken = [entry for changes in planned for entry in changes.exclusive if entry.key in seen]
        owners = {self._owner(entry.index_name, entry.key, seen[entry.key]) for entry in taken}
        owners -= {b"", *(changes.encoded_key for changes in planned)}
        if await self._rows.delete_expired(self._txn, [self._layout.row_key(owner) for owner in sorted(owners)]):
            left = await self._read([entry.key for entry in taken])
            for entry in taken:
                if entry.key not in left:
                    seen.pop(entry.key, None)


class ExpiringRows(Rows[R]):
    """The rows of one table, without those that are expired."""

    _write = _ExpiringWrite

    @functools.cached_property
    def field(self) -> str:
        """The field with the time."""
        assert self.schema.expires is not None
        return self.schema.expires

    # --- judging stored rows ------------------------------------------------------------------------------------------

    async def expired(self, read: Read, rows: Sequence[StoredRow], now: datetime.datetime) -> set[bytes]:
        """See `RowReads.expired`."""
        if self.schema.groups:
            partial = [row for row in rows if len(row.values) == 1 and self._needs_groups(row.values[0])]
            whole = {row.row_key: row for row in await self.stored.whole(read, partial)}
            rows = [whole.get(row.row_key, row) for row in rows]
        field = self.field
        return {
            row_key
            for _, _, row_key, values, record in rows
            if is_expired(self._until(row_key, values) if record is None else self.records.get(record, field), now)
        }

    def _needs_groups(self, value: bytes) -> bool:
        """Tell whether a main value is not enough: it needs an upgrade, or the field once belonged to a group."""
        if not self.has_exact_fields:
            return True
        try:
            return self.stored.is_old(value) or not self.codec.stored_fields((value,), (self.field,))
        except RowError:
            return False

    def _until(self, row_key: bytes, values: Sequence[bytes]) -> object:
        """Return the time of a stored row, even if its other fields do not fit the class. None if it is unreadable."""
        try:
            if len(values) > len(self.schema.groups) or not self.has_exact_fields:
                return self.records.get(self.stored.record(row_key, values), self.field)
        except RowError:
            pass
        try:
            return self.codec.decode_fields(self.stored.upgraded(values), (self.field,))[self.field]
        except RowError:
            return None

    async def _expired_at(self, txn: Reader, read: Read, found: Mapping[bytes, bytes]) -> set[bytes]:
        """Return the stored keys of the expired rows among some main values."""
        if not found:
            return set()
        return await self.expired(read, self.stored.all_at(found), await time_of(txn))

    # --- reading ------------------------------------------------------------------------------------------------------

    async def get(self, txn: Reader, key: Any) -> R | None:
        """Return the row, or None."""
        if self.schema.groups:
            return (await self.load(txn, [self.layout.encoded(key)]))[0]
        row_key = self.layout.row_key(self.layout.encoded(key))
        value = await txn.get(row_key)
        if not self.catalog.may_read(txn):
            await self.catalog.require_table(txn)
        return None if value is None else self._if_alive(txn, row_key, (value,), await time_of(txn))

    async def _load(self, txn: Reader, read: Read, encoded_keys: Sequence[bytes]) -> list[R | None]:
        await self.catalog.require_table(txn)
        found = await self._values(read, encoded_keys)
        if not any(found):
            return [None] * len(found)
        now = await time_of(txn)
        rows = zip(self.layout.row_keys(encoded_keys), found, strict=True)
        return [self._if_alive(txn, row_key, values, now) if values else None for row_key, values in rows]

    def _if_alive(self, txn: Reader, row_key: bytes, values: Sequence[bytes], now: datetime.datetime) -> R | None:
        try:
            record = self.record(txn, row_key, values)
        except RowError:
            if is_expired(self._until(row_key, values), now):
                return None
            raise
        return None if is_expired(self.records.get(record, self.field), now) else record

    async def fields_of(
        self,
        txn: Reader,
        read: Read,
        encoded_key: Callable[[int], bytes],
        values: Sequence[list[bytes]],
        fields: Sequence[str],
        *,
        has_main: bool,
    ) -> list[dict[str, Any] | None]:
        """See `RowReads.fields_of`. An expired row counts as missing."""
        field, now = self.field, await time_of(txn)
        wanted = fields if field in fields else (*fields, field)
        try:
            rows = await super().fields_of(txn, read, encoded_key, values, wanted, has_main=has_main)
        except RowError:
            # The row that does not fit may be expired.
            keys = [self.layout.row_key(encoded_key(at)) for at in range(len(values))]
            gone = await self._expired_at(txn, read, await read(keys))
            values = [[] if key in gone else held for key, held in zip(keys, values, strict=True)]
            rows = await super().fields_of(txn, read, encoded_key, values, wanted, has_main=has_main)
        rows = [None if row is None or is_expired(row[field], now) else row for row in rows]
        if wanted is not fields:
            for row in filter(None, rows):
                del row[field]
        return rows

    async def exists(self, txn: Reader, key: Any) -> bool:
        """Tell whether the row exists."""
        row_key = self.layout.row_key(self.layout.encoded(key))
        value = await txn.get(row_key)
        await self.catalog.require_table(txn)
        return value is not None and not await self._expired_at(txn, txn.batch_get, {row_key: value})

    # --- writing ------------------------------------------------------------------------------------------------------

    async def expired_to_write(self, txn: AsyncTransaction, seen: Mapping[bytes, bytes]) -> set[bytes]:
        """See `Rows.expired_to_write`."""
        return await self._expired_at(txn, functools.partial(read_to_write, txn), seen)

    async def _with_kept_versions(
        self, txn: AsyncTransaction, duty: Duty, rows: Sequence[NewRow[R]]
    ) -> Sequence[NewRow[R]]:
        # A record cannot have been made from an expired row, so it must not inherit that row's version.
        await self.delete_expired(txn, [row.row_key for row in rows if self.other_versions.was_read(txn, row.row_key)])
        return await super()._with_kept_versions(txn, duty, rows)

    async def _read_to_update(
        self, txn: AsyncTransaction, places: Sequence[bytes], changes: Mapping[str, Any]
    ) -> dict[bytes, bytes]:
        """An expired row counts as missing. So it stays as it is, even if the change would extend its time."""
        seen = await super()._read_to_update(txn, places, changes)
        await self.catalog.require_table(txn)
        values = [seen[place] for place in places if place in seen]
        if places[0] in seen and is_expired(self._until(places[0], values), await time_of(txn)):
            return {}
        return seen

    async def delete(self, txn: AsyncTransaction, keys: Sequence[Any]) -> int:
        """Delete rows with their entries. Return how many existed and were not expired."""
        row_keys = [self.layout.row_key(self.layout.encoded(key)) for key in keys]
        seen = await read_to_write(txn, row_keys) if row_keys else {}
        expired = await self.expired_to_write(txn, seen)
        return await self._delete_seen(txn, seen) - len(expired)

    async def delete_expired(self, txn: AsyncTransaction, row_keys: Collection[bytes]) -> set[bytes]:
        """See `Rows.delete_expired`."""
        if not row_keys:
            return set()
        read = functools.partial(read_to_write, txn)
        seen = await read(list(row_keys))
        rows = await self.stored.whole(read, self.stored.all_at(seen))
        expired = await self.expired(read, rows, await time_of(txn))
        if expired:
            write = Write(txn, self, await self.catalog.duty(txn), seen)
            await write.delete([row for row in rows if row.row_key in expired])
        return expired

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]
    ) -> tuple[list[dict[bytes, bytes]], list[bytes]]:
        """See `Rows.insertions`. If an expired row is in the way, the batch writer continues with `put_rows`."""
        pairs, exclusive = await super().insertions(txn, rows)
        return [*pairs, late_notes(self.layout, txn.start_ts, _entries_of(rows))], exclusive
