"""The fields of a protobuf message have the types of their hints in conditions, updates, orders and totals."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from google.protobuf import struct_pb2, timestamp_pb2, wrappers_pb2

from pytikv.model import CheckViolation, Count, Desc, Max, RowError, SchemaError, Sum, Table, columns
from pytikv.tools.table_types.annotations import Annotations, Namespace
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release

Row = message(
    """int64 id = 1; int64 count = 2; string name = 3; bool paid = 4; float stars = 5; optional int32 rank = 6;
    repeated string tags = 7; map<string, int64> sizes = 8; State state = 9; Part part = 10;
    oneof contact string email = 11; oneof contact string phone = 12;
    google.protobuf.Timestamp at = 13; google.protobuf.Timestamp seen = 14; google.protobuf.Duration took = 15;
    google.protobuf.StringValue coupon = 16; google.protobuf.Int64Value stock = 17;
    google.protobuf.Int32Value small = 18; repeated google.protobuf.Timestamp visits = 19""",
    State={"DRAFT": 0, "PAID": 1},
    Part="int64 size = 1; google.protobuf.Timestamp at = 2",
)
DAY = datetime(2026, 3, 25, tzinfo=UTC)
FINE = {"seconds": int(DAY.timestamp()), "nanos": 123_456_789}
HOUR = timedelta(hours=1)
FIRST = Row(id=1, count=7, stars=4.7, tags=["keep"], at=DAY, took=HOUR, coupon={"value": "SPRING"}, stock={"value": 5})

table = Table("typed_message", Row, key="id", index=["stars"])
c = table.c
rows = table.select().allow_scan()


@pytest.fixture
def filled(db):
    second = Row(id=2, stars=4.8, tags=["other"], at=DAY + HOUR, took=2 * HOUR, stock={"value": 2}, part={"at": DAY})
    table.put_many(db, [FIRST, second, Row(id=3)])
    return db


def found(db, condition):
    return sorted(row.id for row in rows.where(condition).all(db))


def test_conditions_take_plain_values(filled):
    cases = [
        (c.at == DAY, [1]),
        (c.at != DAY, [2, 3]),
        (c.at > DAY, [2]),
        (c.at == FIRST.at, [1]),
        (c.at == None, [3]),  # noqa: E711
        (c.at.seconds == FINE["seconds"], [1]),
        (c.part.at == DAY, [2]),
        (c.took >= 2 * HOUR, [2]),
        (c.coupon == "SPRING", [1]),
        (c.coupon.startswith("SP"), [1]),
        (c.stock.in_([2, 3]), [2]),
        (c.stock < c.count, [1]),
        (c.tags == ["keep"], [1]),
        (c.tags.contains("other"), [2]),
    ]
    assert [found(filled, condition) for condition, _ in cases] == [ids for _, ids in cases]


@pytest.mark.parametrize(
    ("name", "value"),
    [("tags", "keep"), ("sizes", 1), ("part", "a"), ("at", 5), ("at", datetime(2026, 3, 25)), ("coupon", 5)],
)
def test_a_condition_refuses_a_value_of_another_type(name, value):
    with pytest.raises(RowError, match=name):
        rows.where(c[name] != value)


def test_a_float_of_32_bits_equals_the_number_that_was_written(filled):
    cases = [(c.stars == 4.7, [1]), (c.stars > 4.7, [2]), (c.stars < 4.7, [3]), (c.stars.in_([4.8]), [2])]
    for condition, ids in cases:
        assert sorted(row.id for row in table.select(condition).all(filled)) == ids
        assert found(filled, condition | (c.name == "no index finds this")) == ids


def test_a_check_rounds_its_limit_as_the_field_does(db):
    limited = Table("limited_message", Row, key="id", checks={"tenth": columns(Row).stars <= 0.1})
    limited.put(db, Row(id=1, stars=0.1))
    with pytest.raises(CheckViolation):
        limited.put(db, Row(id=1, stars=0.11))


def test_orders_totals_and_groups_have_plain_values(filled):
    assert [row.id for row in rows.order_by(Desc("at")).allow_sort().all(filled)] == [2, 1, 3]
    totals = rows.aggregate(filled, last=Max("at"), took=Sum("took"), stock=Sum("stock"))
    assert totals == {"last": DAY + HOUR, "took": 3 * HOUR, "stock": 7}
    groups = rows.group_by("stock").aggregate(filled, n=Count())
    assert {group["stock"]: group["n"] for group in groups} == {None: 1, 2: 1, 5: 1}


def test_formulas_compute_with_plain_values(filled):
    new = table.update(filled, 1, stock=c.stock + 1, tags=c.tags + ["a"], at=c.at + c.took)  # noqa: RUF005
    assert (new.stock.value, new.tags, new.at.ToDatetime(UTC)) == (6, ["keep", "a"], DAY + HOUR)


def test_a_column_is_copied_between_wrappers_and_scalars(filled):
    new = table.update(filled, 1, name=c.coupon, count=c.stock, small=c.stock, stock=c.count)
    assert (new.name, new.count, new.small.value, new.stock.value) == ("SPRING", 5, 5, 7)


def test_a_copied_time_keeps_its_nanoseconds(db):
    table.put(db, Row(id=1, at=FINE, visits=[FINE]))
    table.update(db, 1, seen=c.at, visits=c.visits + [DAY], part={"at": timestamp_pb2.Timestamp(**FINE)})  # noqa: RUF005
    rows.update(db, count=1)
    visits = [FINE, {"seconds": FINE["seconds"]}]
    assert table.get(db, 1) == Row(id=1, count=1, at=FINE, seen=FINE, visits=visits, part={"at": FINE})


def test_times_within_messages_are_compared_to_the_microsecond(db):
    Trip = message(
        "int64 id = 1; Leg first = 2; Leg last = 3; repeated Leg legs = 4; map<string, Leg> named = 5",
        Leg="repeated google.protobuf.Timestamp stops = 1; map<string, google.protobuf.Duration> waits = 2",
    )
    trips = Table("trip", Trip, key="id")

    def trip(nanos):
        leg = {"stops": [{"seconds": 5, "nanos": nanos}], "waits": {"a": {"nanos": -nanos}}}
        return Trip(id=1, first=leg, legs=[leg], named={"a": leg})

    stored = trip(1001)
    stored.last.CopyFrom(trip(1002).first)
    trips.put(db, stored)
    assert trips.select(trips.c.first == trips.c.last).allow_scan().count(db) == 1
    for nanos, expected in [(1000, [stored]), (1999, [stored]), (2000, [])]:
        leg = trip(nanos).first
        t = trips.c
        for condition in (t.first == leg, t.legs == [leg], t.legs.contains(leg), t.named == {"a": leg}):
            assert trips.select(condition).allow_scan().all(db) == expected, condition
        assert leg == trip(nanos).first


def test_times_are_compared_to_the_microsecond(db):
    table.put(db, Row(id=1, at=FINE))
    time = DAY.replace(microsecond=123_456)
    assert (found(db, c.at == time), found(db, c.at > time)) == ([1], [])


@pytest.mark.parametrize(
    "changes",
    [
        {"stars": 4.9, "state": "PAID", "tags": ("a", "b"), "sizes": {"s": 1}},
        {"at": DAY, "took": -HOUR, "coupon": "", "stock": 0, "part": {}},
        {"at": None, "coupon": None, "rank": None, "phone": None},
        {"phone": "555", "email": None},
    ],
)
def test_update_returns_what_it_has_stored(filled, changes):
    before = table.update(filled, 1, email="kim@example.org", rank=3)
    new = table.update(filled, 1, **changes)
    assert new != before
    assert new.SerializeToString() == table.get(filled, 1).SerializeToString()


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"count": None}, "must be int"),
        ({"name": None}, "must be str"),
        ({"state": None}, "must be int"),
        ({"tags": None}, "must be a list"),
        ({"sizes": None}, "must be a dict"),
        ({"part": {"size": None}}, "in 'size', it must be int"),
        ({"tags": "sale"}, "must be a list"),
        ({"tags": {"a": "b"}}, "must be a list"),
        ({"tags": [1]}, "must be str"),
        ({"paid": 2}, "must be bool"),
        ({"count": True}, "must be int"),
        ({"count": "5"}, "must be int"),
        ({"stars": Decimal(1)}, "must be float"),
        ({"stars": 1e39}, "too large for a float of 32 bits"),
        ({"name": b"a"}, "must be str"),
        ({"state": "REFUNDED"}, "write one of DRAFT, PAID"),
        ({"at": datetime(2026, 3, 25)}, "no time zone"),
        ({"took": timedelta.max}, "at most 10,000 years"),
        ({"at": FIRST.took}, "must be a datetime or a Timestamp"),
        ({"email": "kim@example.org", "phone": "555"}, "oneof 'contact' can have only one"),
    ],
)
def test_update_refuses_what_the_field_cannot_hold(filled, changes, words):
    with pytest.raises(RowError, match=words) as raised:
        table.update(filled, 1, **changes)
    assert raised.value.field in changes
    assert table.get(filled, 1) == FIRST


def test_a_write_does_not_read_its_message_back(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.records.codecs.RowCodec._round_trip", lambda *_: pytest.fail("a round trip"))
    table.put(db, FIRST)
    assert table.update(db, 1, at=DAY + HOUR).at.ToDatetime(UTC) == DAY + HOUR


@pytest.mark.parametrize("nanosecond", [789, 123_456_789], ids=["pandas", "proto-plus"])
def test_a_subclass_of_datetime_keeps_its_nanoseconds(filled, nanosecond):
    time = type("Fine", (datetime,), {"nanosecond": nanosecond})(2026, 3, 25, 0, 0, 0, 123_456, UTC)
    assert table.update(filled, 1, at=time).at == Row(at=FINE).at


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"key": "at"}, "keys cannot hold values of type Timestamp"),
        ({"key": "id", "index": ["at"]}, r"index c.at\['seconds'\]"),
        ({"key": "id", "unique": ["coupon"]}, r"index c.coupon\['value'\]"),
        ({"key": "id", "index": [columns(Row).part.at]}, r"index c.part\['at'\]\['seconds'\]"),
        ({"key": "id", "expires": "at"}, "needs a field of the type datetime"),
    ],
)
def test_a_declaration_refuses_a_well_known_type_in_a_key(options, advice):
    with pytest.raises(SchemaError, match=advice):
        Table("keyed_message", Row, **options)


def test_a_query_without_an_index_names_the_field_that_can_have_one(filled):
    for query in (table.select(c.at >= DAY), table.select().order_by("at")):
        with pytest.raises(RowError, match=r"index c.at\['seconds'\]"):
            query.all(filled)


def test_by_takes_the_value_of_a_wrapper(db):
    coupons = Table("coupon", Row, key="id", unique=[columns(Row).coupon.value])
    coupons.put(db, FIRST)
    assert coupons.by(db, coupon="SPRING") == coupons.by(db, coupon=FIRST.coupon) == FIRST
    assert coupons.by(db, coupon="") is None
    with pytest.raises(RowError, match="must be str"):
        coupons.by(db, coupon=5)


def test_the_generated_types_accept_plain_values():
    annotations = Annotations(Namespace("", ()))
    assert annotations.accepted(timestamp_pb2.Timestamp | None) == "Timestamp | datetime | None"
    assert annotations.declared(timestamp_pb2.Timestamp | None) == "Timestamp | None"
    assert annotations.accepted(wrappers_pb2.StringValue) == "StringValue | str"
    assert annotations.accepted(struct_pb2.Value) == "Value"
