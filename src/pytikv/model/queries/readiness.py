"""Find the plan that a reader can use: a declared index may not be built yet."""

from __future__ import annotations

from typing import TypeVar

from pytikv.client.txn.access import Reader
from pytikv.model.errors import SchemaError
from pytikv.model.queries.plans import Plan
from pytikv.model.rows.by_key import Rows

R = TypeVar("R")


async def usable_plan(txn: Reader, rows: Rows[R], plan: Plan) -> Plan:
    """Return a plan, or the best other one if its index is not built. Raises SchemaError if there is no other."""
    try:
        return await _usable(txn, rows, plan, asks_again=False)
    except SchemaError:
        # The index may have been built since the connection last read the catalog.
        return await _usable(txn, rows, plan, asks_again=True)


async def _usable(txn: Reader, rows: Rows[R], plan: Plan, *, asks_again: bool) -> Plan:
    missing: dict[str, SchemaError] = {}
    while plan.index is not None:
        try:
            await rows.catalog.require(txn, plan.index.name, asks_again=asks_again)
            return plan
        except SchemaError as error:
            missing[plan.index.name] = error
        other = plan.without(frozenset(missing))
        if other is None:
            raise next(iter(missing.values()))
        plan = other
    if missing:
        await rows.catalog.require_table(txn)
    return plan
