"""`reverse` returns the rows of the key or of a named index from the end, which text keys need."""

import dataclasses
import datetime
import random

import pytest

from pytikv import InvalidArgument
from pytikv.model import CursorError, Desc, RowError, Table
from tests.model.select.chains import all_pages

FIRST_DAY = datetime.date(2026, 1, 1)


@dataclasses.dataclass
class Visit:
    id: int
    shop: int
    city: str
    day: datetime.date
    code: str
    note: str = ""


def visits(count):
    rng = random.Random(count)
    return [
        Visit(id, rng.choice([2, 10, 11]), rng.choice(["a", "ab", "b"]), day(rng.randrange(5)), f"c{id * 7 % 1009}")
        for id in range(count)
    ]


def day(number):
    return FIRST_DAY + datetime.timedelta(number)


def filled(db, prefix, count=40, key="id", **options):
    table = Table("visit", Visit, key=key, unique=["code"], index=["shop", "city", "day"], prefix=prefix, **options)
    table.put_many(db, visits(count))
    return table


def text_of(row, fields):
    return "_".join(str(getattr(row, field)) for field in fields)


def compare(db, query, wanted):
    assert wanted, query
    assert query.all(db) == list(query.iter(db)) == wanted, query
    assert query.first(db) == wanted[0], query
    assert query.offset(2).limit(3).all(db) == wanted[2:5], query
    assert query.offset(2).limit(3).count(db) == len(wanted[2:5]), query
    assert query.limit(3).values("id").all(db) == [row.id for row in wanted[:3]], query
    for size in (1, 4):
        assert all_pages(query.limit(size), db) == wanted, query


@pytest.mark.parametrize("key", [("id",), ("shop", "id"), ("city", "code")], ids="-".join)
@pytest.mark.parametrize("options", [{"keys": "text"}, {}, {"shards": 3}], ids=["text", "tuple", "shards"])
def test_the_rows_come_in_the_reverse_order_of_their_stored_keys(db, new_prefix, key, options):
    table = filled(db, new_prefix(), key=key, **options)
    c = table.c
    if "keys" in options:
        rows = sorted(visits(40), key=lambda row: text_of(row, key), reverse=True)
    else:
        rows = sorted(visits(40), key=lambda row: [getattr(row, field) for field in key], reverse=True)
    cases = [
        (table.select(), lambda row: True),
        (table.select(shop=10), lambda row: row.shop == 10),
        (table.select(shop=10, city="ab"), lambda row: (row.shop, row.city) == (10, "ab")),
        (table.select(c.shop.in_([2, 11])), lambda row: row.shop != 10),
        (table.select(c.city.in_(["a", "ab"])), lambda row: row.city != "b"),
        (table.select(c.day >= day(2)).allow_sort(), lambda row: row.day >= day(2)),
        (table.select((c.shop == 2) | (c.city == "b")).allow_scan(), lambda row: row.shop == 2 or row.city == "b"),
        (table.select(c.shop.in_(table.select(code="c7").values("shop"))), lambda row: row.shop == visits(40)[1].shop),
    ]
    for query, matches in cases:
        compare(db, query.reverse(), list(filter(matches, rows)))


def test_a_named_index_with_text_keys_is_read_from_its_end(db, new_prefix):
    table = filled(db, new_prefix(), keys="text")
    for index, fields in {"shop": ("shop", "id"), "city": ("city", "id"), "code": ("code",)}.items():
        rows = sorted(visits(40), key=lambda row: text_of(row, fields), reverse=True)
        compare(db, table.select().using(index).reverse(), rows)
    rows = sorted(visits(40), key=lambda row: text_of(row, ("city", "id")), reverse=True)
    query = table.select(table.c.city.startswith("a")).reverse().using("city")
    compare(db, query, [row for row in rows if row.city != "b"])


def test_desc_reads_text_keys_backward_where_the_texts_sort_like_their_values(db, new_prefix):
    table = filled(db, new_prefix(), keys="text")
    rows = sorted(visits(40), key=lambda row: str(row.id))
    for field in ("day", "code"):
        wanted = sorted(rows, key=lambda row: getattr(row, field), reverse=True)
        compare(db, table.select().order_by(Desc(field)), wanted)


def test_the_last_rows_cost_no_more_than_the_first_ones(db, new_prefix):
    table = filled(db, new_prefix(), 400, keys="text")
    for query in (table.select(), table.select(shop=10), table.select().using("code")):
        found = query.reverse().limit(3).explain(db)
        assert "from the end" in found
        assert "sorted" not in found
        assert found.rows_read == query.limit(3).explain(db).rows_read < 10


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_write_with_a_limit_takes_the_last_rows(db, new_prefix, pessimistic):
    table = filled(db, new_prefix(), 12, keys="text")
    with db.begin(pessimistic=pessimistic) as txn:
        assert table.select().allow_scan().reverse().limit(2).values("id").returning().delete(txn) == [9, 8]
        assert table.select().allow_scan().reverse().limit(1).update(txn, note="last") == 1
        listed = table.select(table.c.id.in_([1, 10, 2])).reverse()
        assert listed.values("id").returning().update(txn, city="c") == [2, 10, 1]
    assert table.select(note="last").allow_scan().values("id").all(db) == [7]


def test_a_cursor_serves_only_its_own_direction(db, new_prefix):
    query = filled(db, new_prefix(), keys="text").select().limit(2)
    with pytest.raises(CursorError, match="another query"):
        query.reverse().page(db, query.page(db).cursor)
    assert query.reverse().reverse().page(db) == query.page(db)
    assert repr(query.reverse()) == "visit.select().reverse().limit(2)"


def test_errors_name_the_call_that_works(db, new_prefix):
    table = filled(db, new_prefix(), keys="text")
    with pytest.raises(RowError, match=r"cannot give the order Desc\('id'\).*call reverse\(\)"):
        table.select().order_by(Desc("id")).all(db)
    with pytest.raises(RowError, match=r"call using\('day'\) to read that index from its end"):
        table.select(table.c.day >= day(2)).reverse().all(db)
    for build in (
        lambda query: query.reverse().order_by("day"),
        lambda query: query.order_by("day").reverse(),
        lambda query: query.values("day").reverse().distinct(),
        lambda query: query.values("day").distinct().reverse(),
    ):
        with pytest.raises(InvalidArgument, match=r"order_by\(Desc\(field\)\)"):
            build(table.select())
