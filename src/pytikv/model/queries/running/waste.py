"""Log a `Select` that reads far more rows than it returns, once for each form of query."""

from __future__ import annotations

import logging
import weakref
from typing import Any, Final

from pytikv.model.queries.planning.paths import PathChoice
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.shapes import Shape
from pytikv.model.rows.by_key import Rows

logger: Final = logging.getLogger("pytikv")

MIN_WASTE: Final = 1000
"""A query that has read fewer rows is never logged."""
_RATIO: Final = 100
_MAX_FORMS: Final = 1000
"""After so many forms of queries on one table, no further one is logged."""

_logged: Final[weakref.WeakKeyDictionary[Rows[Any], set[tuple[object, ...]]]] = weakref.WeakKeyDictionary()


def report_waste(rows: Rows[Any], plan: Plan, read: int, returned: int) -> None:
    """Log a warning if a path has read a hundred times the rows that the query has returned."""
    shape = plan.shape
    if shape is None or read < max(MIN_WASTE, _RATIO * returned):
        return
    logged = _logged.setdefault(rows, set())
    form = (frozenset(shape.kinds), shape.order)
    if form in logged or len(logged) >= _MAX_FORMS:
        return
    logged.add(form)

    index = PathChoice(rows.layout, rows.records, shape).advice()
    advice = f"declare {index}" if index else "no index can search its other conditions, so add one that an index can"
    text = "%s of table %r has read %d rows to return %d: %s. This is logged once"
    logger.warning(text, _named(shape), rows.schema.name, read, returned, advice)


def _named(shape: Shape) -> str:
    """Describe a query without its values, which do not belong into a log."""
    fields = " and ".join(field for field, _ in shape.kinds)
    order = ", ".join(part.field for part in shape.order)
    return "a query" + (fields and f" by {fields}") + (order and f" in the order of {order}")
