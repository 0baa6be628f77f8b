"""Find out whether a program with upgrades may use an index while the table still has older rows.

Entries belong to the stored values. If an upgrade changes an indexed value, a query would miss the row. So an index is
used only with one of these proofs:

* A migration has finished, and no older release has written since.
* Each upgrade declares the fields that it changes (`Upgrade`), and the index has none of them.
* The upgrades were tried on *every* older row, and changed no entry.

The last proof needs a pass over the table, which each connection makes once. Older releases may go on writing, so the
catalog asks them for a *note* of each row that they write, and later queries try only the rows with new notes.

To ask for notes, a reader of version n adds n to `noted` with the value 0. In a second transaction, it sets the value
to that transaction's start timestamp plus one lease. Until that time, each query reads the whole table. So it does if
the table has fewer than 256 rows, and on the target of a running copy.

A finished migration removes its version and all lower versions from `noted`. If `noted` is then empty, the migration
deletes the upgrade notes.
"""

from __future__ import annotations

import contextlib
import dataclasses
import logging
from collections.abc import Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import now_ts, snapshot_at
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import DeadlineExceeded, TikvError
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.leases import Leases, share
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.catalog.transitions import Transitions
from pytikv.model.errors import RowError
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.model.storage.walk import Found, read_batch

logger: Final = logging.getLogger("pytikv")

_PAGE: Final = 256
"""The rows of one request. A smaller table is cheap enough to read for each query, so it needs no notes."""


@dataclasses.dataclass(slots=True, eq=False)
class _Pass:
    """A pass over all rows at the timestamp `ts`. Any caller may continue it."""

    ts: int
    noted_since: int
    """The timestamp from which on older releases leave notes, or 0 if they did not at `ts`."""
    after: bytes | None = None
    is_done: bool = False
    notes: dict[bytes, tuple[bytes, int]] = dataclasses.field(default_factory=dict)
    """The notes whose rows were tried, each with its value and the timestamp of the trial."""

    def serves(self, moment: int, noted_since: int) -> bool:
        """Tell whether the pass and the notes together cover all older rows at a timestamp."""
        return moment == self.ts or (moment > self.ts and 0 < noted_since == self.noted_since)


@dataclasses.dataclass(slots=True)
class _Findings:
    """What one connection knows about the upgrades of one declaration."""

    changed: set[str] = dataclasses.field(default_factory=set)
    """The indexes in which an upgrade changes the entries of some row."""
    newest: _Pass | None = None


class UpgradeProofs:
    """The proofs for the indexes of one declared table. Threads and tasks may share it."""

    def __init__(self, declaration: Declaration, stored: StoredRows[Any]) -> None:
        self._declaration = declaration
        self._layout = declaration.layout
        self._stored = stored
        upgrades, indexes = stored.upgrades, declaration.schema.indexes
        self.at_risk = [name for name, index in indexes.items() if upgrades and upgrades.may_change(index)]
        """The indexes that need a migration or a pass."""

    def _findings(self, backend: TxnBackend) -> _Findings:
        found: _Findings = Leases.of(backend, self._layout.catalog_key).findings.setdefault(self, _Findings())
        return found

    def note_change(self, backend: TxnBackend, index: str) -> None:
        """Remember that an upgrade changes the entries of an index."""
        self._findings(backend).changed.add(index)

    def is_open(self, row: CatalogRow, index: str, moment: int) -> bool:
        """Tell whether neither a migration nor the declared changes prove an index right at a timestamp."""
        return index in self.at_risk and row.oldest_version(moment) < self._declaration.upgrades_to

    def _is_known_changed(self, backend: TxnBackend, row: CatalogRow, index: str, moment: int) -> bool:
        """Like `is_changed`, but only by what maintenance and earlier queries have found. Reads no rows."""
        return self.is_open(row, index, moment) and (
            row.oldest_version(moment) < row.upgraded.get(index, 0) <= self._declaration.upgrades_to
            or index in self._findings(backend).changed
        )

    async def is_changed(
        self, backend: TxnBackend, row: CatalogRow, index: str, moment: int, *, may_write: bool = True
    ) -> bool:
        """Tell whether an upgrade changes the entries of an index in a row that exists at a timestamp.

        Once that was so, the result stays True until a migration has finished.
        """
        if not self.is_open(row, index, moment):
            return False
        if self._is_known_changed(backend, row, index, moment):
            return True
        findings = self._findings(backend)
        noted_since = row.noted.get(str(self._declaration.upgrades_to), 0)
        current = self._pass_for(findings, moment, noted_since if noted_since <= moment else 0)
        while not current.is_done and index not in findings.changed:
            await share(backend, current, lambda: self._continue(backend, findings, current))
            if may_write and not noted_since and not current.is_done and index not in findings.changed:
                may_write = False
                await Transitions(self._declaration, backend).ask_for_notes()
                logger.warning(
                    "a query of table %r first tries the upgrades on all older rows, because they may change index %r: "
                    "declare them as Upgrade(function, changes=[...]), or run pytikv table apply",
                    *(self._declaration.schema.name, index),
                )
        if moment > current.ts and index not in findings.changed:
            await self._try_noted(snapshot_at(backend, moment), findings, current, moment)
        return index in findings.changed

    async def unmigrated(self, backend: TxnBackend, row: CatalogRow, *, tries_upgrades: bool) -> list[str]:
        """Return the ready indexes that an upgrade changes. Writes nothing, and reads rows only to try upgrades."""
        if not self.at_risk:
            return []
        moment = await now_ts(backend)
        ready = [name for name in self.at_risk if self._declaration.state(row, name) == READY]
        if tries_upgrades:
            return [name for name in ready if await self.is_changed(backend, row, name, moment, may_write=False)]
        return [name for name in ready if self._is_known_changed(backend, row, name, moment)]

    @staticmethod
    def _pass_for(findings: _Findings, moment: int, noted_since: int) -> _Pass:
        newest = findings.newest
        if newest is not None and newest.serves(moment, noted_since):
            return newest
        started = _Pass(moment, noted_since)
        if newest is None or newest.ts < moment:
            findings.newest = started
        return started

    async def _continue(self, backend: TxnBackend, findings: _Findings, current: _Pass) -> None:
        """Try the next rows of a pass."""
        snapshot = snapshot_at(backend, current.ts)
        try:
            found = await read_batch(snapshot, self._layout.ranges(None), current.after, _PAGE)
            await self._try(snapshot, findings, found)
        except TikvError as error:
            if not isinstance(error, DeadlineExceeded):
                findings.newest = None  # garbage collection may have passed its timestamp
            raise
        if len(found) < _PAGE:
            current.is_done = True
        else:
            current.after = found[-1][0]

    async def _try_noted(self, snapshot: AsyncSnapshot, findings: _Findings, current: _Pass, moment: int) -> None:
        """Try the rows that older releases have written, except those that were tried since their last write."""
        fresh = []
        async for key, value in snapshot.scan(*self._layout.note_range(), batch_size=1024):
            known = current.notes.get(key)
            if known is None or known[0] != value or known[1] > moment:
                fresh.append((key, value))
        for at in range(0, len(fresh), _PAGE):
            notes = fresh[at : at + _PAGE]
            found = await snapshot.batch_get([self._layout.noted_row_key(key) for key, _ in notes])
            await self._try(snapshot, findings, list(found.items()))
            current.notes.update((key, (value, moment)) for key, value in notes)

    async def _try(self, snapshot: AsyncSnapshot, findings: _Findings, found: Sequence[Found]) -> None:
        stored = self._stored
        old = [stored.at(*pair) for pair in found if stored.is_old(pair[1])]
        for row in await stored.whole(snapshot.batch_get, old):
            # A row that cannot be upgraded meets no condition. Whoever reads it gets the error.
            with contextlib.suppress(RowError):
                findings.changed.update(stored.changed_by_upgrade(row, self.at_risk))
