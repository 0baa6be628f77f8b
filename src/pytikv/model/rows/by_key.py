"""`Rows`: the asynchronous core of `Table`. It reads rows by key, and its `writer` changes them.

Threads and tasks can share a table. `dispatch` runs the calls in one transaction in order.
"""

# ruff: noqa: SLF001 (a read continues with the `Rows` for its database)
import functools
import itertools
import operator
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol, cast

from pytikv._support.dates import datetime
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import (
    Reader,
    ValuePart,
    backend_of,
    existence,
    is_serializable,
    part_reader,
    read_ahead,
    read_ts,
    reads_newest,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError
from pytikv.model.records.codecs import RowCodec
from pytikv.model.rows.bindings import AutomaticSchemas, Bindings
from pytikv.model.rows.expiry import Expiry, is_expired, rely_on, time_of
from pytikv.model.rows.former_keys import FormerKeys, may_have_former_keys
from pytikv.model.rows.hooks import Pending, WriteHook, read_ahead_to_write
from pytikv.model.rows.ids import Ids
from pytikv.model.rows.indexes import Indexes, UncheckedValues, UniqueValues, UnsettledValues
from pytikv.model.rows.new_rows import Encoder, NewRow
from pytikv.model.rows.stamps import Revisions, Updated
from pytikv.model.rows.unset_keys import UnsetKeys, numbering_fields
from pytikv.model.rows.writer import Writer
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.stored_rows import Read, StoredRow, StoredRows
from pytikv.model.storage.table_schema import DeclaredTable

__all__ = ["NewRow", "Reader", "Rows"]


_value_of: Final = operator.itemgetter(1)


class Declared[R](Protocol):
    """What the `Rows` of a declared table needs from the layers above it, which it cannot import."""

    references: WriteHook
    """Enforces the foreign keys from and to the table."""

    def bind(self, schema: Any) -> Rows[R]:
        """Bind the class to a stored schema, and return the new `Rows`. Raises SchemaError."""
        ...

    def automatic(self) -> AutomaticSchemas[Rows[R]]:
        """Return the object that stores and extends the schema of a table without migrations."""
        ...

    def reduced(self) -> tuple[Any, ...]:
        """Pickle the `Rows` for another process, with the tables that its references and cascades need."""
        ...


class Rows[R]:
    """Reads and writes one table through one class and schema. Reads skip expired rows.

    `ids`, `revision` and `updated` are as in `Table`. `declared` is None for bound and reflected rows.
    """

    omits_expiry = False
    """Whether the rows expire by a field that the class lacks."""
    never_none: Collection[str] = ()
    """The fields in which a stored schema refuses None, whatever the class allows."""

    def __init__(
        self,
        encoder: Encoder[R],
        catalog: Catalog,
        ids: object = None,
        revision: str | None = None,
        bindings: Bindings[Rows[R]] | None = None,
        updated: str | None = None,
        declared: Declared[R] | None = None,
    ) -> None:
        self.awaits_schema = declared is not None
        """Whether a write must first store the schema of the class, and then continue with another `Rows`."""
        place = encoder.schema.place
        if declared is not None:
            bindings = Bindings(place, self._bound, declared.automatic, has_validators=encoder.records.runs_code)
        self.bindings: Bindings[Rows[R]] = bindings or Bindings(place, self._bound)
        self.on = self.bindings.on
        """Returns the `Rows` for a transaction's or snapshot's database. The methods that take keys call it themselves.
        """
        self.bind: Callable[[Any], Rows[R]] | None = None if declared is None else declared.bind
        """Binds the class to a stored schema, and returns the new `Rows`."""
        self.schema = schema = encoder.schema
        self.records = records = encoder.records
        self.codec = codec = encoder.codec
        self.layout = layout = encoder.layout
        self.stored = stored = encoder.stored
        self.new_row = encoder.new_row
        self.has_exact_fields = stored.has_exact_fields
        self.inexact_fields = stored.inexact_fields
        self.catalog = catalog
        self._is_reflected = records.is_reflected
        self._head = codec.head
        """The prefix of values that have the class's version. With text keys, values have no version."""
        has_former_keys = not self._is_reflected and may_have_former_keys(schema, records)
        self._former_keys = FormerKeys(layout, records) if has_former_keys else None
        self._expiry = None if schema.expires is None else self._new_expiry(encoder, schema.expires)
        numbering = [name for name in numbering_fields(schema, records) if ids is None or name != schema.key[-1].field]

        # Each hook relies on those above it: first the keys of the rows are settled, then their values, then their
        # entries.
        hooks = (
            None if ids is None else Ids(ids, schema, records, revision),
            self._former_keys,
            Indexes(),
            self._expiry,
            None if revision is None else Revisions.declared(revision, schema, records),
            UnsetKeys(numbering, schema, records, revision is not None) if numbering else None,
            UnsettledValues(),
            UniqueValues(),
            UncheckedValues(),
            None if updated is None else Updated(updated, schema, records, revision),
            None if declared is None else declared.references,
        )
        self.writer: Writer[R] = Writer(encoder, self.catalog, tuple(filter(None, hooks)), self.bindings)
        # The bound `Rows` enforces checks, but a batch asks this writer. If the batch dropped an earlier put of a row,
        # and a check refused the later one, neither would be written.
        self.writer.put_needs_old_row |= bool(schema.checks)
        self.origin: Callable[[], tuple[Any, ...]] | None = None if declared is None else declared.reduced
        """Implements `__reduce__`, so that jobs can send this object to their workers."""
        self.relatives: Sequence[object] = ()
        """In a worker, keeps the related tables alive that were unpickled with this object. References hold them
        weakly.
        """

    def __reduce__(self) -> tuple[Any, ...]:
        if self.origin is None:
            raise TypeError(f"table {self.schema.name!r} is reflected, and workers need its declaration")
        return self.origin()

    def _bound(self, schema: object) -> Rows[R]:
        return self if schema is None or self.bind is None else self.bind(schema)

    async def _readable(self, txn: Reader) -> Rows[R]:
        """Return the `Rows` for the database of `txn`, after checking that the class may read the table."""
        if not self.bindings.has_schemas:
            if self.catalog.may_read(txn):
                return self
            # A new snapshot has had no timestamp yet.
            if not reads_newest(txn) and await read_ts(txn) and self.catalog.may_read(txn):
                return self
        rows = await self.on(txn)
        await rows.catalog.require_table(txn)
        return rows

    async def renew(self, txn: Reader, encoded_keys: Sequence[bytes], fields: Sequence[str] | None = None) -> None:
        """If the lease is due, renew it while prefetching the rows with `encoded_keys`, or only their `fields`."""
        if (last := await self.bindings.outdated(txn)) is not None:
            await self.bindings.renew_beside(txn, read_ahead(txn, last.places(encoded_keys, fields)))

    async def renew_to_write(
        self, txn: AsyncTransaction, encoded_keys: Sequence[bytes], wait: float | None = None
    ) -> None:
        """If the lease is due, renew it while prefetching the rows with `encoded_keys`, which `txn` will write.

        A pessimistic transaction locks these rows.
        """
        if (last := await self.bindings.outdated(txn)) is not None:
            await self.bindings.renew_beside(txn, read_ahead_to_write(txn, last.places(encoded_keys), wait))

    def places(self, encoded_keys: Sequence[bytes], fields: Sequence[str] | None = None) -> list[bytes]:
        """Return the stored keys that a read of the rows with `encoded_keys`, or of their `fields`, begins with."""
        if not self.schema.groups:
            return self.layout.row_keys(encoded_keys)
        if fields is None or not self.has_exact_fields:
            return [place for key in encoded_keys for place in self.stored.places(key)]
        return [place for row in self._places_in(encoded_keys, self._groups_to_read(fields)) for place in row]

    def encoded_if_valid(self, keys: Sequence[Any]) -> list[bytes]:
        """Encode `keys` for a prefetch. If one is invalid, return an empty list, and let the actual read report it."""
        try:
            return list(map(self.layout.encoded, keys))
        except RowError:
            return []

    def _new_expiry(self, encoder: Encoder[R], field: str) -> Expiry:
        return Expiry(field, encoder.stored, self._delete_expired)

    async def _delete_expired(self, txn: AsyncTransaction, row_keys: Sequence[bytes], within: Pending) -> set[bytes]:
        return await self.writer.delete_expired(txn, row_keys, within=within)

    def encoded_of(self, record: R) -> bytes:
        """Return the encoded key of a record."""
        return self.layout.encoded_key(self.layout.key_of(record))

    async def _encoded(self, txn: Reader, keys: Sequence[Any]) -> list[bytes]:
        if self._former_keys is None:
            return list(map(self.layout.encoded, keys))
        return await self._former_keys.located(part_reader(txn, existence), keys)

    def part_with(self, fields: Sequence[str]) -> ValuePart | None:
        """Return a function that extracts `fields` from a stored value, for a serializable commit's check.

        Returns None if the fields may depend on the whole value.
        """
        return part_for(self.schema, self.stored, self.codec, fields) if self.has_exact_fields else None

    def _fields_reader(self, txn: Reader, fields: Sequence[str]) -> Read:
        return part_reader(txn, self.part_with(fields)) if is_serializable(txn) else txn.batch_get

    async def get(self, txn: Reader, key: Any) -> R | None:
        """Return the record with `key`, or None if the row is missing or expired."""
        # Find the `Rows` for the database's schema. The code below uses their attributes, because calling their `get`
        # would cost a twentieth of the whole read.
        bindings = self.bindings
        rows = bindings.known(txn)
        if rows is None:
            if (last := await bindings.outdated(txn)) is not None:
                # The lease is due. The schema has probably not changed, so prefetch the row beside the renewal.
                places = last.places(last.encoded_if_valid([key]))
                await bindings.renew_beside(txn, read_ahead(txn, places))
            rows = await bindings.on(txn)

        if rows._former_keys is None:  # noqa: SIM108 (the second branch has a comment)
            encoded = rows.layout.encoded(key)
        else:
            # The row may be stored under its former key, which only a read can tell; see `former_keys`.
            encoded = (await rows._encoded(txn, [key]))[0]
        # The rest is a shortcut for a row that is one stored value of a declared class.
        if rows.schema.groups or rows._is_reflected:
            return (await rows.load(txn, [encoded]))[0]

        row_key = rows.layout.row_key(encoded)
        value = await txn.get(row_key)
        # If the cached view does not cover this read, ask the catalog, and start over if the schema has changed. This
        # comes before the test for None, because a class with the wrong key would find no row.
        if not rows.catalog.may_read(txn) and (bound := await rows._readable(txn)) is not rows:
            return await bound.get(txn, key)
        if value is None:
            return None

        # A table with expiry never takes the quick decoder, because an expired row must give None even if it does not
        # fit the class.
        if rows._expiry is not None:
            record = rows._if_alive(txn, row_key, (value,), rows._expiry, await time_of(txn))
            if is_serializable(txn):
                # Expiry writes nothing, so the commit could not otherwise notice that the row is gone.
                await rows._rely_on(txn, (encoded,), (record,), rows._expiry)
            return record
        # In the usual case, the row has the class's version and no validator must be checked, so decode it directly.
        if value.startswith(rows._head) and rows.catalog.record_checks is None:
            try:
                return rows.codec.decode_one(value)
            except RowError:
                pass  # the call below names the row
        return rows.record(txn, row_key, (value,))

    def record(self, txn: Reader, row_key: bytes, values: Sequence[bytes]) -> R:
        """Decode the stored `values` of a row for the application, and check its validators. Raises RowError."""
        record = self.stored.record(row_key, values)
        if (checks := self.catalog.record_checks) is not None:
            checks.require(backend_of(txn), row_key, values, record)
        return record

    def check_record(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: R) -> None:
        """Raise RowError if validators have changed the key or an indexed value of the already decoded `record`."""
        if (checks := self.catalog.record_checks) is not None:
            checks.require(backend, row_key, values, record)

    def validator_error(self, row: StoredRow, record: R) -> RowError | None:
        """Return an error if validators have changed the key or entries of a row; see `binding.validators`."""
        return None

    def _if_alive(
        self, txn: Reader, row_key: bytes, values: Sequence[bytes], expiry: Expiry, now: datetime.datetime
    ) -> R | None:
        try:
            record = self.record(txn, row_key, values)
        except RowError:
            if is_expired(expiry.until(StoredRow((), b"", row_key, values)), now):
                return None
            raise
        return None if is_expired(self.records.get(record, expiry.field), now) else record

    async def _rely_on(
        self, txn: Reader, encoded_keys: Sequence[bytes], records: Sequence[R | None], expiry: Expiry
    ) -> None:
        """Make the commit of a serializable transaction fail if one of `records` expires before it."""
        for key, record in zip(encoded_keys, records, strict=True):
            if record is not None:
                rely_on(txn, self.layout.row_key(key), self.records.get(record, expiry.field))

    def records_of(self, txn: Reader, found: Sequence[tuple[bytes, bytes]]) -> list[R]:
        """Decode the (row key, value) pairs `found` of a table without field groups. Raises RowError."""
        records = self.codec.decode_page(list(map(_value_of, found)))
        if records is None:
            return [self.record(txn, row_key, (value,)) for row_key, value in found]
        if (checks := self.catalog.record_checks) is not None:
            checks.require_page(backend_of(txn), found, records)
        return records

    async def get_many(self, txn: Reader, keys: Sequence[Any]) -> list[R | None]:
        """Return the records in the order of `keys`, with None for missing rows."""
        return await self.load(txn, await self._encoded(txn, keys))

    async def load(self, txn: Reader, encoded_keys: Sequence[bytes], read: Read | None = None) -> list[R | None]:
        """Return the records with `encoded_keys` in the same order, with None for missing or expired rows.

        A query passes its own `read` function in place of `txn.batch_get`.
        """
        if not encoded_keys:
            return []
        if self.bindings.known(txn) is not self or not self.catalog.may_read(txn):
            await self.renew(txn, encoded_keys)
            if (rows := await self._readable(txn)) is not self:
                return await rows.load(txn, encoded_keys, read)
        records = await self._load(txn, read or txn.batch_get, encoded_keys)
        if self._expiry is not None and read is None and is_serializable(txn):
            await self._rely_on(txn, encoded_keys, records, self._expiry)
        return records

    async def _load(self, txn: Reader, read: Read, encoded_keys: Sequence[bytes]) -> list[R | None]:
        row_keys = self.layout.row_keys(encoded_keys)
        if self.schema.groups or self._expiry is not None:
            rows = list(zip(row_keys, await self._values(read, encoded_keys), strict=True))
            if self._expiry is None or not any(values for _, values in rows):
                return [self.record(txn, key, values) if values else None for key, values in rows]
            now = await time_of(txn)
            return [self._if_alive(txn, key, values, self._expiry, now) if values else None for key, values in rows]
        found = await read(row_keys)
        present = list(filter(found.__contains__, row_keys))
        records: list[Any] = self.records_of(txn, list(zip(present, map(found.__getitem__, present), strict=True)))
        if len(records) == len(row_keys):
            return records
        rest = iter(records)
        return [next(rest) if key in found else None for key in row_keys]

    async def _values(self, read: Read, encoded_keys: Sequence[bytes]) -> list[Sequence[bytes]]:
        """Read the stored values of each row, the main value first. A missing row gets an empty list."""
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
        encoded = await self._encoded(txn, keys)
        if not txn.is_pessimistic:
            rows = await self.load(txn, encoded)
            await txn.lock_keys([self.layout.row_key(key) for key in encoded], wait=wait)
            return rows
        await self.renew_to_write(txn, encoded, wait)
        if (bound := await self._readable(txn)) is not self:
            return await bound.get_for_update(txn, keys, wait)
        rows = await self._load(txn, functools.partial(txn.batch_get_for_update, wait=wait), encoded)
        if self._expiry is not None and is_serializable(txn):
            await self._rely_on(txn, encoded, rows, self._expiry)
        return rows

    async def get_fields(self, txn: Reader, keys: Sequence[Any], fields: Sequence[str]) -> list[dict[str, Any] | None]:
        """Return a dict of `fields`, or None, for each of `keys`. Only the field groups that are needed are read."""
        self.records.check_fields(fields)
        encoded = await self._encoded(txn, keys)
        await self.renew(txn, encoded, fields)
        if (rows := await self._readable(txn)) is not self:
            return await rows.get_fields(txn, keys, fields)
        if self.has_exact_fields:
            if self._expiry is not None and is_serializable(txn):
                return await self._fields_relied_on(txn, encoded, fields, self._expiry.field)
            return await self.load_fields(txn, self._fields_reader(txn, fields), encoded, fields)
        get, records = self.records.get, await self.load(txn, encoded)
        return [None if record is None else {field: get(record, field) for field in fields} for record in records]

    async def _fields_relied_on(
        self, txn: Reader, encoded: Sequence[bytes], fields: Sequence[str], expires: str
    ) -> list[dict[str, Any] | None]:
        """Read `fields` of the rows with the keys `encoded`, and make the commit fail if one expires before it."""
        read = self._fields_reader(txn, fields)
        rows = await self.load_fields(txn, read, encoded, fields if expires in fields else (*fields, expires))
        for key, row in zip(encoded, rows, strict=True):
            if row is not None:
                rely_on(txn, self.layout.row_key(key), row[expires] if expires in fields else row.pop(expires))
        return rows

    async def load_fields(
        self, txn: Reader, read: Read, encoded: Sequence[bytes], fields: Sequence[str]
    ) -> list[dict[str, Any] | None]:
        """Return a dict of `fields` for each of the keys `encoded`, or None for a missing or expired row."""
        await self.catalog.require_table(txn)
        groups = self._groups_to_read(fields)
        places = self._places_in(encoded, groups)
        found = await read([place for row in places for place in row]) if places else {}
        values = [[found[place] for place in row if place in found] for row in places]
        return await self.fields_of(txn, read, encoded.__getitem__, values, fields, has_main=None in groups)

    def _groups_to_read(self, fields: Sequence[str]) -> list[str | None]:
        groups = self.groups_of(fields)
        if None in groups or self.stored.upgrades is not None or self.schema.expires is not None:
            # Only the main value has the row's version, because a release does not rewrite groups that it lacks.
            # It also has the time at which the row expires.
            return [None, *filter(None, groups)]
        return groups

    def _places_in(self, encoded: Sequence[bytes], groups: Sequence[str | None]) -> list[list[bytes]]:
        """Return for each encoded key the stored keys of `groups`, in which None stands for the main value."""
        if groups == [None]:
            return [[place] for place in self.layout.row_keys(encoded)]
        row_key, group_key = self.layout.row_key, self.layout.group_key
        return [[group_key(key, group) if group else row_key(key) for group in groups] for key in encoded]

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
        """Decode `fields` from the already fetched `values` of each row. Return a dict, or None if missing or expired.

        The rest of a row is read if it needs an upgrade, or if a field is not in `values`: the row may have been stored
        when the field belonged to another group or to none. `encoded_key(n)` returns the key of the nth row. `has_main`
        says whether each row's values begin with the main one, which they must if the table has upgrades.
        """
        if self._expiry is None:
            return await self._fields_of(read, encoded_key, values, fields, has_main)
        field, now = self._expiry.field, await time_of(txn)
        wanted = fields if field in fields else (*fields, field)
        try:
            rows = await self._fields_of(read, encoded_key, values, wanted, has_main)
        except RowError:
            # The row that does not fit may be expired.
            keys = [self.layout.row_key(encoded_key(at)) for at in range(len(values))]
            gone = await self.expired(read, self.stored.all_at(await read(keys)), now)
            values = [[] if key in gone else held for key, held in zip(keys, values, strict=True)]
            rows = await self._fields_of(read, encoded_key, values, wanted, has_main)
        rows = [None if row is None or is_expired(row[field], now) else row for row in rows]
        if wanted is not fields:
            for row in filter(None, rows):
                del row[field]
        return rows

    async def _fields_of(
        self,
        read: Read,
        encoded_key: Callable[[int], bytes],
        values: Sequence[list[bytes]],
        fields: Sequence[str],
        has_main: bool,
    ) -> list[dict[str, Any] | None]:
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
        """Return the names of the field groups that contain `fields`. None stands for the main value."""
        if not self.schema.groups:
            return [None]
        owner = {field: group for group, listed in self.schema.groups.items() for field in listed}
        return list(dict.fromkeys(owner.get(field) for field in fields)) or [None]

    def fields_of_entries(self, entries: EntryPage, fields: tuple[str, ...]) -> list[dict[str, Any]]:
        """Return a dict of `fields` for each index entry, without reading the rows. The index must hold the fields."""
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
        """Return True if the row with `key` exists and is not expired."""
        row_key = self.layout.row_key((await self._encoded(txn, [key]))[0])
        if await self.bindings.outdated(txn) is not None:
            await self.bindings.renew_beside(txn, read_ahead(txn, [row_key]))
        if (bound := await self.on(txn)) is not self:
            return await bound.exists(txn, key)
        read: Read = txn.batch_get
        if is_serializable(txn):
            read = part_reader(txn, existence if self._expiry is None else self.part_with(()))
            value = (await read([row_key])).get(row_key)
        else:
            value = await txn.get(row_key)
        if (bound := await self._readable(txn)) is not self:
            return await bound.exists(txn, key)
        if value is None or self._expiry is None:
            return value is not None
        rows = self.stored.all_at({row_key: value})
        return not await self._expiry.expired(read, rows, await time_of(txn), relier=txn)

    async def expired(self, read: Read, rows: Sequence[StoredRow], now: datetime.datetime) -> set[bytes]:
        """Return the row keys of those `rows` that are expired at `now`, even if they do not fit the class."""
        return set() if self._expiry is None else await self._expiry.expired(read, rows, now)


# --- parts ------------------------------------------------------------------------------------------------------------
# What a read of some fields has used of a stored value. A serializable commit compares only that.
#
# The fields are compared as they are stored, so 1 and 1.0 differ, and so do a missing field and its stored default.


class FieldsPart(NamedTuple):
    """A `ValuePart` that extracts the fields `names` from a row's main value, or from one of its groups."""

    stored: StoredRows[Any]
    codec: RowCodec[Any]
    names: tuple[str, ...]

    def __call__(self, value: bytes) -> bytes | None:
        """Return the bytes of the fields in `value`, or None if all of the value may matter."""
        try:
            # An upgrade may compute a field from any other.
            if self.stored.is_old(value):
                return None
            return self.codec.stored_part(value, self.names)
        except RowError:
            return None


def part_for(
    schema: DeclaredTable, stored: StoredRows[Any], codec: RowCodec[Any], fields: Iterable[str]
) -> FieldsPart | None:
    """Return the `FieldsPart` for a read of only `fields`, or None if a commit must compare whole values."""
    # The value of a group does not show whether its row needs an upgrade.
    if schema.groups and stored.upgrades is not None:
        return None
    names = set(fields)
    if schema.expires is not None:
        names.add(schema.expires)
    return FieldsPart(stored, codec, tuple(sorted(names)))
