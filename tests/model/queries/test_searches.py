"""What an index can search of some conditions, and how little a query reads of each row. No store is needed."""

import dataclasses
import datetime
from decimal import Decimal
from typing import Any

import pytest

from pytikv.model import Index, RowError, Table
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
    conditions = rows.select(*expressions, **keywords)._query.conditions
    return next(iter(searches_of(conditions, rows.queries.types, trusts_types=False).values()))


def planned(table, select, fields=None):
    """`fields` may be empty, as in a count."""
    query = select._query._replace(fields=None if fields is None else tuple(fields))
    return inner_table(table), table.queries.planner.plan(query), query


def test_the_kind_of_a_search_and_the_number_of_filters_that_it_saves():
    for found, kind, saved in [
        (search(age=1), "value", 1),
        (search(age=None), "none", 1),
        (search(c.age.in_([])), "list", 1),
        (search(c.age.in_([1, 2])), "list", 1),
        (search(c.age > 1, c.age.in_([1, 2])), "value", 2),
        (search(c.age > 1, c.age != 5), "range", 2),
        (search(c.age != 1, c.age != 5), "except", 2),
        (search((c.age > 1) | (c.age != 5)), "except", 1),
        (search((c.age == 1) | (c.id == 1)), "filter", 0),
        (search(c.name.startswith("a") | c.name.startswith("b")), "prefix", 1),
        (search(~c.name.startswith("a")), "mixed", 1),
        (search(c.name > "ab", c.name.startswith("a")), "mixed", 2),
        (search(c.name.contains("a") | (c.name == "b")), "filter", 0),
        (search(any=1), "number", 1),
        (search(any="a"), "value", 1),
        (search(c.any.in_([1, 2])), "list", 1),
        (search(code=1), "value", 1),
        (search(ratio=1), "value", 0),
        (search(ratio=10**400), "list", 0),
        (search(c.any > 1), "range", 0),
        (search(c.any != 1), "filter", 0),
        (search(c.any.startswith("a")), "prefix", 1),
        (search(c.tags.contains(1), c.tags.contains(2)), "value", 1),
        (search(c.tags.contains(1), c.tags.contains_range(5, 9)), "value", 1),
        (search(c.tags == [1]), "filter", 0),
    ]:
        assert (found.kind, len(found.replaces)) == (kind, saved), found


def test_searches_that_may_find_none():
    assert all(search(one).finds_none() for one in (c.age.in_([None]), c.age.in_([1, None]), c.age != 1))
    assert not any(search(one).finds_none() for one in (c.age == 1, c.age.in_([]), c.age < 1, c.age >= 1))


def test_what_a_query_reads_of_each_row():
    indexes = [Index("age", covering=["code"]), "price", "ratio", "any", "twice", TAGS, Index("name", where=bool)]
    table = Table("row", Row, key="id", index=indexes)
    c, select = table.c, table.select
    two_tags = select(c.tags.contains(1) | c.tags.contains(2))
    for query, fields, needs in [
        (select(), None, (None, False, False)),
        (select(), [], ((), False, True)),
        (select(), ["age", "age"], (("age",), False, False)),
        (select(c.code != 1).allow_scan(), [], (("code",), False, False)),
        (select(c.twice != 1, c.id > 0), [], (None, False, False)),
        (select(bool).allow_scan(), [], (None, False, False)),
        (select(age=1), [], ((), True, True)),
        (select(age=1, code=1), ["id"], (("id", "code"), True, False)),
        (select(age=1), ["name"], (("name", "age"), False, False)),
        *((select(**{name: 1}), [name], ((name,), False, False)) for name in ("price", "ratio", "any")),
        (select(c.tags.contains(1)), [], ((), True, True)),
        (two_tags, [], (None, False, False)),
        (select(c.tags.contains(1)), ["tags"], (None, False, False)),
        (select(twice=2), ["age"], (None, False, False)),
        (select().using("name"), ["age"], (None, False, False)),
    ]:
        assert projection_of(*planned(table, query, fields)) == needs, query
    assert projection_of(*planned(table, select(age=1), []), trusts_entries=False) == Projection(("age",))
    queries = [select(), select(age=1), two_tags, select(bool).allow_scan(), select(age=1, code=1)]
    assert [may_drop_rows(*planned(table, query)) for query in queries] == [False, False, True, True, True]


def test_with_an_expiry_entries_must_also_have_the_time():
    table = Table("row", Row, key="id", index=["name", Index("age", covering=["until"])], expires="until")
    assert projection_of(*planned(table, table.select(age=1), [])) == Projection(("until",), from_entries=True)
    assert projection_of(*planned(table, table.select(name="a"), [])) == Projection(("name",))
    assert (
        table.select(bool).allow_scan().explain() == "1 range of the key, filtered by a function, without expired rows"
    )


def test_only_the_groups_of_the_needed_fields_are_read():
    table = Table("row", Row, key="id", groups={"one": ["name"], "two": ["tags"]})
    for fields, groups in [(None, ["one", "two"]), (("id",), []), (("id", "tags"), ["two"])]:
        assert needed_groups(inner_table(table), Projection(fields)) == groups


def test_a_keyword_is_a_condition_whatever_its_name():
    cls = dataclasses.make_dataclass("Row", [("id", int), ("limit", int), ("order_by", str), ("scan", str)])
    query = Table("row", cls, key="id").select(limit=2, order_by="id", scan="x")
    assert repr(query) == "row.select(c.limit == 2, c.order_by == 'id', c.scan == 'x')"


def test_a_condition_belongs_to_the_name_and_the_class_of_its_table():
    for other in (Table("other", Row, key="id"), Table("row", type("Row", (Row,), {}), key="id")):
        with pytest.raises(RowError, match="use its own `c`"):
            other.select(c.id == 1).explain()


def test_a_time_needs_a_zone_only_if_every_row_has_it_in_a_key():
    naive = datetime.datetime(2026, 1, 1)
    Table("row", Row, key="id", index=[Index("until", where=bool)]).c.until.in_([naive])
    with pytest.raises(RowError, match="has no time zone"):
        Table("row", Row, key="id", index=["until"]).c.until.in_([naive])
