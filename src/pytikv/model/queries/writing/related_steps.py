"""`Has` in `delete_in_steps`: which conditions a job can take, and which rows its walk visits.

The walk follows the other conditions, and each step asks the related tables about its own rows. A job must not change
these tables, because the rows that it deletes would then depend on the size and the order of its steps.
"""

# ruff: noqa: SLF001 (the parts of a subquery are hidden only from the users of `Select`)

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, cast

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.links import CASCADE, RESTRICT, Link
from pytikv.model.errors import SchemaError
from pytikv.model.queries.language.conditions import Condition, Negation
from pytikv.model.queries.language.leaves import one_of
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import InQuery, Use, subqueries_in, subqueries_of
from pytikv.model.queries.running.reads import Reads
from pytikv.model.storage.place import Place
from pytikv.model.storage.table_schema import TableSchema

MAX_LISTED: Final = 10_000
"""If the query of a `Has` has no more rows than this, the walk searches for their values."""


def all_subqueries(query: Query) -> list[Use]:
    """Return the subqueries of a query at any depth."""
    found = subqueries_in(query)
    for use in found:
        found += [inner for inner in subqueries_in(use.query()) if inner not in found]
    return found


def changed_relative(table: Declaration, query: Query) -> Place | None:
    """Return a table that a subquery reads, and that deleting the rows of the query may change."""
    links = [pair for pair in _acting_links(table) if not _excludes_children(query, pair[0])]
    for link, child in links:
        if link.on_delete == CASCADE:
            links += [pair for pair in _acting_links(child) if pair not in links]
    changed = {table.schema.place, *(link.child for link, _ in links)}
    read = [_schema_of(use.condition).place for use in all_subqueries(query)]
    return next((place for place in read if place in changed), None)


def related_tables(table: Declaration, query: Query) -> set[Place]:
    """Return the tables that deleting the rows of a query reads or changes."""
    found = {_schema_of(use.condition).place for use in all_subqueries(query)}
    shrinking = [table]
    for parent in shrinking:
        found.update(parent.children, parent.children_by_name())
        cascades = [child for link, child in _acting_links(parent) if link.on_delete == CASCADE]
        shrinking += [child for child in cascades if child not in shrinking]
    return found - {table.schema.place}


def _acting_links(parent: Declaration) -> Iterator[tuple[Link, Declaration]]:
    """Yield the references along which a delete changes children, each with the table of these children."""
    for child in [*parent.children.values(), *parent.children_by_name().values()]:
        for link in child.parents:
            if link.target.place == parent.schema.place and link.on_delete != RESTRICT:
                yield link, child


def _excludes_children(query: Query, link: Link) -> bool:
    """Tell whether a query selects only rows that have no child by a reference, so that nothing cascades along it."""
    for condition in query.conditions:
        if isinstance(condition, Negation) and isinstance(condition.inner, InQuery):
            schema, children = _schema_of(condition.inner), condition.inner.source._as_subquery()
            if (schema.place, children.fields) == (link.child, link.fields) and not children.may_exclude_rows(schema):
                return True
    return False


def _schema_of(condition: InQuery) -> TableSchema:
    schema: TableSchema = cast("Any", condition.source)._queries.rows.schema
    return schema


def candidates(query: Query) -> Query:
    """Return a query without subqueries that has at least the rows of `query`."""
    if not subqueries_in(query):
        return query
    plain = [condition for condition in query.conditions if not subqueries_of([condition])]
    return query._replace(conditions=tuple(plain), scan=True)


async def fewer_candidates(reader: Reader, query: Query) -> Query:
    """Like `candidates`, but a `Has` with few related rows becomes a list of values, which an index can search."""
    lists: list[Condition] = []
    for condition in query.conditions:
        if not isinstance(condition, InQuery) or not condition.can_read:
            continue
        first_rows = condition.source._as_subquery().at_most(MAX_LISTED + 1)._replace(changes_rows=True)
        # `Use.read` leaves out the rows with None, so its result would not show whether the limit was reached.
        try:
            rows = await condition.source._read_rows(Reads(reader), first_rows)
        except SchemaError:
            # Its index may not be built yet. The steps only ask about their own rows, and raise if that fails too.
            continue
        if len(rows) <= MAX_LISTED:
            rows = condition.converted([row for row in rows if None not in row])
            lists += [one_of(subject, [row[at] for row in rows]) for at, subject in enumerate(condition.subjects())]
    wider = candidates(query)
    return wider._replace(conditions=(*wider.conditions, *lists))
