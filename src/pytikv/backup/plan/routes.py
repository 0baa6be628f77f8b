"""Where the ranges of a backup go in a store, under their old or a new name, and which parts hold them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pytikv.backup.format.parts import Block, Part
from pytikv.backup.spans import Span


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
        # A manifest in one file may mix the kinds. One in pages has a kind after the other, and is not read here.
        self._parts = sorted(parts, key=lambda part: part.span.kind) if isinstance(parts, list) else parts

    def tasks(self, routes: Iterable[Route]) -> Iterator[Task]:
        """Divide routes by parts."""
        for route in routes:
            for part, inside in self.parts_in(route.source):
                yield Task(part, route, route.forward(inside))

    def parts_in(self, span: Span) -> Iterator[tuple[Part, Span]]:
        """Iterate over the parts that overlap `span`, each with the overlap."""
        parts = self._parts
        if not parts:
            return

        def place(one: Span) -> tuple[bool, bytes]:
            return one.kind != parts[0].span.kind, one.start

        first = max(bisect_right(parts, place(span), key=lambda part: place(part.span)) - 1, 0)
        for at in range(first, len(parts)):
            part = parts[at]
            if (inside := span.overlap(part.span)) is not None:
                yield part, inside
            elif at > first:
                return
