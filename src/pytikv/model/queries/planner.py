"""Turn a query into a plan: the key or index to use (`paths`), the ranges to read, and the filters. No I/O.

An index that is not built is left out (`Plan.without`), so queries go on as before when a release declares a better
one.

Without `order_by`, the rows of a list of values come in the order of the values in the key or index. With an index over
elements each row appears once, at its first matching entry.

A query can be served from index entries alone (`Plan.held`) if it needs only covered fields and fields of the keys
whose type survives encoding: int, float, str, bytes, bool, UUID and None. (Enums, times and Decimals come back in an
equal but different form.)
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import WrongType
from pytikv.model.errors import RowError, shown
from pytikv.model.queries.conditions import Kind, Prefix, checked, identity_of, in_range, kind_of, listed
from pytikv.model.queries.paths import AccessPath, Shape, choose_path, element_fields
from pytikv.model.records.classes import Records
from pytikv.model.storage.layout import Layout, Range, Span
from pytikv.model.storage.table_schema import MAX_SHARDS, IndexSchema, Part
from pytikv.model.storage.tuples import Desc

__all__ = ["MAX_RANGES", "MAX_SHAPES", "Plan", "Planner"]

MAX_RANGES: Final = 1024
MAX_SHAPES: Final = 256
"""The number of shapes of queries whose paths a table remembers."""
_KEPT_BY_KEYS: Final = frozenset({int, float, str, bytes, bool, uuid.UUID, type(None)})


@dataclasses.dataclass(slots=True)
class Plan:
    """How to run a query. A *position* is a stored key of its ranges, without the head."""

    index: IndexSchema | None
    """The index to use, or None for the key."""
    spans: list[list[Span]]
    """Groups of ranges, read one after the other. The ranges of a group must be merged by `rank`."""
    filters: dict[str, Any]
    """Conditions to check for each row."""
    elements: frozenset[str]
    """Fields whose conditions are about elements."""
    reverse: bool
    held: frozenset[str]
    """The fields that can be read from the entries of the index."""
    ignored: Mapping[bytes, int]
    """If lists of values are merged: for the start of each range, the length of the values that the order ignores."""
    without: Callable[[frozenset[str]], Plan | None] = dataclasses.field(default=lambda _: None, compare=False)
    """Returns the best plan without some indexes, or None if the query needs one of them."""

    def describe(self) -> str:
        """Describe what is read, for people."""
        way = "the key" if self.index is None else f"index {self.index.name!r}"
        count = sum(map(len, self.spans))
        merged = ", merged" if self.ignored else ""
        turned = ", from the end" if self.reverse else ""
        rest = f", filtered by {' and '.join(self.filters)}" if self.filters else ""
        return f"{count} range{'' if count == 1 else 's'} of {way}{merged}{turned}{rest}"

    def identity(self, *, by_name: bool = False) -> str:
        """Return a text that identifies the query in every process, for cursors. `by_name`: as version 0.1 did."""
        ranges = [[(span.start, span.end) for span in group] for group in self.spans]
        filters = sorted([(field, identity_of(wanted)) for field, wanted in self.filters.items()])
        one = self.index
        index = one and (one.name if by_name else (one.name, one.parts, one.is_unique, one.each))
        return repr((index, ranges, filters, self.reverse, *self.ignored.values()))

    def holds(self, key: bytes) -> bool:
        """Tell whether a stored key is in one of the ranges."""
        return any(span.holds(key) for group in self.spans for span in group)

    def rank(self, position: bytes) -> tuple[bytes, bytes]:
        """Return the sort key of a position in ascending order: the bytes that the order uses, and the ignored ones."""
        if not self.ignored:
            return position, b""
        cut = next((self.ignored[span.start] for span in self.spans[0] if span.start <= position < span.end), 0)
        return position[cut:], position[:cut]

    def following(self, position: bytes | None) -> list[list[tuple[Span, int]]]:
        """Return the parts of the ranges that follow a position, each with the number of bytes that the order ignores.

        None is the beginning.
        """
        groups = [[(span, self.ignored.get(span.start, 0)) for span in group] for group in self.spans]
        if position is None:
            return groups
        rank = self.rank(position)
        groups = [[(self._following(span, cut, *rank), cut) for span, cut in group] for group in groups]
        return [rest for group in groups if (rest := [one for one in group if one[0].start < one[0].end])]

    def _following(self, span: Span, cut: int, used: bytes, ignored: bytes) -> Span:
        own = span.start[:cut]
        if self.reverse:
            return Span(span.head, span.start, min(span.end, own + used + (b"\0" if own < ignored else b"")))
        return Span(span.head, max(span.start, own + used + (b"" if own > ignored else b"\0")), span.end)


class Planner:
    """Plans the queries of one table. Threads may share it."""

    def __init__(self, layout: Layout, records: Records[Any]) -> None:
        self._layout = layout
        self._records = records
        self._elements = element_fields(layout)
        self._held = {name: self._held_by(index) for name, index in layout.schema.indexes.items()}
        self._paths: dict[Shape, AccessPath] = {}

    def _held_by(self, index: IndexSchema) -> frozenset[str]:
        if index.each is not None:
            return frozenset()
        keyed = {*index.fields, *self._layout.schema.key_fields} - set(index.covering)
        kept = {field for field in keyed if _KEPT_BY_KEYS.issuperset(self._records.classes_of(field) or (object,))}
        return frozenset({*index.covering, *kept})

    def order_of(self, order_by: Any) -> tuple[Part, ...]:
        """Check the argument `order_by`. Raises WrongType, RowError."""
        parts: dict[str, Part] = {}
        for one in () if order_by is None else order_by if isinstance(order_by, (tuple, list)) else (order_by,):
            field = one.value if isinstance(one, Desc) else one
            if not isinstance(field, str):
                raise WrongType(f"order_by must be a field, Desc(field) or a tuple of these, not {shown(order_by)}")
            if self._records.part(field) is None:
                raise self._unknown(field)
            if field in parts:
                raise self._records.error("is in order_by twice", field)
            parts[field] = Part(field, field is not one)
        return tuple(parts.values())

    def _unknown(self, field: str) -> RowError:
        return self._records.error(f"has no field {field!r}; it has {', '.join(self._records.fields)}")

    def plan(
        self,
        conditions: Mapping[str, Any],
        *,
        order: tuple[Part, ...] = (),
        index: str | None = None,
        reverse: bool = False,
        scan: bool = False,
    ) -> Plan:
        """Plan a query. Raises RowError: unknown field or index, no suitable index, or too many ranges."""
        records, wanted = self._records, {}
        for field, condition in conditions.items():
            if (found := records.part(field)) is None:
                raise self._unknown(field)
            wanted[field] = checked(records, field, condition, None if field in self._elements else found.classes)
        if index is not None and not isinstance(index, str):
            raise WrongType(f"index must be the name of an index, not {type(index).__name__}")
        kinds: list[tuple[str, Kind]] = [(field, kind_of(condition)) for field, condition in wanted.items()]
        return self._plan(Shape(tuple(kinds), order, index, scan), wanted, reverse)

    def _plan(self, shape: Shape, conditions: dict[str, Any], reverse: bool) -> Plan:
        path, filters = self._paths.get(shape) or self._choose(shape), dict(conditions)
        name = None if path.index is None else path.index.name
        ranges = self._ranges(path, [filters.pop(part.field) for part in path.parts[: path.served]])
        is_reversed = reverse != path.is_backward
        spans = [self._layout.spans(name, low, high) for low, high in sorted(ranges, reverse=is_reversed)]
        ignored = {}
        if path.merged and len(ranges) > 1:
            if sum(map(len, spans)) > MAX_SHARDS:
                text = f"would merge more than {MAX_SHARDS} ranges of shards for order_by: pass fewer values at once"
                raise self._records.error(text)
            spans, ignored = [list(itertools.chain(*spans))], {low: ranges[low, high] for low, high in sorted(ranges)}
        held = frozenset[str]() if name is None else self._held[name]
        plan = Plan(path.index, spans, filters, self._elements, is_reversed, held, ignored)
        if shape.named is None and name is not None:
            plan.without = functools.partial(self._without, shape, conditions, reverse)
        return plan

    def _choose(self, shape: Shape) -> AccessPath:
        if len(self._paths) >= MAX_SHAPES:
            self._paths.clear()
        path = self._paths[shape] = choose_path(self._layout, self._records, shape)
        return path

    def _without(self, shape: Shape, conditions: dict[str, Any], reverse: bool, names: frozenset[str]) -> Plan | None:
        try:
            return self._plan(shape._replace(left_out=names), conditions, reverse)
        except RowError:
            return None

    def _ranges(self, path: AccessPath, wanted: list[Any]) -> dict[Range, int]:
        """Return the ranges of some conditions, each with the length of its values in the merged parts."""
        layout, records, index, parts = self._layout, self._records, path.index, path.parts
        what = "the key" if index is None else f"index {index.name!r}"
        last = wanted.pop() if path.ends_in_range else None
        choices = [
            [records.key_part(part.field, value) for value in listed(one)]
            for part, one in zip(parts, wanted, strict=False)
        ]
        ranges: dict[Range, int] = {}
        for count, values in enumerate(itertools.product(*choices)):
            if count >= MAX_RANGES:
                text = f"would need more than {MAX_RANGES} ranges for this query: pass fewer values at once"
                raise records.error(text)
            low, high = (
                self._bounds(path, values, last, what)
                if path.ends_in_range
                else layout.equals(index, parts, values, what)
            )
            if low < high:
                merged = values[: path.merged]
                ranges[low, high] = len(layout.equals(index, parts, merged, what)[0]) if merged else 0
        return ranges

    def _bounds(self, path: AccessPath, before: Sequence[Any], wanted: Any, what: str) -> Range:
        """Return the key range of a range condition on the part that follows `before`."""
        layout, records, field = self._layout, self._records, path.parts[len(before)].field
        if isinstance(wanted, Prefix):
            return layout.beginning(path.index, path.parts, before, wanted.text, what)
        low, high = wanted
        try:
            if low is not None and high is not None and not in_range(low, None, high):
                return (b"", b"")
        except TypeError as error:
            raise records.error(f"has a range with bounds of different types: {shown(wanted)}", field) from error
        ends = [None if end is None else records.key_part(field, end) for end in (low, high)]
        return layout.between(path.index, path.parts, before, ends[0], ends[1], what)
