"""Reads what a restore takes from a backup: ranges under their old or a new name, with or without damaged parts."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pytikv.backup.archives import Archive
from pytikv.backup.errors import BackupDamaged
from pytikv.backup.parts import Block, Part
from pytikv.backup.spans import KINDS, Span
from pytikv.client.pages import Pair


class Route(NamedTuple):
    """A span of a backup. Its keys, its start and its end begin with `old`, which becomes `new` in the store."""

    source: Span
    old: bytes = b""
    new: bytes = b""

    def forward(self, span: Span) -> Span:
        """Return a part of `source` as it is in the store."""
        return Span(span.kind, self._moved(span.start), self._moved(span.end))

    def backward(self, span: Span) -> Span:
        """Undo `forward`."""
        return Route(self.source, self.new, self.old).forward(span)

    def moved(self, block: Block) -> Block:
        """Return a block as it is in the store."""
        if self.old == self.new:
            return block
        return Block(self._moved(block.end), list(map(self._moved, block.keys)), block.values, block.expires)

    def _moved(self, key: bytes) -> bytes:
        return self.new + key[len(self.old) :]


class Task(NamedTuple):
    """What one part contributes to the store's `span`."""

    part: Part
    route: Route
    span: Span

    @property
    def source(self) -> Span:
        """The span in the backup."""
        return self.route.backward(self.span)


class Source:
    """A backup that is being restored. With `skip_damaged`, `lost` has the tasks that gave no blocks, and why."""

    def __init__(self, archive: Archive, *, skip_damaged: bool) -> None:
        self.archive = archive
        self.lost: dict[Task, str] = {}
        self._skip_damaged = skip_damaged
        self._parts = {kind: [part for part in archive.parts if part.span.kind == kind] for kind in KINDS}
        self._last: tuple[Part, list[Block] | str] | None = None

    def tasks(self, routes: Iterable[Route]) -> list[Task]:
        """Divide routes by parts."""
        return [
            Task(part, route, route.forward(inside))
            for route in routes
            for part, inside in self._parts_in(route.source)
        ]

    def _parts_in(self, span: Span) -> Iterator[tuple[Part, Span]]:
        parts = self._parts[span.kind]
        first = max(bisect_right(parts, span.start, key=lambda part: part.span.start) - 1, 0)
        for at in range(first, len(parts)):
            if (inside := parts[at].span.within(span.start, span.end)) is not None:
                yield parts[at], inside
            elif at > first:
                return

    def require(self, routes: Iterable[Route]) -> None:
        """Raise BackupDamaged for what shows without reading: missing files and wrong sizes."""
        if not self._skip_damaged:
            self.archive.require([task.part for task in self.tasks(routes)])

    def read(self, task: Task) -> Iterator[Block]:
        """Iterate over the blocks of a task. Raises BackupDamaged before the first one."""
        try:
            yield from map(task.route.moved, self.archive.read(task.part, task.source))
        except BackupDamaged as error:
            if not self._skip_damaged:
                raise
            self.lost[task] = str(error)

    def check(self, task: Task) -> None:
        """Find out now whether the part of a task is damaged."""
        next(self.read(task), None)

    def scan(self, span: Span) -> Iterator[Pair]:
        """Iterate over the pairs of a span of the backup, in one thread. Raises BackupDamaged."""
        overlay = self.archive.overlay
        return self._scan_saved(span) if overlay is None else overlay.pairs(span, self._scan_saved(span))

    def _scan_saved(self, span: Span) -> Iterator[Pair]:
        for part, inside in self._parts_in(span):
            for block in self._blocks(part):
                found = block.within(inside)
                yield from zip(found.keys, found.values, strict=True)

    def scan_sound(self, span: Span) -> Iterator[Pair]:
        """Like `scan`. With `skip_damaged`, damaged parts have no pairs."""
        for _, inside in self._parts_in(span):
            try:
                yield from self.scan(inside)
            except BackupDamaged:
                if not self._skip_damaged:
                    raise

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
