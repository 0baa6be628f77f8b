"""Settle on the plan that runs: read its subqueries, and pass over indexes that are not built."""

from __future__ import annotations

from typing import TypeVar

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.errors import SchemaError
from pytikv.model.queries.plans import Plan
from pytikv.model.queries.query import Query
from pytikv.model.queries.subqueries import bound, subqueries_of
from pytikv.model.rows.by_key import Rows

R = TypeVar("R")


async def with_subqueries(txn: Reader, plan: Plan) -> Plan:
    """Return a plan with the results of its subqueries, if it waits for any."""
    if plan.pending is None:
        return plan
    return plan.pending.plan_with({one: await one.read(txn) for one in plan.pending.subqueries})


async def with_results(txn: Reader, query: Query) -> Query:
    """Like `with_subqueries`, for a query from which many plans will be made."""
    results = {one: await one.read(txn) for one in subqueries_of(query.conditions)}
    return query._replace(conditions=tuple([bound(condition, results) for condition in query.conditions]))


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
