"""Turn a condition on one field into ranges of stored keys. No I/O.

`&`, `|` and `~` become the intersection, union and complement of ranges. All lists of ranges here are sorted, and their
ranges are half-open, not empty and disjoint.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence

from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.leaves import Between, OneOf, StartsWith
from pytikv.model.queries.language.values import equal_numbers, wider_bounds
from pytikv.model.records.values import ValueType
from pytikv.model.storage.key_encoding import Range
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import IndexSchema


def _union(ranges: Iterable[Range]) -> list[Range]:
    found: list[Range] = []
    for start, end in sorted(ranges):
        if found and start <= found[-1][1]:
            found[-1] = (found[-1][0], max(end, found[-1][1]))
        elif start < end:
            found.append((start, end))
    return found


def _complement(ranges: Sequence[Range], whole: Range) -> list[Range]:
    borders = [whole[0], *(border for one in ranges for border in one), whole[1]]
    return [(start, end) for start, end in zip(borders[::2], borders[1::2], strict=True) if start < end]


def _intersection(parts: Sequence[Sequence[Range]]) -> list[Range]:
    # The ranges of one part are disjoint, so a key is in all n parts if n more ranges have begun than ended before it.
    starts = sorted([start for part in parts for start, _ in part])
    ends = sorted([end for part in parts for _, end in part])
    return [(start, end) for start, end in zip(starts[len(parts) - 1 :], ends, strict=False) if start < end]


@dataclasses.dataclass(slots=True)
class PartRanges:
    """The ranges of one part of the key or an index, among the keys that begin with the values `_before`.

    `_loose` is the field's type if its values may have several classes. The ranges may then hold too many keys.
    """

    _layout: Layout
    _index: IndexSchema | None
    _before: Sequence[object]
    _loose: ValueType | None

    def of(self, condition: Condition) -> list[Range]:
        """Return the ranges of the keys that meet a condition. Raises RowError for a value that no key can have."""
        match condition:
            case Between():
                return self._between(condition)
            case OneOf():
                return _union(self._equal(key) for value in condition.values for key in self._keys(value))
            case StartsWith():
                return _union([self._layout.encoding.beginning(self._index, self._before, condition.text)])
            case AllOf():
                return _intersection(list(map(self.of, condition.parts)))
            case AnyOf():
                return _union(one for part in condition.parts for one in self.of(part))
            case Negation():
                return _complement(self.of(condition.inner), self._half_open(None, None))
            case _:
                raise AssertionError(f"{condition!r} is only a filter")

    def _keys(self, value: object) -> Sequence[object]:
        if value is None and self._layout.schema.is_text:
            return ()  # such an index is used only if no row that it lacks meets the condition
        return (value,) if self._loose is None else equal_numbers(value, self._loose)

    def _equal(self, value: object) -> Range:
        return self._layout.encoding.equals(self._index, [*self._before, value])

    def _half_open(self, low: object, high: object) -> Range:
        return self._layout.encoding.between(self._index, self._before, low, high)

    def _between(self, wanted: Between) -> list[Range]:
        if self._loose is None or wanted.constant():
            return self._bounded(wanted.low, wanted.high, wanted.includes_low, wanted.includes_high)
        # Keys are sorted by class first, so an open end must stop at the end of the bound's class.
        found: list[Range] = []
        for sample, low, high in wider_bounds(wanted.low, wanted.high, self._loose):
            of_class = self._layout.encoding.of_class(self._index, self._before, sample)
            found += _intersection([[of_class], self._bounded(low, high, includes_low=True, includes_high=True)])
        return _union(found)

    def _bounded(self, low: object, high: object, includes_low: bool, includes_high: bool) -> list[Range]:
        start, end = self._half_open(low, high)
        found = [(start, end)] if start < end else []
        if high is not None and includes_high:
            found = _union([*found, self._equal(high)])
        if low is not None and not includes_low:
            found = _intersection([found, _complement([self._equal(low)], self._half_open(None, None))])
        return found
