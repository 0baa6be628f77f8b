"""Conditions as expressions: what they mean, how they become ranges, and what they refuse."""

import dataclasses
import datetime
import decimal
import enum
import pickle
import re
import typing

import pydantic
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

from pytikv.errors import WrongType
from pytikv.model import CursorError, Desc, Index, RowError, Table


class Status(enum.Enum):
    CANCELLED = "cancelled"
    PAID = "paid"
    REFUNDED = "refunded"


@dataclasses.dataclass
class User:
    id: int
    age: int | None
    city: str = "Oslo"
    tags: list[str] = dataclasses.field(default_factory=list)
    status: Status = Status.PAID
    size: typing.Literal["s", "m", "l"] = "m"
    price: decimal.Decimal = decimal.Decimal(1)
    seen: datetime.datetime = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


USERS = [User(1, 17, tags=["a"]), User(2, 18, "Rome", ["a", "b"], Status.REFUNDED), User(3, 65), User(4, None, "Rom")]
users = Table(
    "user", User, key="id", index=["age", "city", "status", "seen", Index("tags", each="tags")], prefix=b"expressions/"
)
c = users.c


@pytest.fixture
def db(new_place):
    with new_place().connect() as client:
        yield client


@pytest.fixture
def filled(db):
    users.put_many(db, USERS)
    return db


def ids(rows):
    return sorted(row.id for row in rows)


@pytest.mark.parametrize(
    ("conditions", "found", "plan"),
    [
        ([c.age >= 18, c.age < 65], [2], "1 range of index 'age';"),
        ([(c.age > 17) & (c["age"] <= 65)], [2, 3], "1 range of index 'age';"),
        ([(c.age < 18) | (c.age >= 65)], [1, 3], "2 ranges of index 'age';"),
        ([~(c.age < 18)], [2, 3, 4], "2 ranges of index 'age';"),
        ([c.age != 18], [1, 3, 4], "2 ranges of index 'age';"),
        ([c.age == None], [4], "1 range of index 'age';"),  # noqa: E711
        ([c.age.in_(range(18, 70)), c.age < 20], [2], "2 ranges of index 'age';"),
        ([c.age.in_([])], [], "0 ranges of index 'age';"),
        ([c.age == 18.0, c.price == 1], [2], "1 range of index 'age', filtered by price;"),
        ([c.age != 3, c.city > "Rom"], [2], "the cheapest of (1 range of index 'city', filtered by age)"),
        ([c.city.startswith("Ro"), c.city.contains("me")], [2], "1 range of index 'city', filtered by city;"),
        ([c.tags.contains("a"), c.tags.contains("b")], [2], "the cheapest of (1 range of index 'tags', filtered"),
        ([c.tags.contains("a") | c.tags.contains("b")], [1, 2], "2 ranges of index 'tags';"),
        ([c.id > 0, c.tags == ["a"]], [1], "1 range of the key, filtered by tags"),
        ([c.id > 0, (c.age == 17) | (c.city == "Rom")], [1, 4], "the cheapest of (1 range of the key, filtered by age"),
        ([c.status == "refunded"], [2], "1 range of index 'status';"),
    ],
    ids=repr,
)
def test_conditions_on_one_field_become_ranges(filled, conditions, found, plan):
    assert users.select(*conditions).explain().startswith(plan)
    assert ids(users.select(*conditions).iter(filled)) == found
    assert ids(users.select(*pickle.loads(pickle.dumps(conditions))).iter(filled)) == found


def test_every_method_takes_a_client_of_either_kind(driver):
    db, call = driver.db, driver.do
    call(users.put_many(db, USERS))
    assert ids(driver.rows(users.select(c.age >= 18, city="Oslo").iter(db))) == [3]
    assert call(users.select(c.age >= 18).order_by(Desc(c.age)).first(db)) == USERS[2]
    assert call(users.select(c.age >= 18).allow_scan().count(db)) == 2
    assert call(users.select(c.age >= 18).order_by("age").limit(5).page(db, "")) == (USERS[1:3], None)
    assert call(users.select(c.age >= 18).explain(db)).rows_returned == 2
    assert call(users.by(db, id=1)) == USERS[0]
    assert call(users.select(c.age >= 18).only("id").arrow(db).read_all()).to_pydict() == {"id": [2, 3]}
    assert call(users.select(c.city.startswith("Rom")).backfill(db, lambda _: {"city": "Roma"})).changed == 2
    assert call(users.select(c.city == "Roma").delete_in_steps(db)).changed == 2


others = Table("other", User, key="id", prefix=b"expressions/")


@pytest.mark.parametrize(
    ("make", "error", "text"),
    [
        (lambda: 18 <= c.age < 65, WrongType, "no truth value"),
        (lambda: c.age > 1 and c.city == "a", WrongType, "use & for `and`"),
        (lambda: c.age in [1, 2], WrongType, "in_() for `in`"),
        (lambda: "a" in c.tags, WrongType, "use contains()"),
        (lambda: c.age >= 18 & c.age, WrongType, "parentheses"),
        (lambda: (c.age >= 18) | True, WrongType, "parentheses"),
        (lambda: c.city.in_("Oslo"), WrongType, "takes a list of values"),
        (lambda: c.colour, RowError, "has no field 'colour'; it has id, age"),
        (lambda: c["colour"], RowError, "has no field 'colour'"),
        (lambda: c.age == "18", RowError, "contains int or None, so it cannot be '18'"),
        (lambda: c.age > 17.5, RowError, "cannot be 17.5"),
        (lambda: c.age == True, RowError, "cannot be True"),  # noqa: E712
        (lambda: c.age < None, RowError, "cannot be compared with None"),
        (lambda: c.age == c.id + 1, RowError, "must be compared with a value"),
        (lambda: c.age.startswith("1"), RowError, "cannot be '1'"),
        (lambda: c.tags == "a", RowError, "contains list, so it cannot be 'a'"),
        (lambda: c.tags.contains(1), RowError, "contains str, so it cannot be 1"),
        (lambda: c.status == "payed", RowError, "the values are 'cancelled', 'paid', 'refunded'"),
        (lambda: c.size.in_(["xl"]), RowError, "the values are 's', 'm', 'l'"),
        (lambda: c.seen > datetime.datetime(2026, 1, 1), RowError, "has no time zone: add one"),
        (lambda: users.select(c.age is None), WrongType, "but this is False"),
        (lambda: users.select(others.c.id == 1).explain(), RowError, "condition on field 'id' of table 'other'"),
        (lambda: users.select((c.age == 1) | (c.size == "s")).explain(), RowError, "call allow_scan()"),
        (
            lambda: users.select().order_by("price").explain(),
            RowError,
            "declare Index('price'). To sort the matching rows in",
        ),
    ],
)
def test_mistakes_are_refused_at_once(make, error, text):
    with pytest.raises(error, match=re.escape(text)):
        make()


def test_an_error_names_the_partial_index_that_would_serve():
    table = Table("partial", User, key="id", index=[Index("city", where=lambda user: user.age, name="adults")])
    for query in (table.select(city="Oslo"), table.select().order_by("city")):
        with pytest.raises(RowError, match=re.escape("call using('adults')")):
            query.explain()


def test_too_many_values_for_an_index_become_a_filter_if_the_query_allows_that(filled):
    many = c.age.in_(range(18, 5000))
    assert ids(users.select(many, c.city == "Rome").iter(filled)) == [2]
    assert ids(users.select(many).allow_scan().iter(filled)) == [2, 3]
    assert users.select(many).explain().startswith("4982 ranges")


@pytest.mark.parametrize(("shards", "count"), [(0, 1025), (32, 129)])
def test_many_values_in_an_order_are_merged(shards, count):
    def explain(index):
        table = Table(f"feed{shards}", User, key="id", index=index, shards=shards)
        return table.select(table.c.age.in_(range(count))).order_by(Desc("seen")).allow_scan().explain()

    assert "index 'age_seen', merged" in explain([("age", "seen")])
    assert "index 'age_seen', merged" in str(explain([("age", "seen"), "seen"]))


@dataclasses.dataclass
class Untyped:
    id: int
    number: int

    @property
    def value(self):
        return UNLIKE[self.number]


UNLIKE = [1, "a", b"a", datetime.date(2026, 1, 1), datetime.datetime(2026, 1, 1), datetime.timedelta(1), (1,)]


@pytest.mark.parametrize("bound", UNLIKE[2:], ids=repr)
def test_a_comparison_that_python_refuses_raises_for_a_property_without_a_type(db, bound):
    table = Table("untyped", Untyped, key="id")
    table.put_many(db, [Untyped(number, number) for number in range(len(UNLIKE))])
    for number, value in enumerate(UNLIKE):
        if value is not bound:
            with pytest.raises(RowError, match="not comparable"):
                table.select(~(table.c.value >= bound), id=number).count(db)
    assert table.select(table.c.value >= 0, table.c.id.in_([0, 1])).count(db) == 1


def test_a_range_of_an_index_on_a_property_without_a_type_is_refused():
    table = Table("untyped", Untyped, key="id", index=["value"], prefix=b"indexed/")
    table.select(table.c.value == 1).explain()
    with pytest.raises(RowError, match="'value' of table 'untyped' is a property without a return type"):
        table.select(table.c.value >= User.seen).explain()


def test_a_timestamp_of_another_pool_is_compared_with_a_time(db):
    file = descriptor_pb2.FileDescriptorProto(name="v.proto", dependency=["google/protobuf/timestamp.proto"])
    message = file.message_type.add(name="Visit")
    message.field.add(name="id", number=1, type=descriptor_pb2.FieldDescriptorProto.TYPE_INT64)
    message.field.add(name="at", number=2, type_name=".google.protobuf.Timestamp")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    visit = message_factory.GetMessageClass(pool.FindMessageTypeByName("Visit"))
    table = Table("visit", visit, key="id")
    table.put(db, visit(id=1, at={"seconds": 2_000_000_000}))
    table.put(db, visit(id=2, at={"seconds": 1_000_000_000}))
    table.select(~(table.c.at >= User.seen)).allow_scan().delete_in_steps(db)
    assert ids(table.select().all(db)) == [1]


def test_a_cursor_belongs_to_its_expression(filled):
    either = (c.age == 17) | (c.city != "Oslo")
    cursor = users.select(either).allow_scan().limit(1).page(filled).cursor
    assert ids(users.select(either).allow_scan().limit(5).page(filled, cursor).rows) == [2, 4]
    with pytest.raises(CursorError, match="another query"):
        users.select((c.age == 18) | (c.city != "Oslo")).allow_scan().limit(1).page(filled, cursor)
    cursor = users.select(city="Oslo", size="m").limit(1).page(filled).cursor
    assert ids(users.select(c.city == "Oslo", c.size == "m").limit(1).page(filled, cursor).rows) == [3]


# --- keywords ---


@dataclasses.dataclass
class Item:
    id: int
    batch: int = 2
    limit: int | None = 2
    scan: bool = True
    reverse: bool = False
    index: int = 0
    cursor: str = ""
    order_by: str = "id"


items = Table("item", Item, key="id", prefix=b"expressions/")


def test_a_keyword_with_the_name_of_an_option_is_a_condition(db):
    items.put_many(db, [Item(at, limit=at) for at in range(3)])
    assert items.select(items.c.limit >= 1, items.c.id >= 0).limit(1).count(db) == 1
    assert items.select(id=1, batch=2, scan=True, reverse=False, index=0, cursor="", order_by="id").count(db) == 1
    assert items.select(items.c.id >= 0, limit=2).first(db).id == 2


@pytest.mark.parametrize(
    ("query_of", "text"),
    [
        (lambda: users.select(status=(Status.CANCELLED, Status.REFUNDED)), "write c.status.in_"),
        (lambda: users.select(size=("l", "s")).allow_scan(), "write c.size.in_"),
        (users.select, "needs a condition"),
        (lambda: users.select().using("age").reverse(), "needs a condition"),
        (lambda: users.select(~c.age.in_([]), ~c.city.in_([])), "needs a condition"),
    ],
)
def test_calls_that_change_rows_do_not_guess(filled, query_of, text):
    items.put(filled, Item(1))
    with pytest.raises(RowError, match=re.escape(text)):
        query_of().delete_in_steps(filled)
    with pytest.raises(RowError, match=re.escape(text)):
        query_of().update(filled, age=1)
    assert (users.select().all(filled), items.select().all(filled)) == (USERS, [Item(1)])


# --- what an index or a shortcut must not change ---


def test_enum_values_in_place_of_members(db):
    model = pydantic.create_model("M", id=int, status=Status, __config__={"use_enum_values": True})
    table = Table("values", model, key="id")
    table.put_many(db, [model(id=1, status=Status.PAID), model(id=2, status=Status.REFUNDED)])
    for paid in (Status.PAID, "paid"):
        assert ids(table.select(status=paid).allow_scan().iter(db)) == [1]
        assert table.select(table.c.status != paid).allow_scan().count(db) == 1


def test_ints_in_a_tuple_of_floats_and_large_ints(db):
    row = dataclasses.make_dataclass("Row", [("id", int), ("at", tuple[float, float]), ("big", int | float)])
    table = Table("numbers", row, key="id", index=["at", "big"])
    table.put_many(db, [row(1, (1.0, 2.0), 2**53), row(2, (1.0, 3.0), 2**53 + 1)])
    assert ids(table.select(table.c.at == (1, 2)).iter(db)) == [1]
    assert table.select(table.c.big == 2**53 + 1).only("big").all(db) == [{"big": 2**53 + 1}]
    assert ids(table.select(table.c.big > 2**53).iter(db)) == [2]


def test_with_text_keys_an_index_hides_no_row_that_has_none(db):
    visit = dataclasses.make_dataclass("Visit", [("id", str), ("city", str), ("note", str | None)])
    table = Table("visit", visit, key="id", index=[("city", "note")], keys="text")
    table.put_many(db, [visit("a", "Rome", None), visit("b", "Rome", "x")])
    assert ids(table.select(city="Rome").allow_scan().iter(db)) == ["a", "b"]
    assert ids(table.select(city="Rome", note=None).allow_scan().iter(db)) == ["a"]
    assert table.select(table.c.note.startswith(""), city="Rome").explain().index_name == "city_note"
    assert ids(table.select(city="Rome").using("city_note").iter(db)) == ["b"]


@pytest.mark.parametrize(
    "wanted",
    [
        lambda t: t.select(t.c.year.in_([1, 2, 3])),
        lambda t: t.select(t.c.year >= 1, t.c.year < 4),
        lambda t: t.select(t.c.tags.contains("a") | t.c.tags.contains("b")),
    ],
    ids=["list", "range", "elements"],
)
def test_a_loop_that_updates_its_rows_gets_each_once(db, wanted):
    pupil = dataclasses.make_dataclass("Pupil", [("id", int), ("year", int), ("tags", list[str])])
    table = Table("pupil", pupil, key="id", index=["year", Index("tags", each="tags")])
    table.put_many(db, [pupil(at, at % 3 + 1, ["a", "b"]) for at in range(1, 100)])
    with db.begin() as txn:
        table.put(txn, pupil(0, 3, ["b"]))
        met = [table.update(txn, one.id, year=one.year + 1, tags=["b"]) for one in wanted(table).iter(txn)]
    assert ids(met) == list(range(100))


def with_and_without_index(db, hint, values, **options):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("value", hint)])
    for name, index in (("plain", []), ("indexed", ["value"])):
        table = Table(name, cls, key="id", index=index, prefix=b"expressions/", **options)
        table.put_many(db, [cls(at, value) for at, value in enumerate(values)])
        yield table


def found(db, table, condition):
    rows = ids(table.select(condition).allow_scan().iter(db))
    assert table.select(condition).allow_scan().only("id").all(db) == [{"id": id} for id in rows]
    return sorted(rows)


@pytest.mark.parametrize("hint", [int | str | None, typing.Any], ids=["union", "any"])
def test_a_value_of_another_class_is_neither_less_nor_greater(db, hint):
    for table in with_and_without_index(db, hint, [1, 5, "a", "z", None]):
        assert found(db, table, table.c.value < 3) == [0]
        assert found(db, table, table.c.value >= "b") == [3]
        assert found(db, table, ~(table.c.value < 3)) == [1, 2, 3, 4]


def test_numbers_in_a_tuple_are_converted_or_refused(db):
    for table in with_and_without_index(db, tuple[float, int], [(0.5, 1), (1.0, 2), (3.0, 0)]):
        assert found(db, table, table.c.value == (1, 2.0)) == [1]
        assert found(db, table, table.c.value >= (1,)) == [1, 2]
        for wrong in ((1, 1.5), (True, 2)):
            with pytest.raises(RowError, match="cannot be"):
                found(db, table, table.c.value < wrong)


def test_the_value_of_an_enum_in_a_tuple_is_converted(db):
    for table in with_and_without_index(db, tuple[Status, int], [(Status.PAID, 1), (Status.REFUNDED, 1)]):
        assert found(db, table, table.c.value == ("paid", 1)) == [0]


def test_combined_flags_are_found_by_text_keys(db):
    right = enum.Flag("Right", ["READ", "WRITE"])
    values = [right(0), right.READ, right.READ | right.WRITE]
    for table in with_and_without_index(db, right, values, keys="text"):
        assert [found(db, table, table.c.value == value) for value in values] == [[0], [1], [2]]


def test_any_number_of_single_keys_can_be_merged_into_an_order(db):
    table = Table("merged", User, key=("city", "id"))
    table.put_many(db, [User(2, 20, "7"), User(1, 20, "2999")])
    cities = table.c.city.in_(map(str, range(3000)))
    assert [row.id for row in table.select(cities, table.c.id.in_([1, 2])).order_by("id").iter(db)] == [1, 2]


def test_a_condition_of_any_form_equals_only_itself():
    adult, roman = users.c.age >= 18, users.c.city == "Rome"
    for make in (lambda: users.c.age >= 18, lambda: adult & roman, lambda: adult | roman, lambda: ~(adult & roman)):
        assert len({make(), make()}) == 2
    tagged = users.c.tags.contains("a")
    assert len({~tagged, ~tagged}) == 2
