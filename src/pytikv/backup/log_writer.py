"""The target of `backup --follow`: the log in the folder of a complete backup."""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from pytikv.backup import logs, manifests, parts
from pytikv.backup.errors import BackupDamaged, BackupError, ChangesLost
from pytikv.backup.folders import Folder
from pytikv.backup.logs import HEAD_NAME, Head, Log
from pytikv.backup.manifests import MANIFEST
from pytikv.backup.moments import show
from pytikv.backup.parts import MAX_PAIR_BYTES, Cipher
from pytikv.backup.steps import Step, Write
from pytikv.errors import format_key
from pytikv.types import Timestamp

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
        self._load(sizes)

    def __str__(self) -> str:
        return f"the log in {self._folder}"

    @property
    def position(self) -> int:
        """See `Target`."""
        return self._head.position

    def _load(self, sizes: Mapping[str, int]) -> None:
        """Begin a new run after the head that reaches furthest."""
        if MANIFEST not in sizes:
            raise BackupDamaged(f"{self._folder.path(MANIFEST)} is missing: {self.remedy}")
        if logs.has_log(sizes):
            log = Log(self._folder, sizes, self._head.backup, self._start)
            if log.missing:
                raise BackupDamaged(f"{log.missing}: {self.remedy}")
            self._head = log.head
        if self._head.ended:
            raise ChangesLost(f"{self} ends at {show(self.position)}, because {self._head.ended}: {self.remedy}")
        self._old_heads = list(filter(HEAD_NAME.match, sizes))
        self._earlier, self._run, self._count = self._head.runs, secrets.token_hex(6), 0
        self._pending: list[Write] = []
        self._size, self._reached = 0, self.position
        self._is_fresh = True

    def resume(self) -> None:
        """See `Target`."""
        if not self._is_fresh:
            self._load(self._folder.files())
        self._is_fresh = False
        self._write_head(is_stopped=False)

    def write(self, step: Step) -> None:
        """See `Target`."""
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

    def flush(self) -> None:
        """See `Target`."""
        if self._pending or self._reached > self.position:
            self._write_segment()
            self._write_head(is_stopped=False)

    def save(self, ended: str = "") -> None:
        """See `Target`."""
        self._write_segment()
        self._write_head(is_stopped=True, ended=ended)

    def is_replaced_by(self, name: str) -> bool:
        """Return whether the folder `name` beside this one has a sound log that goes on, and passes this log's end."""
        folder, limit = self._folder.sibling(name), time.monotonic() + SUCCESSOR_WAIT_S
        with contextlib.suppress(BackupError):
            label = manifests.outline(manifests.read(folder)).label
            while time.monotonic() < limit:
                log = Log(folder, folder.files(), label.id, label.ts or 0)
                behind_ms = Timestamp(self.position).physical_ms - Timestamp(log.end).physical_ms
                if log.missing or log.head.is_stopped or behind_ms > _SUCCESSOR_LAG_MS:
                    return False
                if log.end >= self.position:
                    return True
                time.sleep(_LOOK_EVERY_S)
        return False

    def _write_segment(self) -> None:
        if self._pending:
            name = f"{logs.stem(self._run, self._count)}-{self._reached}"
            self._folder.write(*logs.pack(self._head.backup, name, self._pending, self._encrypt))
            self._pending, self._size, self._count = [], 0, self._count + 1

    def _write_head(self, *, is_stopped: bool, ended: str = "") -> None:
        runs = [*self._earlier, (self._run, self._count)] if self._count else self._earlier
        head = replace(self._head, position=int(self._reached), runs=runs, is_stopped=is_stopped, ended=ended)
        self._folder.write(f"log-{self._run}.json", manifests.encode(head))
        self._head = head
        while self._old_heads:
            # A follower need not have the right to delete.
            with contextlib.suppress(BackupError):
                self._folder.remove(self._old_heads.pop())
