"""`max_rows` of `allow_sort` bounds the rows that a sort keeps, and not those that it reads."""

import dataclasses

import pytest

from pytikv import errors
from pytikv.model import Desc, RowError, Table
from pytikv.model.queries.running.sorting import Sort
from tests.support.rivals import as_rival

ROWS = 600
NEWEST = list(range(ROWS - 1, -1, -1))


@dataclasses.dataclass
class Memory:
    user: str
    id: int
    updated: int
    is_read: bool = False


@pytest.fixture
def memories(db, new_prefix):
    table = Table("memory", Memory, key=("user", "id"), prefix=new_prefix())
    table.put_many(db, [Memory("ada", id, id) for id in range(ROWS)])
    return table


@pytest.fixture
def newest(memories):
    return memories.select(user="ada", is_read=False).order_by(Desc("updated")).allow_sort(10).values("id")


def test_any_number_of_rows_may_match(db, newest, monkeypatch):
    def add(sort, page):
        real_add(sort, page)
        held.append(sort.estimate().rows_held)

    held, real_add = [], Sort._add
    monkeypatch.setattr(Sort, "_add", add)
    assert newest.first(db) == NEWEST[0]
    assert newest.limit(10).all(db) == list(newest.limit(10).iter(db)) == NEWEST[:10]
    assert newest.offset(7).limit(3).all(db) == NEWEST[7:10]
    first = newest.limit(10).page(db)
    assert [*first.rows, *newest.limit(10).page(db, first.cursor).rows] == NEWEST[:20]
    assert 0 < max(held) <= 2 * 11


def test_a_sort_that_must_keep_more_is_refused(db, newest):
    for call in newest.all, newest.limit(11).all, newest.offset(8).limit(3).all, newest.limit(11).page:
        with pytest.raises(RowError, match="more than 10 rows to sort"):
            call(db)


@pytest.mark.parametrize("id", [0, -1])
def test_a_serializable_commit_notices_a_row_that_would_now_come_first(db, memories, newest, id):
    txn = db.begin(isolation="serializable")
    assert newest.limit(3).all(txn) == NEWEST[:3]
    memories.put(txn, Memory("bob", 0, 0))
    with as_rival():
        memories.put(db, Memory("ada", id, ROWS))
    with pytest.raises(errors.ReadConflict):
        txn.commit()


@pytest.mark.parametrize("changed", [0, 7, 8])
def test_a_pessimistic_delete_replaces_changed_rows_from_those_that_it_has_kept(db, memories, newest, changed):
    txn = db.begin(pessimistic=True, isolation="SI")
    with as_rival():
        memories.update_many(db, {("ada", id): {"is_read": True} for id in NEWEST[:changed]})
    if changed + 3 <= 10:
        assert newest.limit(3).returning().delete(txn) == NEWEST[changed : changed + 3]
    else:
        with pytest.raises(errors.WriteConflict, match="changed too many"):
            newest.limit(3).delete(txn)
    txn.rollback()
