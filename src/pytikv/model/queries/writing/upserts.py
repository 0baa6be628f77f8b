"""Update rows or else insert them, for `Table.upsert` and `upsert_many`.

A call makes two ordinary writes, which share their first read: an update of the rows that exist, and an insert of the
others. Neither enters the transaction's buffer until both are accepted.

Two racing calls write the same key: that of the row, or that of the unique entry. A pessimistic transaction locks that
key with its first read, whether it exists or not, so the second call waits and then finds the row. An optimistic one
gets a WriteConflict, and its retry finds the row.
"""

import dataclasses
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


@dataclasses.dataclass(slots=True, eq=False)
class _Target[R]:
    """One record of an upsert, and what one attempt has found out about its row."""

    record: R
    changes: Assignments[R]
    indexes: Sequence[IndexSchema]
    """The unique indexes that can find the row. Without any, its key finds it."""
    to_insert: RowChange[R] | None = None
    """The encoded record. An id is taken only when the insert runs, so a record that needs one has none."""
    entry_keys: Sequence[bytes] = ()
    """The keys of the unique entries that may point to the row."""
    found: RowChange[R] | None = None
    """The update of the row that the key names, or that has one of these entries."""


class Upsert[R]:
    """One call of `upsert` or `upsert_many`, which finds existing rows by the fields `by`. A retry may run it again."""

    def __init__(
        self,
        rows: Rows[R],
        types: FieldTypes[R],
        records: Sequence[R],
        by: Sequence[str],
        changes: Sequence[Assignments[R]],
        *,
        is_whole: bool,
    ) -> None:
        """`changes` has one item for each of `records`."""
        if not all(isinstance(name, str) for name in by):
            raise WrongType(f"by takes the names of the fields of a unique index, not {shown(list(by))}")
        self._rows = rows
        self._types = types
        self._records = records
        self._changes = changes
        self._is_whole = is_whole
        """Whether `update` was not given, so that all fields of a record replace the stored ones."""
        self._unique = [] if set(by) == set(rows.schema.key_fields) else unique_indexes(rows, by)
        self._indexes = [self._indexes_with(record, by) if self._unique else [] for record in records]

    def _indexes_with(self, record: R, by: Sequence[str]) -> list[IndexSchema]:
        """Return the unique indexes over `by` in which `record` has exactly one entry. Raises RowError.

        Only such an entry makes two concurrent upserts conflict.
        """
        rows, error = self._rows, self._rows.records.error
        name = self._unique[0].name
        found = [index for index in self._unique if index.each is None]
        if not found:
            raise error(f"cannot upsert by index {name!r}, in which each element could find another row")
        for field in by:
            if rows.records.get(record, field) is None:
                raise error(f"is None, which any number of rows may have in index {name!r}: use insert", field)
        found = [index for index in found if rows.layout.is_wanted(index, record)]
        if not found:
            raise error(f"cannot upsert by the partial index {name!r}, which leaves out this record: use insert")
        return found

    async def run_one(self, txn: AsyncTransaction) -> R:
        """Like `run`, for a single record."""
        return (await self.run(txn))[0]

    async def run(self, txn: AsyncTransaction) -> list[R]:
        """Write the rows, and return their records. Raises the errors of an insert and of an update."""
        if not self._records:
            return []
        if (last := await self._rows.bindings.outdated(txn)) is not None:
            await self._renew(txn, last)
        if (rows := await self._rows.on(txn)) is not self._rows:
            self._use(rows)
        targets = list(map(_Target, self._records, self._changes, self._indexes))
        insert = rows.writer.request(INSERT, PROGRAM, self._records)
        insert.start_ts = txn.start_ts
        for target in targets:
            if not rows.writer.needs_id(target.record):
                target.to_insert = insert.encoded(target.record)
                insert.rows.append(target.to_insert)
        if len(targets) > 1:
            self._refuse_repeated_rows(targets)

        update = rows.writer.request(UPDATE, options=Write.Options(if_expired=False, defers_parents=True))
        update.seen = insert.seen
        pending = Pending(txn)
        if self._unique:
            stored = await self._update_by_index(pending, targets, update, insert)
        else:
            stored = await self._update_by_key(pending, targets, update, insert)
        if missing := [target for target in targets if target not in stored]:
            stored |= await self._insert(pending, missing, insert.seen)
        if update.check_parents is not None:
            await update.check_parents()
        if pending.decided:
            await pending.apply()
        return [stored[target] for target in targets]

    async def _renew(self, txn: AsyncTransaction, last: Rows[R]) -> None:
        """Refresh the table's cached schema together with the upsert's first read, to save a round trip.

        That read is planned with the outdated schema, `last`.
        """
        writer = last.writer
        keyed = [record for record in self._records if not writer.needs_id(record)]
        if self._unique and (txn.is_pessimistic or not keyed):
            # Two reads that each lock a part of the entries could deadlock.
            if len(self._records) == 1:
                fields = self._values_in(self._indexes[0][0], self._records[0])
                await renew_beside_entries(txn, last, self._types, fields, is_to_write=True)
        elif keyed:
            insert = writer.request(INSERT, PROGRAM, keyed)
            insert.start_ts = txn.start_ts
            await writer.pipeline.renew(insert, Pending(txn))

    def _use(self, rows: Rows[R]) -> None:
        """Switch to `rows`, the table as its stored schema defines it, which may set fields such as the revision."""
        self._rows = rows
        if rows.writer.pipeline.phases.stamp:
            if self._is_whole:
                self._changes = [Assignments(rows.records, values_of(rows, one, None)) for one in self._records]
            for changes in self._changes:
                rows.writer.check_changes({**changes.given, **dict.fromkeys(changes.formulas)})

    def _values_in(self, index: IndexSchema, record: R) -> dict[str, object]:
        return {field: self._rows.records.get(record, field) for field in index.fields}

    def _refuse_repeated_rows(self, targets: Sequence[_Target[R]]) -> None:
        """Raise RowError if two records name one row, because the second update would not see the first."""
        rows, taken = self._rows, set[bytes]()
        for target in targets:
            if self._unique:
                index = next(one for one in self._unique if one.each is None)
                values = self._values_in(index, target.record)
                keys, name = unique_keys(rows, self._types, index, values), tuple(values.values())
            elif target.to_insert is not None:
                keys, name = [target.to_insert.row_key], rows.layout.key_of(target.record)
            else:
                continue
            if not taken.isdisjoint(keys):
                raise rows.records.error(f"was given two records for {shown(given_key(name))}: pass each row once")
            taken.update(keys)

    async def _update_by_key(
        self, pending: Pending, targets: Sequence[_Target[R]], update: Write[R], insert: Write[R]
    ) -> dict[_Target[R], R]:
        """Update the rows that have the keys of `targets`, and return their records."""
        rows = self._rows
        for target in targets:
            # A record that gets a new id cannot have the key of an existing row.
            if target.to_insert is not None:
                unset = self._unset_key_fields(target.record)
                compute = functools.partial(self._refuse_replacement, unset[0]) if unset else _compute(target.changes)
                target.found = self._update_of(target.to_insert.encoded_key, target, compute)
                target.found.given = given_key(rows.records.picker(rows.schema.key_fields)(target.record))
                update.rows.append(target.found)
        if update.rows:
            await self._read_first(pending, insert, *rows.writer.pipeline.first_keys(pending.txn, update))
        return await self._updated(pending, targets, update)

    def _unset_key_fields(self, record: R) -> list[str]:
        """Return the key fields that look like a generated id, but are None in `record`."""
        schema, records = self._rows.schema, self._rows.records
        missing = [name for name in schema.key_fields if records.get(record, name) is None]
        return [name for name in missing if name in numbering_fields(schema, records)]

    def _refuse_replacement(self, field: str, stored: R) -> NoReturn:
        raise replacement_refused(self._rows.records, field)

    async def _update_by_index(
        self, pending: Pending, targets: Sequence[_Target[R]], update: Write[R], insert: Write[R]
    ) -> dict[_Target[R], R]:
        """Update the rows that have the unique values of `targets`, and return their records."""
        rows, txn = self._rows, pending.txn
        # With read committed, each lookup of an index takes a timestamp.
        built: dict[tuple[str, ...], IndexSchema] = {}
        for target in targets:
            names = tuple(index.name for index in target.indexes)
            if names not in built:
                built[names] = await built_index(txn, rows, target.indexes)
            index = built[names]
            target.indexes = [index]
            target.entry_keys = unique_keys(rows, self._types, index, self._values_in(index, target.record))
        await self._read_first(pending, insert, [key for target in targets for key in target.entry_keys], [])

        entries = {key: target for target in targets for key in target.entry_keys if insert.seen[key] is not None}
        outdated: set[str] = set()
        for key, target in entries.items():
            update.rows.append(self._update_at_entry(target, key, insert.seen[key] or b"", outdated))
        stored = await self._updated(pending, targets, update)
        for name in sorted(outdated):
            await rows.catalog.report_wrong_entry(txn, name)
        for key, target in entries.items():
            if target not in stored:
                # With read committed, the entry may have changed since the first read.
                del insert.seen[key]
        return stored

    def _update_at_entry(self, target: _Target[R], entry_key: bytes, value: bytes, outdated: set[str]) -> RowChange[R]:
        """Return the update of the row that a unique entry points to.

        If that row no longer has the entry, the update leaves it alone, and adds the index's name to `outdated`.
        """
        layout, (index,) = self._rows.layout, target.indexes
        key, _ = layout.read_entry(index, entry_key, value)
        encoded = layout.encoded_key(key)
        compute = _compute(target.changes)

        def if_it_has_the_entry(record: R) -> Mapping[str, Any] | None:
            held = layout.entry_keys(index.name, record, encoded, key) if layout.is_wanted(index, record) else []
            if entry_key not in held:
                outdated.add(index.name)
                return None
            # Equal numbers of two classes have an entry each. Only the first such row is updated.
            target.found = target.found or row
            if target.found is not row:
                return None
            return {} if compute is None else compute(record)

        row = self._update_of(encoded, target, if_it_has_the_entry)
        return row

    async def _read_first(self, pending: Pending, insert: Write[R], keys: list[bytes], ahead: list[bytes]) -> None:
        """Read `keys`, which locate the existing rows, and prefetch the keys `ahead`.

        An optimistic transaction also fetches the keys that the insert would read, to save a round trip.
        """
        txn = pending.txn
        # A pessimistic transaction would lock the further keys.
        if insert.rows and not txn.is_pessimistic:
            of_insert, for_later = self._rows.writer.pipeline.first_keys(txn, insert)
            if can_read_ahead(txn):
                ahead = [*ahead, *of_insert, *for_later]
            else:
                keys = [*keys, *of_insert]
        await pending.fetch(insert, dict.fromkeys(keys), ahead)

    def _update_of(self, encoded_key: bytes, target: _Target[R], compute: Compute | None) -> RowChange[R]:
        row: RowChange[R] = RowChange(encoded_key, self._rows.layout.row_key(encoded_key))
        row.fields, row.compute = target.changes.given, compute
        return row

    async def _updated(self, pending: Pending, targets: Sequence[_Target[R]], update: Write[R]) -> dict[_Target[R], R]:
        """Run `update`. Return the record, changed or not, for each of `targets` that has a row."""
        rows, txn = self._rows, pending.txn
        changed = {new.row_key: new.record for new in await rows.writer.pipeline.run(txn, update, pending)}
        stored = {}
        for target in targets:
            row = target.found
            if row is None or row.old is None or row.is_expired:
                continue
            is_changed = row.row_key in changed
            stored[target] = changed[row.row_key] if is_changed else rows.record(txn, row.row_key, row.old.values)
        return stored

    async def _insert(
        self, pending: Pending, targets: Sequence[_Target[R]], seen: dict[bytes, bytes | None]
    ) -> dict[_Target[R], R]:
        """Insert the records of `targets`, and return them as they are stored. `seen` has the values read so far."""
        writer, txn = self._rows.writer, pending.txn
        insert = writer.request(INSERT, PROGRAM, [target.record for target in targets])
        # The update may have freed or claimed unique values.
        insert.seen = seen | pending.writes
        encoded = [target.to_insert for target in targets if target.to_insert is not None]
        if len(encoded) == len(targets):
            insert.rows = encoded
        try:
            new_rows = await writer.pipeline.run(txn, insert, pending)
        except (RowExists, UniqueViolation) as error:
            if error.key not in pending.writes:
                await self._refuse_late_row(txn, insert, error.key)
            raise
        return {target: new.record for target, new in zip(targets, new_rows, strict=True)}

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


def _compute(changes: Assignments[Any]) -> Compute | None:
    if not changes.given and not changes.formulas:
        # An update without changes would still write the row.
        return lambda record: None
    return changes.compute
