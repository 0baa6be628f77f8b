"""Keep rows in order when `value=1` matches 1, 1.0 and True, which an index stores apart. No I/O.

    index on (day, value), then the key     mon 1 #4   mon 1 #9   mon 1.0 #2   tue 1 #3
    select(value=1).order_by("day")         mon 1.0 #2   mon 1 #4   mon 1 #9   tue 1 #3

`running.ties` sorts each day's entries by key. If a day has many entries, it merges one range per class instead.
"""

from __future__ import annotations

import itertools

from pytikv.model.queries.planning.access_paths import Ties
from pytikv.model.queries.planning.plans import Plan, can_encode
from pytikv.model.queries.planning.positions import rank_of_value
from pytikv.model.queries.planning.searches import FILTER


def ties_across_classes(plan: Plan) -> Ties | None:
    """Return `Ties` that ignore the index's number field, or None if that is unnecessary or impossible."""
    index = plan.index
    # The bytes behind the number must identify a row, and that row must have a single entry.
    if index is None or index.is_unique or index.each or plan.layout.schema.is_text:
        return None
    later = enumerate(index.fields[plan.merged :], plan.merged)
    numbers = [at for at, field in later if plan.searches.get(field, FILTER).kind == "number"]
    if len(numbers) != 1:
        return None

    ties = plan.ties or Ties(numbers[0], plan.reverse)
    skipped = index.parts[ties.parts : numbers[0] + 1]
    fixed = plan.fixed_among(skipped)
    if not skipped or len(fixed) < len(skipped) or not all(map(can_encode, fixed.values())):
        return None
    return ties._replace(skipped=len(skipped))


def skipped_forms(plan: Plan, ties: Ties) -> set[bytes]:
    """Return every encoding of the skipped key parts that matches the query."""
    assert plan.index is not None
    parts = plan.index.parts[ties.parts : ties.parts + ties.skipped]
    forms = [[rank_of_value(part, value) for value in plan.searches[part.field].values] for part in parts]
    return {b"".join(pieces) for pieces in itertools.product(*forms)}
