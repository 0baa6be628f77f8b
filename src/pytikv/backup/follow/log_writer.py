"""The target of `backup --follow`: the log in the folder of a complete backup."""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Collection, Mapping
from typing import Final

from pytikv.backup.errors import BackupDamaged, BackupError, ChangesLost
from pytikv.backup.folder.documents import read_outline
from pytikv.backup.folder.folders import Folder, Unreadable, final_name
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.follow.merging import Merger
from pytikv.backup.follow.steps import Step
from pytikv.backup.format import logs, parts
from pytikv.backup.format.logs import HEAD_NAME, Extent, Head, Write
from pytikv.backup.format.manifests import MANIFEST
from pytikv.backup.format.parts import MAX_PAIR_BYTES, Cipher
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
"""Makes tiny changes count, so that their number in a segment has a limit."""


class LogWriter:
    """`Target` for a folder with the files `sizes`, whose backup has the timestamp `start`.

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
        """See `Target`."""
        return self._head.position

    @property
    def last_commit(self) -> int:
        """See `Target`."""
        return self._head.last_commit

    def _open(self, sizes: Mapping[str, int]) -> Log | None:
        """Return the log in the folder. Raises BackupDamaged if the listing shows that going on would be in vain."""
        if MANIFEST not in sizes:
            raise BackupDamaged(f"{self._folder.path(MANIFEST)} is missing: {self.remedy}")
        if not logs.has_log(sizes):
            return None
        try:
            # Only a head names the last commit, which shows whether the source was put back. So a run begins there.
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
            # The merger does nothing before `tidy`, and `resume` has written a head by then.
            self._merger.begin(log, self._run)

    def resume(self) -> None:
        """See `Target`."""
        if not self._is_fresh:
            self._load(self._folder.files())
        self._is_fresh = False
        self._write_head(is_stopped=False)

    def write(self, step: Step) -> None:
        """See `Target`."""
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
                raise ChangesLost(f"the pair of {format_key(key)} has more than 32 MiB, which no backup can hold")
            self._pending.append(change)
            self._size += size + _CHANGE_BYTES
        self._reached = max(self._reached, step.position)
        if not step.source_holds:
            self._before_restore = 0

    def flush(self) -> None:
        """See `Target`."""
        if self._pending or self._reached > self.position:
            self._write_segment()
            self._write_head(is_stopped=False)

    def tidy(self) -> None:
        """See `Target`. Now and then, this lists the folder: to notice lost files, and to find what to merge."""
        now = monotonic()
        is_due = self._new_segments >= log_layout.FANOUT or now >= self._looked_at + CHECK_EVERY_S
        if is_due and not self._merger.is_busy and (log := self._look()) is not None:
            self._merger.begin(log, self._run)
        self._merger.work(min((now - self._tidied_at) * _MERGE_SHARE, _MERGE_MOST_S))
        self._tidied_at = monotonic()

    def _look(self) -> Log | None:
        """List the folder, unless that has taken too much of the time lately. Raises BackupDamaged."""
        began = monotonic()
        if began < self._rest_until:
            return None
        log = self._open(self._folder.files())
        self._looked_at, self._new_segments = monotonic(), 0
        # Without the right to delete, the folder keeps growing.
        if (seconds := self._looked_at - began) > _SLOW_LISTING_S:
            self._rest_until = self._looked_at + 100 * seconds
        return log

    def save(self, ended: str = "") -> None:
        """See `Target`."""
        self._write_segment()
        self._write_head(is_stopped=True, ended=ended)
        if not ended:
            self._look()

    def is_replaced_by(self, name: str) -> bool:
        """Wait for the log in the sibling folder `name` to pass this log's end. Return False if it does not."""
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
    """Return the heads of earlier runs, and then their temporary files, which an incomplete head needs."""
    temporary = [name for name in names if final_name(name) != name and logs.is_log_file(final_name(name))]
    return [*filter(HEAD_NAME.match, names), *temporary]
