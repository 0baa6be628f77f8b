"""None in the result of a subquery, and how deeply queries can be nested."""

import dataclasses
import functools
import operator

import pytest

from pytikv import InvalidArgument
from pytikv.model import RowError, Table
from pytikv.model.queries.language.conditions import MAX_DEPTH
from pytikv.model.queries.language.subqueries import MAX_LEVELS, RowIn
from tests.model.select.conftest import Item, items_table
from tests.support.round_trips import simulate


@pytest.fixture
def stocks(db, new_prefix):
    """A table, and a condition whose subquery gives None and 1."""
    table = items_table(new_prefix())
    table.put_many(db, [Item(0, 0, None), Item(1, 0, 1), Item(2, 1, None), Item(3, 1, 3)])
    return table, table.c.stock.in_(table.select(shelf=0).values("stock"))


@pytest.mark.long(on_tikv=True)
def test_none_in_a_result_never_adds_a_row(db, stocks):
    table, among = stocks
    c = table.c

    def through(condition):
        return c.id.in_(table.select(condition).allow_scan().values("id"))

    for condition, wanted in [
        (among, [1]),
        (among | (c.id == 3), [1, 3]),
        (~among, [3]),
        (among | ~among, [1, 3]),
        (~(among | (c.id == 9)), [3]),
        (~(~among & (c.id >= 0)), [1]),
        (through(among), [1]),
        (through(~among), [3]),
        (~through(among), [3]),
        (~through(through(among)), [3]),
        (~through(~among), [1]),
        (c.stock.in_([None, 1]), [0, 1, 2]),
    ]:
        query = table.select(condition).allow_scan()
        assert sorted(query.values("id").all(db)) == wanted, condition
        assert sum(query.count_by(db, "shelf").values()) == len(wanted)
        with db.begin(pessimistic=True) as txn:
            assert query.update(txn, note="x") == query.delete(txn) == len(wanted)
            txn.rollback()


def test_a_negation_has_the_rows_with_none_unless_the_result_has_none(db, stocks):
    table, _ = stocks
    others = ~table.c.stock.in_(table.select(id=1).values("stock"))
    assert sorted(table.select(others).values("id").all(db)) == [0, 2, 3]


def nested(table, query, levels):
    for _ in range(levels):
        query = table.select(table.c.id.in_(query.values("id")))
    return query


def deepest_condition(table, innermost):
    operators = [operator.and_, operator.or_] * (MAX_DEPTH // 2)
    return functools.reduce(lambda inner, join: join(inner, table.c.stock < 0), operators[1:], innermost)


@pytest.mark.long(on_tikv=True)
def test_subqueries_work_to_their_limit_and_are_refused_beyond(db, items):
    deepest = nested(items, items.select(id=1), MAX_LEVELS)
    assert deepest.one(db).id == deepest.limit(1).page(db).rows[0].id == 1
    assert repr(deepest).count("in_(") == MAX_LEVELS
    assert deepest.explain(db)
    assert deepest.delete(db) == 1
    with pytest.raises(InvalidArgument, match=f"subqueries can be nested at most {MAX_LEVELS} deep"):
        nested(items, deepest, 1)


@pytest.mark.long(on_tikv=True)
def test_the_limits_of_subqueries_conditions_and_formulas_hold_together(db, items):
    inner = items.select(deepest_condition(items, items.c.id == 1) | (items.c.id == 1)).allow_scan()
    middle = items.c.id.in_(nested(items, inner, MAX_LEVELS - 1).values("id"))
    query = items.select(deepest_condition(items, middle) | middle).allow_scan()
    formula = functools.reduce(operator.add, [1] * MAX_DEPTH, items.c.stock)
    assert query.update(db, stock=formula) == 1
    assert query.limit(1).page(db).rows[0].stock == 3 + MAX_DEPTH
    assert query.explain(db)
    assert repr(query).startswith("item.select(")
    assert repr(formula).count("+") == MAX_DEPTH
    with pytest.raises(InvalidArgument, match=f"nested at most {MAX_DEPTH} deep"):
        formula + 1


def test_a_subquery_that_several_levels_use_is_read_once():
    items, read = items_table(b"shared/"), []

    async def work(db, _):
        await items.put(db, Item(1, 0))
        query = items.select(lambda item: read.append(item.id) or True, id=1)
        for _ in range(30):
            among = items.c.id.in_(query.values("id"))
            query = items.select(among, items.c.id.in_(items.select(among).values("id")))
        return await query.count(db)

    assert (simulate(work), read) == (1, [1])


def test_none_in_a_result_excludes_the_rows_that_lack_a_computed_or_nested_value(db, new_prefix):
    Note = dataclasses.make_dataclass("Note", [("id", int), ("text", str | None), ("words", dict[str, str])])
    notes = Table("note", Note, key="id", prefix=new_prefix())
    notes.put_many(db, [Note(0, None, {}), Note(1, "a", {"first": "a"}), Note(2, "b", {"first": "b"})])
    c, texts = notes.c, notes.select(notes.c.id < 2).values("text")
    for column in c.text, c.text.lower(), c.words["first"]:
        assert notes.select(column.in_(texts)).allow_scan().values("id").all(db) == [1]
        assert notes.select(~column.in_(texts)).allow_scan().values("id").all(db) == [2]


def test_a_subquery_that_compares_a_field_with_itself_is_refused(items):
    c = items.c
    for condition in c.stock == c.stock, ~(c.note.lower() < c.note.lower()):
        with pytest.raises(RowError, match="cannot see the outer row"):
            c.id.in_(items.select(condition).allow_scan().values("place"))


def test_the_rows_of_a_subquery_answer_repeated_lookups_with_other_values():
    among = RowIn(fields=(), rows=frozenset({(1, "a"), (1, "b"), (2, "b"), (2, "c")}), origin=None)
    for first, wanted in [(1, [(1, "a"), (1, "b")]), (2, [(2, "b")]), (3, [])]:
        assert sorted(among.combinations((0, 1), [[first], ["a", "b"]])) == wanted
    assert among.combinations((0, 1), [[1, 2], ["c"]]) == [(2, "c")]


@pytest.mark.parametrize("followed", [[], [1], [2, 9]])
@pytest.mark.parametrize("is_negated", [False, True])
def test_the_pages_do_not_depend_on_the_values_that_a_subquery_leaves_of_a_list(db, new_prefix, followed, is_negated):
    post = dataclasses.make_dataclass("Post", [("id", int), ("board", int), ("by", int)])
    posts = Table("post", post, key="id", index=["board"], prefix=new_prefix())
    follows = Table("follow", dataclasses.make_dataclass("Follow", [("by", int)]), key="by", prefix=new_prefix())
    rows = [posts.cls(at, 0, (1, 9)[at % 2]) for at in range(10)]
    posts.put_many(db, rows)
    follows.put_many(db, map(follows.cls, followed))
    among = posts.c.by.in_(follows.select().values("by"))
    visible = (posts.c.by == 1) | (~among if is_negated else among)
    query = posts.select(visible, posts.c.by.in_([1, 9]), board=0).order_by("by", "id").limit(3)
    query = query.allow_sort() if is_negated else query
    found, cursor = query.page(db)
    while cursor is not None:
        more, cursor = query.page(db, cursor)
        found += more
    wanted = [row for row in rows if row.by == 1 or (9 in followed) != is_negated]
    assert found == sorted(wanted, key=lambda row: (row.by, row.id))
