"""Find the index entries that stored rows have. They are computed, and only for unusual rows looked up or searched."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.duties import Borrowed
from pytikv.model.rows.changes import Write
from pytikv.model.rows.drift import Drift, drift_of, with_record
from pytikv.model.rows.new_rows import MAX_KEY, SURELY_STORABLE
from pytikv.model.rows.pending import Pending
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.stored_rows import StoredRow


class OldEntries:
    """Finds the index entries of one write's old rows: in the indexes of its duty, or in one `borrowed` index."""

    def __init__(self, write: Write[Any], pending: Pending, borrowed: Borrowed | None = None) -> None:
        self._txn, self._read = pending.txn, pending.read
        self._pending = pending
        self._rows, self._stored = write.encoder, write.encoder.entry_rows
        self._duty, self._layout, self._owner = write.duty, write.duty.layout, write.owner
        self._can_drift = write.encoder.can_drift
        if borrowed is not None:
            self._layout, self._stored, self._can_drift = borrowed.layout, borrowed.stored, False

    async def of(self, rows: Sequence[StoredRow]) -> dict[bytes, list[Entry]]:
        """Return the entries that stored rows have, by the stored keys of the rows."""
        entries: dict[bytes, list[Entry]] = {}
        guessed, drifted = [], []
        can_drift = self._can_drift
        if can_drift:
            rows = await self._with_records(rows)
        elif not self._rows.is_direct:
            rows = list(map(self._rows.for_entries, rows))
        for row, held in zip(rows, await self._stored.held(self._read, self._layout, rows), strict=True):
            entries[row.row_key] = held.entries
            if held.is_guess:
                guessed.append((row, held.unknown))
            elif can_drift and any(drift := drift_of(self._rows, self._layout, row)):
                drifted.append((row, drift))
        if not self._duty.ready.issuperset(self._layout.schema.indexes):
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
        # A cascade may have written an entry earlier in this call, which the transaction does not show yet.
        long = {key for key in long if self._pending.writes.get(key) is None}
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
