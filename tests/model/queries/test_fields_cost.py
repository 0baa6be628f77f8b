"""The cost of reading some fields: one step for each value, and no entry is decoded on its own."""

import dataclasses
import datetime

import pydantic
import pytest

import pytikv
from pytikv.model import Index, RowError, Table
from pytikv.model.records import bodies, codecs
from pytikv.model.storage import layout
from tests.support.table_parts import record_access_of
from tests.support.unstored_tables import put_unstored

FIELDS = ("name", "city", "age")


@dataclasses.dataclass(slots=True)
class Person:
    number: int
    name: str
    city: str
    age: int = 7


people = Table(
    "person",
    Person,
    key="number",
    index=[Index("city", covering=("name", "age"))],
    prefix=b"fields-cost/",
    codec="json",
)


@dataclasses.dataclass(slots=True)
class Narrow:
    """A class with a default for a field that the stored rows of `Person` do not have."""

    number: int
    name: str
    city: str


narrow = Table("person", Narrow, key="number", prefix=b"fields-cost/narrow/", codec="json")
later = Table("person", Person, key="number", prefix=b"fields-cost/narrow/", codec="json")


def refuse(*_: object) -> None:
    raise AssertionError("fields were read one by one")


def test_one_step_per_value_and_entries_by_the_page(new_place, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytikv.TransactionClient.connect(new_place().url) as db:
        with db.begin() as txn:
            people.put_many(txn, [Person(number, f"n{number}", "Rome") for number in range(5)])
        decoded: list[bytes] = []
        real = layout.decode
        monkeypatch.setattr(layout, "decode", lambda data: decoded.append(data) or real(data))
        monkeypatch.setattr(bodies._MapBody, "_fields_one_by_one", refuse)
        expected = [{"name": f"n{number}", "city": "Rome", "age": 7} for number in range(5)]
        with db.begin() as txn:
            assert people.select(city="Rome").only(*FIELDS).all(txn) == expected
            assert [one.number for one in people.select(city="Rome").iter(txn)] == list(range(5))
            assert not decoded
            assert people.get(txn, 3, fields=FIELDS) == expected[3]


def test_missing_fields_get_their_default(new_place) -> None:
    with pytikv.TransactionClient.connect(new_place().url) as db:
        with db.begin() as txn:
            narrow.put(txn, Narrow(1, "Ada", "London"))
        with db.begin() as txn:
            assert later.get(txn, 1, fields=["age", "name", "age"]) == {"age": 7, "name": "Ada"}


def test_the_invalid_field_is_named() -> None:
    body = codecs.RowCodec(record_access_of(people), "json")
    head = body.encode(Person(1, "Ada", "London"))[:2]
    with pytest.raises(RowError, match="age"):
        body.decode_fields((head + b'{"name":"Ada","age":"old"}',), ("name", "age"))
    assert body.decode_fields((head + b'{"name":"Ada","age":"old"}',), ("name",)) == {"name": "Ada"}


class Stay(pydantic.BaseModel):
    number: int = pydantic.Field(alias="No")
    day: datetime.date
    token: bytes
    scores: dict[int, float]
    note: str | None = "none"


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_fields_of_a_model_are_decoded_by_the_page(monkeypatch, db, new_prefix, codec):
    table = Table("stay", Stay, key="number", prefix=new_prefix(), codec=codec)
    stays = [Stay(No=at, day=datetime.date(2030, 1, 2), token=b"\xff", scores={at: 1}, note=None) for at in range(3)]
    db.run(table.put_many, stays)
    monkeypatch.setattr(bodies._MapBody, "_fields_one_by_one", refuse)
    assert repr(table.select().only(*list(Stay.model_fields)).all(db.snapshot())) == repr(list(map(dict, stays)))


def test_a_page_of_models_has_defaults_and_names_a_bad_row(db, new_prefix):
    prefix = new_prefix()
    put_unstored(db, Table("stay", Narrow, key="number", prefix=prefix), Narrow(1, "Ada", "London"))
    model = pydantic.create_model("Later", number=int, name=int, city=str, note=(str, "none"))
    table = Table("stay", model, key="number", prefix=prefix)
    assert table.select().only("city", "note").all(db.snapshot()) == [{"city": "London", "note": "none"}]
    with pytest.raises(RowError, match=r"field 'name' .* stored row: Input should be .* the key 1"):
        table.select().only("city", "name").all(db.snapshot())
