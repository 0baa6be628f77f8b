"""Where the ranges of a backup go in a store, under their old or a new name, and which parts hold them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pytikv.backup.format.parts import Block, Part
from pytikv.backup.spans import KINDS, Span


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


class PartIndex:
    """Finds the parts of a manifest by their ranges."""

    def __init__(self, parts: Sequence[Part]) -> None:
        self._parts = {kind: [part for part in parts if part.span.kind == kind] for kind in KINDS}

    def tasks(self, routes: Iterable[Route]) -> list[Task]:
        """Divide routes by parts."""
        return [
            Task(part, route, route.forward(inside)) for route in routes for part, inside in self.parts_in(route.source)
        ]

    def parts_in(self, span: Span) -> Iterator[tuple[Part, Span]]:
        """Iterate over the parts that overlap `span`, each with the overlap."""
        parts = self._parts[span.kind]
        first = max(bisect_right(parts, span.start, key=lambda part: part.span.start) - 1, 0)
        for at in range(first, len(parts)):
            if (inside := span.overlap(parts[at].span)) is not None:
                yield parts[at], inside
            elif at > first:
                return
