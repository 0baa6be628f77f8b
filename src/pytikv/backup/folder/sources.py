"""Reads what a restore takes from a backup, with or without damaged parts."""

from __future__ import annotations

from collections.abc import Iterator

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.archives import Archive
from pytikv.backup.format.parts import Block, Part
from pytikv.backup.plan.routes import PartIndex, Task
from pytikv.backup.spans import Span
from pytikv.client.pages import Pair


class Source:
    """A backup that is being restored. `lost` maps each task that was skipped as damaged to the reason."""

    def __init__(self, archive: Archive) -> None:
        self.archive = archive
        self.lost: dict[Task, str] = {}
        self._index = PartIndex(archive.parts)
        self._last: tuple[Part, list[Block] | str] | None = None

    def read(self, task: Task) -> Iterator[Block]:
        """Iterate over the blocks of a task. Raises BackupDamaged before the first one."""
        try:
            yield from map(task.route.moved, self.archive.read(task.part, task.source))
        except BackupDamaged as error:
            if not self.archive.skip_damaged:
                raise
            self.lost[task] = str(error)

    def read_log(self, task: Task) -> Iterator[Block]:
        """Iterate over the blocks of a task as if its part were empty."""
        overlay = self.archive.overlay
        return map(task.route.moved, () if overlay is None else overlay.blocks(task.source, ()))

    def check(self, task: Task) -> None:
        """Find out now whether the part of a task is damaged."""
        next(self.read(task), None)

    def scan(self, span: Span) -> Iterator[Pair]:
        """Iterate over the pairs of a span of the backup, in one thread. Raises BackupDamaged."""
        overlay = self.archive.overlay
        return self._scan_saved(span) if overlay is None else overlay.pairs(span, self._scan_saved(span))

    def _scan_saved(self, span: Span) -> Iterator[Pair]:
        for part, inside in self._index.parts_in(span):
            for block in self._blocks(part):
                found = block.within(inside)
                yield from zip(found.keys, found.values, strict=True)

    def scan_sound(self, span: Span) -> Iterator[Pair]:
        """Like `scan`. With `skip_damaged`, damaged parts have only the pairs of the log."""
        for _, inside in self._index.parts_in(span):
            try:
                yield from self.scan(inside)
            except BackupDamaged:
                if not self.archive.skip_damaged:
                    raise
                if self.archive.overlay is not None:
                    yield from self.archive.overlay.pairs(inside, ())

    def catalogs(self) -> Iterator[bytes]:
        """Iterate over the keys of all catalog rows, also those that the manifest does not list. Raises BackupError."""
        parts = [part for part in self.archive.parts if part.span.kind == "txn"]
        # Manifests of earlier releases list no catalogs.
        has_lists = any(part.catalogs for part in parts)
        saved: list[bytes] = []
        try:
            for part in parts:
                if has_lists and not part.may_have_unlisted:
                    saved += part.catalogs
                else:
                    saved += [key for block in self._blocks(part) for key in block.catalogs()]
        except BackupDamaged as error:
            raise BackupError(f"{error}, so not all tables are known: give the table's prefix with --prefix") from None
        yield from saved if self.archive.overlay is None else self.archive.overlay.catalogs(saved)

    def _blocks(self, part: Part) -> list[Block]:
        # Several look-ups in a row usually concern the same part.
        if self._last is None or self._last[0] != part:
            try:
                self._last = (part, list(self.archive.read_saved(part, part.span)))
            except BackupDamaged as error:
                self._last = (part, str(error))
        if isinstance(self._last[1], str):
            raise BackupDamaged(self._last[1])
        return self._last[1]
