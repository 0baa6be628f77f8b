"""Read the parents or the children of a page of rows, for `Select.with_related` and `Select.with_children`.

Parents are read by their keys. The children of each row are a query of their own, so its order, offset and limit mean
what they always do. All of these run `in_lockstep`.
"""

import functools
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.for_tables.access import backend_of, has_written, is_serializable, now_ts, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.model.queries.language.columns import Column, name_of
from pytikv.model.queries.language.leaves import one_of
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.per_table import Queries
from pytikv.model.queries.running.executor import Finish, RowPages
from pytikv.model.queries.running.reads import Reads, in_lockstep
from pytikv.model.queries.running.semi_join import CorrelatedQuery
from pytikv.model.records.values import comparable
from pytikv.model.references.relations import Relations, reference_between
from pytikv.model.storage.layout import given_key

_PARENTS_AT_ONCE: Final = 512

Key = tuple[Any, ...]


class Source(NamedTuple):
    """The `Select` that was passed to `with_related` or `with_children`, taken apart."""

    queries: Queries[Any]
    query: Query
    finish: Finish
    spelled: str
    """The method call as Python source, for the `repr` of the outer query."""


class Parent(NamedTuple):
    """A parent relation. For each row it finds the row of `source` whose key is in the row's `fields`."""

    fields: tuple[str, ...]
    source: Source

    async def read(self, keys: Sequence[Key], reads: Reads) -> list[object]:
        """Return the parent row for each of `keys`, or None where it is missing."""
        rows, shown = self.source.queries.rows, self.source.query.fields
        encoded = {key: rows.layout.encoded(given_key(key)) for key in keys if None not in key}
        records = await rows.load(reads.txn, list(encoded.values()), reads.read)
        found = {key: record for key, record in zip(encoded, records, strict=True) if record is not None}
        txn = reads.txn
        # A serializable transaction has just read that these parents are missing, and cannot commit if they are not.
        may_look_again = len(found) < len(encoded) and not is_serializable(txn)
        if may_look_again and isinstance(txn, AsyncTransaction) and txn.is_pessimistic:
            found |= await self._newer(txn, {key: one for key, one in encoded.items() if key not in found})
        if shown is not None:
            found = {key: {name: rows.records.get(record, name) for name in shown} for key, record in found.items()}
        results = dict(zip(found, await self.source.finish(reads, list(found.values())), strict=True))
        return [results.get(key) for key in keys]

    async def _newer(self, txn: AsyncTransaction, encoded: Mapping[Key, bytes]) -> dict[Key, Any]:
        """Read parents at a new timestamp, since a pessimistic write may refer to one newer than its snapshot."""
        rows, backend = self.source.queries.rows, backend_of(txn)
        wanted = {key: one for key, one in encoded.items() if not has_written(txn, rows.layout.row_key(one))}
        records = await rows.load(snapshot_at(backend, await now_ts(backend)), list(wanted.values()))
        return {key: record for key, record in zip(wanted, records, strict=True) if record is not None}


class Children(NamedTuple):
    """A child relation. For each row it finds the rows of `source` whose `child_fields` equal the row's `fields`."""

    fields: tuple[str, ...]
    source: Source
    child_fields: tuple[str, ...]

    def check(self) -> None:
        """Plan the query for the children now, so that it fails even if there is no parent row."""
        self.source.queries.planner.plan(self._among(self.source.query, [() for _ in self.child_fields]))

    async def read(self, keys: Sequence[Key], reads: Reads) -> list[object]:
        """Return a list of child rows for each of the parents' `keys`."""
        query = CorrelatedQuery(reads, self.source.query)
        lists: list[list[object]] = []
        for at in range(0, len(keys), _PARENTS_AT_ONCE):
            some = keys[at : at + _PARENTS_AT_ONCE]
            lists += await query.run(functools.partial(self._of_each, some))

        # The children of all parents get their own related rows together.
        results = iter(await self.source.finish(reads, [row for rows in lists for row in rows]))
        return [[next(results) for _ in rows] for rows in lists]

    async def _of_each(self, keys: Sequence[Key], reads: Reads, query: Query) -> list[list[object]]:
        return await in_lockstep(reads, [functools.partial(self._of, query, key) for key in keys])

    async def _of(self, query: Query, key: Key, reads: Reads) -> list[object]:
        queries = self.source.queries
        query = self._among(query, [(part,) for part in key])
        plan = queries.planner.plan(query)
        return await RowPages(reads.txn, queries.rows, plan, query, reads_all=True, reads=reads).rest()

    def _among(self, query: Query, values: Sequence[Sequence[object]]) -> Query:
        """Return `query` restricted to the rows that have, in each of `child_fields`, one of that field's `values`."""
        subjects = [self.source.queries.types.of(field).subject for field in self.child_fields]
        own = map(one_of, subjects, values)
        return query._replace(conditions=(*own, *query.conditions), correlated=self.child_fields)


Relative = Parent | Children


async def with_relatives(
    queries: Queries[Any], relatives: Sequence[Relative], reads: Reads, rows: Sequence[Any]
) -> list[tuple[object, ...]]:
    """Return a tuple for each of `rows`: the row, followed by its parent or children for each of `relatives`."""
    if not rows:
        return []
    # With `only`, the rows are dicts.
    get = dict.__getitem__ if isinstance(rows[0], Mapping) else queries.rows.records.get
    readers = []
    for relative in relatives:
        keys = [tuple([comparable(get(row, field)) for field in relative.fields]) for row in rows]
        readers.append(functools.partial(relative.read, keys))
    return list(zip(rows, *await in_lockstep(reads, readers), strict=True))


Via = str | Column | tuple[str | Column, ...] | None
"""The argument `via`, which names the fields of a reference."""


def parent_of(relations: Relations | None, source: Source, via: Via) -> Parent:
    """Return the relation for `with_related`. `relations` are the references of the child table."""
    if source.query._replace(fields=None) != Query():
        raise InvalidArgument(
            "with_related cannot take conditions, an order or a limit. To choose rows by their parents, write "
            "Has(parents.select(...))"
        )
    reference = reference_between(relations, source.queries.rows.schema, names_in(via))
    return Parent(reference.fields, source)


def children_of(parents: Queries[Any], relations: Relations | None, source: Source, via: Via) -> Children:
    """Return the relation for `with_children`. `relations` are the references of the child table."""
    schema = parents.rows.schema
    reference = reference_between(relations, schema, names_in(via))
    children = Children(schema.key_fields, source, reference.fields)
    children.check()
    return children


def check_relative(relative: Relative, query: Query, *, gives_values: bool) -> None:
    """Raise InvalidArgument unless the rows of `query` include the fields by which `relative` is looked up."""
    if gives_values:
        raise InvalidArgument(
            "with_related and with_children need records or dicts, not tuples: call only() instead of values()"
        )
    if query.fields is not None and not set(query.fields).issuperset(relative.fields):
        raise InvalidArgument(f"related rows are found by {' and '.join(relative.fields)}: add that to only()")


def spelled_call(method: str, other: object, via: Via) -> str:
    """Return a call of `with_related` or `with_children` as Python source, for a repr."""
    names = names_in(via)
    if names is None:
        return f"{method}({other!r})"
    return f"{method}({other!r}, via={names[0] if len(names) == 1 else names!r})"


def names_in(via: Via) -> tuple[str, ...] | None:
    """Return the field names in `via`, or None if it was not given."""
    if via is None:
        return None
    return tuple(map(name_of, via if isinstance(via, tuple) else (via,)))
