"""The ledger of a backup's job. It is in the backup's folder, so that a backup writes nothing to its source.

The file `LEDGER` has a part of `pytikv.jobs` for each region, with the descriptions of the region's finished files. It
only saves work: the next run reads whichever files it does not list, and all of them if it is lost or damaged.

Other programs limit or cancel the run in the file `ORDERS`. So each file has one writer, and the folder needs no lock.
"""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from pytikv.backup.errors import BackupError
from pytikv.backup.folder.chains import Link
from pytikv.backup.folder.folders import Entry, Folder
from pytikv.backup.format import manifests
from pytikv.backup.format.manifests import LEDGER, MANIFEST, MAX_MANIFEST_BYTES, ORDERS, Plan
from pytikv.backup.format.parts import Part as File
from pytikv.backup.spans import Span
from pytikv.jobs.arguments import check_rate
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.ledgers import MemoryLedger, State
from pytikv.jobs.parts import Label, Part, Record
from pytikv.jobs.stored import JobStatus, status_of
from pytikv.rt.clock import monotonic
from pytikv.types import Timestamp

_UNLISTED_SHARE: Final = 1 / 32
"""The ledger is replaced as a whole, so a large one is saved only when this share of the files is missing in it."""
_SAVE_EVERY_S: Final = 5.0
_SAVED_FILES_PER_S: Final = 2000
"""For `pytikv jobs`, the ledger is also saved every few seconds. Each so many files in it add a second."""


class _Stored(msgspec.Struct):
    record: dict[str, Any]
    parts: list[dict[str, Any]]


def _now_ts() -> int:
    """A folder has no cluster's clock."""
    return int(Timestamp.compose(int(time.time() * 1000)))


def _write(folder: Folder, name: str, state: State) -> None:
    stored = _Stored(state.record.to_json(), [part.to_json() for part in state.parts])
    folder.write(name, manifests.wrap(stored, manifests.FORMAT))


def _read(folder: Folder, name: str) -> State | None:
    """Return the job in a file, or None if the file is missing or cannot be read."""
    with contextlib.suppress(BackupError, ValueError, TypeError, LookupError):
        stored = manifests.decode_head(_Stored, folder.read(name, MAX_MANIFEST_BYTES), folder.path(name))
        return State(Record.from_json(stored.record), list(map(Part.from_json, stored.parts)))
    return None


def _with_orders(folder: Folder, record: Record) -> Record:
    """Return a record as another program has changed it. Orders apply to the call for which they were given."""
    orders = _read(folder, ORDERS)
    if orders is None or (orders.record.identity, orders.record.resumed_ts) != (record.identity, record.resumed_ts):
        return record
    return orders.record


class FolderLedger(MemoryLedger):
    """The ledger of the backup with a plan. `chains` has the finished files of each region, in order.

    With `is_secret`, as for an encrypted backup, only counts are stored.
    """

    def __init__(self, folder: Folder, plan: Plan, *, is_secret: bool) -> None:
        super().__init__(Label("backup", "backup", f"of {plan.origin.url}", "bytes"), plan.id)
        self.chains: list[list[File]] = [[] for _ in plan.regions]
        self._folder = folder
        self._regions = plan.regions
        self._is_secret = is_secret
        self._record = Record(self.label, self.identity, run=_now_ts(), ts=plan.ts)
        self._files = self._unlisted = 0
        self._saved_at = monotonic()

    def take_over(self) -> None:
        """Fill `chains` with the files that an earlier run has listed, as far as the folder shows them unchanged."""
        entries = self._folder.entries()
        state = _read(self._folder, LEDGER)
        if state is None or state.record.identity != self.identity or LEDGER not in entries:
            return
        self._record = self._record._replace(run=state.record.run)
        for chain, part in zip(self.chains, state.parts, strict=False):
            files = msgspec.convert(part.notes.get("files", []), list[File])
            chain += itertools.takewhile(lambda file: _is_unchanged(file, entries), files)
            self._files += len(chain)

    def rest(self, region: int) -> Span | None:
        """Return what is left of a region after its chain, or None if the chain is complete."""
        span, chain = self._regions[region], self.chains[region]
        return span.after(chain[-1].span.end) if chain else span

    def add(self, link: Link) -> None:
        """Append a file to its chain."""
        self.chains[link.region].append(link.part)
        self._files += 1
        self._unlisted += 1
        if self._unlisted > self._files * _UNLISTED_SHARE:
            self._save()

    async def begin(self, state: State, found: State | None) -> State:
        """See `Ledger.begin`."""
        done = sum(map(_payload, self.chains))
        self._record = self._record._replace(rate=state.record.rate, resumed_ts=_now_ts(), resumed_units=done)
        self._save()
        return state

    async def poll(self, record: Record) -> Record:
        """See `Ledger.poll`."""
        self._record = _with_orders(self._folder, self._record)
        if self._record.is_cancelled:
            raise JobCancelled(f"the backup into {self._folder} was cancelled: run it again to continue")
        if monotonic() >= self._saved_at + _SAVE_EVERY_S + self._files / _SAVED_FILES_PER_S:
            self._save()
        return record._replace(rate=self._record.rate)

    def _save(self) -> None:
        now_ts = _now_ts()
        parts = [self._part(region)._replace(updated_ts=now_ts) for region in range(len(self._regions))]
        # A folder that takes no files fails the run at its next part.
        with contextlib.suppress(BackupError):
            _write(self._folder, LEDGER, State(self._record, parts))
        self._unlisted, self._saved_at = 0, monotonic()

    def _part(self, region: int) -> Part:
        span, chain, rest = self._regions[region], self.chains[region], self.rest(region)
        part = Part(region, name=span.kind, is_done=rest is None, counts={"bytes": _payload(chain)})
        if self._is_secret:
            return part
        position = chain[-1].span.end if chain else None
        files = msgspec.to_builtins(chain)
        return part._replace(start=span.start, end=span.end, position=position, notes={"files": files})

    def remove(self) -> None:
        """Delete the ledger's files. A complete backup is sound with them too."""
        with contextlib.suppress(BackupError):
            for name in (LEDGER, ORDERS):
                self._folder.remove(name)


def _payload(chain: Sequence[File]) -> int:
    return sum(file.payload for file in chain)


def _is_unchanged(file: File, entries: Mapping[str, Entry]) -> bool:
    """Return whether a file has its size, and is older than the ledger by the folder's own clock."""
    entry, listed_at = entries.get(file.file), entries[LEDGER].changed
    if entry is None or entry.changed is None or listed_at is None:
        return False
    return entry.size == file.size and entry.changed < listed_at


class FolderJobs:
    """Lists, limits and cancels the unfinished backup in a folder, from any program. Raises BackupError."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder

    def statuses(self) -> list[JobStatus]:
        """Return the status of the backup, unless it is complete or cancelled."""
        state = self._unfinished()
        return [] if state is None else [status_of(state.record, state.parts, _now_ts())]

    def limit(self, name: str, rate: float | None) -> None:
        """Change the rate until the backup is called again. None lifts the limit."""
        self._order(name, rate=check_rate(rate, "bytes"))

    def cancel(self, name: str) -> None:
        """Stop the running call, which raises JobCancelled. The next call continues the backup."""
        self._order(name, is_cancelled=True)

    def _unfinished(self) -> State | None:
        names = self._folder.files()
        state = _read(self._folder, LEDGER) if LEDGER in names and MANIFEST not in names else None
        if state is None:
            return None
        record = _with_orders(self._folder, state.record)
        return None if record.is_cancelled else State(record, state.parts)

    def _order(self, name: str, **changes: Any) -> None:
        state = self._unfinished()
        if state is None or state.record.label.name != name:
            raise BackupError(f"there is no unfinished job {name!r} in {self._folder}")
        _write(self._folder, ORDERS, State(state.record._replace(**changes), []))
