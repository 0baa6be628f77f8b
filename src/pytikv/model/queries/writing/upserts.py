"""Update a row or else insert it, for `Table.upsert`. Both are ordinary writes, and they share their first read.

Two racing calls write the same key: that of the row, or that of the unique entry. A pessimistic transaction locks that
key with its first read, whether it exists or not, so the second call waits and then finds the row. An optimistic one
gets a WriteConflict, and its retry finds the row.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn

from pytikv.client.txn.for_tables.access import backend_of, can_read_ahead, has_written, reads_newest, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WriteConflict, WrongType
from pytikv.model.errors import RowExists, UniqueViolation, shown
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.unique import built_index, renew_beside_entries, unique_indexes, unique_keys
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.changes import INSERT, PROGRAM, UPDATE, RowChange, Write
from pytikv.model.rows.hooks import Pending
from pytikv.model.rows.unset_keys import numbering_fields, replacement_refused
from pytikv.model.rows.writer import Compute
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.table_schema import IndexSchema


def check_record[R](rows: Rows[R], record: R, changes: Mapping[str, object] | None = None) -> None:
    """Raise RowError if `record` or the values in `changes` do not fit the class. An id may still be missing."""
    records, ids = rows.records, rows.writer.ids
    if ids is not None and ids.is_needed(record):
        record = ids.filled(record, 1)
    records.check(record)
    # The code of a class may accept the changes in one row and refuse them in another.
    if changes and not records.runs_code:
        records.check(records.replace(record, records.typed_changes(changes)))


def values_of[R](rows: Rows[R], record: R, names: Sequence[str] | None) -> dict[str, object]:
    """Return the values that `record` has in the fields `names`, or in all updatable fields if that is None."""
    records = rows.records
    check_record(rows, record)
    record = records.validated(record)
    values = {**records.extras(record), **{name: records.get(record, name) for name in records.fields}}
    if names is None:
        owned = [one.owns[0] for one in rows.writer.pipeline.hooks if one.owns is not None]
        names = [name for name in values if name not in (*rows.schema.key_fields, *owned)]
    records.check_fields([name for name in names if not isinstance(name, str) or name not in values])
    return {name: values[name] for name in names}


class Upsert[R]:
    """One call of `upsert`, which finds the existing row by the fields `by`. A retry may run it again."""

    def __init__(
        self,
        rows: Rows[R],
        types: FieldTypes[R],
        record: R,
        by: Sequence[str],
        changes: Assignments[R],
        *,
        is_whole: bool,
    ) -> None:
        if not all(isinstance(name, str) for name in by):
            raise WrongType(f"by takes the names of the fields of a unique index, not {shown(list(by))}")
        self._rows = rows
        self._types = types
        self._record = record
        self._changes = changes
        self._is_whole = is_whole
        """Whether `update` was not given, so that all fields of the record replace the stored ones."""
        self._indexes = [] if set(by) == set(rows.schema.key_fields) else self._indexes_over(by)

    def _indexes_over(self, by: Sequence[str]) -> list[IndexSchema]:
        """Return the unique indexes over `by` in which the record has exactly one entry. Raises RowError.

        Only such an entry makes two concurrent upserts conflict.
        """
        rows, error = self._rows, self._rows.records.error
        found = unique_indexes(rows, by)
        name = found[0].name
        found = [index for index in found if index.each is None]
        if not found:
            raise error(f"cannot upsert by index {name!r}, in which each element could find another row")
        for field in by:
            if rows.records.get(self._record, field) is None:
                raise error(f"is None, which any number of rows may have in index {name!r}: use insert", field)
        found = [index for index in found if rows.layout.is_wanted(index, self._record)]
        if not found:
            raise error(f"cannot upsert by the partial index {name!r}, which leaves out this record: use insert")
        return found

    async def run(self, txn: AsyncTransaction) -> R:
        """Write the row, and return its record. Raises the errors of an insert and of an update."""
        if (last := await self._rows.bindings.outdated(txn)) is not None:
            await self._renew(txn, last)
        if (rows := await self._rows.on(txn)) is not self._rows:
            self._use(rows)
        writer = rows.writer
        insert = writer.request(INSERT, PROGRAM, (self._record,))
        insert.start_ts = txn.start_ts
        # An id is taken only when the insert runs, so such a record cannot be encoded yet.
        if not writer.needs_id(self._record):
            insert.rows = [insert.encoded(self._record)]

        if self._indexes:
            stored = await self._by_index(txn, insert)
        else:
            stored = await self._by_key(txn, insert)
        if stored is not None:
            return stored
        try:
            return (await writer.pipeline.run(txn, insert))[0].record
        except (RowExists, UniqueViolation) as error:
            await self._refuse_late_row(txn, insert, error.key)
            raise

    async def _renew(self, txn: AsyncTransaction, last: Rows[R]) -> None:
        """Refresh the table's cached schema together with the upsert's first read, to save a round trip.

        That read is planned with the outdated schema, `last`.
        """
        writer = last.writer
        if self._indexes and (txn.is_pessimistic or writer.needs_id(self._record)):
            fields = {field: last.records.get(self._record, field) for field in self._indexes[0].fields}
            await renew_beside_entries(txn, last, self._types, fields, is_to_write=True)
        elif not writer.needs_id(self._record):
            insert = writer.request(INSERT, PROGRAM, (self._record,))
            insert.start_ts = txn.start_ts
            await writer.pipeline.renew(insert, Pending(txn))

    def _use(self, rows: Rows[R]) -> None:
        """Switch to `rows`, the table as its stored schema defines it, which may set fields such as the revision."""
        self._rows = rows
        if rows.writer.pipeline.phases.stamp:
            if self._is_whole:
                self._changes = Assignments(rows.records, values_of(rows, self._record, None))
            rows.writer.check_changes({**self._changes.given, **dict.fromkeys(self._changes.formulas)})

    async def _by_key(self, txn: AsyncTransaction, insert: Write[R]) -> R | None:
        if not insert.rows:
            # The record gets a new id, so no existing row can have its key.
            return None
        rows = self._rows
        unset = self._unset_key_fields()
        compute = functools.partial(self._refuse_replacement, unset[0]) if unset else self._compute()
        update = self._update_of(insert.rows[0].encoded_key, insert, compute)
        update.rows[0].given = given_key(rows.records.picker(rows.schema.key_fields)(self._record))
        await self._read_first(txn, insert, *rows.writer.pipeline.first_keys(txn, update))
        return await self._updated(txn, update)

    def _unset_key_fields(self) -> list[str]:
        """Return the key fields that look like a generated id, but are None in the record."""
        schema, records = self._rows.schema, self._rows.records
        missing = [name for name in schema.key_fields if records.get(self._record, name) is None]
        return [name for name in missing if name in numbering_fields(schema, records)]

    def _refuse_replacement(self, field: str, stored: R) -> NoReturn:
        raise replacement_refused(self._rows.records, field)

    async def _by_index(self, txn: AsyncTransaction, insert: Write[R]) -> R | None:
        rows = self._rows
        index = await built_index(txn, rows, self._indexes)
        values = {field: rows.records.get(self._record, field) for field in index.fields}
        entry_keys = unique_keys(rows, self._types, index, values)
        await self._read_first(txn, insert, entry_keys, [])
        for entry_key in entry_keys:
            value = insert.seen[entry_key]
            if value is not None and (stored := await self._by_entry(txn, insert, index, entry_key, value)) is not None:
                return stored
        return None

    async def _by_entry(
        self, txn: AsyncTransaction, insert: Write[R], index: IndexSchema, entry_key: bytes, value: bytes
    ) -> R | None:
        """Update the row that a unique entry points to. Return None if that row is gone or no longer has the entry."""
        layout = self._rows.layout
        key, _ = layout.read_entry(index, entry_key, value)
        encoded = layout.encoded_key(key)
        compute = self._compute()
        is_outdated = False

        def if_it_has_the_entry(record: R) -> Mapping[str, Any] | None:
            nonlocal is_outdated
            held = layout.entry_keys(index.name, record, encoded, key) if layout.is_wanted(index, record) else []
            if entry_key not in held:
                is_outdated = True
                return None
            return {} if compute is None else compute(record)

        stored = await self._updated(txn, self._update_of(encoded, insert, if_it_has_the_entry))
        if is_outdated:
            await self._rows.catalog.report_wrong_entry(txn, index.name)
        elif stored is not None:
            return stored
        # With read committed, the entry may have changed since the first read.
        del insert.seen[entry_key]
        return None

    async def _read_first(self, txn: AsyncTransaction, insert: Write[R], keys: list[bytes], ahead: list[bytes]) -> None:
        """Read `keys`, which locate the existing row, and prefetch the keys `ahead`.

        An optimistic transaction also fetches the keys that the insert would read, to save a round trip.
        """
        # A pessimistic transaction would lock the further keys.
        if insert.rows and not txn.is_pessimistic:
            of_insert, for_later = self._rows.writer.pipeline.first_keys(txn, insert)
            if can_read_ahead(txn):
                ahead = [*ahead, *of_insert, *for_later]
            else:
                keys = [*keys, *of_insert]
        await Pending(txn).fetch(insert, dict.fromkeys(keys), ahead)

    def _update_of(self, encoded_key: bytes, insert: Write[R], compute: Compute | None) -> Write[R]:
        """Return the write that updates the row with `encoded_key`. It shares the values that `insert` has read."""
        options = Write.Options(self._changes.given, compute, if_expired=False)
        update = self._rows.writer.request(UPDATE, options=options)
        update.rows = [RowChange(encoded_key, self._rows.layout.row_key(encoded_key))]
        update.seen = insert.seen
        return update

    def _compute(self) -> Compute | None:
        if not self._changes.given and not self._changes.formulas:
            # An update without changes would still write the row.
            return lambda record: None
        return self._changes.compute

    async def _updated(self, txn: AsyncTransaction, update: Write[R]) -> R | None:
        """Run an update. Return the record of its row, changed or not, or None if there is no such row."""
        (row,) = update.rows
        if new := await self._rows.writer.pipeline.run(txn, update):
            return new[0].record
        if row.old is None or row.is_expired:
            return None
        return self._rows.record(txn, row.row_key, row.old.values)

    async def _refuse_late_row(self, txn: AsyncTransaction, insert: Write[R], key: bytes | None) -> None:
        """Raise WriteConflict if the insert failed on `key` because a row was committed after the upsert's lookup.

        Only an optimistic transaction with read committed meets such a row: it reads newer data, and has no locks.
        """
        if key is None or txn.is_pessimistic or not reads_newest(txn) or has_written(txn, key):
            return
        if insert.seen.get(key) != await snapshot_at(backend_of(txn), txn.start_ts).get(key):
            raise WriteConflict(
                f"upsert has changed no row of table {self._rows.schema.name!r}, because another transaction has "
                "written its key or one of its unique values meanwhile: run the transaction again",
                key=key,
            )
