"""Choose the plan that finally runs: read its subqueries, and skip indexes that are not built."""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeVar

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.errors import SchemaError
from pytikv.model.queries.planning.plans import Plan, Tree
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.semi_join import check_with_none, read_whole
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.table_schema import IndexSchema

R = TypeVar("R")


async def with_subqueries(txn: Reader, plan: Plan, reads: Reads | None = None) -> Plan:
    """Return a plan with the results of its subqueries, unless its `choices` decide whether to read them."""
    if plan.pending is None or plan.choices is not None:
        return plan
    subqueries, plan_with, changes_rows = plan.pending
    return plan_with(await read_whole(reads or Reads(txn), subqueries, changes_rows))


async def prepared(txn: Reader, rows: Rows[R], plan: Plan, *, is_resumed: bool, reads: Reads | None = None) -> Plan:
    """Return the plan to run. `is_resumed`: the query begins at a position. Raises SchemaError."""
    if plan.pending is not None:
        plan = await with_subqueries(txn, plan, reads)
    if plan.index is None:
        await rows.catalog.require_table(txn)
    elif is_resumed:
        # The position belongs to this index, so no other one will do.
        await rows.catalog.require(txn, plan.index.name)
    elif not rows.catalog.may_search(txn, plan.index.name):
        # The next best plan may have to read its subqueries.
        plan = await _usable_plan(txn, rows, plan)
        if plan.pending is not None:
            plan = await with_subqueries(txn, plan, reads)
    return plan.in_layout(rows.layout)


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


async def tree_of(txn: Reader, rows: Rows[R], plan: Plan) -> Tree | None:
    """Return the choices of a prepared plan that need only built indexes. None if the plan itself must run.

    Raises SchemaError if the plan cannot run by itself and all its choices need an index that is not built.
    """
    assert plan.choices is not None
    if plan.pending is not None:
        # Check now, because a trial would ignore this error whenever another option wins.
        check_with_none(plan.pending.subqueries)
    tree = plan.choices.tree(frozenset(await _unbuilt(txn, rows, plan, asks_again=False)))
    if tree is not None or (plan.pending is None and not plan.is_stand_in):
        return tree
    errors = await _unbuilt(txn, rows, plan, asks_again=True)
    tree = plan.choices.tree(frozenset(errors))
    if tree is None:
        raise next(iter(errors.values()))
    return tree


async def _unbuilt(txn: Reader, rows: Rows[R], plan: Plan, *, asks_again: bool) -> dict[str, SchemaError]:
    """Return the error for each index that a query might use, but that is not built."""
    assert plan.shape is not None
    fields = {*plan.searches, *(part.field for part in plan.shape.order), *rows.schema.key_fields}
    errors = {}
    for name, index in rows.schema.indexes.items():
        if _may_serve(index, fields, plan):
            try:
                await rows.catalog.require(txn, name, asks_again=asks_again)
            except SchemaError as error:
                errors[name] = error.with_traceback(None)
    return errors


def _may_serve(index: IndexSchema, fields: Collection[str], plan: Plan) -> bool:
    if not index.has_expressions:
        return index.where is None and index.parts[0].field in fields
    read = [subject.field for condition in plan.conditions for subject in condition.subjects()]
    return index.parts[0].field in fields or not index.read_fields.isdisjoint(read)
