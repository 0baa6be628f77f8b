"""Merges the small files of a log into bundles, a little at a time, between the steps of its follower."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from itertools import groupby
from typing import Final

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.folders import Folder, Unreadable
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.format import logs
from pytikv.backup.format.logs import Extent, Packed, Write
from pytikv.backup.format.parts import MAX_PART_BYTES, Cipher, as_damage
from pytikv.backup.job import logger
from pytikv.backup.plan import log_layout
from pytikv.rt.clock import monotonic

_REMEMBERED_BYTES: Final = 64 << 10
"""Only smaller segments are packed again. For larger ones, separate compression and encryption cost little."""


class Merger:
    """Works through the merges that one listing calls for. Its failures are warnings, because they lose nothing."""

    def __init__(self, folder: Folder, backup_id: str, encrypt: Cipher | None) -> None:
        self._folder = folder
        self._id = backup_id
        self._encrypt = encrypt
        self._remembered: dict[str, list[Write]] = {}
        self._damaged: set[Extent] = set()
        self._unreadable: set[Extent] = set()
        """Those of the damaged files that get another chance after the next listing."""
        self._requests: Iterator[None] | None = None
        self._may_delete = True
        self._has_warned = False

    @property
    def is_busy(self) -> bool:
        """Whether work is left."""
        return self._requests is not None

    def remember(self, file: str, changes: list[Write], size: int) -> None:
        """Keep the changes of a new segment. Small ones can then become one segment, even if they are encrypted."""
        if size <= _REMEMBERED_BYTES:
            self._remembered[file] = changes
        if len(self._remembered) > 3 * log_layout.FANOUT:
            del self._remembered[next(iter(self._remembered))]

    def begin(self, log: Log, open_run: str) -> None:
        """Plan the merges of a log. Before `work`, write a head in the present format, which older releases refuse."""
        self._may_delete = True
        self._damaged -= self._unreadable
        self._unreadable.clear()
        self._requests = self._merge_all(log, open_run)

    def work(self, seconds: float) -> None:
        """Make at least one request, and continue for about `seconds`."""
        end = monotonic() + seconds
        try:
            for _ in self._requests or ():
                if monotonic() >= end:
                    return
        except BackupError as error:
            logger.warning("merging the log has failed, and will be tried again: %s", error)
        self._requests = None

    def _merge_all(self, log: Log, open_run: str) -> Iterator[None]:
        """Do the work, and yield after each request."""
        # These were left by a follower that was killed between writing a bundle and deleting its files.
        for file, outranked in log_layout.leftovers(log.extents):
            yield from self._retire(outranked, file)
        files = list(log.layout.files)
        while groups := log_layout.merges([file for file in files if file not in self._damaged], open_run):
            for group in groups:
                files += yield from self._merge(group)
            files = log_layout.layout(log.head, log.start, files).files

    def _merge(self, group: Sequence[Extent]) -> Generator[None, None, list[Extent]]:
        """Write a bundle in place of some files, and return the new files: none if one of them is damaged."""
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
        """Delete files, if the one that outranks them is sound."""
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
            logger.warning("%s; merging it will be tried again", error.as_outage())
            return None
        except BackupDamaged as error:
            self._damaged.add(file)
            logger.warning("%s; `pytikv verify` tells whether the log is still whole", error)
            return None
        return data
