"""Find the paths that may be the cheapest for a query. Only running them shows which one is. No I/O.

A path is left out if another path is at least as good whatever the data. That other path must search the same
conditions or more, and have each advantage that the first path has: giving the query's order, needing only index
entries and no rows, and having few ranges.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any, NamedTuple

from pytikv.model.queries.planning.paths import PathChoice
from pytikv.model.queries.planning.plans import IndexFacts
from pytikv.model.queries.planning.shapes import AccessPath, Shape


class _Merits(NamedTuple):
    searched: frozenset[str]
    gives_order: bool
    needs_no_rows: bool
    has_few_ranges: bool

    def include(self, other: _Merits) -> bool:
        if self.gives_order < other.gives_order or self.needs_no_rows < other.needs_no_rows:
            return False
        return self.searched >= other.searched and self.has_few_ranges >= other.has_few_ranges


def rivals_of(
    choice: PathChoice[Any], shape: Shape, facts: Mapping[str | None, IndexFacts], fixed: AccessPath | None
) -> list[AccessPath]:
    """Return the paths to try. `fixed` is the result of `choice.best`, which is preferred to an equal path."""
    paths = [_with_order(choice, path) for path in choice.paths()]
    paths = [path for path in paths if path.served or _may_stop_early(choice, shape, path)]
    paths.sort(key=choice.rank, reverse=True)
    if fixed is not None:
        paths.insert(0, fixed)

    kept: list[tuple[AccessPath, _Merits]] = []
    for path in paths:
        merits = _merits(shape, path, facts[None if path.index is None else path.index.name])
        if shape.one_of and merits.searched.isdisjoint(shape.one_of):
            continue
        if not any(others.include(merits) for _, others in kept):
            kept = [(other, others) for other, others in kept if not merits.include(others)]
            kept.append((path, merits))
    return [path for path, _ in kept]


def _with_order(choice: PathChoice[Any], path: AccessPath) -> AccessPath:
    return choice.ordering.arrange(path) or dataclasses.replace(path, needs_sort=True)


def _may_stop_early(choice: PathChoice[Any], shape: Shape, path: AccessPath) -> bool:
    """Tell whether a path that searches nothing is worth a try, because it gives the order of a query with a limit."""
    return shape.has_limit and not path.needs_sort and (path.index is None or bool(choice.ordering.parts))


def _merits(shape: Shape, path: AccessPath, facts: IndexFacts) -> _Merits:
    searched = frozenset(part.field for part in path.parts[: path.served])
    needs_no_rows = False
    if shape.fields is not None and not shape.has_function:
        filtered = {field for field, _ in shape.kinds} - searched
        sorted_by = [part.field for part in shape.order] if path.needs_sort else []
        needs_no_rows = facts.held.issuperset([*shape.fields, *filtered, *sorted_by])
    # Single keys share their requests, and a limit spares the ranges that are read one after the other.
    opens_all = not path.finds_single_keys and (path.merged or path.needs_sort or not shape.has_limit)
    has_few_ranges = not opens_all or searched.isdisjoint(shape.long_lists)
    return _Merits(searched, not path.needs_sort, needs_no_rows, has_few_ranges)
