"""The choice between the key and the indexes, the limits of a plan, and the advice if there is none."""

import dataclasses
import re

import pytest

from pytikv.model import Desc, Index, RowError, SchemaError, Table
from pytikv.model.queries.planning import key_ranges
from tests.support.table_parts import encoded_row, layout_of


@dataclasses.dataclass
class Row:
    id: int
    a: int | None = 0
    b: int = 0
    name: str = ""
    tags: list[str] = dataclasses.field(default_factory=list)

    @property
    def twice(self) -> int:
        return 2 * self.b


def table_of(**options):
    return Table("row", Row, key="id", **options)


def fixed_plan(query):
    return query._queries.planner.plan(query._query)


TAGS = Index("tags", each="tags")
PARTIAL = Index("a", "b", where=lambda row: row.b > 0)


def test_the_best_path_is_chosen():
    for declared, query, wanted in [
        ({"index": ["a", ("a", "b")]}, lambda t: t.select(t.c.b >= 1, t.c.b < 2, a=1), "a_b"),
        ({"index": [("a", "b"), "a"]}, lambda t: t.select(a=1), "a"),
        ({"index": ["a", "b"]}, lambda t: t.select(t.c.a >= 1, t.c.a < 2, b=1), "b"),
        ({"index": ["a"]}, lambda t: t.select(t.c.id >= 1, t.c.id < 2, a=1), "a"),
        ({"unique": ["a"]}, lambda t: t.select(t.c.id >= 1, t.c.id < 2, t.c.a >= 1, t.c.a < 2), None),
        ({"index": ["a"], "unique": [("b", "name")]}, lambda t: t.select(a=1, b=1), "b_name"),
        ({"index": ["a", "b"]}, lambda t: t.select(t.c.a.in_([1, 2]), b=1).order_by("id"), "b"),
        ({"index": [("a", "b")], "unique": ["a"]}, lambda t: t.select(a=1, b=1), "a"),
        ({"index": [("a", "b")], "unique": ["a"]}, lambda t: t.select(a=None, b=1), "a_b"),
        ({"index": [("a", "b")], "unique": ["a"]}, lambda t: t.select(t.c.a.in_([1, 2]), b=1), "a"),
        ({"index": [("b", "a")], "unique": ["a"]}, lambda t: t.select(t.c.a.in_([1, 2]), t.c.b.in_([1, 2])), "a"),
        ({"index": [("a", "b")]}, lambda t: t.select(b=1).allow_scan(), None),
        ({"index": [(Desc("name"), "b")]}, lambda t: t.select(t.c.name.startswith("x"), b=1).allow_scan(), None),
        ({"index": [PARTIAL]}, lambda t: t.select(a=1).allow_scan(), None),
        ({"index": [Index("a", "tags", each="tags")]}, lambda t: t.select(a=1).allow_scan(), None),
    ]:
        assert fixed_plan(query(table_of(**declared))).index_name == wanted, declared


def test_a_negation_counts_half():
    table = table_of(index=["a", "b", ("name", "a")])
    c = table.c
    assert table.select(c.a != 1, c.b > 1).explain().index_name == "b"
    assert table.select(c.a != 1, c.a > 0, c.b > 1).explain().index_name == "a"
    assert table.select(c.a != 1, c.name == "x", c.b == 1).explain().index_name == "name_a"


@pytest.mark.long
def test_an_error_has_the_advice_that_helps():
    for declared, query, text in [
        (
            {},
            lambda t: t.select(t.c.name.contains("x"), a=1),
            "begins with a: add an index, or call allow_scan.. to read the whole table$",
        ),
        ({"index": [PARTIAL]}, lambda t: t.select(b=1), "has no key or index that begins with b"),
        (
            {"index": [Desc("name")]},
            lambda t: t.select(t.c.name.startswith("x")),
            "has no key or index that begins with name",
        ),
        ({}, lambda t: t.select(twice=1), "A property cannot be indexed: store its value in a field"),
        ({}, lambda t: t.select().using("a"), "has no index 'a'; it has none"),
        ({}, lambda t: t.select(a=1).order_by("a"), "has no key or index that begins with a"),
        ({}, lambda t: t.select(a=1).order_by("id"), re.escape("declare Index('a'), or call allow_scan()")),
        ({}, lambda t: t.select(a=1).order_by("b"), re.escape("declare Index('a', 'b'). To sort the matching")),
        (
            {},
            lambda t: t.select(t.c.a.in_([1, 2])).order_by("a"),
            re.escape("declare Index('a'). To sort the matching"),
        ),
        (
            {},
            lambda t: t.select(t.c.a >= 1, t.c.a < 2).order_by("b"),
            re.escape("in this order, and declare Index('b')."),
        ),
        (
            {},
            lambda t: t.select(t.c.a >= 1, t.c.a < 2).order_by("id"),
            re.escape("in this order. To sort the matching"),
        ),
        (
            {"index": [TAGS]},
            lambda t: t.select(t.c.tags.contains("x")).order_by("b"),
            re.escape("Index('tags', 'b', each='tags')"),
        ),
        ({"index": [PARTIAL]}, lambda t: t.select().order_by("a", "b"), "only a partial index with the order 'a'"),
        ({"index": [PARTIAL]}, lambda t: t.select(a=1).order_by("b"), "only a partial index with the order 'b'"),
        ({"index": [PARTIAL]}, lambda t: t.select(name="x").order_by("a"), re.escape("declare Index('name', 'a')")),
    ]:
        with pytest.raises(RowError, match=text):
            query(table_of(**declared)).explain()


def test_the_limits_of_a_plan_are_inclusive(monkeypatch):
    for name, limit in {"MAX_RANGES": 4, "MAX_COMBINATIONS": 6}.items():
        monkeypatch.setattr(key_ranges, name, limit)
    table = table_of(index=["name"], unique=[("a", "b")], shards=2)
    assert table.select(table.c.name.in_(list("abcd"))).allow_scan().explain().startswith("8 ranges")
    # One list may have any length.
    assert table.select(table.c.name.in_(list("abcdefg"))).explain().startswith("14 ranges")
    assert table.select(table.c.name.in_(list("abcde"))).order_by("id").explain().startswith("10 ranges")
    assert table.select(~table.c.name.in_(list("abcde"))).explain().startswith("12 ranges")
    with pytest.raises(RowError, match=r"more than 6 ranges.*pass fewer values.*allow_scan"):
        table.select(~table.c.name.in_(list("abcdef"))).explain()
    assert (
        table.select(table.c.a.in_([1, 2]), table.c.b.in_([1, 2, 3])).explain().startswith("6 ranges of index 'a_b';")
    )
    assert (
        table.select(table.c.a.in_([1, 2]), table.c.b.in_([1, 2, 3, 4]))
        .explain()
        .startswith("4 ranges of index 'a_b', filtered by b")
    )
    # Single keys do not count as ranges, but None does.
    assert table.select(table.c.a.in_([*range(7), None]), b=1).explain().startswith("9 ranges")


def test_ranges_that_touch_are_joined_and_empty_ones_left_out():
    table = table_of()
    id = table.c.id
    for condition, count in [((id < 5) | (id >= 5), 1), ((id < 5) & (id >= 5), 0), (~(id < 5) & ~(id >= 5), 1)]:
        assert table.select(condition).explain().startswith(f"{count} range")
    assert table.select(table.c.id >= 5, table.c.id < 5).explain().startswith("0 ranges")


def test_a_plan_holds_the_keys_of_its_half_open_ranges():
    table = table_of()
    id, layout = table.c.id, layout_of(table)
    plan = fixed_plan(table.select(((id >= 2) & (id < 4)) | (id > 6)))
    assert [at for at in range(9) if plan.holds(layout.row_key(layout.encoded(at)))] == [2, 3, 7, 8]
    assert not plan.holds(b"x" + layout.row_key(layout.encoded(2))[1:])


def test_a_query_passes_over_all_indexes_that_are_not_built(db, new_prefix):
    prefix, rows = new_prefix(), [Row(at, a=at % 2) for at in range(6)]
    table_of(prefix=prefix).put_many(db, rows)
    table = table_of(prefix=prefix, index=["a", ("a", "b")])
    with pytest.raises(SchemaError, match="'a_b'"):
        table.select(a=1, b=0).limit(2).page(db)
    first = table.select(a=1, b=0).allow_scan().limit(2).page(db)
    assert first.rows == [rows[1], rows[3]]
    assert table.select(a=1, b=0).allow_scan().limit(2).page(db, first.cursor) == ([rows[5]], None)


def test_by_takes_the_unique_index_that_is_built(db, new_prefix):
    prefix, built, missing = new_prefix(), Index("a", name="built"), Index("a", name="missing")
    table_of(prefix=prefix, unique=[built]).put(db, Row(1, a=5))
    for unique in ([built, missing], [missing, built]):
        assert table_of(prefix=prefix, unique=unique).by(db, a=5) == Row(1, a=5)
    with pytest.raises(RowError, match="several rows with None"):
        table_of(prefix=prefix, unique=[built]).by(db, a=None)


def test_the_entries_of_a_lost_row_hide_no_other_row(db, new_prefix):
    table = table_of(prefix=new_prefix(), unique=["a"], index=[TAGS])
    lost, kept = table.put_many(db, [Row(1, 1, tags=["x"]), Row(2, 2, tags=["x"])])
    with db.begin() as txn:
        txn.delete(encoded_row(table, lost).row_key)
    assert table.select(table.c.tags.contains("x")).all(db) == table.select(table.c.a.in_([1, 2])).all(db) == [kept]
    assert table.by(db, a=1) is None
    assert db.run(lambda txn: table.by_for_update(txn, a=1)) is None


def test_a_query_reads_no_more_rows_than_its_limit_needs(db, new_prefix):
    table = table_of(prefix=new_prefix(), index=["a"])
    table.put_many(db, [Row(at, b=at % 2) for at in range(20)])
    for limit in (0, 1, 3):
        ran = table.select(a=0).limit(limit).explain(db)
        assert (ran.rows_read, ran.rows_returned, table.select().limit(limit).count(db)) == (limit, limit, limit)
    # With a filter, the first page has the size of the limit, and each further page twice that of the last.
    assert table.select(a=0, b=0).limit(1).explain(db).rows_read == 1
    assert table.select(a=0, b=1).limit(1).explain(db).rows_read == 1 + 2
    assert table.select(a=0, b=1).limit(3).explain(db).rows_read == 3 + 6


def test_the_direction_and_the_merge_that_give_an_order():
    table = table_of(index=[("a", Desc("b"))], unique=[("name", "b")])
    for query, text in [
        (table.select().order_by(Desc("id"), "name"), "1 range of the key, from the end"),
        (table.select(id=1).order_by("name"), "1 range of the key"),
        (table.select().order_by("a", Desc("b"), "id"), "1 range of index 'a_b'"),
        (table.select().order_by(Desc("a"), "b"), "1 range of index 'a_b', from the end"),
        (table.select(a=1).order_by(Desc("b"), "a"), "1 range of index 'a_b'"),
        (table.select(table.c.a.in_([1, 2])).order_by("a", Desc("b")), "2 ranges of index 'a_b'"),
        (table.select(table.c.a.in_([1, 2])).order_by("b"), "2 ranges of index 'a_b', merged, from the end"),
        (table.select(table.c.a.in_([1, 2]), table.c.b.in_([1, 2])).order_by("id"), "4 ranges of index 'a_b', merged"),
        (table.select(table.c.a.in_([])).order_by(Desc("b")), "0 ranges of index 'a_b'"),
        (table.select(name="x", b=1).order_by("a"), "1 range of index 'name_b'"),
        (table.select(name="x").order_by("b", "id"), "1 range of index 'name_b'"),
    ]:
        assert query.explain().partition(";")[0] == text, query
    for query in [
        table.select().order_by("a", "b"),
        table.select(table.c.a >= 1, table.c.a < 2).order_by("b"),
        table.select(table.c.a.in_([1, 2])).order_by("id"),
        table.select(table.c.name.in_(["x", "y"])).order_by("b", "id"),
    ]:
        with pytest.raises(RowError, match="in the order"):
            query.explain()


def test_a_path_ends_at_the_first_part_that_it_cannot_search():
    table = table_of(index=[("a", "b", "name")], keys="text")
    assert (
        table.select(table.c.b >= 1, table.c.b < 2, a=1, name="x")
        .explain()
        .startswith("1 range of index 'a_b_name', filtered by b and name;")
    )
    table = table_of(index=[("a", "b", "name")], prefix=b"tuples/")
    assert (
        table.select(table.c.b >= 1, table.c.b < 2, a=1, name="x")
        .explain()
        .startswith("1 range of index 'a_b_name', filtered by name;")
    )
    assert table.select(a=1, name="x").explain().startswith("1 range of index 'a_b_name', filtered by name;")


def test_the_advised_index_can_be_declared():
    for declared, query, text in [
        ({}, lambda t: t.select().order_by(Desc("a"), Desc("b")), "declare Index('a', 'b')."),
        ({}, lambda t: t.select().order_by("a", Desc("b")), "declare Index('a', Desc('b'))."),
        ({}, lambda t: t.select(t.c.tags.in_([["x"]]), a=1).order_by("b"), "declare Index('a', 'b')."),
        (
            {"index": [Index("a", name="b"), Index("a", name="b2")]},
            lambda t: t.select().order_by("b"),
            "Index('b', name='b22').",
        ),
    ]:
        with pytest.raises(RowError, match=re.escape(text)):
            query(table_of(**declared)).explain()


def test_no_range_is_left_after_the_last_position():
    table = table_of()
    position = layout_of(table).encoded
    for query, after, left in [
        (table.select(table.c.id.in_([1, 2, 3])), 1, 2),
        (table.select(table.c.id.in_([1, 2, 3])), 3, 0),
        (table.select(table.c.id.in_([1, 2, 3])).reverse(), 3, 2),
        (table.select(table.c.id >= 1, table.c.id < 4).reverse(), 1, 0),
        (table.select(table.c.id >= 1, table.c.id < 4), 4, 0),
    ]:
        plan = fixed_plan(query)
        assert len(plan.following(position(after))) == left, (query, after)


def test_a_page_reads_one_row_more_than_it_returns(db, new_prefix):
    table, seen = table_of(prefix=new_prefix()), []
    table.put_many(db, map(Row, range(6)))
    table.select(lambda row: not seen.append(row.id)).limit(2).allow_scan().page(db)
    table.select(lambda row: not seen.append(row.id)).allow_scan().first(db)
    assert seen == [0, 1, 2, 0]
    assert [table.select().limit(limit).page(db).cursor is None for limit in (5, 6)] == [False, True]


@pytest.mark.parametrize("most_ranges", [1, 2, 1024])
@pytest.mark.parametrize("new_index", ["b", ("b", "a"), ("a", "b")])
@pytest.mark.parametrize("scan", [False, True])
def test_an_index_that_is_not_built_changes_no_query_with_many_ranges(
    db, new_prefix, monkeypatch, most_ranges, new_index, scan
):
    monkeypatch.setattr(key_ranges, "MAX_RANGES", most_ranges)
    prefix = new_prefix()
    old = table_of(prefix=prefix, index=["a"])
    old.put_many(db, [Row(at, a=5 - at) for at in range(6)])
    new = table_of(prefix=prefix, index=["a", new_index])
    for table in (old, new):
        query = table.select(table.c.a.in_([3, 1, 2]), table.c.b.in_([0])).order_by("a").values("id")
        assert (query.allow_scan() if scan else query).all(db) == [4, 3, 2]
