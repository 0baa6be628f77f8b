"""Keys as plain text: the keys of rows and entries, data of other programs, and ambiguous declarations."""

import datetime
import enum
import json
import uuid
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.model import Desc, Index, RowError, SchemaError, Table, UniqueViolation
from tests.support.cases import each_value, only
from tests.support.model_drivers import Blocking
from tests.support.table_fixtures import every_driver
from tests.support.table_parts import layout_of


class Level(enum.Enum):
    LOW = 1
    HIGH = 2


@dataclass
class User:
    id: int
    email: str | None = None
    age: int = 0
    city: str = ""
    born: datetime.date | None = None


@dataclass
class Event:
    day: datetime.date
    name: str
    at: datetime.datetime
    token: uuid.UUID
    level: Level = Level.LOW
    done: bool = False


def users(**options: Any) -> Table[User]:
    options = {"unique": ["email"], "index": ["age", ("city", "born")]} | options
    return Table("user", User, key="id", keys="text", **options)


def events() -> Table[Event]:
    return Table(
        "event", Event, key=("day", "name"), keys="text", prefix=b"e/",
        unique=["token"], index=["at", ("level", "done")],
    )  # fmt: skip


def stored(driver: Any, prefix: bytes = b"") -> dict[bytes, bytes]:
    txn = driver.begin()
    found = dict(driver.rows(txn.scan_prefix(prefix)))
    driver.do(txn.rollback())
    return {key: value for key, value in found.items() if b"catalog_" not in key}


def save(driver: Any, table: Table[Any], *records: Any) -> None:
    txn = driver.begin()
    driver.do(table.put_many(txn, records))
    driver.do(txn.commit())


@only("driver", "blocking")
def test_rows_and_entries_are_texts(driver: Any) -> None:
    save(driver, users(), User(1001, "a_b@x.org", 30, "Rome", datetime.date(1990, 5, 4)), User(-7))
    assert stored(driver) == {
        b"user_1001": b'{"id":1001,"email":"a_b@x.org","age":30,"city":"Rome","born":"1990-05-04"}',
        b"idx_email_a_b@x.org": b"1001",
        b"idx_age_30_1001": b"1001",
        b"idx_city_born_Rome_1990-05-04_1001": b"1001",
        b"user_-7": b'{"id":-7,"email":null,"age":0,"city":"","born":null}',
        b"idx_age_0_-7": b"-7",
    }


@pytest.mark.filterwarnings("ignore:.*a range and not two values")
@only("driver", "asyncio")
def test_keys_of_several_parts(driver: Any) -> None:
    at = datetime.datetime(2026, 1, 31, 13, tzinfo=datetime.timezone(datetime.timedelta(hours=1)))
    token = uuid.UUID(int=5)
    event = Event(datetime.date(2026, 1, 31), "the_end", at, token, Level.HIGH, True)
    table = events()
    save(driver, table, event)
    key = b"2026-01-31_the_end"
    found = stored(driver)
    assert set(found) == {
        b"e/event_" + key,
        b"e/idx_token_00000000-0000-0000-0000-000000000005",
        b"e/idx_at_2026-01-31T12:00:00.000000Z_" + key,
        b"e/idx_level_done_2_true_" + key,
    }
    txn = driver.begin()
    assert driver.do(table.get(txn, (datetime.date(2026, 1, 31), "the_end"))) == event
    assert driver.do(table.by(txn, token=token)) == event
    c = table.c
    for query in (
        table.select(level=Level.HIGH),
        table.select(c.done >= False, level=Level.HIGH),
        table.select(c.at >= at, c.at < at + datetime.timedelta(microseconds=1)),
        table.select(c.day < datetime.date(2026, 2, 1)),
        table.select(c.name.startswith("the_"), day=datetime.date(2026, 1, 31)),
        table.select(c.name >= "t", c.name < "u", day=datetime.date(2026, 1, 31)),
    ):
        assert driver.rows(query.iter(txn)) == [event], query
    assert driver.rows(table.select(table.c.at < at).iter(txn)) == []
    assert layout_of(table).key_of_row(b"e/event_" + key) == (datetime.date(2026, 1, 31), "the_end")
    driver.do(txn.rollback())


@only("driver", "blocking")
def test_rows_of_another_program_can_be_read_changed_and_deleted(driver: Any) -> None:
    txn = driver.begin()
    value = json.dumps({"id": 5, "email": "e@f", "age": 41, "city": "Oslo", "shoe": 44}).encode()
    for key, held in {
        b"user_5": value,
        b"idx_email_e@f": b"user_5",
        b"idx_age_41_5": b"",
        b"user_50": value.replace(b"5,", b"50,").replace(b"e@f", b"g@h"),
        b"idx_email_g@h": b"50",
        b"idx_age_41_50": b"user_50",
        b"users": b"not ours",
    }.items():
        driver.do(txn.put(key, held))
    driver.do(txn.commit())
    table = users(index=["age"])
    txn = driver.begin()
    five = User(5, "e@f", 41, "Oslo")
    assert driver.do(table.get(txn, 5)) == five
    assert driver.do(table.by(txn, email="e@f")) == five
    assert [row.id for row in driver.rows(table.select(age=41).iter(txn))] == [5, 50]
    assert [row.id for row in driver.rows(table.select().iter(txn))] == [5, 50]
    driver.do(table.update(txn, 5, age=42, email="new"))
    driver.do(table.delete(txn, 50))
    driver.do(txn.commit())
    assert set(stored(driver)) == {b"user_5", b"idx_email_new", b"idx_age_42_5", b"users"}
    with pytest.raises(UniqueViolation, match="new"):
        save(driver, table, User(6, "new"))


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda: Table("user_x", User, key="id", keys="text"), "must not contain '_'"),
        (lambda: Table("idx", User, key="id", keys="text"), "must not be 'idx'"),
        (lambda: users(index=["age", ("age", "city")]), "cannot distinguish index 'age' from 'age_city'"),
        (lambda: Table("user", User, key=Desc("id"), keys="text"), "only sort in ascending order"),
        (lambda: users(shards=4), "do not support shards"),
        (lambda: users(groups={"g": ["born"]}, index=[]), "field groups"),
        (lambda: users(index=[Index("age", covering=["city"])]), "covered fields"),
        (lambda: Table("f", Floats, key="id", keys="text"), "cannot contain 'id'"),
        (lambda: Table("f", Floats, key="either", keys="text"), "cannot contain 'either'"),
    ],
)
def test_ambiguous_declarations(make: Any, says: str) -> None:
    with pytest.raises(SchemaError, match=says):
        make()


@dataclass
class Floats:
    id: float
    either: int | str


def test_indexes_of_two_tables_need_two_names() -> None:
    first = users(prefix=b"t/")
    with pytest.raises(SchemaError, match=r"index 'email' of table 'member' overlap .* name='member_email'"):
        Table("member", User, key="id", unique=["email"], keys="text", prefix=b"t/")
    apart = Table("member", User, key="id", unique=["email"], keys="text", prefix=b"u/")
    named = Table("member", User, key="id", unique=[Index("email", name="member_email")], keys="text", prefix=b"t/")
    assert (first.name, apart.name, named.name) == ("user", "member", "member")


@only("driver", "asyncio")
def test_ambiguous_records(driver: Any) -> None:
    table = users()
    with pytest.raises(RowError, match=r"'New_York' in index 'city_born'.*'_'") as caught:
        save(driver, table, User(1, city="New_York", born=datetime.date(2000, 1, 1)))
    assert caught.value.field == "city"
    event = Event(datetime.date(2026, 1, 31), "x", datetime.datetime(2026, 1, 1), uuid.UUID(int=1))
    with pytest.raises(RowError, match="no time zone"):
        save(driver, events(), event)
    assert stored(driver) == {}


@only("driver", "blocking")
def test_ranges_that_text_keys_do_not_support(driver: Any) -> None:
    table = users()
    save(driver, table, *(User(number, age=number, city="Rome") for number in (9, 10, 100)))
    txn = driver.begin()
    with pytest.raises(RowError, match=r"do not sort like age.*allow_scan"):
        driver.rows(table.select(table.c.age >= 9, table.c.age < 11).iter(txn))
    with pytest.raises(RowError, match="do not sort like id"):
        driver.rows(table.select(table.c.id >= 9).iter(txn))
    assert sorted(
        row.id for row in driver.rows(table.select(table.c.age >= 9, table.c.age < 11).allow_scan().iter(txn))
    ) == [9, 10]
    assert [row.id for row in driver.rows(table.select(age=100).iter(txn))] == [100]
    assert [row.id for row in driver.rows(table.select(table.c.id.in_([9, 100])).iter(txn))] == [
        100,
        9,
    ]  # ordered as text
    assert driver.do(table.select(age=10).count(txn)) == 1
    driver.do(txn.rollback())


@pytest.mark.parametrize("key", [b"user_01", b"user_x", b"user_\xff", b"user_"])
def test_invalid_keys_of_other_programs(key: bytes) -> None:
    with pytest.raises(RowError, match="table 'user'"):
        layout_of(users()).key_of_row(key)


@each_value(pytest.mark.parametrize("value", [b"{", b"[]", b"{}", b"", b"\xff", b'{"id":"x"}']), every_driver)
def test_invalid_values_of_other_programs(driver: Any, value: bytes) -> None:
    txn = driver.begin()
    driver.do(txn.put(b"user_1", value))
    with pytest.raises(RowError, match="table 'user'"):
        driver.rows(users().select().iter(txn))
    driver.do(txn.rollback())


TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=5)


@pytest.mark.long
@settings(max_examples=20)
@given(rows=st.dictionaries(st.integers(-(10**6), 10**30), st.tuples(TEXTS, st.integers(-5, 5), TEXTS), max_size=5))
def test_every_accepted_row_is_found_again(rows: dict[int, tuple[str, int, str]]) -> None:
    driver = Blocking("embedded://:memory:")
    try:
        table = users(index=["age", "city"])
        kept: dict[int, User] = {}
        for key, (email, age, city) in rows.items():
            record = User(key, email, age, city)
            try:
                save(driver, table, record)
                kept[key] = record
            except UniqueViolation:
                assert any(other.email == email for other in kept.values())
            except RowError:
                assert "_" in city
        txn = driver.begin()
        assert {row.id: row for row in table.select().iter(txn)} == kept
        for key, record in kept.items():
            assert table.get(txn, key) == record
            assert table.by(txn, email=record.email) == record
            assert record in table.select(city=record.city).all(txn)
            wanted = [row for row in kept.values() if row.city.startswith(record.city[:2])]
            found = table.select(table.c.city.startswith(record.city[:2])).all(txn)
            assert sorted(row.id for row in found) == sorted(row.id for row in wanted)
        txn.rollback()
        assert table.check(driver.db).is_sound
    finally:
        driver.close()


@dataclass
class Door:
    id: int
    names: list[str]
    codes: list[int]
    levels: tuple[Level, ...] = ()


@pytest.mark.parametrize("size", [1, 2, 5])
def test_an_empty_key_comes_first_among_the_ties_of_a_descending_order(db: Any, size: int) -> None:
    @dataclass
    class Tag:
        name: str
        is_used: bool

    tags = Table("tag", Tag, key="name", keys="text", index=["is_used"])
    expected = tags.put_many(db, [Tag("", True), Tag("a", True), Tag("b", True), Tag("c", False)])
    query = tags.select().order_by(Desc("is_used"))
    assert query.all(db) == expected
    found, cursor = query.limit(size).page(db)
    while cursor is not None:
        rows, cursor = query.limit(size).page(db, cursor)
        found += rows
    assert found == expected


def test_a_range_of_elements_uses_the_index_only_if_they_sort_like_their_texts(db: Any) -> None:
    unique = [Index(field, each=field) for field in ("names", "codes", "levels")]
    doors = Table("door", Door, key="id", keys="text", unique=unique)
    front, back = doors.put_many(db, [Door(1, ["front", "main"], [10]), Door(2, ["back"], [3])])
    assert doors.select(doors.c.names.contains_range("c", None)).all(db) == [front]
    assert (
        doors.select(doors.c.names.contains_prefix("b")).all(db)
        == doors.select(doors.c.codes.contains(3)).all(db)
        == [back]
    )
    assert doors.select(doors.c.codes.contains_range(5, 20)).allow_scan().all(db) == [front]
    with pytest.raises(RowError, match="do not sort like codes"):
        doors.select(doors.c.codes.contains_range(5, 20)).iter(db)
    with pytest.raises(RowError, match="do not sort like levels"):
        doors.select(doors.c.levels.contains_range(Level.HIGH, None)).iter(db)


@dataclass
class Lock:
    id: int
    codes: list


def test_a_range_of_ints_is_refused_for_elements_without_a_declared_type(db: Any) -> None:
    locks = Table("lock", Lock, key="id", keys="text", unique=[Index("codes", each="codes")])
    numbered, named = locks.put_many(db, [Lock(1, [10]), Lock(2, ["b"])])
    assert locks.select(locks.c.codes.contains(10)).all(db) == [numbered]
    assert locks.select(locks.c.codes.contains_range("a", "c")).all(db) == [named]
    for bounds in [(2, 30), (2, None), (None, 30), (Level.HIGH, None)]:
        with pytest.raises(RowError, match=r"do not sort like ints.*list\[int\]"):
            locks.select(locks.c.codes.contains_range(*bounds)).all(db)


def test_a_named_index_finds_the_values_beside_none(db: Any) -> None:
    table = users()
    rows = table.put_many(db, [User(1, None), User(2, "a"), User(3, "b")])
    assert table.select(table.c.email.in_([None, "a", "b"])).using("email").all(db) == rows[1:]
    assert table.select(~table.c.email.in_([None, "a"])).all(db) == rows[2:]


def test_keys_without_a_text_or_with_too_few_parts_are_refused(db: Any) -> None:
    table = Table("user", User, key=("email", "id"), keys="text")
    with pytest.raises(RowError, match="in the key: text keys do not support its type"):
        table.get(db, (None, 1))
    with pytest.raises(RowError, match="in the key: it is not valid Unicode"):
        table.get(db, ("\ud800", 1))
    with pytest.raises(RowError, match="should have 2 parts"):
        layout_of(table).key_of_row(b"user_a")


def test_a_list_with_none_and_a_range_without_an_end(db: Any) -> None:
    table = Table("user", User, key="email", keys="text")
    ada, bob = table.put_many(db, [User(1, "ada"), User(2, "bob")])
    assert table.select(table.c.email.in_([None, "ada"])).all(db) == [ada]
    assert table.select(table.c.email >= "b").all(db) == [bob]


def test_a_query_that_may_scan_filters_by_a_value_that_no_entry_can_hold(db):
    @dataclass
    class Tagged:
        id: int
        tag: str

    table = Table("tagged", Tagged, key="id", index=["tag"], keys="text")
    table.put(db, Tagged(1, "a"))
    query = table.select(table.c.tag.in_(["a", "a_b"]))
    assert query.allow_scan().all(db) == [Tagged(1, "a")]
    with pytest.raises(RowError, match="only the last part can contain '_'"):
        query.all(db)
