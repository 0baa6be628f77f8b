"""Each form of condition and order gives what Python gives on a list, at the exact bounds and across pages."""

import dataclasses
import functools
import itertools
import operator
from decimal import Decimal
from typing import Any

import pytest

from pytikv.model import Desc, Index, Table, columns
from tests.support.table_parts import bound_table, encoded_row, row_pairs_of
from tests.support.waivers import ignores_wrong_entries

COMPARISONS = [operator.lt, operator.le, operator.gt, operator.ge, operator.eq, operator.ne]
Cell = dataclasses.make_dataclass("Cell", [("id", int), ("a", int), ("b", int), ("tags", list[int])])
CELLS = [Cell(at, at % 3, at // 3 % 2, [at % 4, 3]) for at in range(9)]
TAGS = Index("tags", each="tags")


@pytest.fixture
def holding(db, new_prefix):
    """A function that returns a table with one row for each value, whose id is its position."""

    def make(hint, values, index="value", **options):
        cls = dataclasses.make_dataclass("Row", [("id", int), ("value", hint)])
        index = index(columns(cls)) if callable(index) else index
        table = Table("row", cls, key="id", index=[index], prefix=new_prefix(), **options)
        table.put_many(db, itertools.starmap(cls, enumerate(values)))
        return table

    return make


@pytest.fixture
def cells(db, new_prefix):
    def make(**options):
        table = Table("cell", Cell, key="id", prefix=new_prefix(), **options)
        table.put_many(db, CELLS)
        return table

    return make


def ids(rows):
    return [row.id for row in rows]


def holds(compare, value, bound):
    try:
        return compare(value, bound)
    except TypeError:
        return False


def paged(db, query):
    """Return the rows of a query from pages of one row each."""
    pages = [query.limit(1).page(db)]
    while pages[-1].cursor and len(pages) <= len(CELLS):
        pages.append(query.limit(1).page(db, pages[-1].cursor))
    return [row for (row,), _ in pages]


@pytest.mark.parametrize("index", ["value", Desc("value")], ids=repr)
def test_comparisons_and_their_negations(db, holding, index):
    for hint, values, bounds in [
        (int | None, [None, -1, 0, 1], [0]),
        (Any, [None, "a", "b", False, True, -(2**62), 1, 2, 2**62, 1.0, 1.5], [1, 1.5, "a"]),
        (int | float, [2**53, 2**53 + 1, 0.5], [2**53 + 1]),
        (int | Decimal, [1, Decimal(1), Decimal("1.5"), 2], [Decimal(1)]),
    ]:
        table, snapshot = holding(hint, values, index), db.snapshot()
        for compare, bound in itertools.product(COMPARISONS, bounds):
            condition = compare(table.c.value, bound)
            for asked, wanted in [(condition, True), (~condition, False)]:
                expected = [at for at, value in enumerate(values) if holds(compare, value, bound) == wanted]
                assert sorted(ids(table.select(asked).allow_scan().iter(snapshot))) == expected, (hint, asked)


def test_combined_ranges_are_searched_without_a_filter(db, holding):
    table = holding(int, range(8))
    value = table.c.value
    for condition, expected in [
        ((value < 6) | ((value > 1) & (value < 3)), [0, 1, 2, 3, 4, 5]),
        ((value < 1) | ((value > 2) & (value < 5)) | (value >= 4), [0, 3, 4, 5, 6, 7]),
        ((value < 1) | (value == 2) | (value == 4) | (value > 5) | (value == 6), [0, 2, 4, 6, 7]),
        ((value > 0) & (value != 2) & (value != 4) & (value <= 6), [1, 3, 5, 6]),
        (value.in_([1, 2, 3, 4]) & (value != 2) & ~(value > 3), [1, 3]),
        (value.in_([1, 2]) & value.in_([2, 3]), [2]),
        ((value >= 3) & (value <= 3), [3]),
        (~(value.in_([0, 7]) | ((value > 1) & (value < 6))), [1, 6]),
    ]:
        assert ids(table.select(condition).iter(db)) == expected, condition
        assert "filtered" not in table.select(condition).explain()


def test_a_prefix_ends_before_the_next_one(db, holding):
    values = [b"", b"a", b"a\0", b"a\1", b"a\xff", b"a\xff\xff", b"b", b"\xff"]
    table = holding(bytes, values)
    for prefix in values:
        expected = [value for value in values if value.startswith(prefix)]
        assert [row.value for row in table.select(table.c.value.startswith(prefix)).iter(db)] == expected


@pytest.mark.parametrize("shards", [0, 2])
def test_pages_continue_in_both_directions(db, cells, shards):
    table = cells(index=[("a", "b"), TAGS], unique=[("b", "id")], shards=shards)
    c, select = table.c, table.select
    for query, expected in [
        (select(c.id.in_([7, 1, 4, 20])), [1, 4, 7]),
        (select(c.id >= 2, c.id < 5), [2, 3, 4]),
        (select(c.a.in_([0, 2])).using("a_b"), [0, 6, 3, 2, 8, 5]),
        (select(c.tags.contains(0) | c.tags.contains(2)), [0, 2, 4, 6, 8]),
    ]:
        assert ids(paged(db, query)) == expected, query
        assert ids(paged(db, query.reverse())) == expected[::-1], query
    for query, order, expected in [
        (select(c.a.in_([0, 2])), ("b", "id"), [0, 2, 6, 8, 3, 5]),
        (select(c.a.in_([0, 2]), c.b >= 1), ("b", "id"), [3, 5]),
        (select(c.b.in_([0, 1]), c.id.in_([2, 3, 6])).using("b_id"), ("id",), [2, 3, 6]),
        (select(c.tags.contains(0) | c.tags.contains(2)), ("id",), [0, 2, 4, 6, 8]),
    ]:
        query = query.allow_sort()
        assert ids(paged(db, query.order_by(*order))) == expected, query
        assert ids(paged(db, query.order_by(*map(Desc, order)))) == expected[::-1], query


def test_ties_between_unique_entries_are_decided_by_the_key(db, new_prefix):
    table = Table("cell", Cell, key="id", unique=[("a", "b")], prefix=new_prefix())
    table.put_many(db, CELLS[:6])
    for more in ([], [table.c.b.in_([0, 1])]):
        query = table.select(table.c.a.in_([0, 1, 2]), *more).allow_sort()
        assert paged(db, query.order_by("b")) == CELLS[:6]
        assert paged(db, query.order_by(Desc("b"))) == CELLS[3:6] + CELLS[:3]


def test_a_row_comes_at_its_first_element_in_either_direction(db, cells, monkeypatch):
    table = cells(index=[TAGS])
    query = table.select(table.c.tags.contains(2) | table.c.tags.contains(3)).using("tags")
    assert ids(paged(db, query)) == [2, 6, 0, 1, 3, 4, 5, 7, 8]
    assert query.reverse().all(db) == CELLS[::-1]
    assert ids(table.select(table.c.tags.contains(3), table.c.tags.contains(1)).iter(db)) == [1, 5]
    monkeypatch.setattr("pytikv.model.queries.running.loading._MAX_FIRSTS", 0)
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.MAX_FETCHED", 2)
    assert table.select(table.c.tags.contains_range(0, 4)).count(db) == len(CELLS)


def test_conditions_on_a_field_whose_elements_are_indexed(db, holding):
    table = holding(list[int] | None, [None, [], [1], [2]], Index("value", each="value"))
    value = table.c.value
    is_none = value.in_([None])
    for given, expected in [
        (is_none, [0]),
        (is_none | value.contains(1), [0, 2]),
        (value.contains_range(None, 2), [2]),
    ]:
        assert ids(table.select(given).allow_scan().iter(db)) == expected, given


def test_by_finds_a_number_in_any_class(db, holding):
    table = holding(Any, [True, 2, 3.0], Index("value", unique=True))
    for value, expected in [(1.0, 0), (Decimal(2), 1), (3, 2), (4, None), (float("nan"), None)]:
        with db.begin() as txn:
            found = [table.by(txn, value=value), table.by_for_update(txn, value=value)]
        assert [row and row.id for row in found] == [expected] * 2


def test_a_bulk_change_reports_each_step_and_changes_a_moved_row_once(db, cells):
    for target in (0, 2):
        table, seen = cells(index=["a"]), []
        table.select(table.c.a.between(0, 2)).backfill(
            db, lambda _, a=target: {"a": a}, batch=4, on_progress=seen.append
        )
        assert [(one.rows, one.changed) for one in (seen[0], seen[-1])] == [(4, 4), (9, 9)]
        assert [one.position for one in seen].index(None) == len(seen) - 1
        assert table.select(a=target).count(db) == 9
    assert (
        table.select(table.c.a.in_([])).delete_in_steps(db).changed
        == table.select(a=7).backfill(db, lambda _: {"b": 1}).changed
        == 0
    )


def from_zero(table, index, high):
    value = table.c.value
    return table.select(value.contains_range(0, high) if index.each else (value >= 0) & (value < high))


@ignores_wrong_entries
def test_a_stale_entry_counts_only_for_a_row_in_the_ranges_that_has_no_other(db, holding):
    db = db.with_options(strict=False)
    for index, wrap in [(Index("value"), int), (Index("value", each="value"), lambda number: [number])]:
        table = holding(list[int] if index.each else int, map(wrap, [1, 2, 3, 4]), index)
        below = functools.partial(from_zero, table, index)
        left, moved, bare = (encoded_row(table, table.cls(id, wrap(value))) for id, value in enumerate([9, 5, 6]))
        with db.begin() as txn:
            txn.batch_put(left.puts | moved.puts)
        assert ids(below(8).iter(db)) == [2, 3, 1]
        with db.begin() as txn:
            txn.put(bare.row_key, bare.puts[bare.row_key])
        assert ids(below(5).iter(db)) == [3]
        if not index.each:
            assert ids(below(8).iter(db)) == [2, 3, 1]


@ignores_wrong_entries
def test_a_stale_unique_entry_finds_no_row(db, holding):
    db = db.with_options(strict=False)
    table = holding(int, [1, 2], lambda c: Index("value", unique=True, where=c.value > 0))
    with db.begin() as txn:
        for record in (table.cls(0, 5), table.cls(1, -2)):
            txn.batch_put(row_pairs_of(table, record))
    with db.begin() as txn:
        assert [by(txn, value=value) for by in (table.by, table.by_for_update) for value in (1, 2)] == [None] * 4
        assert table.select().using("value").all(txn) == [table.cls(0, 5)]


def test_a_transaction_without_locked_writes_takes_fields_from_entries(db, cells, monkeypatch):
    table = cells(index=["a"])
    monkeypatch.setattr(bound_table(table), "load_fields", None)
    for pessimistic in (False, True):
        with db.begin(pessimistic=pessimistic) as txn:
            if not pessimistic:
                txn.put(b"unrelated", b"write")
            assert table.select(a=0).only("id").limit(1).all(txn) == [{"id": 0}]
