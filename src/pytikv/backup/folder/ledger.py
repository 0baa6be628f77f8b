"""The progress file (ledger) of a running backup. It is in the folder, so that a backup never writes to its source.

`LEDGER` has one part of `pytikv.jobs` for each region, which lists the region's finished files. It only saves work: a
resumed backup reads and verifies any file that is not listed, and all files if the ledger is lost or damaged. A listed
file is trusted if it has the listed size and is older than the ledger.

The ledger covers the volume that is being written. The last ledger of each finished volume is kept under another name.

`backup-job.json` has the same envelope as the manifest, with the content `{"record": RECORD, "parts": [...]}`. In a
part, `notes.files` describes the files as the manifest does. The ledger of an encrypted backup has only counts.

To limit or cancel the backup, `pytikv jobs` writes the *control file* `backup-orders.json`. So each file has one
writer, and the folder needs no lock. The control file has the ledger's record with another `rate`, or with
`is_cancelled`. It applies only to the call of `backup` that began at the record's `resumed_ts`.
"""

import contextlib
import functools
import itertools
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from pytikv.backup.errors import BackupError
from pytikv.backup.folder.chains import FinishedPart
from pytikv.backup.folder.folders import Entry, Folder
from pytikv.backup.folder.volumes import Volume
from pytikv.backup.format import manifests
from pytikv.backup.format.manifests import CONTROL_FILE, LEDGER, MANIFEST, MAX_MANIFEST_BYTES, BackupPlan
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.spans import Span
from pytikv.jobs.arguments import check_rate
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.ledgers import MemoryLedger, State
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.status import JobStatus, status_of
from pytikv.rt.clock import monotonic
from pytikv.types import Timestamp

_UNLISTED_SHARE: Final = 1 / 32
"""The ledger is rewritten as a whole, so it is saved only when this fraction of the files is not yet listed."""
_SAVE_EVERY_S: Final = 5.0
_SAVED_FILES_PER_S: Final = 2000
"""For `pytikv jobs`, the ledger is also saved every few seconds, plus one second for each this many files."""


class _Stored(msgspec.Struct):
    record: dict[str, Any]
    parts: list[dict[str, Any]]


def _now_ts() -> int:
    """Return a timestamp from the local clock, because a folder has no timestamp oracle."""
    return int(Timestamp.compose(int(time.time() * 1000)))


def _write(folder: Folder, name: str, state: State) -> None:
    stored = _Stored(state.record.to_json(), [part.to_json() for part in state.parts])
    folder.write(name, manifests.wrap(stored, manifests.FORMAT))


def _read(folder: Folder, name: str) -> State | None:
    """Return the job state in the ledger or control file `name`, or None if the file is missing or unreadable."""
    with contextlib.suppress(BackupError, ValueError, TypeError, LookupError):
        stored = manifests.decode_head(_Stored, folder.read(name, MAX_MANIFEST_BYTES), folder.path(name))
        return State(Record.from_json(stored.record), list(map(JobPart.from_json, stored.parts)))
    return None


def _with_control_file(folder: Folder, record: Record) -> Record:
    """Return the record in the control file if that applies to this call of `backup`, and otherwise `record`."""
    orders = _read(folder, CONTROL_FILE)
    if orders is None or (orders.record.identity, orders.record.resumed_ts) != (record.identity, record.resumed_ts):
        return record
    return orders.record


class FolderLedger(MemoryLedger):
    """Tracks the progress of the backup `plan`. `chains` has the finished parts of each region in the current volume.

    With `is_secret`, as for an encrypted backup, only counts are stored.
    """

    def __init__(self, folder: Folder, plan: BackupPlan, *, is_secret: bool) -> None:
        super().__init__(Label("backup", "backup", f"of {plan.origin.url}", "bytes"), plan.id)
        self.chains: dict[int, list[BackupPart]] = {}
        self._folder = folder
        self._regions = plan.regions
        self._is_secret = is_secret
        self._record = Record(self.label, self.identity, run=_now_ts(), ts=plan.ts)
        self._files = self._unlisted = 0
        self._saved_at = monotonic()
        self._earlier_bytes = 0
        self._copies: list[str] = []
        self._entries: Mapping[str, Entry] = {}
        self._inherited: list[JobPart] = []

    def take_over(self) -> None:
        """Read the ledger of an earlier run, before this run replaces it."""
        self._entries = self._folder.entries()
        self._inherited = self._parts_in(LEDGER)

    def _parts_in(self, name: str) -> list[JobPart]:
        state = _read(self._folder, name) if name in self._entries else None
        if state is None or state.record.identity != self.identity:
            return []
        self._record = self._record._replace(run=state.record.run)
        return state.parts

    def open_volume(self, volume: Volume, entries: Mapping[str, Entry]) -> None:
        """Load into `chains` the parts of `volume` that an earlier run has listed, and whose files are unchanged."""
        self.chains = {region: [] for region in volume.regions}
        entries = {**self._entries, **entries}
        copy = _copy_name(volume)
        for name, parts in ((copy, self._parts_in(copy)), (LEDGER, self._inherited)):
            for part in parts:
                if part.number in self.chains:
                    files = msgspec.convert(part.notes.get("files", []), list[BackupPart])
                    sound = list(itertools.takewhile(functools.partial(_is_unchanged, entries, name), files))
                    self.chains[part.number] = max(self.chains[part.number], sound, key=len)
        self._files = sum(map(len, self.chains.values()))

        # Inherited files must not count for the speed of this call.
        resumed = self._record.resumed_units + sum(map(_payload, self.chains.values()))
        self._record = self._record._replace(resumed_units=resumed)

    def close_volume(self, volume: Volume) -> None:
        """Save a separate copy of the ledger for a finished volume, before the next volume begins."""
        self._copies.append(_copy_name(volume))
        self._save(_copy_name(volume))
        self._earlier_bytes += sum(map(_payload, self.chains.values()))

    def rest(self, region: int) -> Span | None:
        """Return the key range of `region` that is not saved yet, or None if the region is complete."""
        span, chain = self._regions[region], self.chains[region]
        return span.after(chain[-1].span.end) if chain else span

    def add(self, link: FinishedPart) -> None:
        """Record a finished part, and save the ledger if enough parts are not yet listed in it."""
        self.chains[link.region].append(link.part)
        self._files += 1
        self._unlisted += 1
        if self._unlisted > self._files * _UNLISTED_SHARE:
            self._save()

    async def begin(self, state: State, found: State | None) -> State:
        if self._record.resumed_ts:
            # A rate change or cancellation for this call also applies to its later volumes.
            return State(await self.poll(state.record), state.parts)
        self._record = self._record._replace(rate=state.record.rate, resumed_ts=_now_ts())
        self._save()
        return state

    async def poll(self, record: Record) -> Record:
        self._record = _with_control_file(self._folder, self._record)
        if self._record.is_cancelled:
            raise JobCancelled(f"the backup into {self._folder} was cancelled: run it again to continue")
        if monotonic() >= self._saved_at + _SAVE_EVERY_S + self._files / _SAVED_FILES_PER_S:
            self._save()
        return record._replace(rate=self._record.rate)

    def _save(self, name: str = LEDGER) -> None:
        now_ts = _now_ts()
        parts = [self._part(region)._replace(updated_ts=now_ts) for region in self.chains]
        notes = {"regions": len(self._regions), "earlier_bytes": self._earlier_bytes}
        # The ledger is optional. If the folder is not writable, writing the next part reports that.
        with contextlib.suppress(BackupError):
            _write(self._folder, name, State(self._record._replace(notes=notes), parts))
        self._unlisted, self._saved_at = 0, monotonic()

    def _part(self, region: int) -> JobPart:
        span, chain, rest = self._regions[region], self.chains[region], self.rest(region)
        part = JobPart(region, name=span.kind, is_done=rest is None, counts={"bytes": _payload(chain)})
        if self._is_secret:
            return part
        position = chain[-1].span.end if chain else None
        files = msgspec.to_builtins(chain)
        return part._replace(start=span.start, end=span.end, position=position, notes={"files": files})

    def remove(self) -> None:
        """Delete the ledger and control files. Errors are ignored, because a complete backup tolerates these files."""
        with contextlib.suppress(BackupError):
            for name in (LEDGER, CONTROL_FILE, *self._copies):
                self._folder.remove(name)


def _payload(chain: Sequence[BackupPart]) -> int:
    return sum(file.payload for file in chain)


def _copy_name(volume: Volume) -> str:
    return f"backup-job-{volume.number:06}.json"


def _of_all_volumes(state: State) -> list[JobPart]:
    """Return the ledger's job parts, with placeholders for the regions of all other volumes, to compute progress."""
    notes, parts = state.record.notes, state.parts
    if parts and (earlier := parts[0].number):
        each, rest = divmod(notes.get("earlier_bytes", 0), earlier)
        done = JobPart(0, is_done=True, counts={"bytes": each})
        parts = [done._replace(counts={"bytes": each + rest}), *[done] * (earlier - 1), *parts]
    return parts + [JobPart(0)] * (int(notes.get("regions", 0)) - len(parts))


def _is_unchanged(entries: Mapping[str, Entry], ledger: str, file: BackupPart) -> bool:
    """Return True if `file` has its listed size, and was last modified before the ledger that lists it."""
    entry, listed_at = entries.get(file.file), entries[ledger].changed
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
        """Limit the running call of the backup to `rate` bytes per second. None removes the limit."""
        self._order(name, rate=check_rate(rate, "bytes"))

    def cancel(self, name: str) -> None:
        """Stop the running call, which raises JobCancelled. The next call continues the backup."""
        self._order(name, is_cancelled=True)

    def _unfinished(self) -> State | None:
        names = self._folder.files()
        state = _read(self._folder, LEDGER) if LEDGER in names and MANIFEST not in names else None
        if state is None:
            return None
        record = _with_control_file(self._folder, state.record)
        return None if record.is_cancelled else State(record, _of_all_volumes(state))

    def _order(self, name: str, **changes: Any) -> None:
        state = self._unfinished()
        if state is None or state.record.label.name != name:
            raise BackupError(f"there is no unfinished job {name!r} in {self._folder}")
        _write(self._folder, CONTROL_FILE, State(state.record._replace(**changes), []))
