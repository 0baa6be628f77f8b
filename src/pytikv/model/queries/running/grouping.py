"""Read the rows of a query into an `Accumulation`, for `aggregate`, `group_by`, `distinct` and `count_by`.

`AggregatePlanner` chooses what to read. All reads go through `RowPages`, so a serializable transaction depends on the
ranges and fields that were used, as it does for any query.
"""

import typing
from collections.abc import Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.errors import SchemaError
from pytikv.model.queries.language.aggregates import refuse_collection
from pytikv.model.queries.language.columns import FieldTypes, has_elements
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.aggregate_planner import AggregatePlanner
from pytikv.model.queries.planning.optimizer import Optimizer
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.accumulation import Accumulation, ColumnPage, Totals, elements_of, elements_or_values
from pytikv.model.queries.running.executor import RowPages, prepared, tree_of, with_subqueries
from pytikv.model.queries.running.index_scan import trusts_entries
from pytikv.model.queries.running.observing import noted
from pytikv.model.queries.running.steps import reader_of_fields
from pytikv.model.records.fields import Field
from pytikv.model.records.hints import arms_but_none, is_a
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.table_schema import Part


class Grouping[R]:
    """Runs one call of `aggregate`, `group_by`, `distinct` or `count_by`."""

    def __init__(self, rows: Rows[R], types: FieldTypes[R], optimizer: Optimizer[R]) -> None:
        self._rows = rows
        self._types = types
        self._optimizer = optimizer

    async def aggregate(self, txn: Reader, query: Query, totals: Totals) -> dict[str, Any]:
        """Return the aggregates of all rows."""
        plan = await self._begin(txn, query, totals)
        planner = self._planner(plan, query, totals)
        ends = await self._prepared_ends(txn, planner, totals)
        if ends is None:
            return (await self._accumulated(txn, plan, planner, totals)).result()[0]
        found: dict[str, Any] = {}
        for (name, aggregate), end in zip(totals.aggregates.items(), ends, strict=True):
            single = totals._replace(aggregates={name: aggregate})
            found |= (await self._of_rows(txn, *end, single)).result()[0]
        return found

    async def groups(self, txn: Reader, query: Query, totals: Totals) -> list[dict[str, Any]]:
        """Return the fields and aggregates of each group."""
        plan = await self._begin(txn, query, totals)
        return (await self._accumulated(txn, plan, self._planner(plan, query, totals), totals)).result()

    async def distinct(self, txn: Reader, query: Query) -> list[dict[str, Any]]:
        """Return the rows of a query with `distinct`. They are groups without aggregates."""
        rows = await self.groups(txn, query.before_distinct(), self._totals_of_distinct(query))
        fields = query.fields or ()
        return [{field: row[field] for field in fields} for row in rows[query.offset :][: query.limit]]

    def plan_of_distinct(self, query: Query) -> QueryPlan:
        """Return the plan that reads the input of `distinct`. Raises the errors that do not depend on the data."""
        totals, query = self._totals_of_distinct(query), query.before_distinct()
        plan = self._optimizer.plan(query)
        if plan.pending is not None:
            return plan
        return self._planner(plan, query, totals).best()

    def _totals_of_distinct(self, query: Query) -> Totals:
        fields = query.fields or ()
        order = {part.field: part for part in query.order}
        for field in order:
            if field not in fields:
                text = "is not returned by this distinct query, so it cannot be its order"
                raise self._rows.records.error(text, field)
        for field in fields:
            refuse_collection(self._types.of(field), "distinct")
            order.setdefault(field, Part(field))
        return Totals("distinct", {}, tuple(order.values()), query.max_distinct)

    async def count_by(self, txn: Reader, query: Query, field: str) -> dict[Any, int]:
        """Return the number of rows for each value. A row with a collection counts once for each distinct element."""
        kind, each = self._types.of(field), None
        totals = Totals("count_by", {}, (Part(field),))
        if has_elements(kind) and not _is_fixed_tuple(self._rows.records.part(field)):
            totals, each = totals._replace(keys_of=elements_of), field
        elif kind.classes is None:
            totals = totals._replace(keys_of=elements_or_values)
        plan = await self._begin(txn, query, totals, each)
        return dict((await self._accumulated(txn, plan, self._planner(plan, query, totals, each), totals)).sizes)

    # --- reading ------------------------------------------------------------------------------------------------------

    async def _begin(self, txn: Reader, query: Query, totals: Totals, each: str | None = None) -> QueryPlan:
        plan = self._optimizer.plan(query)
        if plan.pending is None and (last := await self._rows.bindings.outdated(txn)) is not None:
            self._rows = last
            pages = self._probable_pages(txn, plan, self._planner(plan, query, totals, each), totals)
            await pages.renew(counts=not totals.fields())
        self._rows = await self._rows.on(txn)
        return await with_subqueries(txn, plan)

    def _probable_pages(
        self, txn: Reader, plan: QueryPlan, planner: AggregatePlanner[R], totals: Totals
    ) -> RowPages[R]:
        """Return the query that will run first if all indexes are built, so that its requests can be prefetched."""
        query = planner.query
        if not totals.groups and (ends := planner.ends(list(totals.aggregates.values()))):
            plan, query = ends[0]
        elif plan.choices is not None or (totals.fields() and not query.is_sliced):
            plan = planner.best()
        return RowPages(txn, self._rows, plan, query, reads_all=True)

    def _planner(self, plan: QueryPlan, query: Query, totals: Totals, each: str | None = None) -> AggregatePlanner[R]:
        return AggregatePlanner(self._rows, self._types, self._optimizer, plan, query, totals.fields(), each)

    async def _prepared_ends(
        self, txn: Reader, planner: AggregatePlanner[R], totals: Totals
    ) -> list[tuple[QueryPlan, Query]] | None:
        """Return a one-row query with its plan for each `Min` or `Max`, which reads one end of an index.

        Return None if the aggregates cannot be computed that way, for example because an index is not built.
        """
        ends = planner.ends(list(totals.aggregates.values()))
        if ends is None:
            return None
        try:
            ends = [(await prepared(txn, self._rows, plan, is_resumed=False), query) for plan, query in ends]
            for plan, _ in ends:
                # Only a union has this order, and its arms need their indexes too.
                if plan.is_stand_in:
                    await tree_of(txn, self._rows, plan)
        except SchemaError:
            return None
        return ends if all(planner.is_as_narrow(plan) for plan, _ in ends) else None

    async def _accumulated(
        self, txn: Reader, plan: QueryPlan, planner: AggregatePlanner[R], totals: Totals
    ) -> Accumulation:
        """Aggregate all rows of the query, from index entries alone if possible. `plan` is the query's own plan."""
        if plan.choices is not None:
            plan = planner.best()
        elif totals.fields() and not planner.query.is_sliced and trusts_entries(txn):
            plan = await prepared(txn, self._rows, planner.best(), is_resumed=False)
            if planner.is_direct(plan):
                return await self._of_entries(txn, plan, planner, totals)
        return await self._of_rows(txn, plan, planner.query, totals)

    async def _of_rows(self, txn: Reader, plan: QueryPlan, query: Query, totals: Totals) -> Accumulation:
        pages = RowPages(txn, self._rows, plan, query, reads_all=True)
        step, fields = Accumulation(self._rows.records, totals), totals.fields()
        get = reader_of_fields(self._rows.records, query.fields)

        async def read() -> None:
            while rows := await pages.next_page():
                step.add(ColumnPage(len(rows), {field: [get(row, field) for row in rows] for field in fields}))

        if fields:
            await noted(pages, read())
        else:
            step.add(ColumnPage(await noted(pages, pages.count()), {}))
        return step

    async def _of_entries(
        self, txn: Reader, plan: QueryPlan, planner: AggregatePlanner[R], totals: Totals
    ) -> Accumulation:
        pages = RowPages(txn, self._rows, plan, planner.query._replace(fields=()), reads_all=True)
        index = plan.index
        assert index is not None
        # An entry has a single element already.
        if totals.keys_of is elements_of:
            totals = totals._replace(keys_of=iter)
        step = Accumulation(self._rows.records, totals)

        async def read() -> None:
            while pairs := await pages.next_stored():
                entries = EntryPage(self._rows.layout, index, pairs, plan.head_size)
                step.add(ColumnPage(len(pairs), self._columns(entries, planner, totals.fields())))
                pages.accept(len(pairs))

        await noted(pages, read())
        return step

    def _columns(
        self, entries: EntryPage, planner: AggregatePlanner[R], fields: Sequence[str]
    ) -> dict[str, Sequence[Any]]:
        keyed = tuple(field for field in fields if planner.is_in_key(entries.index, field))
        columns: dict[str, Sequence[Any]] = dict(entries.columns(keyed))
        for field in keyed:
            kind = planner.kind_of(field)
            # Keys hold the values of an enum's members.
            if not kind.exact.issuperset(map(type, columns[field])):
                typed = {value: kind.typed(value) for value in set(columns[field])}
                columns[field] = [typed[value] for value in columns[field]]
        if others := tuple(field for field in fields if field not in keyed):
            rows = self._rows.fields_of_entries(entries, others)
            columns |= {field: [row[field] for row in rows] for field in others}
        return columns


def _is_fixed_tuple(field: Field | None) -> bool:
    """Return True if `field` holds tuples of a fixed length, which `count_by` counts as single values."""
    assert field is not None
    return any(is_a(arm, tuple) and _has_fixed_length(arm) for arm in arms_but_none(field.hint))


def _has_fixed_length(arm: object) -> bool:
    members = typing.get_args(arm)
    return hasattr(arm, "_fields") or (bool(members) and ... not in members)
