"""Find the hottest ranges of a run, and say what helps. No I/O.

Traffic is added up by label, because the regions of a table split while it grows. In each column, the busiest span of
a label shows the *shape* of its traffic. The shape with the most traffic decides the advice.
"""

import dataclasses
import enum
import functools
import shlex
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.files.escape import escape
from pytikv.settings.units import size_text
from pytikv.tools.heat.atlas import CATALOG, Atlas, Label, NamedRange, listed, printable
from pytikv.tools.heat.history import KINDS, History, Kind, Span

_SHOWN: Final = 3
_LEAST_SHARE: Final = 0.05
_CONCENTRATED: Final = 0.5
_LEAST_ADVISED: Final = 1024
"""The bytes per second from which PD considers writes hot."""
_SHARDS: Final = 16
_BACKTICK: Final = r"\x60"
"""In advice, backticks enclose commands."""


class Shape(enum.StrEnum):
    """Where in its parts the traffic is."""

    SHARED = "shared"
    """In a region with several parts."""
    WHOLE = "whole"
    """In a part that is only one region."""
    END = "end"
    """In the first or last region of a part."""
    INSIDE = "inside"
    MOVING = "moving"
    """In one region after the other."""
    SPREAD = "spread"
    """No region has half of it."""


class HotRange(NamedTuple):
    """The traffic of a label: mean bytes per second, and the share of all. `span` is its last busiest span."""

    kind: Kind
    label: Label
    parts: Sequence[NamedRange]
    rate: float
    share: float
    shape: Shape
    span: Span
    finding: str
    advice: str

    @property
    def figures(self) -> str:
        return f"{size_text(self.rate)}/s, {self.share:.0%} of all bytes {self.kind}"


@dataclasses.dataclass
class _Tally:
    """The traffic of one label, times the number of samples."""

    total: float = 0.0
    by_shape: Counter[Shape] = dataclasses.field(default_factory=Counter)
    last: dict[Shape, tuple[Span, float]] = dataclasses.field(default_factory=dict)
    """The last busiest span of each shape, with its share of the label's traffic."""
    inside: Counter[bytes] = dataclasses.field(default_factory=Counter)
    """The traffic with the shape `INSIDE`, by the start of the busiest span."""

    def conclude(self) -> tuple[Shape, Span, float]:
        """Return the shape with the most traffic, and its entry of `last`."""
        shape = self.by_shape.most_common(1)[0][0]
        moves = shape is Shape.INSIDE and max(self.inside.values()) < _CONCENTRATED * self.inside.total()
        return Shape.MOVING if moves else shape, *self.last[shape]


def hottest(history: History, atlas: Atlas, keyspace: str = "") -> list[HotRange]:
    """Return the labels with the most writes, then those with the most reads. `keyspace`: that of the user's URL."""
    found = []
    for kind in KINDS:
        tallies = _tallies(history, atlas, kind)
        everything = sum(tally.total for tally in tallies.values())
        ranked = sorted(tallies.items(), key=lambda item: item[1].total, reverse=True)
        for rank, (parts, tally) in enumerate(ranked[:_SHOWN]):
            if rank and tally.total < _LEAST_SHARE * everything:
                break
            shape, span, within = tally.conclude()
            rate, share = tally.total / history.samples, tally.total / everything
            finding = _finding(shape, span, within, parts, atlas)
            advice = _advice(kind, shape, span, parts, keyspace)
            if shape in (Shape.SHARED, Shape.WHOLE) and _was_split(span, history):
                advice = "The region has been split since."
            label = atlas.label(span.start, span.end)
            found.append(HotRange(kind, label, parts, rate, share, shape, span, finding, advice))
    return found


def _was_split(span: Span, history: History) -> bool:
    newest = next(column for column in reversed(history.columns) if column.samples)
    is_divided = any(span.start < border < span.end for border in newest.borders)
    return is_divided and all(other.borders != span.borders for other in newest.spans)


def _tallies(history: History, atlas: Atlas, kind: Kind) -> dict[tuple[NamedRange, ...], _Tally]:
    parts_in = functools.cache(lambda start, end: tuple(atlas.parts_in(start, end)))
    tallies: defaultdict[tuple[NamedRange, ...], _Tally] = defaultdict(_Tally)
    for column in history.columns:
        by_parts = defaultdict(list)
        for span in column.spans:
            if span.rate(kind):
                by_parts[parts_in(span.start, span.end)].append(span)
        for parts, spans in by_parts.items():
            total, busiest = sum(span.rate(kind) for span in spans), max(spans, key=lambda span: span.peak(kind))
            within = busiest.peak(kind) / total
            shape, tally = _shape(busiest, within, parts), tallies[parts]
            tally.total += total * column.samples
            tally.by_shape[shape] += round(total * column.samples)
            tally.last[shape] = busiest, within
            if shape is Shape.INSIDE:
                tally.inside[busiest.start] += round(total * column.samples)
    return tallies


def _shape(span: Span, within: float, parts: Sequence[NamedRange]) -> Shape:
    if within < _CONCENTRATED or not span.region_id:
        return Shape.SPREAD
    if len(parts) > 1:
        return Shape.SHARED
    if not parts:
        return Shape.INSIDE
    ends = (span.start <= parts[0].start) + (span.end >= parts[0].end)
    return (Shape.INSIDE, Shape.END, Shape.WHOLE)[ends]


def _finding(shape: Shape, span: Span, within: float, parts: Sequence[NamedRange], atlas: Atlas) -> str:
    if shape is Shape.SPREAD:
        return f"It is spread over several regions. The busiest has {within:.0%}."
    region = f"region {span.region_id} on store {span.store_id}"
    place = f"a bucket of {region}" if span.is_bucket else region
    if shape is Shape.SHARED:
        contents = listed(str(atlas.label(part.start, part.end)._replace(keyspace="")) for part in parts)
        return f"It is in {place}, which contains {contents}. PD does not tell which of them has the traffic."
    if shape is Shape.WHOLE:
        return f"All these keys are in {place}."
    keys = atlas.keys(span.start, span.end)
    place += f": the keys {keys}" if keys else ""
    if shape is Shape.MOVING:
        return f"It moves from region to region. Last, {within:.0%} of it was in {place}."
    return f"{within:.0%} of it is in {place}."


def _advice(kind: Kind, shape: Shape, span: Span, parts: Sequence[NamedRange], keyspace: str) -> str:
    if shape is Shape.SPREAD or span.peak(kind) < _LEAST_ADVISED or (parts and parts[0].detail == CATALOG):
        return ""
    tables = _split_commands([part for part in parts if part.place is not None], keyspace)
    if shape is Shape.SHARED and tables:
        commands = "; ".join(tables[:_SHOWN])
        return f"Give each table and index its own regions, then look again: `{commands}`."
    part = parts[0] if len(parts) == 1 else NamedRange(b"", b"", "")
    if part.shards and shape is Shape.WHOLE:
        return f"Its {part.shards} shards help only in separate regions: `{tables[0]}`."
    halve = f"split the region with `pd-ctl operator add split-region {span.region_id}`"
    otherwise = "" if shape is Shape.MOVING else f" Otherwise {halve}."
    if kind == "read":
        return f'Cache what rarely changes, or read from all replicas with `replica_read="mixed"`.{otherwise}'
    if part.shards or shape in (Shape.INSIDE, Shape.SHARED):
        return f"If many keys are written, {halve}. If it is one key, spread it over several, as `Counter` does."
    if part.place is None or part.place.is_text:
        return f"If the keys are written in order, as times and counters are, begin them with a hash.{otherwise}"
    values = "the indexed values" if part.index_name else "the keys"
    return (
        f"If {values} are written in order, as times and counters are, copy the rows to a table with "
        f"`shards={_SHARDS}`, and run `pytikv table split` for it.{otherwise}"
    )


def _split_commands(parts: Sequence[NamedRange], keyspace: str) -> list[str]:
    """Return the commands that split the tables of some parts, for a user whose URL has `keyspace`."""
    # Any of the tables may be the hot one, so if they are too many to name, all of their keyspace are split.
    is_named = len({(part.keyspace, part.place) for part in parts}) <= _SHOWN
    return list(dict.fromkeys(_split_command(part, keyspace, is_named=is_named) for part in parts))


def _split_command(part: NamedRange, keyspace: str, *, is_named: bool) -> str:
    assert part.place is not None
    words = ["pytikv", "table", "split"]
    if is_named:
        words.append(part.place.name)
    if is_named and part.place.prefix:
        words.append(f"--prefix={escape(part.place.prefix).replace('`', _BACKTICK)}")
    is_other = part.keyspace not in ("", keyspace or "DEFAULT")
    return (f"PYTIKV_KEYSPACE={shlex.quote(printable(part.keyspace))} " if is_other else "") + shlex.join(words)
