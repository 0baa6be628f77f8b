"""What `==` does not see of a write: the order of keys, digits, offsets, relationships and ignored changes."""

import collections
import dataclasses
import itertools
import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, AnyStr, Generic, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import BaseModel, PlainSerializer, create_model, model_validator
from sqlmodel import Field, Relationship, SQLModel

from pytikv.errors import WrongType
from pytikv.model import Index, RowError, SchemaError, Sequence, Table
from pytikv.proto import metapb_pb2 as metapb
from tests.support.cases import each_value
from tests.support.waivers import ignores_class_rules, without_strict

every_codec = pytest.mark.parametrize("codec", ["json", "msgpack"])
MIDNIGHT = datetime(2026, 3, 1, tzinfo=ZoneInfo("Europe/Berlin"))


def class_with(kind, hint):
    fields = [("id", int), ("value", hint)]
    if kind == "model":
        return create_model("Plan", **dict(fields))
    if kind == "struct":
        return msgspec.defstruct("Plan", fields, rename="upper")
    cls = dataclasses.make_dataclass("Plan", fields)
    return pydantic.dataclasses.dataclass(cls) if kind == "pydantic dataclass" else cls


def nestings(hint):
    """Yield types around a dict, each with a function that wraps the dict and one that finds it."""
    inner, root = class_with("dataclass", hint), pydantic.RootModel[hint]
    # The call takes `hint` as a value. In a class, it would be an annotation that names a local variable.
    pair = NamedTuple("Pair", [("name", str), ("value", hint)])  # noqa: UP014
    yield hint | None, lambda one: one, lambda one: one
    yield list[hint], lambda one: [one], lambda one: one[0]
    yield dict[str, hint], lambda one: {"a": one}, lambda one: one["a"]
    yield inner, lambda one: inner(1, one), lambda one: one.value
    yield pair, lambda one: pair("a", one), lambda one: one.value
    yield root, root, lambda one: one.root


@pytest.mark.long(on_tikv=True)
@every_codec
@each_value(
    pytest.mark.parametrize("kind", ["dataclass", "struct", "model", "pydantic dataclass"]),
    pytest.mark.parametrize("number", [int, float, Decimal]),
)
def test_number_keys_come_back_in_ascending_order(db, codec, kind, number):
    rng = random.Random(1)
    for at, (hint, wrap, find) in enumerate(nestings(dict[number, int])):
        cls = class_with(kind, hint)
        table = Table(f"plan{at}", cls, key="id", codec=codec, index=[Index("id", covering=["value"], name="all")])
        keys = [number(one) for one in rng.sample([-300, -3, -1, 0, 5, 20, 100, 70000], 8)]
        found = [table.put(db, cls(id=1, value=wrap(dict.fromkeys(keys, 0)))).value, table.get(db, 1).value]
        found += [table.get(db, 1, fields=["value"])["value"], table.update(db, 1).value]
        found += [row.value for row in table.select().iter(db)]
        found += table.select().values("value").all(db) + table.select().using("all").values("value").all(db)
        assert [list(find(one)) for one in found] == [sorted(keys)] * 7, hint
        assert table.check(db).is_sound


def test_number_keys_are_sorted_in_a_renamed_field_of_a_generic_struct(db):
    class Box(msgspec.Struct, Generic[AnyStr], rename="camel"):
        by_size: dict[int, AnyStr]

    cls = class_with("struct", Box[str])
    table = Table("box", cls, key="id")
    table.put(db, cls(id=1, value=Box({20: "a", 100: "b"})))
    assert list(table.get(db, 1).value.by_size) == [20, 100]


def test_keys_are_sorted_before_the_class_sees_them_and_not_in_the_stored_bytes(db):
    @dataclasses.dataclass
    class Plan:
        id: int
        tiers: dict[int, int]
        texts: dict[str, int]

        def __post_init__(self):
            self.tiers = dict(reversed(self.tiers.items()))

    table = Table("plan", Plan, key="id", keys="text")
    stored = b'{"id":1,"tiers":{"100":0,"20":0,"5":0},"texts":{"10":0,"9":0}}'
    db.run(lambda txn: txn.put(b"plan_1", stored))
    plan = table.get(db, 1)
    assert (list(plan.tiers), list(plan.texts)) == ([100, 20, 5], ["10", "9"])
    table.put(db, plan)
    assert db.snapshot().get(b"plan_1") == stored


def test_an_ordered_dict_keeps_its_order_beside_a_sorted_one(db):
    cls = create_model("Plan", id=int, plain=dict[int, int], ordered=collections.OrderedDict[int, int])
    plan = Table("plan", cls, key="id").put(db, cls(id=1, plain={20: 0, 5: 0}, ordered={20: 0, 5: 0}))
    assert (list(plan.plain), list(plan.ordered)) == ([5, 20], [20, 5])


Money = Annotated[Decimal, PlainSerializer(float)]
UnixTime = Annotated[datetime, PlainSerializer(lambda at: int(at.timestamp()))]


@pytest.mark.parametrize("is_checked", [False, True])
def test_a_serializer_changes_neither_digits_nor_offsets(db, is_checked):
    validators = {"check": model_validator(mode="after")(lambda self: self)} if is_checked else {}
    cls = create_model("Bill", id=int, total=Money, parts=dict[int, Money], due=UnixTime, __validators__=validators)
    table = Table("bill", cls, key="id", index=["id"])
    for text in ("19.90", "500", "0.5"):
        table.put(db, cls(id=1, total=text, parts={1: text}, due=MIDNIGHT))
        for bill in (table.get(db, 1), table.update(db, 1, total=Decimal(text))):
            assert (str(bill.total), str(bill.parts[1]), str(bill.due)) == (text, text, str(MIDNIGHT))
        assert table.check(db).is_sound


def test_a_serialized_row_keeps_its_bytes(db):
    table = Table("bill", create_model("Bill", id=int, total=Money, due=UnixTime), key="id", keys="text")
    stored = b'{"due":1772319600,"id":1,"total":500.0}'
    db.run(lambda txn: txn.put(b"bill_1", stored))
    table.put(db, table.get(db, 1))
    assert db.snapshot().get(b"bill_1") == stored


def test_a_serializer_stays_if_a_validator_needs_its_result(db):
    parse = pydantic.BeforeValidator(lambda seconds: datetime.fromtimestamp(seconds, UTC))
    cls = class_with("model", Annotated[UnixTime, parse])
    assert Table("bill", cls, key="id").put(db, cls.model_construct(id=1, value=MIDNIGHT)).value == MIDNIGHT


def test_a_time_in_the_hour_that_clocks_skip_is_kept(db):
    zone = MIDNIGHT.tzinfo
    cls = class_with("model", Annotated[datetime, pydantic.AfterValidator(lambda at: at.astimezone(zone))])
    skipped = MIDNIGHT + timedelta(days=28, hours=2.5)
    assert Table("due", cls, key="id").put(db, cls(id=1, value=skipped)).value.timestamp() == skipped.timestamp()


class Payer(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)


class Bill(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    payer_id: int | None = Field(default=None, foreign_key="payer.id")
    payer: Payer | None = Relationship()
    charges: list["Charge"] = Relationship()


class Charge(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    bill_id: int | None = Field(default=None, foreign_key="bill.id")


@without_strict
@ignores_class_rules
def test_a_relationship_without_its_foreign_key_warns(db):
    bills = Table("bill", Bill, key="id", ids=Sequence("bill"))
    with pytest.warns(UserWarning, match="'payer'.* Relationship"):
        bills.insert(db, Bill(payer=Payer(id=1)))
    with pytest.warns(UserWarning, match="'charges'.* Relationship"):
        bills.insert(db, Bill(charges=[Charge()]))
    bills.put(db, Bill(id=7, payer=Payer(id=1), payer_id=1, charges=[Charge(bill_id=7)]))
    bills.put(db, Bill(id=8, payer=None, charges=[]))


@without_strict
@ignores_class_rules
@pytest.mark.parametrize("where", [lambda bill: Bill.payer_id != 1, lambda bill: Bill.payer_id])
def test_where_must_not_return_an_sql_expression(db, where):
    bills = Table("bill", Bill, key="id")
    bills.put(db, Bill(id=1, payer_id=1))
    with pytest.raises(WrongType, match="SQL expression"):
        bills.select(where).allow_scan().delete_in_steps(db)
    assert bills.exists(db, 1)


def compute(bill, _=None):
    bill.balance, bill.state = bill.total - 1, bill.state.lower()
    bill.seats = min(bill.seats, 9)


class Unpaid(BaseModel):
    id: int
    total: int
    balance: int = 0
    state: str = "new"
    seats: int = 9


class After(Unpaid):
    @model_validator(mode="after")
    def computed(self):
        compute(self)
        return self


class Before(Unpaid):
    @model_validator(mode="before")
    @classmethod
    def computed(cls, data):
        return data | {"balance": data["total"] - 1}


class PostInit(Unpaid):
    model_post_init = compute


@dataclasses.dataclass
class Standard:
    id: int
    total: int
    balance: int = 0
    state: str = "new"
    seats: int = 9
    __post_init__ = compute


@pytest.mark.parametrize("cls", [After, Before, PostInit, Standard])
def test_an_update_refuses_a_change_that_the_class_ignores(db, cls):
    table = Table("unpaid", cls, key="id")
    table.put(db, cls(id=1, total=5))
    with pytest.raises(RowError, match=r"'balance'.* is computed"):
        table.update(db, 1, balance=0)
    assert table.update(db, 1, state="NEW", seats=10, balance=4, total=7).balance == 6
    assert table.update(db, 1, total=9, balance=8).balance == 8


def test_every_row_gets_the_elements_of_an_iterator(db):
    cls = class_with("model", list[int])
    table = Table("plan", cls, key="id")
    table.put_many(db, [cls(id=n, value=[]) for n in (1, 2, 3)])
    table.select(table.c.id > 0).backfill(db, lambda _: {"value": map(int, "37")}, batch=2)
    assert [plan.value for plan in table.select().iter(db)] == [[3, 7]] * 3
    assert table.update(db, 1, value=iter([4])).value == [4]
    with pytest.raises(RowError):
        table.update(db, 1, id=itertools.count())


AWARE_FUTURE = Annotated[pydantic.AwareDatetime, pydantic.FutureDatetime]


@pytest.mark.parametrize(
    "hint",
    [
        pydantic.FutureDatetime,
        list[pydantic.FutureDate] | None,
        AWARE_FUTURE,
        dict[str, pydantic.create_model("Inner", at=(AWARE_FUTURE | None, None))],
    ],
)
def test_a_type_that_stops_fitting_with_time_is_refused(hint):
    with pytest.raises(SchemaError, match=r"cannot be a FutureDatetime.* has passed"):
        Table("trial", class_with("model", hint), key="id")
    Table("trial", class_with("model", pydantic.PastDate | date), key="id")


def test_the_advice_for_a_property_is_to_store_it(db):
    cls = dataclasses.make_dataclass("Due", [("id", int)], namespace={"overdue": property(lambda self: True)})
    with pytest.raises(RowError, match="store its value in a field"):
        Table("due", cls, key="id").select(overdue=True).all(db)


def test_equal_sets_have_equal_bytes_beside_number_keys(db):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("tiers", dict[int, int]), ("tags", set[int])])
    table, stored = Table("row", cls, key="id"), []
    # These numbers collide in a small set, so its order is that of their insertion.
    for tags in ([0, 8], [8, 0]):
        table.put(db, cls(1, {5: 1}, set(tags)))
        stored.append(list(db.snapshot().scan()))
    assert stored[0] == stored[1]


def test_an_update_does_not_patch_a_damaged_protobuf_row(db):
    table = Table("store", metapb.Store, key="id", codec="protobuf")
    table.put(db, metapb.Store(id=1, address="somewhere"))
    [(key, value)] = [pair for pair in db.snapshot().scan() if b"somewhere" in pair[1]]
    db.run(lambda txn: txn.put(key, value[:-1]))
    with pytest.raises(RowError, match="cannot be read"):
        table.update(db, 1, address="elsewhere")
    assert db.snapshot().get(key) == value[:-1]
