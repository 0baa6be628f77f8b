"""Read rows by their key, in a transaction or snapshot."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any, Generic, TypeVar, cast

from pytikv._dates import datetime
from pytikv.client.txn.access import Reader
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.table_catalog import Catalog
from pytikv.model.errors import RowError
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.rows.other_versions import OtherVersions
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import Read, StoredRow, StoredRows
from pytikv.model.storage.upgrades import Upgrades

R = TypeVar("R")


class RowReads(Generic[R]):
    """The part of `Rows` that reads."""

    def __init__(
        self, records: Records[R], codec: RowCodec[R], layout: Layout, upgrades: Upgrades | None = None
    ) -> None:
        self.schema = layout.schema
        self.records = records
        self.codec = codec
        self.layout = layout
        self.has_exact_fields = records.has_exact_fields
        """Whether some fields may be read without the whole record."""
        self.stored = StoredRows(layout, records, codec, upgrades)
        upgrades_to = upgrades.version if upgrades else 0
        self.catalog = Catalog(Declaration(layout, records, codec, upgrades_to), self.stored)
        self.other_versions = OtherVersions(self.schema.name, codec, upgrades_to)
        self._head = codec.head
        """How the values of this version begin. With text keys, values have no version."""

    async def get(self, txn: Reader, key: Any) -> R | None:
        """Return the row, or None."""
        encoded = self.layout.encoded(key)
        if self.schema.groups:
            return (await self.load(txn, [encoded]))[0]
        row_key = self.layout.row_key(encoded)
        value = await txn.get(row_key)
        if not self.catalog.may_read(txn):
            await self.catalog.require_table(txn)
        if value is None:
            return None
        if value.startswith(self._head):
            try:
                return self.codec.decode_one(value)
            except RowError:
                pass  # the call below names the row
        return self.record(txn, row_key, (value,))

    def record(self, txn: Reader, row_key: bytes, values: Sequence[bytes]) -> R:
        """Return the record of a row that the program reads, and may put back. Raises RowError."""
        if not values[0].startswith(self._head):
            self.other_versions.note(txn, row_key, values[0])
        return self.stored.record(row_key, values)

    def records_of(self, txn: Reader, found: Sequence[tuple[bytes, bytes]]) -> list[R]:
        """Like `record`, for a page of stored keys and values of a table without groups."""
        records = self.codec.decode_page([value for _, value in found])
        return [self.record(txn, row_key, (value,)) for row_key, value in found] if records is None else records

    async def get_many(self, txn: Reader, keys: Sequence[Any]) -> list[R | None]:
        """Return rows in the order of their keys, None if missing."""
        return await self.load(txn, [self.layout.encoded(key) for key in keys])

    async def load(self, txn: Reader, encoded_keys: Sequence[bytes], read: Read | None = None) -> list[R | None]:
        """Return the rows of encoded keys, None if missing. `read` replaces `txn.batch_get`."""
        if not encoded_keys:
            return []
        return await self._load(txn, read or txn.batch_get, encoded_keys)

    async def _load(self, txn: Reader, read: Read, encoded_keys: Sequence[bytes]) -> list[R | None]:
        await self.catalog.require_table(txn)
        row_keys = self.layout.row_keys(encoded_keys)
        if self.schema.groups:
            rows = zip(row_keys, await self._values(read, encoded_keys), strict=True)
            return [self.record(txn, row_key, values) if values else None for row_key, values in rows]
        found = await read(row_keys)
        records: list[Any] = self.records_of(txn, [(key, found[key]) for key in row_keys if key in found])
        if len(records) == len(row_keys):
            return records
        rest = iter(records)
        return [next(rest) if key in found else None for key in row_keys]

    async def _values(self, read: Read, encoded_keys: Sequence[bytes]) -> list[Sequence[bytes]]:
        """Return the values of rows, the main one first. A missing row has none."""
        if not encoded_keys:
            return []
        places = [self.stored.places(key) for key in encoded_keys]
        found = await read([place for row in places for place in row])
        return [[found[place] for place in row if place in found] if row[0] in found else [] for row in places]

    async def get_for_update(
        self, txn: AsyncTransaction, keys: Sequence[Any], wait: float | None = None
    ) -> list[R | None]:
        """Return rows that the transaction will change, None if missing.

        A pessimistic transaction locks them and reads their newest version. An optimistic one fails to commit if one of
        them changes meanwhile.
        """
        encoded = [self.layout.encoded(key) for key in keys]
        if not txn.is_pessimistic:
            rows = await self.load(txn, encoded)
            await txn.lock_keys([self.layout.row_key(key) for key in encoded], wait=wait)
            return rows
        return await self._load(txn, functools.partial(txn.batch_get_for_update, wait=wait), encoded)

    async def get_fields(self, txn: Reader, keys: Sequence[Any], fields: Sequence[str]) -> list[dict[str, Any] | None]:
        """Return some fields of rows, and read only the values that contain them."""
        self.records.check_fields(fields)
        encoded = [self.layout.encoded(key) for key in keys]
        if self.has_exact_fields:
            return await self.load_fields(txn, txn.batch_get, encoded, fields)
        get, records = self.records.get, await self.load(txn, encoded)
        return [None if record is None else {field: get(record, field) for field in fields} for record in records]

    async def load_fields(
        self, txn: Reader, read: Read, encoded: Sequence[bytes], fields: Sequence[str]
    ) -> list[dict[str, Any] | None]:
        """Like `get_fields`, by encoded keys."""
        groups = self.groups_of(fields)
        await self.catalog.require_table(txn)
        if None in groups or self.stored.upgrades is not None or self.schema.expires is not None:
            # Only the main value has the row's version, because a release does not rewrite groups that it lacks.
            # It also has the time at which the row expires.
            groups = [None, *filter(None, groups)]
        if groups == [None]:
            places = [[row_key] for row_key in self.layout.row_keys(encoded)]
        else:
            places = [self._places_of(key, groups) for key in encoded]
        found = await read([place for row in places for place in row]) if places else {}
        values = [[found[place] for place in row if place in found] for row in places]
        return await self.fields_of(txn, read, encoded.__getitem__, values, fields, has_main=None in groups)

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
        """Return some fields of rows from the values that should hold them. None for missing rows.

        All values of a row are read if it needs an upgrade, or if a field is not there: the row may have been stored
        when the field belonged to another group or to none. `encoded_key` returns the key of the nth row, `has_main`
        tells whether each row's values begin with the main one, which they must if the table has upgrades.
        """
        if has_main and set(map(len, values)) == {1}:
            page: list[Any] | None = self.codec.decode_page_fields([held[0] for held in values], tuple(fields))
            if page is not None:
                return page
        decode, defaults, stored = self.codec.stored_fields, self.codec.with_defaults, self.stored
        groups, count = len(self.schema.groups), len(set(fields))
        rows: list[dict[str, Any] | None] = [None] * len(values)
        lacking = []
        at = 0
        try:
            for at, held in enumerate(values):
                if not held:
                    if groups and not has_main:
                        lacking.append(at)
                elif len(held) > groups:
                    rows[at] = defaults(decode(stored.upgraded(held) if stored.upgrades else held, fields), fields)
                elif not stored.is_old(held[0]) and len(row := decode(held, fields)) == count:
                    rows[at] = row
                else:
                    lacking.append(at)
            for at, whole in zip(lacking, await self._values(read, list(map(encoded_key, lacking))), strict=True):
                rows[at] = defaults(decode(stored.upgraded(whole), fields), fields) if whole else None
        except RowError as error:
            raise stored.named(error, self.layout.row_key(encoded_key(at))) from error.__cause__
        return rows

    def groups_of(self, fields: Sequence[str]) -> list[str | None]:
        """Return the groups that contain some fields. None stands for the main value."""
        owner = {field: group for group, listed in self.schema.groups.items() for field in listed}
        return list(dict.fromkeys(owner.get(field) for field in fields)) or [None]

    def _places_of(self, encoded_key: bytes, groups: Sequence[str | None]) -> list[bytes]:
        layout = self.layout
        return [
            layout.row_key(encoded_key) if group is None else layout.group_key(encoded_key, group) for group in groups
        ]

    def fields_of_entries(self, entries: EntryPage, fields: tuple[str, ...]) -> list[dict[str, Any]]:
        """Return fields from index entries alone (see `Plan.held`), in the order of `fields`."""
        covered = tuple(filter(entries.index.covering.__contains__, fields))
        rows = self._covered(entries, fields, covered) if covered else list(map(dict.fromkeys, [fields] * len(entries)))
        for field, column in entries.columns(tuple(itertools.filterfalse(covered.__contains__, fields))).items():
            for row, value in zip(rows, column, strict=True):
                row[field] = value
        return rows

    def _covered(self, entries: EntryPage, fields: tuple[str, ...], covered: tuple[str, ...]) -> list[dict[str, Any]]:
        """Return a dict of `fields` for each entry. Only the `covered` fields are filled in."""
        values = entries.covered()
        rows = self.codec.decode_page_fields(cast("list[bytes]", values), fields, covered) if all(values) else None
        if rows is not None:
            return rows
        rows = []
        for value, encoded_key in zip(values, entries.encoded_keys, strict=True):
            try:
                found = self.codec.decode_fields(() if value is None else (value,), covered)
            except RowError as error:
                raise self.stored.named(error, self.layout.row_key(encoded_key)) from error
            rows.append(dict.fromkeys(fields) | found)
        return rows

    async def exists(self, txn: Reader, key: Any) -> bool:
        """Tell whether the row exists."""
        value = await txn.get(self.layout.row_key(self.layout.encoded(key)))
        await self.catalog.require_table(txn)
        return value is not None

    async def expired(self, read: Read, rows: Sequence[StoredRow], now: datetime.datetime) -> set[bytes]:
        """Return the stored keys of the rows that are expired, even if they do not fit the class. See `expiring`."""
        return set()
