"""The choice between the key and the indexes, the limits of a plan, and the advice if there is none."""

import dataclasses
import inspect
import re

import pytest

from pytikv.model import Desc, Index, Not, Prefix, RowError, SchemaError, Table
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


TAGS = Index("tags", each="tags")
PARTIAL = Index("a", "b", where=lambda row: row.b > 0)


def test_the_best_path_is_chosen():
    for declared, query, wanted in [
        ({"index": ["a", ("a", "b")]}, {"a": 1, "b": (1, 2)}, "a_b"),
        ({"index": [("a", "b"), "a"]}, {"a": 1}, "a"),
        ({"index": ["a", "b"]}, {"a": (1, 2), "b": 1}, "b"),
        ({"index": ["a"]}, {"id": (1, 2), "a": 1}, "a"),
        ({"unique": ["a"]}, {"id": (1, 2), "a": (1, 2)}, None),
        ({"index": ["a"], "unique": [("b", "name")]}, {"a": 1, "b": 1}, "b_name"),
        ({"index": ["a", "b"]}, {"a": [1, 2], "b": 1, "order_by": "id"}, "b"),
        ({"index": [("a", "b")], "unique": ["a"]}, {"a": 1, "b": 1}, "a"),
        ({"index": [("a", "b")], "unique": ["a"]}, {"a": None, "b": 1}, "a_b"),
        ({"index": [("a", "b")], "unique": ["a"]}, {"a": [1, 2], "b": 1}, "a"),
        ({"index": [("b", "a")], "unique": ["a"]}, {"a": [1, 2], "b": [1, 2]}, "b_a"),
        ({"index": [("a", "b")]}, {"b": 1, "scan": True}, None),
        ({"index": [(Desc("name"), "b")]}, {"name": Prefix("x"), "b": 1, "scan": True}, None),
        ({"index": [PARTIAL]}, {"a": 1, "scan": True}, None),
        ({"index": [Index("a", "tags", each="tags")]}, {"a": 1, "scan": True}, None),
    ]:
        assert table_of(**declared).explain(**query).index_name == wanted, (declared, query)


def test_a_negation_counts_half():
    table = table_of(index=["a", "b", ("name", "a")])
    c = table.c
    assert table.explain(c.a != 1, c.b > 1).index_name == "b"
    assert table.explain(c.a != 1, c.a > 0, c.b > 1).index_name == "a"
    assert table.explain(c.a != 1, c.name == "x", c.b == 1).index_name == "name_a"


@pytest.mark.long
def test_an_error_has_the_advice_that_helps():
    for declared, query, text in [
        ({}, {"a": 1, "b": Not(1)}, "begins with a: add an index, or pass scan=True to read the whole table$"),
        ({"index": [PARTIAL]}, {"b": 1}, "has no key or index that begins with b"),
        ({"index": [Desc("name")]}, {"name": Prefix("x")}, "has no key or index that begins with name"),
        ({}, {"twice": 1}, "must depend on the record alone"),
        ({}, {"index": "a"}, "has no index 'a'; it has none"),
        ({}, {"a": 1, "order_by": "a"}, "has no key or index that begins with a"),
        ({}, {"a": 1, "order_by": "id"}, re.escape("declare Index('a', 'id'), or pass scan=True")),
        ({}, {"a": 1, "order_by": "b"}, re.escape("declare Index('a', 'b'). To sort a small")),
        ({}, {"a": [1, 2], "order_by": "a"}, re.escape("declare Index('a'). To sort a small")),
        ({}, {"a": (1, 2), "order_by": "b"}, re.escape("in this order, and declare Index('b').")),
        ({}, {"a": (1, 2), "order_by": "id"}, re.escape("in this order. To sort a small")),
        ({"index": [TAGS]}, {"tags": "x", "order_by": "b"}, re.escape("Index('tags', 'b', each='tags')")),
        ({"index": [PARTIAL]}, {"order_by": "a"}, "only a partial index with the order 'a'"),
        ({"index": [PARTIAL]}, {"a": 1, "order_by": "b"}, "only a partial index with the order 'b'"),
        ({"index": [PARTIAL]}, {"name": "x", "order_by": "a"}, re.escape("declare Index('name', 'a')")),
    ]:
        with pytest.raises(RowError, match=text):
            table_of(**declared).explain(**query)


def test_the_limits_of_a_plan_are_inclusive(monkeypatch):
    for name, limit in {"MAX_RANGES": 4, "MAX_COMBINATIONS": 6, "MAX_SHARDS": 6}.items():
        monkeypatch.setattr(key_ranges, name, limit)
    table = table_of(index=["name"], unique=[("a", "b")], shards=2)
    assert table.explain(name=list("abcd"), scan=True).startswith("8 ranges")
    assert table.explain(name=list("abcde"), scan=True).endswith("filtered by name")
    assert table.explain(name=list("abcdefg")).startswith("14 ranges")
    assert table.explain(name=list("abc"), order_by="id", scan=True).startswith("6 ranges")
    assert table.explain(name=list("abcd"), order_by="id", scan=True).endswith("filtered by name")
    assert table.explain(~table.c.name.in_(list("abcde"))).startswith("12 ranges")
    with pytest.raises(RowError, match=r"more than 6 ranges.*pass fewer values.*scan=True"):
        table.explain(~table.c.name.in_(list("abcdef")))
    assert table.explain(a=[1, 2], b=[1, 2, 3]).startswith("6 ranges of index 'a_b';")
    assert table.explain(a=[1, 2], b=[1, 2, 3, 4]).startswith("4 ranges of index 'a_b', filtered by b")
    # Single keys do not count as ranges, but None does.
    assert table.explain(a=[*range(7), None], b=1).startswith("9 ranges")


def test_ranges_that_touch_are_joined_and_empty_ones_left_out():
    table = table_of()
    id = table.c.id
    for condition, count in [((id < 5) | (id >= 5), 1), ((id < 5) & (id >= 5), 0), (~(id < 5) & ~(id >= 5), 1)]:
        assert table.explain(condition).startswith(f"{count} range")
    assert table.explain(id=(5, 5)).startswith("0 ranges")


def test_a_plan_holds_the_keys_of_its_half_open_ranges():
    table = table_of()
    id, queries, layout = table.c.id, table.queries, layout_of(table)
    plan = queries.planner.plan(table._parser.parse("query", [((id >= 2) & (id < 4)) | (id > 6)], {}))
    assert [at for at in range(9) if plan.holds(layout.row_key(layout.encoded(at)))] == [2, 3, 7, 8]
    assert not plan.holds(b"x" + layout.row_key(layout.encoded(2))[1:])


def test_a_query_passes_over_all_indexes_that_are_not_built(db, new_prefix):
    prefix, rows = new_prefix(), [Row(at, a=at % 2) for at in range(6)]
    table_of(prefix=prefix).put_many(db, rows)
    table = table_of(prefix=prefix, index=["a", ("a", "b")])
    with pytest.raises(SchemaError, match="'a_b'"):
        table.page(db, a=1, b=0, limit=2)
    first = table.page(db, a=1, b=0, scan=True, limit=2)
    assert first.rows == [rows[1], rows[3]]
    assert table.page(db, a=1, b=0, scan=True, limit=2, cursor=first.cursor) == ([rows[5]], None)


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
    assert list(table.query(db, tags="x")) == list(table.query(db, a=[1, 2])) == [kept]
    assert table.by(db, a=1) is None
    assert db.run(lambda txn: table.by_for_update(txn, a=1)) is None


def test_a_query_reads_no_more_rows_than_its_limit_needs(db, new_prefix):
    table = table_of(prefix=new_prefix(), index=["a"])
    table.put_many(db, [Row(at, b=at % 2) for at in range(20)])
    for limit in (0, 1, 3):
        ran = table.explain(db, a=0, limit=limit)
        assert (ran.rows_read, ran.rows_returned, table.count(db, limit=limit)) == (limit, limit, limit)
    # With a filter, the first page has the size of the limit, and each further page twice that of the last.
    assert table.explain(db, a=0, b=0, limit=1).rows_read == 1
    assert table.explain(db, a=0, b=1, limit=1).rows_read == 1 + 2
    assert table.explain(db, a=0, b=1, limit=3).rows_read == 3 + 6


def test_the_direction_and_the_merge_that_give_an_order():
    table = table_of(index=[("a", Desc("b"))], unique=[("name", "b")])
    for query, text in [
        ({"order_by": (Desc("id"), "name")}, "1 range of the key, from the end"),
        ({"id": 1, "order_by": "name"}, "1 range of the key"),
        ({"order_by": ("a", Desc("b"), "id")}, "1 range of index 'a_b'"),
        ({"order_by": (Desc("a"), "b")}, "1 range of index 'a_b', from the end"),
        ({"a": 1, "order_by": ("b", "a"), "reverse": True}, "1 range of index 'a_b'"),
        ({"a": [1, 2], "order_by": "a"}, "2 ranges of index 'a_b'"),
        ({"a": [1, 2], "order_by": "b"}, "2 ranges of index 'a_b', merged, from the end"),
        ({"a": [1, 2], "b": [1, 2], "order_by": "id"}, "4 ranges of index 'a_b', merged"),
        ({"a": [], "order_by": Desc("b")}, "0 ranges of index 'a_b'"),
        ({"name": "x", "b": 1, "order_by": "a"}, "1 range of index 'name_b'"),
        ({"name": "x", "order_by": ("b", "id")}, "1 range of index 'name_b'"),
    ]:
        assert table.explain(**query).partition(";")[0] == text, query
    for query in [
        {"order_by": ("a", "b")},
        {"a": (1, 2), "order_by": "b"},
        {"a": [1, 2], "order_by": "id"},
        {"name": ["x", "y"], "order_by": ("b", "id")},
    ]:
        with pytest.raises(RowError, match="in the order"):
            table.explain(**query)


def test_a_path_ends_at_the_first_part_that_it_cannot_search():
    table = table_of(index=[("a", "b", "name")], keys="text")
    assert table.explain(a=1, b=(1, 2), name="x").startswith("1 range of index 'a_b_name', filtered by b and name;")
    table = table_of(index=[("a", "b", "name")], prefix=b"tuples/")
    assert table.explain(a=1, b=(1, 2), name="x").startswith("1 range of index 'a_b_name', filtered by name;")
    assert table.explain(a=1, name="x").startswith("1 range of index 'a_b_name', filtered by name;")


def test_the_advised_index_can_be_declared():
    for declared, query, text in [
        ({}, {"order_by": (Desc("a"), Desc("b"))}, "declare Index('a', 'b')."),
        ({}, {"order_by": ("a", Desc("b"))}, "declare Index('a', Desc('b'))."),
        ({}, {"tags": [["x"]], "a": 1, "order_by": "b"}, "declare Index('a', 'b')."),
        ({"index": [Index("a", name="b"), Index("a", name="b2")]}, {"order_by": "b"}, "Index('b', name='b22')."),
    ]:
        with pytest.raises(RowError, match=re.escape(text)):
            table_of(**declared).explain(**query)


def test_no_range_is_left_after_the_last_position():
    table = table_of()
    queries, position = table.queries, layout_of(table).encoded
    for keywords, after, left in [
        ({"id": [1, 2, 3]}, 1, 2),
        ({"id": [1, 2, 3]}, 3, 0),
        ({"id": [1, 2, 3], "reverse": True}, 3, 2),
        ({"id": (1, 4), "reverse": True}, 1, 0),
        ({"id": (1, 4)}, 4, 0),
    ]:
        plan = queries.planner.plan(table._parser.parse("query", (), keywords))
        assert len(plan.following(position(after))) == left, (keywords, after)


def test_a_page_reads_one_row_more_than_it_returns(db, new_prefix):
    table, seen = table_of(prefix=new_prefix()), []
    table.put_many(db, map(Row, range(6)))
    table.page(db, limit=2, where=lambda row: not seen.append(row.id))
    table.first(db, where=lambda row: not seen.append(row.id))
    assert seen == [0, 1, 2, 0]
    assert [table.page(db, limit=limit).cursor is None for limit in (5, 6)] == [False, True]


def test_the_defaults_in_the_signature_of_query_are_those_that_it_uses():
    table, parameters = table_of(), inspect.signature(Table.query).parameters.values()
    defaults = {one.name: one.default for one in parameters if one.kind is one.KEYWORD_ONLY}
    assert table._parser.parse("query", (), defaults) == table._parser.parse("query", (), {})


@pytest.mark.parametrize("most_ranges", [1, 2, 1024])
@pytest.mark.parametrize("new_index", ["b", ("b", "a"), ("a", "b")])
@pytest.mark.parametrize("scan", [False, True])
def test_an_index_that_is_not_built_changes_no_query_with_many_ranges(
    db, new_prefix, monkeypatch, most_ranges, new_index, scan
):
    monkeypatch.setattr(key_ranges, "MAX_RANGES", most_ranges)
    prefix, conditions = new_prefix(), {"a": [3, 1, 2], "b": [0], "scan": scan}
    old = table_of(prefix=prefix, index=["a"])
    old.put_many(db, [Row(at, a=5 - at) for at in range(6)])
    new = table_of(prefix=prefix, index=["a", new_index])
    assert list(new.query(db, **conditions)) == list(old.query(db, **conditions))
