"""What an index can search of some conditions, and how little a query reads of each row. No store is needed."""

import dataclasses
import datetime
from decimal import Decimal
from typing import Any

import pytest

from pytikv.model import Index, Not, Prefix, RowError, Table
from pytikv.model.queries.planning.projection import Projection, may_drop_rows, needed_groups, projection_of
from pytikv.model.queries.planning.searches import searches_of
from tests.support.table_parts import inner_table


@dataclasses.dataclass
class Row:
    id: int
    age: int | None
    name: str
    any: Any
    ratio: int | float
    code: int | str
    price: Decimal
    tags: list[int]
    until: datetime.datetime

    @property
    def twice(self) -> int:
        return 2 * self.id


TAGS = Index("tags", each="tags")
rows = Table("row", Row, key="id", index=[TAGS], prefix=b"searches/")
c = rows.c


def search(*expressions, **keywords):
    conditions = rows._parser.parse("query", expressions, keywords).conditions
    return next(iter(searches_of(conditions, rows.queries.types, trusts_types=False).values()))


def planned(table, **keywords):
    query = table._parser.parse("query", (), keywords)
    return inner_table(table), table.queries.planner.plan(query), query


def test_the_kind_of_a_search_and_the_number_of_filters_that_it_saves():
    for found, kind, saved in [
        (search(age=1), "value", 1),
        (search(age=None), "none", 1),
        (search(age=[]), "list", 1),
        (search(age=[1, 2]), "list", 1),
        (search(c.age > 1, age=[1, 2]), "value", 2),
        (search(age=(None, None)), "all", 1),
        (search(c.age > 1, c.age != 5), "range", 2),
        (search(c.age != 1, c.age != 5), "except", 2),
        (search((c.age > 1) | (c.age != 5)), "except", 1),
        (search(age=Not(1)), "filter", 0),
        (search((c.age == 1) | (c.id == 1)), "filter", 0),
        (search(c.name.startswith("a") | c.name.startswith("b")), "prefix", 1),
        (search(~c.name.startswith("a")), "mixed", 1),
        (search(c.name > "ab", name=Prefix("a")), "mixed", 2),
        (search(c.name.contains("a") | (c.name == "b")), "filter", 0),
        (search(any=1), "number", 1),
        (search(any="a"), "value", 1),
        (search(any=[1, 2]), "list", 1),
        (search(code=1), "value", 1),
        (search(ratio=1), "value", 0),
        (search(ratio=10**400), "list", 0),
        (search(c.any > 1), "range", 0),
        (search(c.any != 1), "filter", 0),
        (search(any=Prefix("a")), "prefix", 1),
        (search(c.tags.contains(1), c.tags.contains(2)), "value", 1),
        (search(c.tags.contains(1), tags=(5, 9)), "value", 1),
        (search(c.tags == [1]), "filter", 0),
    ]:
        assert (found.kind, len(found.replaces)) == (kind, saved), found


def test_searches_that_may_find_none():
    assert all(search(age=given).finds_none() for given in (None, [1, None], Not(1), (None, None)))
    assert not any(search(age=given).finds_none() for given in (1, [], (None, 1), (1, None)))


def test_what_a_query_reads_of_each_row():
    indexes = [Index("age", covering=["code"]), "price", "ratio", "any", "twice", TAGS, Index("name", where=bool)]
    table = Table("row", Row, key="id", index=indexes)
    for query, needs in [
        ({"fields": None}, (None, False, False)),
        ({"fields": []}, ((), False, True)),
        ({"fields": ["age", "age"]}, (("age",), False, False)),
        ({"fields": [], "age": Not(1), "scan": True}, (("age",), False, False)),
        ({"fields": [], "twice": Not(1), "scan": True}, (None, False, False)),
        ({"fields": [], "where": bool}, (None, False, False)),
        ({"fields": [], "age": 1}, ((), True, True)),
        ({"fields": ["id"], "age": 1, "code": 1}, (("id", "code"), True, False)),
        ({"fields": ["name"], "age": 1}, (("name", "age"), False, False)),
        *(({"fields": [name], name: 1}, ((name,), False, False)) for name in ("price", "ratio", "any")),
        ({"fields": [], "tags": 1}, ((), True, True)),
        ({"fields": [], "tags": [1, 2]}, (None, False, False)),
        ({"fields": ["tags"], "tags": 1}, (None, False, False)),
        ({"fields": ["age"], "twice": 2}, (None, False, False)),
        ({"fields": ["age"], "index": "name"}, (None, False, False)),
    ]:
        assert projection_of(*planned(table, **query)) == needs, query
    assert projection_of(*planned(table, fields=[], age=1), trusts_entries=False) == Projection(("age",))
    queries = [{}, {"age": 1}, {"tags": [1, 2]}, {"where": bool}, {"age": 1, "code": 1}]
    assert [may_drop_rows(*planned(table, **query)) for query in queries] == [False, False, True, True, True]


def test_with_an_expiry_entries_must_also_have_the_time():
    table = Table("row", Row, key="id", index=["name", Index("age", covering=["until"])], expires="until")
    assert projection_of(*planned(table, fields=[], age=1)) == Projection(("until",), from_entries=True)
    assert projection_of(*planned(table, fields=[], name="a")) == Projection(("name",))
    assert table.explain(where=bool) == "1 range of the key, filtered by a function, without expired rows"


def test_only_the_groups_of_the_needed_fields_are_read():
    table = Table("row", Row, key="id", groups={"one": ["name"], "two": ["tags"]})
    for fields, groups in [(None, ["one", "two"]), (("id",), []), (("id", "tags"), ["two"])]:
        assert needed_groups(inner_table(table), Projection(fields)) == groups


def test_only_calls_that_return_rows_keep_an_order():
    for method, keeps in {"query": True, "page": True, "count": False, "delete_where": False}.items():
        assert bool(rows._parser.parse(method, (), {"id": 1, "order_by": "age"}).order) == keeps
    assert rows._parser.parse("query", (), {"order_by": None}).order == ()


def test_a_keyword_that_can_have_only_one_meaning_gives_no_warning():
    cls = dataclasses.make_dataclass("Row", [("id", int), ("limit", int), ("order_by", str), ("scan", str)])
    parse = Table("row", cls, key="id")._parser.parse
    for keywords, conditions in [
        ({"limit": None, "scan": 1}, []),
        ({"limit": 1, "where": {"limit": 2}}, ["c.limit == 2"]),
        ({"order_by": "nobody"}, ["c.order_by == 'nobody'"]),
    ]:
        assert list(map(repr, parse("query", (), keywords).conditions)) == conditions


def test_a_condition_belongs_to_the_name_and_the_class_of_its_table():
    for other in (Table("other", Row, key="id"), Table("row", type("Row", (Row,), {}), key="id")):
        with pytest.raises(RowError, match="use its own `c`"):
            other.explain(c.id == 1)


def test_a_time_needs_a_zone_only_if_every_row_has_it_in_a_key():
    naive = datetime.datetime(2026, 1, 1)
    Table("row", Row, key="id", index=[Index("until", where=bool)]).c.until.in_([naive])
    with pytest.raises(RowError, match="has no time zone"):
        Table("row", Row, key="id", index=["until"]).c.until.in_([naive])
