"""A protobuf table without its class gives the answers that it gives with it, as dicts."""

import asyncio
import datetime
import json
import pickle

import pyarrow as pa
import pytest

import pytikv
from pytikv.errors import WrongType
from pytikv.model import Count, Index, Max, RowError, Sum, Table
from pytikv.model.regions import regions, scan_part
from tests.support.command_line import run, url  # noqa: F401 (fixtures)
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release

Row = message(
    "int64 id = 1; float stars = 2; google.protobuf.Timestamp at = 3; google.protobuf.Int64Value stock = 4; "
    "google.protobuf.Duration wait = 5; Place place = 6; repeated Place stops = 7; Level level = 8; string mail = 9",
    Place="string zip = 1; float share = 2; google.protobuf.Timestamp at = 3",
    Level={"LOW": 0, "HIGH": 1},
)
SHOPS = Table("shop", Row, key="id", unique=["mail"], index=[Index("stars", covering=["stock"])])
ROWS = [
    Row(id=1, mail="a", stars=4.7, at={"seconds": 9, "nanos": 7}, stock={"value": 2}, wait={"seconds": 3}, level=1),
    Row(id=2, mail="b", stars=0.1, at={"seconds": 5}, stock={"value": 2}, place={"zip": "x", "share": 0.1, "at": {}}),
    Row(id=3, mail="c", stops=[{"zip": "y"}], stock={}),
]
SECOND_5 = datetime.datetime.fromtimestamp(5, datetime.UTC)
PLACE = {"zip": "x", "share": pytest.approx(0.1), "at": {"seconds": 0, "nanos": 0}}


@pytest.fixture
def shops(db):
    SHOPS.put_many(db, ROWS)
    return Table.reflect(db, "shop")


def ids(table, db, *conditions):
    return sorted(table.select(*conditions).allow_scan().values("id").all(db))


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (lambda c: c.stars == 4.7, [1]),
        (lambda c: c.stars <= 0.1, [2, 3]),
        (lambda c: c.at > SECOND_5, [1]),
        (lambda c: c.at != SECOND_5, [1, 3]),
        (lambda c: c.at["seconds"] == 5, [2]),
        (lambda c: c.stock == 2, [1, 2]),
        (lambda c: c.stock < c.id, [3]),
        (lambda c: c.wait == datetime.timedelta(seconds=3), [1]),
        (lambda c: c.place.share == 0.1, [2]),
        (lambda c: c.place["at"] < SECOND_5, [2]),
    ],
)
def test_conditions(db, shops, condition, expected):
    assert ids(shops, db, condition(shops.c)) == ids(SHOPS, db, condition(SHOPS.c)) == expected


@pytest.mark.parametrize("condition", [lambda c: c.stock != "2", lambda c: c.at != 5, lambda c: c.place != {"a": 1}])
def test_a_value_of_another_type_is_refused(db, shops, condition):
    with pytest.raises(RowError):
        ids(shops, db, condition(shops.c))


def test_a_condition_takes_the_dicts_of_a_row(db, shops):
    c, (_, second, third) = shops.c, shops.select().all(db)
    assert [ids(shops, db, c[name] == second[name]) for name in ("at", "place", "stock")] == [[2], [2], [1, 2]]
    assert ids(shops, db, c.stops == third["stops"]) == ids(shops, db, c.stops.contains({"zip": "y"})) == [3]


@pytest.mark.parametrize(
    "answer",
    [
        lambda rows, db: rows.order_by("at").allow_sort().values("id").all(db),
        lambda rows, db: rows.count_by(db, "stock"),
        lambda rows, db: rows.aggregate(db, last=Max("at"), stock=Sum("stock"), wait=Max("wait")),
        lambda rows, db: rows.group_by("stock").aggregate(db, rows=Count()),
        lambda rows, db: pa.table(rows.only("id", "stock", "wait").arrow(db.snapshot())),
    ],
)
def test_orders_and_totals(db, shops, answer):
    assert answer(shops.select().allow_scan(), db) == answer(SHOPS.select().allow_scan(), db)


def test_the_application_gets_plain_dicts(db, shops):
    row = shops.get(db, 2)
    assert (type(row), row["place"], row["stock"], row["stops"], row["wait"]) == (dict, PLACE, {"value": 2}, [], None)
    assert shops.get_many(db, [2, 9]) == [row, None]
    assert shops.by(db, mail="b") == pickle.loads(pickle.dumps(shops)).get(db, 2) == row
    assert shops.get(db, 2, fields=["place"]) == {"place": PLACE}
    second = shops.select(stars=0.1)
    assert list(second.iter(db)) == second.limit(1).page(db).rows == [row]
    assert second.only("stock").all(db) == [{"stock": {"value": 2}}]
    assert shops.select(id=3).values("stops").one(db) == [{"zip": "y", "share": 0, "at": None}]
    assert ids(shops, db, lambda one: one == row) == [2]


def test_a_part_has_dicts(db, shops):
    rows = [row for part in regions(db, shops) for row in scan_part(db, shops, part)]
    assert (type(rows[0]), rows) == (dict, shops.get_many(db, [1, 2, 3]))


def test_a_watch_gives_dicts(db, shops):
    with shops.watch(db) as changes:
        SHOPS.update(db, 2, stock=5)
        change = next(changes)
        assert (change.old_record["stock"], change.record) == ({"value": 2}, shops.get(db, 2))


def test_asyncio_gets_dicts():
    async def main():
        async with pytikv.connect_async("embedded://:memory:") as db:
            await SHOPS.put_many(db, ROWS)
            return await (await Table.reflect(db, "shop")).get(db, 2)

    assert asyncio.run(main())["place"] == PLACE


def test_it_is_read_only(db, shops):
    for write in (lambda: shops.update(db, 1, stock=1), lambda: shops.select(id=1).delete(db)):
        with pytest.raises(WrongType, match="read-only"):
            write()


def test_the_commands_read_and_print_values_as_with_the_class(run, url):  # noqa: F811 (fixtures)
    with pytikv.connect(url) as db:
        SHOPS.put_many(db, ROWS)
    found = json.loads(run("table", "get", "shop", "1", "--json").out)
    assert found.items() >= {"stars": 4.7, "at": "1970-01-01T00:00:09.000000007Z", "level": "HIGH"}.items()
    for condition in ("stars=4.7", "at>1970-01-01T00:00:05Z", "wait=3s", "level=HIGH"):
        assert run("table", "query", "shop", condition, "stock=2", "--scan", "--field", "id").out == "1\n"


def test_the_commands_print_the_defaults_of_fields(run, url):  # noqa: F811 (fixtures)
    with pytikv.connect(url) as db:
        SHOPS.put(db, Row(id=0, mail="a"))
    assert run("table", "query", "shop", "--field", "id", "--field", "level").out == "0\tLOW\n"
    found = json.loads(run("table", "get", "shop", "0", "--json").out)
    assert list(found.items()) == [("id", "0"), ("stars", 0), ("stops", []), ("level", "LOW"), ("mail", "a")]


def test_a_closed_enum_has_its_names(run, url):  # noqa: F811 (fixtures)
    cls = message("optional int64 id = 1; optional Level level = 2", "proto2", Level={"LOW": 1, "HIGH": 2})
    with pytikv.connect(url) as db:
        Table("box", cls, key="id").put_many(db, [cls(id=1, level="LOW"), cls(id=2, level="HIGH")])
    assert run("table", "query", "box", "level=HIGH", "--scan").out == "2\tHIGH\n"
