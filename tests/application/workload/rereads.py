"""Draws a read, and calls on the rows that it has read. A transaction answers these from what it has kept."""

from tests.application.truth.answers import Call
from tests.application.truth.query import RECORDS, Query
from tests.application.truth.schema import Key, Table
from tests.application.workload import reads, writes
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw
from tests.application.workload.queries import draw_projection

Rows = list[tuple[Table, Key]]


def read_and_use(draw: Draw, table: Table) -> tuple[list[Call], list[Call]]:
    """Return the calls up to the read, which may write some of its rows, and those after it."""
    read, rows = draw.choice([_by_keys, _by_query])(draw, table)
    rows = draw.some(rows, 1, 2)

    def uses(count: int) -> list[Call]:
        return [_use(draw, *draw.choice(rows)) for _ in range(count if rows else 0)]

    return [*uses(draw.randint(0, 2)), read], uses(draw.randint(1, 3))


def _by_keys(draw: Draw, table: Table) -> tuple[Call, Rows]:
    wanted = reads.keys_of_tables(draw, table)
    rows = [(draw.schema.tables[name], key) for name, keys in wanted.items() for key in keys]
    return reads.multi_get(draw, table, wanted), rows


def _by_query(draw: Draw, table: Table) -> tuple[Call, Rows]:
    query = Query(table, Conditions(draw, table, with_subqueries=False).some(0, 1))
    # A query also scans rows that it does not return.
    found = query.rows(draw.guess()) * 3 + draw.guess().rows(table)
    form = draw_projection(draw, table) if draw.chance(0.4) else RECORDS
    return reads.all_of(query.but(form=form)), [(table, table.key_of(row)) for row in found]


def _use(draw: Draw, table: Table, key: Key) -> Call:
    if draw.schema.references_to(table) and draw.chance(0.4):
        return writes.insert_child(draw, table, key)
    return draw.choice([reads.get, writes.update, writes.put, writes.insert, writes.delete])(draw, table, key)
