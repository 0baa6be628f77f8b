"""Write and delete rows together with their index entries.

A write first reads the row and the unique entries that it will have, in one request. This shows which entries to delete
and which unique values are taken. A pessimistic transaction locks the row first, and then only the entries that change.
Otherwise two transactions that change the same row could deadlock.

All writes of a call are computed before the first one is made. If a record is refused, the transaction stays as it was,
except for locks of a pessimistic one.

Two transactions that write the same unique value cannot both commit, because both write the key of the same entry. An
optimistic transaction gets a WriteConflict, and its retry finds the value taken. A pessimistic one waits for the lock
and then sees the new entry.

While a unique index is not ready, older rows may share a value, and the entry belongs to one of them. Changes of the
other rows do not touch it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.access import backend_of, has_written, show_unchanged, snapshot_at, write_all, write_at_once
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError, RowExists, UniqueViolation, shown
from pytikv.model.rows.changes import Changes, NewRow, removing, replacing
from pytikv.model.rows.drift import Drift, drift_of, with_record
from pytikv.model.rows.new_rows import MAX_KEY, NewRows
from pytikv.model.storage.layout import Entry, given_key
from pytikv.model.storage.stored_rows import StoredRow

SURELY_STORABLE: Final = 7000
"""The length of a key that stays below TiKV's default `max-key-size` of 8 KiB when it is encoded."""


async def read_to_write(txn: AsyncTransaction, keys: Sequence[bytes]) -> dict[bytes, bytes]:
    """Read keys that a change depends on. A pessimistic transaction locks them."""
    return dict(await (txn.batch_get_for_update(keys) if txn.is_pessimistic else txn.batch_get(keys)))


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


def _written_keys(planned: Sequence[Changes]) -> list[bytes]:
    return [key for changes in planned for key in (*changes.deletes, *changes.puts)]


class Write:
    """One call that changes rows. `seen` has the values that the call has read to write."""

    __slots__ = ("_duty", "_layout", "_rows", "_seen", "_stored", "_txn")

    def __init__(self, txn: AsyncTransaction, rows: NewRows[Any], duty: Duty, seen: dict[bytes, bytes]) -> None:
        self._txn = txn
        self._rows = rows
        self._stored = rows.stored
        self._duty = duty
        self._layout = duty.layout
        self._seen = seen

    async def put(self, rows: Sequence[NewRow[Any]], *, must_be_new: bool) -> bool:
        """Write rows whose `keys_to_read` were read. Return whether that removed index entries."""
        seen = self._seen
        if must_be_new:
            await self._refuse_existing(rows, seen)
        last = rows if len(rows) == 1 else {row.row_key: row for row in rows}.values()
        old = [StoredRow(r.key, r.encoded_key, r.row_key, (seen[r.row_key],)) for r in last if r.row_key in seen]
        before = await self._entries(old) if old else {}
        planned = [replacing(before.get(row.row_key, ()), row) for row in last]
        if self._txn.is_pessimistic:
            await self._read_claimed(planned)
        await self._apply(planned)
        return any(changes.deletes for changes in planned)

    async def update(self, old: Sequence[StoredRow], rows: Sequence[NewRow[Any]]) -> None:
        """Replace rows that were read by changed ones."""
        before = await self._entries(old)
        planned = [replacing(before[row.row_key], row) for row in rows]
        await self._read_claimed(planned)
        await self._apply(planned)

    async def _read_claimed(self, planned: Sequence[Changes]) -> None:
        """Add the unique entries that are new to their rows to `seen`, if they exist."""
        if claimed := [entry.key for changes in planned for entry in changes.exclusive]:
            # A pessimistic transaction would lock the other entries with a request of their own.
            others = _written_keys(planned) if self._txn.is_pessimistic else ()
            found = await self._read([*claimed, *others])
            self._seen.update((key, found[key]) for key in claimed if key in found)

    async def delete(self, old: Sequence[StoredRow]) -> None:
        """Delete rows that were read."""
        before, places = await self._entries(old), self._places
        await self._apply([removing(row.encoded_key, places(row.encoded_key), before[row.row_key]) for row in old])

    async def _marked(self, error: RowExists | UniqueViolation) -> Exception:
        """Return an error, `retryable` if its row is newer than the transaction, so that a new attempt would see it.

        Only a pessimistic transaction meets such rows. An optimistic one gets a WriteConflict when it commits.
        """
        txn, key = self._txn, error.key
        if key is None or not txn.is_pessimistic or has_written(txn, key):
            return error
        newest = (await self._read([key])).get(key)
        at_start = await snapshot_at(backend_of(txn), txn.start_ts).get(key)
        if newest is None or newest == at_start:
            return error
        if at_start is None or self._layout.schema.expires is not None:
            # The transaction has seen no row, or may have seen an expired one.
            error.retryable = True
        elif isinstance(error, UniqueViolation):
            error.retryable = self._owner(error.index, key, newest) != self._owner(error.index, key, at_start)
        return error

    def _places(self, encoded_key: bytes) -> list[bytes]:
        """Return the stored keys of a row's values, also in the groups that only other releases declare."""
        others = [self._layout.group_key(encoded_key, group) for group in self._duty.other_groups]
        return self._stored.places(encoded_key) + others

    async def _read(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        return await read_to_write(self._txn, keys)

    async def _refuse_existing(self, rows: Sequence[NewRow[Any]], stored: Iterable[bytes]) -> None:
        """Raise RowExists if one of the rows is stored, or if two of them have one key."""
        taken, table = set(stored), self._layout.schema.name
        for row in rows:
            if row.row_key in taken:
                text = f"table {table!r} already has a row with the key {shown(given_key(row.key))}"
                raise await self._marked(RowExists(text, table=table, key=row.row_key))
            taken.add(row.row_key)

    # --- the entries of stored rows -----------------------------------------------------------------------------------

    async def _entries(self, rows: Sequence[StoredRow]) -> dict[bytes, list[Entry]]:
        """Return the entries that stored rows have, by the stored keys of the rows."""
        if not self._layout.schema.indexes:
            return {row.row_key: [] for row in rows}
        entries: dict[bytes, list[Entry]] = {}
        guessed, drifted = [], []
        can_drift = self._rows.can_drift
        if can_drift:
            rows = await self._with_records(rows)
        for row, held in zip(rows, await self._stored.held(self._read, self._layout, rows), strict=True):
            entries[row.row_key] = held.entries
            if held.is_guess:
                guessed.append((row, held.unknown))
            elif can_drift and any(drift := drift_of(self._rows, self._layout, row)):
                drifted.append((row, drift))
        if len(self._duty.ready) < len(self._layout.schema.indexes):
            await self._leave_out_refused(entries)
        if drifted:
            guessed += await self._follow_drift(drifted, entries)
        if guessed:
            await self._confirm(guessed, entries)
        return entries

    async def _with_records(self, rows: Sequence[StoredRow]) -> Sequence[StoredRow]:
        """Return rows with their records. Groups are read for that only if the class may change what it reads."""
        if self._layout.schema.groups:
            if not self._rows.records.runs_code:
                return rows
            rows = await self._stored.whole(self._read, rows)
        return [with_record(self._rows, row) for row in rows]

    async def _leave_out_refused(self, entries: dict[bytes, list[Entry]]) -> None:
        """Leave out the long entries that do not exist. The store would refuse to delete one that it cannot hold.

        Only a row that is older than an index can have such an entry.
        """
        if not (long := {one.key for held in entries.values() for one in held if len(one.key) > SURELY_STORABLE}):
            return
        keys = [key for key in long if len(key) <= MAX_KEY]
        for reader in (self._txn, snapshot_at(backend_of(self._txn), None)) if keys else ():
            long -= (await reader.batch_get(keys)).keys()
        for held in entries.values():
            held[:] = [one for one in held if one.key not in long]

    async def _follow_drift(
        self, drifted: Sequence[tuple[StoredRow, Drift]], entries: dict[bytes, list[Entry]]
    ) -> list[tuple[StoredRow, Sequence[str]]]:
        """Correct the entries of drifted rows to those that exist. Return the rows whose entries must be searched."""
        possible = {row.row_key: [*entries[row.row_key], *drift.entries] for row, drift in drifted}
        keys = {one.key for held in possible.values() for one in held if len(one.key) <= MAX_KEY}
        there = await self._read(sorted(keys)) if keys else {}
        lost: list[tuple[StoredRow, Sequence[str]]] = []
        for row, drift in drifted:
            found = {
                one.key: dataclasses.replace(one, value=there[one.key])
                for one in possible[row.row_key]
                if one.key in there and self._owner(one.index_name, one.key, there[one.key]) == row.encoded_key
            }
            lacking = {one.index_name for one in entries[row.row_key] if one.key not in found}
            if drift.is_unsure and lacking:
                lost.append((row, sorted(lacking)))
            entries[row.row_key] = list(found.values())
        return lost

    async def _confirm(
        self, guessed: Sequence[tuple[StoredRow, Sequence[str]]], entries: dict[bytes, list[Entry]]
    ) -> None:
        """Correct the entries of rows that do not fit their class. As the last resort, search a whole index for them.

        An index that is not ready may lack entries anyway, and its build deletes stale ones.
        """
        snapshot, ready = snapshot_at(backend_of(self._txn), None), self._duty.ready
        there = await snapshot.batch_get([one.key for row, _ in guessed for one in entries[row.row_key]])
        wanted: dict[str, dict[bytes, list[Entry]]] = {}
        for row, unknown in guessed:
            held = entries[row.row_key]
            wrong = {one.index_name for one in held if there.get(one.key) != one.value}
            held[:] = [one for one in held if there.get(one.key) == one.value and one.index_name not in wrong & ready]
            for name in ready.intersection((*unknown, *wrong)):
                wanted.setdefault(name, {})[row.encoded_key] = held
        for name, of_rows in wanted.items():
            rows = [row for row, _ in guessed if row.encoded_key in of_rows]
            async for key, value in self._search(snapshot, name, rows):
                owner = self._owner(name, key, value)
                if owner in of_rows:
                    of_rows[owner].append(Entry(key, value, name, (), False))

    async def _search(
        self, snapshot: AsyncSnapshot, name: str, rows: Sequence[StoredRow]
    ) -> AsyncIterator[tuple[bytes, bytes]]:
        """Yield the index entries of some rows, and perhaps others. Scan the index only if a look-up misses a row."""
        # In an index over elements, one entry of a row does not rule out others.
        if self._layout.schema.indexes[name].each is None and all(self._stored.is_old(row.values[0]) for row in rows):
            keys = self._stored.upgraded_keys(self._layout, await self._stored.whole(self._read, rows), name)
            found = await snapshot.batch_get([key for key in keys if len(key) <= MAX_KEY])
            if {self._owner(name, *pair) for pair in found.items()} >= {row.encoded_key for row in rows}:
                for pair in found.items():
                    yield pair
                return
        async for pair in snapshot.scan(*self._layout.index_range(name)):
            yield pair

    def _owner(self, name: str, key: bytes, value: bytes) -> bytes:
        """Return the encoded key of an entry's row. It is empty if the entry cannot be read."""
        try:
            return self._layout.encoded_key(self._layout.read_entry(self._layout.schema.indexes[name], key, value)[0])
        except RowError:
            if name in self._duty.ready:
                raise
            return b""  # the entry was written for another declaration

    # --- unique values ------------------------------------------------------------------------------------------------

    async def _apply(self, planned: Sequence[Changes]) -> None:
        """Make the changes of some rows. Raises UniqueViolation."""
        if self._duty.unsettled:
            await self._respect_owners(planned)
        seen = self._seen
        writes: dict[bytes, bytes | None] = {}
        for changes in planned:
            for key in changes.deletes:
                writes[key] = None
                seen.pop(key, None)
        for changes in planned:
            for entry in changes.exclusive:
                if entry.key in seen and self._belongs_to_other(entry, changes.encoded_key):
                    raise await self._marked(violation(self._layout.schema.name, entry))
            writes.update(changes.puts)
            seen.update(changes.puts)
        if not write_at_once(self._txn, writes):
            await write_all(self._txn, writes)
            if self._txn.is_pessimistic:
                self._show_kept_entries(planned, writes)

    def _show_kept_entries(self, planned: Sequence[Changes], writes: Mapping[bytes, bytes | None]) -> None:
        """Let the transaction's queries find the entries that its rows keep, which may be newer than its start."""
        for changes in planned:
            for entry in changes.before:
                if entry.key not in writes and entry.index_name not in self._duty.unsettled:
                    show_unchanged(self._txn, entry.key, entry.value)

    def _belongs_to_other(self, entry: Entry, encoded_key: bytes) -> bool:
        """Tell whether a unique entry exists and belongs to another row."""
        value = self._seen.get(entry.key)
        return value is not None and self._owner(entry.index_name, entry.key, value) != encoded_key

    async def _respect_owners(self, planned: Sequence[Changes]) -> None:
        """In unique indexes that are not ready, leave the entries of other rows alone, and replace stale ones."""
        names, seen = self._duty.unsettled, self._seen
        shared = [
            [one for one in changes.before if one.is_exclusive and one.index_name in names] for changes in planned
        ]
        if missing := [one.key for held in shared for one in held if one.key not in seen]:
            seen.update(await self._read(missing))
        for changes in planned:
            for entry in changes.exclusive:
                if entry.index_name in names and self._belongs_to_other(entry, changes.encoded_key):
                    await self._forget_stale(entry)
        for changes, held in zip(planned, shared, strict=True):
            others = {one.key for one in held if self._belongs_to_other(one, changes.encoded_key)}
            changes.deletes = [key for key in changes.deletes if key not in others]
            for key in others:
                changes.puts.pop(key, None)

    async def _forget_stale(self, entry: Entry) -> None:
        """Remove a unique entry from `seen` if its row does not have it any more, so that it can be replaced.

        Such an entry remains if a program changes or deletes the row while the index is missing.
        """
        owner = self._owner(entry.index_name, entry.key, self._seen[entry.key])
        place = self._layout.row_key(owner)
        value = owner and (self._seen.get(place) or (await self._read([place])).get(place))
        rows = [self._stored.at(place, value)] if value else []
        held = await self._stored.held(self._read, self._layout, rows, [entry.index_name])
        if not any(one.key == entry.key for of_row in held for one in of_row.entries):
            del self._seen[entry.key]
