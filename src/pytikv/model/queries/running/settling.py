"""Settle on the plan that runs: read its subqueries, and pass over indexes that are not built."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypeVar

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.errors import SchemaError
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import Results, Use, bound, innermost_first, subqueries_of
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.rows.by_key import Rows

R = TypeVar("R")


async def with_subqueries(txn: Reader, plan: Plan) -> Plan:
    """Return a plan with the results of its subqueries, if it waits for any."""
    if plan.pending is None:
        return plan
    subqueries, plan_with, changes_rows = plan.pending
    return plan_with(await _results(txn, subqueries, changes_rows))


async def with_results(txn: Reader, query: Query) -> Query:
    """Like `with_subqueries`, for a query from which many plans will be made."""
    results = await _results(txn, subqueries_of(query.conditions), query.changes_rows)
    return query._replace(conditions=tuple([bound(condition, results) for condition in query.conditions]))


async def _results(txn: Reader, uses: Iterable[Use], changes_rows: bool) -> Results:
    """Read subqueries from the inside out, so that their depth takes no room on the stack."""
    results: dict[Use, Sequence[object]] = {}
    for use in innermost_first(uses):
        results[use] = await use.read(txn, results, changes_rows)
    return results


async def settled(txn: Reader, rows: Rows[R], plan: Plan, *, is_resumed: bool) -> Plan:
    """Return the plan to run. `is_resumed`: the query begins at a position. Raises SchemaError."""
    plan = await with_subqueries(txn, plan)
    if plan.index is None:
        await rows.catalog.require_table(txn)
    elif is_resumed:
        # The position belongs to this index, so no other one will do.
        await rows.catalog.require(txn, plan.index.name)
    else:
        plan = await _usable_plan(txn, rows, plan)
    return plan


async def _usable_plan(txn: Reader, rows: Rows[R], plan: Plan) -> Plan:
    """Return a plan, or the best other one if its index is not built. Raises SchemaError if there is no other."""
    try:
        return await _usable(txn, rows, plan, asks_again=False)
    except SchemaError:
        # The index may have been built since the connection last read the catalog.
        return await _usable(txn, rows, plan, asks_again=True)


async def _usable(txn: Reader, rows: Rows[R], plan: Plan, *, asks_again: bool) -> Plan:
    errors: list[SchemaError] = []
    while plan.index is not None:
        try:
            await rows.catalog.require(txn, plan.index.name, asks_again=asks_again)
            return plan
        except SchemaError as error:
            errors.append(error)
        other = plan.fallback()
        if other is None:
            raise errors[0]
        plan = other
    await rows.catalog.require_table(txn)
    return plan
