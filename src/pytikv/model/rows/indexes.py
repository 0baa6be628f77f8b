"""The write hooks that maintain index entries and enforce unique indexes.

A write reads the row and the unique entries that it will have, in one request. This shows which entries to delete and
which unique values are taken. A pessimistic transaction locks the row first, and then only the entries that change.
Otherwise two transactions that change the same row could deadlock.

Two transactions that write the same unique value cannot both commit, because both write the key of the same entry. An
optimistic transaction gets a WriteConflict, and its retry finds the value taken. A pessimistic one waits for the lock
and then sees the new entry.

While a unique index is not ready, older rows may share a value, and the entry belongs to one of them. Changes of the
other rows do not touch it.
"""

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import backend_of, guard_read, snapshot_at
from pytikv.model.errors import SchemaError, UniqueViolation, shown
from pytikv.model.rows.changes import DELETE, UPDATE, UPKEEP, RowChange, Write
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.rows.new_rows import MAX_KEY, SURELY_STORABLE
from pytikv.model.schema.catalog.write_plans import WritePlan
from pytikv.model.storage.layout import Entry, given_key
from pytikv.model.storage.stored_rows import StoredRow


def violation(table: str, entry: Entry) -> UniqueViolation:
    """Return the error for a unique entry that belongs to another row."""
    value = given_key(entry.values)
    return UniqueViolation(
        f"table {table!r} already has a row with {shown(value)} in unique index {entry.index_name!r}",
        table=table,
        index=entry.index_name,
        value=entry.values,
        key=entry.key,
    )


class Indexes(WriteHook):
    """The write hook that determines which entries each row loses, keeps and claims."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def applies_to(self, write_plan: WritePlan) -> bool:
        return bool(write_plan.indexes)

    def keys(self, write: Write[Any]) -> list[bytes]:
        if write.is_pessimistic or write.kind == DELETE:
            return []
        if write.kind == UPDATE:
            return [key for fields in write.given_changes() for key in _probable_claims(write, fields)]
        return [entry.key for row in write.rows if row.new for entry in row.new.entries if entry.is_exclusive]

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        # An update omits the entries of a row if it changes no indexed value, so there is nothing to compare.
        rows = [row for row in write.rows if row.new is None or not row.new.omits_entries]
        if not rows:
            return
        # Only a row that exists has entries to lose or keep.
        replacing = [row for row in rows if row.old is not None]
        before = await _old_entries(write, pending, replacing) if replacing else {}

        # Collect the unique values that the rows newly claim, unless the first read has already fetched them.
        keys = []
        for row in rows:
            row.compare(before.get(row.row_key, ()))
            for entry in row.claims:
                if entry.key not in write.seen:
                    keys.append(entry.key)  # noqa: PERF401 (most rows have no claims)
        # The first read may have included unique entries that the rows own, which the commit need not check.
        if before and write.is_serializable:
            _guard_kept_entries(write, pending)
        if keys:
            # A pessimistic transaction would lock the other entries with a request of their own.
            for row, new in write.written() if write.is_pessimistic else ():
                keys += [*row.deletes, *(key for key in new.puts if key not in row.kept)]
            await pending.fetch(write, keys)
        # The catalog may be newer than the transaction, which then still sees the entries that a build has deleted.
        # This comes last, because it needs the stored entries of all claims.
        if write.start_ts < write.write_plan.unique_since:
            await _ignore_stale(write, pending, write.write_plan.ready)


async def _old_entries(write: Write[Any], pending: Pending, rows: list[RowChange[Any]]) -> dict[bytes, list[Entry]]:
    """Return the entries that `rows` have before the write, by row key."""
    found = _untouched_entries(write, rows)
    old = [row.old for row in rows if row.old is not None and row.row_key not in found]
    if not old:
        return found
    found |= await OldEntries(write, pending).of(old)
    return found


def _untouched_entries(write: Write[Any], rows: list[RowChange[Any]]) -> dict[bytes, list[Entry]]:
    """Return the old entries by row key, for those `rows` whose indexed fields are unchanged.

    Their new entries are the same, so nothing must be computed or read.
    """
    write_plan, layout = write.write_plan, write.write_plan.layout
    # The application may have changed the record of a batch since its entries were computed.
    if (write.kind != UPDATE and not write.records) or not write.encoder.is_direct:
        return {}
    if layout.sees_records or len(write_plan.ready) < len(layout.schema.indexes):
        return {}
    found = {}
    for row in rows:
        if row.new is None or row.old is None or row.old.record is None:
            continue
        if layout.has_same_entries(row.old.record, row.new.record):
            found[row.row_key] = row.new.entries
    return found


def _guard_kept_entries(write: Write[Any], pending: Pending) -> None:
    """Let a serializable commit skip the unique entries that the written rows own, and check those rows instead."""
    # Usually only the rows themselves were read.
    if write.seen.keys() <= {row.row_key for row in write.rows}:
        return
    for row in write.rows:
        for entry in row.before:
            is_read = write.seen.get(entry.key) == entry.value and entry.key not in pending.writes
            if is_read and entry.index_name in write.write_plan.ready:
                guard_read(pending.txn, entry.key, row.row_key)


def _probable_claims(write: Write[Any], fields: Mapping[str, Any]) -> Iterator[bytes]:
    """Yield the keys of the unique entries that an update to `fields` will claim, whatever the old row is."""
    encoder = write.encoder
    layout, fields = encoder.entry_layout, encoder.in_entry_names(fields)
    if fields.keys().isdisjoint(layout.indexed_fields):
        return
    for index in layout.schema.indexes.values():
        if not index.is_unique or index.each is not None or index.parts[0].field not in fields:
            continue
        if all(fields.get(name) is not None for name in index.fields):
            # The check of the changed record reports a value that does not fit.
            with contextlib.suppress(ValueError, OverflowError):
                values = [encoder.entry_rows.records.key_converter(name)(fields[name]) for name in index.fields]
                if len(key := layout.unique_key(index, values)) <= SURELY_STORABLE:
                    yield key


class UniqueValues(WriteHook):
    """The write hook that raises UniqueViolation if another row has or gets a claimed unique value."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def applies_to(self, write_plan: WritePlan) -> bool:
        return any(index.is_unique for index in write_plan.indexes.values())

    def decide(self, write: Write[Any]) -> None:
        freed: set[bytes] = set()
        claiming = [row for row in write.rows if row.claims]
        for row in write.rows if claiming else ():
            if row.deletes:
                freed.update(row.deletes)
        owners: dict[bytes, bytes] = {}
        stored = write.seen.get
        for row in claiming:
            for entry in row.claims:
                is_taken = stored(entry.key) is not None and entry.key not in freed and write.is_foreign(entry, row)
                if is_taken or owners.setdefault(entry.key, row.encoded_key) != row.encoded_key:
                    name = write.encoder.declared_indexes.get(entry.index_name, entry.index_name)
                    raise violation(write.encoder.schema.name, dataclasses.replace(entry, index_name=name))


class UncheckedValues(WriteHook):
    """The write hook that refuses new values in a declared unique index that is not built, and so cannot be checked."""

    sees_records = False

    def applies_to(self, write_plan: WritePlan) -> bool:
        return bool(write_plan.unchecked)

    def decide(self, write: Write[Any]) -> None:
        if write.source == UPKEEP or not write.written():
            return
        claimed = {entry.index_name for row in write.rows for entry in row.claims}
        for name in sorted(write.write_plan.unchecked & claimed):
            raise _not_built(write.encoder.schema.name, name)


def _not_built(table: str, index: str) -> SchemaError:
    return SchemaError(
        f"the unique index {index!r} of table {table!r} is not built, so it cannot check this write, and nothing was "
        f"written: run table.build_index(db, {index!r}). If that finds duplicates, delete them, or correct them with a "
        "declaration of the table that lacks this index"
    )


class UnsettledValues(WriteHook):
    """The write hook for unique indexes that are not ready. It keeps other rows' entries, and replaces stale ones."""

    sees_records = False

    def applies_to(self, write_plan: WritePlan) -> bool:
        return bool(write_plan.unsettled)

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        names = write.write_plan.unsettled
        shared = [one for row in write.rows for one in row.before if one.is_exclusive and one.index_name in names]
        await pending.fetch(write, [entry.key for entry in shared])
        await _ignore_stale(write, pending, names)

    def decide(self, write: Write[Any]) -> None:
        for row in write.rows:
            shared = [one for one in row.before if one.is_exclusive and one.index_name in write.write_plan.unsettled]
            if foreign := {entry.key for entry in shared if write.is_foreign(entry, row)}:
                row.deletes = [key for key in row.deletes if key not in foreign]
                row.kept = foreign.union(row.kept)


async def _ignore_stale(write: Write[Any], pending: Pending, names: frozenset[str]) -> None:
    """Treat the claimed values of the indexes `names` as free if their stored entries are stale."""
    for row in write.rows:
        for entry in row.claims:
            is_foreign = entry.index_name in names and write.is_foreign(entry, row)
            if is_foreign and await _is_stale(write, pending, entry):
                write.seen[entry.key] = None


async def _is_stale(write: Write[Any], pending: Pending, entry: Entry) -> bool:
    """Return True if the stored unique `entry` points to a row that no longer has its value.

    Such an entry remains if a process changes or deletes the row while the index is missing.
    """
    layout, stored = write.write_plan.layout, write.encoder.entry_rows
    owner = write.owner(entry.index_name, entry.key, write.seen[entry.key] or b"")
    place = layout.row_key(owner)
    value = owner and (await pending.read([place])).get(place)
    rows = [stored.at(place, value)] if value else []
    held = await stored.held(pending.read, layout, rows, [entry.index_name])
    # No build follows that would find a duplicate, so in a ready index an unreadable row keeps its entry.
    if entry.index_name in write.write_plan.ready and any(entry.index_name in of_row.unknown for of_row in held):
        return False
    return not any(one.key == entry.key for of_row in held for one in of_row.entries)


# --- old entries ------------------------------------------------------------------------------------------------------
# Find the index entries that stored rows have. They are computed, and only for unusual rows looked up or searched.


class OldEntries:
    """Finds the index entries of one write's old rows in the indexes of its write plan."""

    def __init__(self, write: Write[Any], pending: Pending) -> None:
        self._txn, self._read = pending.txn, pending.read
        self._pending = pending
        self._rows, self._stored = write.encoder, write.encoder.entry_rows
        self._write_plan, self._layout, self._owner = write.write_plan, write.write_plan.layout, write.owner

    async def of(self, rows: Sequence[StoredRow]) -> dict[bytes, list[Entry]]:
        """Return the index entries of the stored `rows`, by row key."""
        entries: dict[bytes, list[Entry]] = {}
        guessed = []
        if not self._rows.is_direct:
            rows = list(map(self._rows.for_entries, rows))
        for row, held in zip(rows, await self._stored.held(self._read, self._layout, rows), strict=True):
            entries[row.row_key] = held.entries
            if held.is_guess:
                guessed.append((row, held.unknown))
        if not self._write_plan.ready.issuperset(self._layout.schema.indexes):
            await self._leave_out_refused(entries)
        if guessed:
            await self._confirm(guessed, entries)
        return entries

    async def _leave_out_refused(self, entries: dict[bytes, list[Entry]]) -> None:
        """Remove from `entries` the very long ones that are not stored, because TiKV would refuse to delete them.

        Only a row that is older than an index can have such an entry.
        """
        if not (long := {one.key for held in entries.values() for one in held if len(one.key) > SURELY_STORABLE}):
            return
        # A cascade may have written an entry earlier in this call, which the transaction does not show yet.
        long = {key for key in long if self._pending.writes.get(key) is None}
        keys = [key for key in long if len(key) <= MAX_KEY]
        for reader in (self._txn, snapshot_at(backend_of(self._txn), None)) if keys else ():
            long -= (await reader.batch_get(keys)).keys()
        for held in entries.values():
            held[:] = [one for one in held if one.key not in long]

    async def _confirm(
        self, guessed: Sequence[tuple[StoredRow, Sequence[str]]], entries: dict[bytes, list[Entry]]
    ) -> None:
        """Verify the guessed `entries` of rows that do not fit their class. As a last resort, scan the whole index.

        An index that is not ready may lack entries anyway, and its build deletes stale ones.
        """
        snapshot, ready = snapshot_at(backend_of(self._txn), None), self._write_plan.ready
        there = await snapshot.batch_get([one.key for row, _ in guessed for one in entries[row.row_key]])
        wanted: dict[str, dict[bytes, list[Entry]]] = {}
        for row, unknown in guessed:
            held = entries[row.row_key]
            wrong = {one.index_name for one in held if there.get(one.key) != one.value}
            held[:] = [one for one in held if there.get(one.key) == one.value and one.index_name not in wrong & ready]
            for name in ready.intersection((*unknown, *wrong)):
                wanted.setdefault(name, {})[row.encoded_key] = held
        for name, of_rows in wanted.items():
            async for key, value in snapshot.scan(*self._layout.index_range(name)):
                owner = self._owner(name, key, value)
                if owner in of_rows:
                    of_rows[owner].append(Entry(key, value, name, (), False))
