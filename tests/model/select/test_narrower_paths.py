"""A query with an order does not pass over many rows if another index finds its few rows."""

import dataclasses

import pytest

from pytikv.model import Desc, Table


@dataclasses.dataclass
class Ticket:
    tenant: int
    id: int
    status: str
    created: int


def tickets_table(prefix, *index):
    return Table("ticket", Ticket, key=("tenant", "id"), index=list(index), prefix=prefix)


@pytest.fixture
def tickets(db, new_prefix, monkeypatch):
    monkeypatch.setattr("pytikv.model.queries.running.narrowing.FEW_ROWS", 5)
    table = tickets_table(new_prefix(), ("tenant", "status", "created"))
    table.put_many(db, [Ticket(1, id, "open" if 100 <= id < 103 else "closed", -id) for id in range(200)])
    return table


def test_few_rows_are_found_by_the_index_and_sorted(db, tickets):
    opened = tickets.select(tenant=1, status="open").values("id")
    for query, ids in [(opened.limit(1), [100]), (opened.order_by(Desc("id")).offset(1), [101, 100])]:
        assert query.all(db) == ids
        assert "rows read: 3," in query.explain(db)
    assert opened.limit(2).count_by(db, "created") == {-100: 1, -101: 1}
    assert opened.limit(1).delete(db) == 1
    assert opened.first(db) == 101


def test_many_rows_are_read_in_order_unless_the_query_may_sort_them(db, tickets):
    closed = tickets.select(tenant=1, status="closed").limit(2).values("id")
    for query, is_sorted in [(closed, False), (closed.allow_sort(196), False), (closed.allow_sort(197), True)]:
        assert query.all(db) == [0, 1]
        assert ("sorted in memory" in query.explain(db)) == is_sorted


@pytest.mark.parametrize(("before", "after"), [(103, 120), (120, 103)])
def test_a_cursor_outlasts_a_change_in_the_number_of_rows(db, tickets, before, after):
    def open_until(end):
        tickets.put_many(db, [Ticket(1, id, "open" if id < end else "closed", -id) for id in range(100, 120)])

    query = tickets.select(tenant=1, status="open").limit(2).values("id")
    open_until(before)
    first = query.page(db)
    open_until(after)
    assert first.rows + query.limit(50).page(db, first.cursor).rows == list(range(100, after))


def test_an_index_that_is_not_built_is_not_asked(db, new_prefix):
    prefix = new_prefix()
    tickets_table(prefix).put(db, Ticket(1, 1, "open", 0))
    later = tickets_table(prefix, ("tenant", "status", "created"))
    assert later.select(tenant=1, status="open").first(db).id == 1


def test_the_count_of_entries_makes_no_conflict(db, tickets):
    with db.begin(isolation="serializable") as txn:
        assert tickets.select(tenant=1, status="closed").limit(1).update(txn, created=1) == 1
        tickets.delete(db, (1, 199))
