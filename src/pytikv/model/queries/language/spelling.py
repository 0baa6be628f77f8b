"""Write a query as the chain of calls that makes it, for the `repr` of a `Select`. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pytikv.model.queries.language.conditions import Condition, separated
from pytikv.model.queries.language.query import Query
from pytikv.model.storage.table_schema import Part


def spelled_part(part: Part) -> str:
    """Return a part of an order or an index as it is written."""
    return f"Desc({part.field!r})" if part.is_descending else repr(part.field)


def pieces_of_query(
    query: Query, functions: Sequence[Callable[..., object]], *, gives_values: bool
) -> list[str | Condition]:
    """Return the calls from `select` on. They are the same in every process, because cursors depend on them."""
    names = [getattr(function, "__name__", type(function).__name__) for function in functions]
    arguments = separated(", ", [*query.conditions, *names])
    calls = []
    if query.named is not None:
        calls.append(f"using({query.named!r})")
    if query.order:
        calls.append(f"order_by({', '.join(map(spelled_part, query.order))})")
    if query.offset:
        calls.append(f"offset({query.offset})")
    if query.limit is not None:
        calls.append(f"limit({query.limit})")
    if query.scan:
        calls.append("allow_scan()")
    if query.max_sorted is not None:
        calls.append(f"allow_sort(max_rows={query.max_sorted})")
    if query.fields is not None:
        method = "values" if gives_values else "only"
        calls.append(f"{method}({', '.join(map(repr, query.fields))})")
    if query.max_distinct is not None:
        calls.append("distinct()")
    return ["select(", *arguments, ")", *(f".{call}" for call in calls)]
