"""Check the arguments of `Select.with_related` and `Select.with_children`, and make their `Relative`. No I/O."""

from __future__ import annotations

from typing import Any

from pytikv.errors import InvalidArgument
from pytikv.model.queries.language.columns import Column, name_of
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.per_table import Queries
from pytikv.model.queries.related import Children, Parent, Relative, Source
from pytikv.model.references.choosing import reference_between
from pytikv.model.references.relations import Relations

Via = str | Column | tuple[str | Column, ...] | None
"""The fields of a reference."""


def parent_of(relations: Relations | None, source: Source, via: Via) -> Parent:
    """Return the parent of the rows of the table that has `relations`."""
    if source.query._replace(fields=None) != Query(is_select=True):
        raise InvalidArgument(
            "with_related cannot take conditions, an order or a limit. To choose rows by their parents, write "
            "Has(parents.select(...))"
        )
    reference = reference_between(relations, source.queries.rows.schema, names_in(via))
    return Parent(reference.fields, source)


def children_of(parents: Queries[Any], relations: Relations | None, source: Source, via: Via) -> Children:
    """Return the children of the rows of `parents`. `relations` are those of the children's table."""
    schema = parents.rows.schema
    reference = reference_between(relations, schema, names_in(via))
    children = Children(schema.key_fields, source, reference.fields)
    children.check()
    return children


def check_relative(relative: Relative, query: Query, *, gives_values: bool) -> None:
    """Raise InvalidArgument unless the rows of a query have the fields by which a relative is found."""
    if gives_values:
        raise InvalidArgument("related rows need records or dicts: call only() instead of values()")
    if query.fields is not None and not set(query.fields).issuperset(relative.fields):
        raise InvalidArgument(f"related rows are found by {' and '.join(relative.fields)}: add that to only()")


def spelled_call(method: str, other: object, via: Via) -> str:
    """Return a call of `with_related` or `with_children` as it is written."""
    names = names_in(via)
    if names is None:
        return f"{method}({other!r})"
    return f"{method}({other!r}, via={names[0] if len(names) == 1 else names!r})"


def names_in(via: Via) -> tuple[str, ...] | None:
    """Return the names of the fields of a reference."""
    if via is None:
        return None
    return tuple(map(name_of, via if isinstance(via, tuple) else (via,)))
