"""The target of `backup --follow`: the log in the folder of a complete backup."""

import contextlib
import secrets
import time
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final

from pytikv.backup.errors import BackupDamaged, BackupError, ChangesLost
from pytikv.backup.folder.documents import read_outline
from pytikv.backup.folder.folders import Folder, Unreadable, final_name
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.follow.steps import FollowStep
from pytikv.backup.format import logs, parts
from pytikv.backup.format.logs import HEAD_NAME, Extent, Head, Packed, Write
from pytikv.backup.format.manifests import MANIFEST
from pytikv.backup.format.parts import MAX_PAIR_BYTES, MAX_PART_BYTES, Cipher, as_damage
from pytikv.backup.job import logger
from pytikv.backup.moments import show
from pytikv.backup.plan import log_layout
from pytikv.errors import format_key
from pytikv.rt.clock import monotonic
from pytikv.types import Timestamp

CHECK_EVERY_S: Final = 600.0
_SLOW_LISTING_S: Final = 3.0
_MERGE_SHARE: Final = 0.5
"""Merging may take this share of the time since it last ran, up to `_MERGE_MOST_S`."""
_MERGE_MOST_S: Final = 2.0
SUCCESSOR_WAIT_S: Final = 20.0
_SUCCESSOR_LAG_MS: Final = 120_000
_LOOK_EVERY_S: Final = 0.25
_CHANGE_BYTES: Final = 50
"""An overhead that is added to the size of each change, to bound the number of tiny changes in a segment."""


class LogWriter:
    """The `Target` that appends to the log of a backup with the timestamp `start`. `sizes` is the folder's listing.

    Raises BackupDamaged and ChangesLost.
    """

    operation = "backup"
    remedy = "begin a new backup in a new folder"

    def __init__(
        self, folder: Folder, sizes: Mapping[str, int], backup_id: str, start: int, encrypt: Cipher | None
    ) -> None:
        self._folder = folder
        self._encrypt = encrypt
        self._start = start
        self._head = Head(backup_id, start, [])
        self._merger = Merger(folder, backup_id, encrypt)
        self._rest_until = 0.0
        self._load(sizes)

    def __str__(self) -> str:
        return f"the log in {self._folder}"

    @property
    def position(self) -> int:
        return self._head.position

    @property
    def last_commit(self) -> int:
        return self._head.last_commit

    def _open(self, sizes: Mapping[str, int]) -> Log | None:
        """Return the folder's log, or None if it has none. Raises BackupDamaged for missing or damaged files."""
        if MANIFEST not in sizes:
            raise BackupDamaged(f"{self._folder.path(MANIFEST)} is missing: {self.remedy}")
        if not logs.has_log(sizes):
            return None
        try:
            # Resume at the stored head, because only it has the last commit, which reveals a rewound source.
            log = Log(self._folder, sizes, self._head.backup, self._start, as_stated=True)
        except Unreadable as error:
            raise error.as_outage() from None
        except BackupDamaged as error:
            raise BackupDamaged(f"{error}: {self.remedy}") from None
        if log.problem:
            raise BackupDamaged(f"{log.problem}: {self.remedy}")
        return log

    def _load(self, sizes: Mapping[str, int]) -> None:
        """Begin a new run after the head that reaches furthest."""
        log = self._open(sizes)
        if log is not None:
            self._head = log.head
        if self._head.ended:
            raise ChangesLost(f"{self} ends at {show(self.position)}, because {self._head.ended}: {self.remedy}")
        self._leftovers = _leftovers(sizes)
        self._earlier_end = self._start if log is None else log.reach.shown.position
        self._earlier, self._run, self._count = self._head.runs, secrets.token_hex(6), 0
        self._pending: list[Write] = []
        self._size, self._reached, self._last_commit = 0, self.position, self.last_commit
        self._before_restore = self._head.before_restore
        self._is_fresh = True
        self._looked_at = self._tidied_at = monotonic()
        self._new_segments = 0
        if log is not None:
            # The merger does nothing before `maintain`, and `resume` has written a head by then.
            self._merger.begin(log, self._run)

    def resume(self) -> None:
        if not self._is_fresh:
            self._load(self._folder.files())
        self._is_fresh = False
        self._write_head(is_stopped=False)

    def write(self, step: FollowStep) -> None:
        if step.source_holds:
            self._before_restore = self._before_restore or int(self._reached)
        for change in step.changes:
            commit_ts, key, value = change
            if self._size >= parts.PART_BYTES:
                self._reached = max(self._reached, commit_ts - 1)
                self._write_segment()
            size = len(key) + len(value or b"")
            if size > MAX_PAIR_BYTES:
                self.save("a pair was too large")
                raise ChangesLost(
                    f"the key and value of {format_key(key)} take more than 32 MiB, which is the limit of a backup"
                )
            self._pending.append(change)
            self._size += size + _CHANGE_BYTES
        self._reached = max(self._reached, step.position)
        if not step.source_holds:
            self._before_restore = 0

    def flush(self) -> None:
        if self._pending or self._reached > self.position:
            self._write_segment()
            self._write_head(is_stopped=False)

    def maintain(self) -> None:
        """Merge segments for a short time. Periodically list the folder, to notice lost files and to plan merges."""
        now = monotonic()
        is_due = self._new_segments >= log_layout.FANOUT or now >= self._looked_at + CHECK_EVERY_S
        if is_due and not self._merger.is_busy and (log := self._look()) is not None:
            self._merger.begin(log, self._run)
        self._merger.work(min((now - self._tidied_at) * _MERGE_SHARE, _MERGE_MOST_S))
        self._tidied_at = monotonic()

    def _look(self) -> Log | None:
        """List the folder and return its log, or None if a slow listing was too recent. Raises BackupDamaged."""
        began = monotonic()
        if began < self._rest_until:
            return None
        log = self._open(self._folder.files())
        self._looked_at, self._new_segments = monotonic(), 0
        # Without permission to delete, the folder keeps growing, so limit the time spent on listing it.
        if (seconds := self._looked_at - began) > _SLOW_LISTING_S:
            self._rest_until = self._looked_at + 100 * seconds
        return log

    def may_end(self, stopped_at: float) -> bool:
        """Return True, because a log can be continued later."""
        return True

    def save(self, ended: str = "") -> None:
        self._write_segment()
        self._write_head(is_stopped=True, ended=ended)
        if not ended:
            self._look()

    def is_replaced_by(self, name: str) -> bool:
        """Return True if the log in the sibling folder `name` reaches this log's end within `SUCCESSOR_WAIT_S`."""
        folder, limit = self._folder.sibling(name), monotonic() + SUCCESSOR_WAIT_S
        with contextlib.suppress(BackupError):
            label = read_outline(folder).label
            while monotonic() < limit:
                log = Log(folder, folder.files(), label.id, label.ts or 0)
                behind_ms = Timestamp(self.position).physical_ms - Timestamp(log.end).physical_ms
                if log.problem or log.head.is_stopped or behind_ms > _SUCCESSOR_LAG_MS:
                    return False
                if log.end >= self.position:
                    return True
                time.sleep(_LOOK_EVERY_S)
        return False

    def _write_segment(self) -> None:
        if not self._pending:
            return
        extent = Extent(self._run, self._count, self._count, int(self._reached))
        name, data = logs.pack(self._head.backup, extent, self._pending, self._encrypt)
        self._folder.write(name, data)
        self._merger.remember(name, self._pending, self._size)
        self._last_commit = max(self._last_commit, self._pending[-1][0])
        self._pending, self._size = [], 0
        self._count += 1
        self._new_segments += 1

    def _write_head(self, *, is_stopped: bool, ended: str = "") -> None:
        runs = [*self._earlier, (self._run, self._count)] if self._count else self._earlier
        head = Head(
            self._head.backup, int(self._reached), runs, is_stopped, ended, self._last_commit, self._before_restore
        )
        self._folder.write(logs.head_name(self._run), logs.encode_head(head))
        self._head = head
        # Until then, readers need an earlier head to place the segments that it does not count.
        if head.position >= self._earlier_end:
            self._remove_leftovers()

    def _remove_leftovers(self) -> None:
        names, self._leftovers = self._leftovers, []
        # A follower need not have the right to delete.
        with contextlib.suppress(BackupError):
            for name in names:
                self._folder.remove(name)


def _leftovers(names: Collection[str]) -> list[str]:
    """Return the files to delete: the heads of earlier runs, and after them the temporary files that back them up."""
    temporary = [name for name in names if final_name(name) != name and logs.is_log_file(final_name(name))]
    return [*filter(HEAD_NAME.match, names), *temporary]


# --- merging ----------------------------------------------------------------------------------------------------------

_REMEMBERED_BYTES: Final = 64 << 10
"""Only segments up to this size are recompressed together. Larger ones gain little from it."""


class Merger:
    """Merges log segments into bundles, a few requests at a time. Failures are only logged, because no data is lost."""

    def __init__(self, folder: Folder, backup_id: str, encrypt: Cipher | None) -> None:
        self._folder = folder
        self._id = backup_id
        self._encrypt = encrypt
        self._remembered: dict[str, list[Write]] = {}
        self._damaged: set[Extent] = set()
        self._unreadable: set[Extent] = set()
        """The files in `_damaged` that only gave I/O errors. They are retried after the next listing."""
        self._requests: Iterator[None] | None = None
        self._may_delete = True
        self._has_warned = False

    @property
    def is_busy(self) -> bool:
        """Whether planned merges remain."""
        return self._requests is not None

    def remember(self, file: str, changes: list[Write], size: int) -> None:
        """Cache the changes of a small new segment, so that it can be repacked with others without decryption."""
        if size <= _REMEMBERED_BYTES:
            self._remembered[file] = changes
        if len(self._remembered) > 3 * log_layout.FANOUT:
            del self._remembered[next(iter(self._remembered))]

    def begin(self, log: Log, open_run: str) -> None:
        """Plan the merges of `log`.

        Before calling `work`, write a head in the current format, so that older releases refuse the log.
        """
        self._may_delete = True
        self._damaged -= self._unreadable
        self._unreadable.clear()
        self._requests = self._merge_all(log, open_run)

    def work(self, seconds: float) -> None:
        """Merge for about `seconds`, making at least one request."""
        end = monotonic() + seconds
        try:
            for _ in self._requests or ():
                if monotonic() >= end:
                    return
        except BackupError as error:
            logger.warning(
                "the small segments of a backup's log could not be merged; the follower will try again: %s", error
            )
        self._requests = None

    def _merge_all(self, log: Log, open_run: str) -> Iterator[None]:
        """Delete redundant files and perform all due merges, yielding after each request to the folder."""
        # These were left by a follower that was killed between writing a bundle and deleting its files.
        for file, outranked in log_layout.leftovers(log.extents):
            yield from self._retire(outranked, file)
        files = list(log.layout.files)
        while groups := log_layout.merges([file for file in files if file not in self._damaged], open_run):
            for group in groups:
                files += yield from self._merge(group)
            files = log_layout.layout(log.head, log.start, files).files

    def _merge(self, group: Sequence[Extent]) -> Generator[None, None, list[Extent]]:
        """Replace the files in `group` with a bundle. Return `[bundle]`, or `[]` if a file is damaged."""
        segments: list[Packed] = []
        for is_remembered, some in groupby(group, lambda file: file.file in self._remembered):
            if is_remembered:
                segments.append(self._repack(list(some)))
                continue
            for file in some:
                if (data := self._read(file)) is None:
                    return []
                segments += logs.segments_in(file, data)
                yield
        extent = logs.joined(group)
        name, data = logs.bundle(extent, segments)
        self._folder.write(name, data)
        yield
        bundle = extent._replace(file=name, size=len(data))
        yield from self._retire(group, bundle)
        return [bundle]

    def _repack(self, files: Sequence[Extent]) -> Packed:
        changes = [change for file in files for change in self._remembered.pop(file.file)]
        return logs.pack(self._id, logs.joined(files), changes, self._encrypt)

    def _retire(self, files: Sequence[Extent], successor: Extent) -> Iterator[None]:
        """Delete `files`, but only after `successor`, which contains their segments, was read back intact."""
        if not self._may_delete or successor in self._damaged or self._read(successor) is None:
            return
        for file in files:
            try:
                self._folder.remove(file.file)
            except BackupError as error:
                self._keep_files(error)
                return
            yield

    def _keep_files(self, error: BackupError) -> None:
        # A follower need not have the right to delete.
        self._may_delete = False
        if not self._has_warned:
            self._has_warned = True
            logger.warning("%s. Unless merged segments are deleted, listing the log takes longer each day", error)

    def _read(self, file: Extent) -> bytes | None:
        """Return the contents of a file, or None if it is damaged. Such a file is left as it is."""
        try:
            with as_damage(self._folder.path(file.file)):
                data = self._folder.read(file.file, MAX_PART_BYTES)
                logs.check_hash(file.file, data)
        except Unreadable as error:
            self._damaged.add(file)
            self._unreadable.add(file)
            logger.warning("%s; the follower will try again to merge the segments of this log", error.as_outage())
            return None
        except BackupDamaged as error:
            self._damaged.add(file)
            logger.warning("%s; `pytikv verify` reports whether the backup's log is still complete", error)
            return None
        return data
