"""Collect evidence about tables: indexes and references that are not ready, and expired rows. Writes nothing.

A table costs some reads of single keys, and at most `PILE` entries of its index on the time. No more than a few rows
are read. Without declarations, the tables are found as by `pytikv table ls`.
"""

from __future__ import annotations

from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model import SchemaError, Table
from pytikv.model.catalog.row import BUILDING, LEAVING, READY, CatalogRow
from pytikv.model.catalog.stored_links import read_links
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.changes.link_steps import LinkSteps
from pytikv.model.upkeep.backlog import backlog
from pytikv.model.upkeep.discovery import StoredTable, stored_tables
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor import runs
from pytikv.tools.doctor.figures import seconds_between
from pytikv.tools.doctor.site import Site
from pytikv.transfer.escape import escape

PILE: Final = 1000
"""So many overdue rows are a finding, and no more are counted."""
_GRACE_S: Final = 3600.0

_STORED_STATES: Final = {
    BUILDING: ("unbuilt", "its build has not finished"),
    LEAVING: ("leaving", "its drop has not finished"),
}
_UNBUILT: Final = ("unbuilt", "it was never built, or a program could not maintain it")


async def tables(site: Site, deadline: float) -> ev.Tables:
    """Examine the declared tables, or else those that the store describes."""
    db, scope = site.need_db(), site.scope
    is_complete = True
    if scope.tables is None:
        stored, is_complete = await stored_tables(db)
        states = [(one.place, await _described(db, one)) for one in stored]
    else:
        states = [(table.schema.place, await _declared(db, label, table)) for label, table in scope.tables.items()]
    markers = await runs.markers(db)
    found = [state._replace(is_written=runs.marker_over(place, markers) is not None) for place, state in states]
    return ev.Tables(tuple(found), scope.module, is_complete)


async def _declared(db: AsyncTransactionClient, label: str, table: Table[Any]) -> ev.TableState:
    state = ev.TableState(label, table.name)
    snapshot, catalog = await db.snapshot(), table.rows.catalog
    try:
        # Trying the upgrades could read all rows.
        report = await catalog.report(backend_of(db), tries_upgrades=False)
        row = CatalogRow.decode(await snapshot.get(catalog.key))
        links = LinkSteps(table, row, await read_links(snapshot, table.schema.place))
    except SchemaError as error:
        return state._replace(mismatch=str(error))
    indexes = [ev.Unready(name, *status) for name, status in report.items() if status.state != "ready"]

    unchecked = list(links.to_store(has_rows=True))
    # The first write to an empty table stores its references.
    if unchecked and await is_empty(snapshot, table.rows.layout.ranges(None)):
        unchecked = list(links.to_store(has_rows=False))
    references = [ev.Unready(name, "unchecked", reason) for name, reason in unchecked]

    state = state._replace(indexes=tuple(indexes), references=tuple(references))
    return await _with_expired_rows(db, state, table)


async def _described(db: AsyncTransactionClient, stored: StoredTable) -> ev.TableState:
    indexes = [
        ev.Unready(name, *_STORED_STATES.get(state, _UNBUILT))
        for name, state in stored.indexes.items()
        if state != READY
    ]
    references = await _unchecked_links(await db.snapshot(), stored)
    state = ev.TableState(escape(stored.prefix) + stored.name, stored.name, tuple(indexes), references)
    try:
        table = await Table.reflect(db, stored.name, prefix=stored.prefix)
    except SchemaError as error:
        return state._replace(mismatch=str(error))
    return await _with_expired_rows(db, state, table)


async def _unchecked_links(snapshot: AsyncSnapshot, stored: StoredTable) -> tuple[ev.Unready, ...]:
    links = await read_links(snapshot, stored.place)
    reason = "its rows were not checked for missing parents"
    return tuple(ev.Unready(one.link.name, "unchecked", reason) for one in links if not one.is_ready)


async def _with_expired_rows(db: AsyncTransactionClient, state: ev.TableState, table: Table[Any]) -> ev.TableState:
    if table.schema.expires is None:
        return state
    now = await db.current_timestamp()
    found = await backlog(db.snapshot(now), table.rows.layout, now, grace_s=_GRACE_S, limit=PILE)
    if found.rows < PILE:
        return state
    unswept_s = seconds_between(found.swept, now) if found.swept else None
    return state._replace(expired=found.rows, unswept_s=unswept_s)
