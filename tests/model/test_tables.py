"""Cases that `test_against_twin` does not cover: kinds of transactions, several tables, converted values."""

import asyncio
import dataclasses
import datetime
import decimal
import enum
import threading
import types
import uuid
from typing import Any

import msgspec
import pytest

import pytikv
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation, columns
from tests.support.cases import each_value, only
from tests.support.model_tables import CLASSES, DataUser, MessageUser, make_table
from tests.support.table_fixtures import every_driver
from tests.support.table_parts import catalog_key_of
from tests.support.unstored_tables import put_unstored


class Kind(enum.IntEnum):
    SMALL = 1
    LARGE = 2


@dataclasses.dataclass
class Loose:
    """A row whose values are read in a different form than they were written."""

    id: int
    any: Any = None
    kind: Kind = Kind.SMALL
    ratios: list[float] = dataclasses.field(default_factory=list)
    numbers: set[int] = dataclasses.field(default_factory=set)
    price: decimal.Decimal = decimal.Decimal(0)
    when: datetime.datetime | None = None
    parts: list[Any] = dataclasses.field(default_factory=list)


def loose(codec: str) -> Table[Loose]:
    return Table(
        "loose", Loose, key="id", codec=codec, unique=["price"],
        index=["any", "kind", "when", Index("ratios", each="ratios"),
               Index("kind", covering=["numbers", "ratios", "any", "price"], name="covering"),
               Index("numbers", each="numbers", where=columns(Loose).ratios.length() >= 0)],
    )  # fmt: skip


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@each_value(
    pytest.mark.parametrize(
        "values",
        [
            {"any": str(uuid.UUID(int=1))},
            {"any": 1.5, "price": decimal.Decimal("1.50")},
            {"any": "2026-01-01", "when": datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)},
            {"ratios": [1, 2.5, 1.0], "numbers": {3, 1, 2}},
            {"kind": Kind.LARGE, "any": Kind.LARGE},
            {"when": datetime.datetime(2026, 7, 1, 12, tzinfo=datetime.timezone(datetime.timedelta(hours=-7)))},
        ],
    ),
    every_driver,
)
def test_entries_contain_the_values_as_read(driver: Any, codec: str, values: dict[str, Any]) -> None:
    table = loose(codec)
    for change in ({}, {"kind": Kind.LARGE}, values, {"any": None, "ratios": []}):
        txn = driver.begin()
        if change == {}:
            driver.do(table.put(txn, Loose(1, **values)))
        else:
            driver.do(table.update(txn, 1, **change))
        driver.do(txn.commit())
        assert driver.do(table.check(driver.db)).is_sound
    txn = driver.begin()
    driver.do(table.delete(txn, 1))
    assert [key for key, _ in driver.rows(txn.scan()) if key < catalog_key_of(table)] == []
    driver.do(txn.rollback())


@only("driver", "asyncio")
def test_elements_that_cannot_be_indexed(driver: Any) -> None:
    table = Table("loose", Loose, key="id", index=[Index("parts", each="parts")], prefix=b"p")
    txn = driver.begin()
    for parts in ([{"a": 1}], [[1]]):
        with pytest.raises(RowError, match="field 'parts' of table 'loose' is indexed by its elements"):
            driver.do(table.put(txn, Loose(1, parts=parts)))
    driver.do(table.put(txn, Loose(1, parts=[1, "1", None, 1])))
    assert [row.id for row in driver.rows(table.select(table.c.parts.contains("1")).iter(txn))] == [1]
    driver.do(txn.rollback())


@each_value(
    pytest.mark.parametrize(
        "options",
        [
            {"pipelined": True, "isolation": "SI"},
            {"pessimistic": True, "fair_locking": True},
            {"isolation": "RC"},
            {"causal": True},
        ],
    ),
    every_driver,
)
def test_every_kind_of_transaction(driver: Any, options: dict[str, Any]) -> None:
    table = make_table("struct", groups=True)
    txn = driver.begin(**options)
    users = [table.cls(id=number, email=f"{number}", tags=["x"], note="n") for number in range(5)]
    driver.do(table.insert_many(txn, users))
    driver.do(table.update(txn, 1, email="new", note="changed"))
    assert driver.do(table.delete(txn, 2))
    with pytest.raises(UniqueViolation):
        driver.do(table.put(txn, table.cls(id=9, email="new")))
    driver.do(txn.commit())
    txn = driver.begin()
    assert driver.do(table.by(txn, email="new")).note == "changed"
    assert [row.id for row in driver.rows(table.select().iter(txn))] == [0, 1, 3, 4]
    driver.do(txn.rollback())
    assert driver.do(table.check(driver.db)).is_sound


@pytest.mark.long(on_tikv=True)
@only("driver", "blocking")
def test_tables_are_separate(driver: Any) -> None:
    names = ["a", "a.b", "ab", "a-b", "A"]
    tables = [
        Table(name, DataUser, key="id", unique=["email"], prefix=prefix) for name in names for prefix in (b"", b"p")
    ]
    txn = driver.begin()
    for number, table in enumerate(tables):
        driver.do(table.insert(txn, DataUser(1, "same", number)))
    for number, table in enumerate(tables):
        assert [row.age for row in driver.rows(table.select().iter(txn))] == [number]
        assert driver.do(table.by(txn, email="same")).age == number
    driver.do(txn.rollback())


@only("driver", "blocking")
def test_messages_with_text_keys(driver: Any) -> None:
    table = Table("user", MessageUser, key=("city", "id"), unique=["email"], index=["age"], keys="text", prefix=b"m/")
    txn = driver.begin()
    user = MessageUser(id=5, city="Oslo", email="a@b", age=3)
    driver.do(table.put(txn, user))
    assert driver.do(txn.get(b"m/user_Oslo_5")) == user.SerializeToString()
    assert driver.do(txn.get(b"m/idx_age_3_Oslo_5")) == b"Oslo_5"
    assert driver.do(table.by(txn, email="a@b")) == user
    assert driver.do(table.get(txn, ("Oslo", 5))) == user
    driver.do(txn.rollback())


def login(user: Any) -> str | None:
    return None if user.email is None else user.email.casefold()


def decade(user: Any) -> float:
    return user.age // 10  # type: ignore[no-any-return]


@each_value(
    pytest.mark.parametrize("groups", [False, True]),
    pytest.mark.parametrize("kind", ["dataclass", "struct", "pydantic"]),
)
def test_the_indexes_over_properties_of_an_earlier_release_serve_reads(db: Any, kind: str, groups: bool) -> None:
    members = {"login": property(login), "decade": property(decade)}
    cls: Any = types.new_class("Person", (CLASSES[kind],), {}, lambda body: body.update(members))
    options: dict[str, Any] = {"groups": {"large": ["photo"]}} if groups else {}
    table: Table[Any] = Table(
        "person", cls, key="id", unique=["login"], index=[("decade", "city")], prefix=b"properties", **options
    )
    rows = [cls(id=1, email="Ada@x", age=36, city="Rome"), cls(id=2, age=31, city="Oslo"), cls(id=3, email="b", age=9)]
    put_unstored(db, table, *rows)
    with pytest.raises(SchemaError, match="needs the property 'login'"):
        table.insert(db, cls(id=4, email="ADA@X"))
    assert table.by(db, login="ada@x") == rows[0]
    assert table.select(decade=3).all(db) == [rows[1], rows[0]]
    assert table.select(table.c.decade >= 0, table.c.decade < 3.5, login="b").all(db) == [rows[2]]
    assert table.select(city="Rome", decade=3).only("id").all(db) == [{"id": 1}]
    assert table.select(table.c.id >= 1, table.c.id < 3, login=None).only("id").all(db) == [{"id": 2}]
    assert table.select(decade=3, login="ada@x").count(db) == 1
    assert table.check(db).problems == []
    with pytest.raises(RowError, match="field 'login' of table 'person' contains str or None, so it cannot be 5"):
        table.by(db, login=5)


def test_a_property_that_fails(db: Any) -> None:
    class Item(msgspec.Struct):
        id: int
        name: str | None = None

        @property
        def upper(self) -> str:
            return self.name.upper()  # type: ignore[union-attr]

    table = Table("item", Item, key="id")
    table.put(db, Item(1))
    with pytest.raises(RowError, match=r"field 'upper' of table 'item' cannot be computed for Item.*AttributeError"):
        table.select(id=1, upper="A").all(db)
    for options in ({"key": "upper"}, {"key": "id", "index": [Index("name", covering=["upper"])]}):
        with pytest.raises(SchemaError, match="contains 'upper', but Item has only the fields id, name"):
            Table("other", Item, **options)  # type: ignore[arg-type]


@only("driver", "blocking")
def test_unknown_fields_of_messages_are_kept_once(driver: Any) -> None:
    table = make_table("protobuf", groups=True, prefix=b"unknown")
    newer = MessageUser(id=1, note="n")
    newer.MergeFromString(b"\xa2\x06\x03new")  # field 100
    for _ in range(3):
        txn = driver.begin()
        driver.do(table.put(txn, newer))
        newer = driver.do(table.update(txn, 1, age=5, photo=b"p"))
        driver.do(txn.commit())
    assert newer.SerializeToString().count(b"new") == 1


def test_threads_share_a_table(new_place) -> None:
    table = make_table("dataclass", prefix=b"threads")
    with pytikv.TransactionClient.connect(new_place().url) as db:
        won: list[int] = []

        def claim(number: int) -> None:
            def work(txn: Any) -> None:
                table.insert(txn, DataUser(number, "one"))

            try:
                db.run(work, attempts=50)
                won.append(number)
            except UniqueViolation:
                pass

        threads = [threading.Thread(target=claim, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(won) == 1
        with db.begin() as txn:
            assert [row.id for row in table.select().iter(txn)] == won


def test_tasks_share_a_table(new_place) -> None:
    table = make_table("dataclass", prefix=b"tasks")

    async def main() -> None:
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:

            async def claim(number: int) -> bool:
                async def work(txn: Any) -> None:
                    await table.insert(txn, DataUser(number, "one"))

                try:
                    await db.run(work, attempts=50)
                except UniqueViolation:
                    return False
                return True

            assert sum(await asyncio.gather(*map(claim, range(8)))) == 1

    asyncio.run(main())


def test_objects_that_are_no_transactions(driver: Any) -> None:
    table = make_table("dataclass")
    for wrong in (None, object(), "txn"):
        with pytest.raises(pytikv.WrongType, match="a transaction or a snapshot"):
            table.get(wrong, 1)
    with pytest.raises(pytikv.WrongType, match="a snapshot is read-only"):
        table.put(driver.db.snapshot(), DataUser(1))
