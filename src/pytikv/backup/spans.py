"""`Span`, a range of transactional or raw keys, and set operations on spans. An empty end means no limit."""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, Literal

import msgspec

from pytikv.client.arguments import check_bytes, check_range, prefix_end
from pytikv.errors import InvalidArgument, format_key
from pytikv.types import KeyRange

Kind = Literal["txn", "raw"]
KINDS: Final[tuple[Kind, ...]] = ("txn", "raw")
KIND_NAMES: Final = {"txn": "transactional", "raw": "raw"}


class Span(msgspec.Struct, frozen=True, order=True, gc=False):
    """The keys of one kind in `[start, end)`."""

    kind: Kind
    start: bytes
    end: bytes

    def __str__(self) -> str:
        start = f" from {format_key(self.start)}" if self.start else ""
        end = f" below {format_key(self.end)}" if self.end else ""
        return f"{'the' if start or end else 'all'} {KIND_NAMES[self.kind]} keys{start}{end}"

    def contains(self, key: bytes) -> bool:
        """Return whether `key` is in the range."""
        return self.start <= key and (not self.end or key < self.end)

    def within(self, start: bytes, end: bytes) -> Span | None:
        """Return the intersection with `[start, end)`, or None if it is empty."""
        low, high = max(self.start, start), min(self.end or end, end or self.end)
        return Span(self.kind, low, high) if not high or low < high else None

    def overlap(self, other: Span) -> Span | None:
        """Return the intersection with `other`, or None if it is empty or the kinds differ."""
        return self.within(other.start, other.end) if self.kind == other.kind else None

    def overlaps(self, other: Span) -> bool:
        """Return True if this span and `other` have a key in common."""
        return self.overlap(other) is not None

    def after(self, end: bytes) -> Span | None:
        """Return the remainder of this span from the key `end` on, or None if the span ends there."""
        return None if end == self.end else Span(self.kind, end, self.end)

    def without(self, others: Iterable[Span]) -> list[Span]:
        """Subtract `others` from this span, and return the remaining spans in key order."""
        found: list[Span] = []
        start = self.start
        for other in sorted(filter(self.overlaps, others)):
            if start < other.start:
                found.append(Span(self.kind, start, other.start))
            if not other.end or not self.contains(other.end):
                return found
            start = max(start, other.end)
        return [*found, Span(self.kind, start, self.end)]


def any_overlap(some: Iterable[Span], others: Sequence[Span]) -> bool:
    """Return True if any span in `some` overlaps any span in `others`."""
    return any(one.overlaps(other) for one in some for other in others)


def of_kind(kind: Kind, spans: Iterable[Span]) -> list[Span]:
    """Return the spans of one kind."""
    return [span for span in spans if span.kind == kind]


def joined(spans: Iterable[Span]) -> list[Span]:
    """Sort disjoint spans, and merge those that are adjacent."""
    found: list[Span] = []
    for span in sorted(spans):
        if found and span.start and (found[-1].kind, found[-1].end) == (span.kind, span.start):
            span = Span(span.kind, found.pop().start, span.end)
        found.append(span)
    return found


def chosen_range(prefix: bytes | None, start: bytes | None, end: bytes | None) -> KeyRange:
    """Return the key range given by either `prefix`, or `start` and `end`. Raises InvalidArgument."""
    low, high = check_range(start, end)
    if prefix is not None:
        check_bytes("prefix", prefix)
        if low or high:
            raise InvalidArgument("give either a prefix, or a start and an end")
        return KeyRange(prefix, prefix_end(prefix))
    if high and low >= high:
        raise InvalidArgument(f"the start {format_key(low)} is not below the end {format_key(high)}")
    return KeyRange(low, high)


def check_kind(kind: Kind | None) -> None:
    """Raise InvalidArgument unless `kind` is None or the name of a kind."""
    if kind is not None and kind not in KINDS:
        raise InvalidArgument(f"kind must be 'txn' or 'raw', not {kind!r}")


def pieces(spans: Sequence[Span]) -> list[Span]:
    """Split the union of `spans` at all their bounds, so that no resulting span straddles a bound."""
    found = []
    for kind in KINDS:
        own = of_kind(kind, spans)
        starts = sorted({span.start for span in own} | {span.end for span in own if span.end})
        for start, end in pairwise([*starts, b""]):
            if any(span.contains(start) for span in own):
                found.append(Span(kind, start, end))
    return found
