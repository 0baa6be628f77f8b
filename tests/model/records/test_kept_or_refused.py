"""Classes that the generated ones do not cover: what is kept, what is converted, and what is refused by name."""

import collections
import dataclasses
import datetime
import decimal
import enum
import itertools
import re
import threading
import typing
import uuid
import zoneinfo
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, duration_pb2, message_factory, struct_pb2, wrappers_pb2
from pydantic import BaseModel, ConfigDict, Field
from typing_extensions import TypedDict

from pytikv.model import Index, RowError, SchemaError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.unstored_tables import put_unstored

pytestmark = pytest.mark.protobuf_release

PARIS = zoneinfo.ZoneInfo("Europe/Paris")
NINE_IN_PARIS = datetime.time(9, tzinfo=PARIS)
every_codec = pytest.mark.parametrize("codec", ["json", "msgpack"])


def data(hint, value):
    return dataclasses.make_dataclass("Data", [("id", int), ("value", hint)])(1, value)


def model(hint, value, **config):
    cls = pydantic.create_model("Model", __config__=ConfigDict(**config), id=(int, ...), value=(hint, ...))
    return cls(id=1, value=value)


def assigned(record, **values):
    for name, value in values.items():
        setattr(record, name, value)
    return record


class Kind(enum.Enum):
    CAT = "cat"
    DOG = "dog"


class Cat(BaseModel):
    kind: Literal[Kind.CAT] = Field(Kind.CAT, alias="Kind")
    chip: bytes


class Dog(BaseModel):
    kind: Literal[Kind.DOG] = Field(Kind.DOG, alias="Kind")
    chip: str


class Puppy(Dog):
    weeks: int = 0


class Tree(BaseModel):
    leaf: bytes = b""
    branches: list["Tree"] = []


class Money(BaseModel):
    """It is written as one text, and read only from that."""

    cents: int

    @pydantic.model_serializer
    def as_text(self):
        return f"{self.cents} ct"

    @pydantic.model_validator(mode="before")
    @classmethod
    def from_text(cls, text):
        return text if isinstance(text, cls) else {"cents": text.split()[0]}


class Tag:
    """A class of another library, without `__eq__`."""

    def __init__(self, text):
        self.text = text


class Sealed(BaseModel):
    id: int
    value: bytes

    @pydantic.field_serializer("value")
    def seal(self, value):
        return b"sealed:" + value[::-1]

    @pydantic.field_validator("value", mode="before")
    @classmethod
    def unseal(cls, value, info):
        assert "id" in info.data
        return value[7:][::-1] if value.startswith(b"sealed:") else value


class Account(BaseModel):
    id: int
    value: str

    @pydantic.field_validator("value")
    @classmethod
    def hashed(cls, password):
        return f"hash({password})"


class Visited(BaseModel):
    id: int
    value: int = 0

    @pydantic.model_validator(mode="after")
    def count(self):
        self.value += 1
        return self


class Cached(BaseModel):
    id: int
    _lock: Any = pydantic.PrivateAttr(default_factory=threading.Lock)
    _token: str = ""


@dataclasses.dataclass
class Doubled:
    id: int
    value: int

    def __post_init__(self):
        self.value *= 2


@dataclasses.dataclass
class Order:
    id: int
    price: int
    total: int = dataclasses.field(init=False)
    state: str = dataclasses.field(init=False, default="new")
    lock: Any = dataclasses.field(init=False, default_factory=threading.Lock, compare=False)

    def __post_init__(self):
        self.total = 2 * self.price


@dataclasses.dataclass
class Address:
    city: str = ""


class Numbers(msgspec.Struct, array_like=True):
    by_id: dict[int, float]


class Swapped(BaseModel):
    a: int = Field(alias="b")
    b: int = Field(alias="a")


class Photo(TypedDict):
    content: bytes


@dataclasses.dataclass
class Rule:
    id: int
    text: str
    compiled: re.Pattern | None = dataclasses.field(init=False, default=None)

    def __post_init__(self):
        self.compiled = re.compile(self.text)


@dataclasses.dataclass
class Stamped:
    id: int
    instance: int = dataclasses.field(default=0, compare=False)
    _counter = itertools.count()

    def __post_init__(self):
        self.instance = next(self._counter)


class Envelope(BaseModel):
    id: int
    value: int

    @pydantic.model_serializer
    def wrapped(self):
        return {"id": self.id, "data": {"value": self.value}}

    @pydantic.model_validator(mode="before")
    @classmethod
    def unwrapped(cls, found):
        return {"id": found["id"], **found["data"]}


def unordered(hint, value):
    """Return a record whose field has `compare=False`, and whose `__post_init__` changes nothing."""
    fields = [("id", int), ("value", hint, dataclasses.field(compare=False))]
    return dataclasses.make_dataclass("Data", fields, namespace={"__post_init__": lambda self: None})(1, value)


@pydantic.dataclasses.dataclass
class Stock:
    id: int
    count: int
    is_sold_out: bool = False

    @pydantic.model_validator(mode="after")
    def mark(self):
        self.is_sold_out = self.count == 0
        return self


KEPT = {
    "init=False of a foreign class": Rule(1, "a+"),
    "compare=False": Stamped(1),
    "typed dict": model(Photo, {"content": b"\xff"}),
    "swapped aliases": model(Swapped, Swapped(a=1, b=2)),
    "time zone": data(zoneinfo.ZoneInfo, PARIS),
    "tagged union": model(
        list[Annotated[Cat | Dog, Field(discriminator="kind")]], [Cat(chip=b"\xff"), Dog(chip="abcd")]
    ),
    "recursive model": model(Tree, Tree(branches=[Tree(leaf=b"\xff")])),
    "root model": model(pydantic.RootModel[list[bytes]], [b"\xff"]),
    "root model of a text": model(pydantic.RootModel[str], "[a]"),
    "model serializer": model(list[Money], ["5 ct"]),
    "field serializer": Sealed(id=1, value=b"\xffab"),
    "ordered dict": model(collections.OrderedDict[str, int], {"b": 1, "a": 2}),
    "deque": model(collections.deque[bytes], [b"\xff"]),
    "generic secret": model(pydantic.Secret[int], 5),
    "pattern": model(typing.Pattern, "[a-z]+"),
    "complex": model(complex, 1 + 2j),
    "enum values": model(Kind, Kind.CAT, use_enum_values=True),
    "strict enum values": model(Kind, Kind.CAT, use_enum_values=True, strict=True),
    "strict": model(tuple[uuid.UUID, Kind, set[int]], (uuid.UUID(int=1), Kind.CAT, {1}), strict=True),
    "None in Any with a default": dataclasses.make_dataclass("Data", [("id", int), ("value", Any, 5)])(1, None),
    "empty bytes with a default": dataclasses.make_dataclass("Data", [("id", int), ("value", bytes, b"x")])(1, b""),
    "mixed set": data(set[int | str], {1, "a"}),
    "array-like struct": data(Numbers, Numbers({2: 0.5, 1: 1.5})),
    "init=False": assigned(Order(1, 5), state="paid"),
}


@every_codec
@pytest.mark.parametrize("record", KEPT.values(), ids=KEPT)
def test_kept_by_put_update_and_files(db, tmp_path, codec, record):
    table = Table("kept", type(record), key="id", codec=codec)
    db.run(table.put, record)
    assert db.run(lambda txn: table.update(txn, 1, id=1)) == record
    # Each codec and each format occurs with every record. `test_round_trip` draws from all four pairs.
    for name in ("rows.jsonl", "rows.csv") if codec == "json" else ("rows.jsonl",):
        export(db, table, tmp_path / name)
        db.run(table.delete, 1)
        assert load(db, table, tmp_path / name).errors == []
        assert table.get(db.snapshot(), 1) == record


REFUSED = {
    "hashing validator": (Account(id=1, value="secret"), "value"),
    "counting model validator": (Visited(id=1), "value"),
    "__post_init__": (Doubled(1, 1), "value"),
    "stale computed field": (assigned(Order(1, 5), price=6), "total"),
    "private attribute": (assigned(Cached(id=1), _token="t"), "_token"),
    "subclass": (model(Dog, Puppy(chip="a", weeks=3)), "value"),
    "serialized as any": (model(pydantic.SerializeAsAny[Dog], Puppy(chip="a")), "value"),
    "tuple in Any": (data(dict[str, Any], {"a": (1, 2)}), "value"),
    "compare=False with a tuple in Any": (unordered(dict[str, Any], {"a": (1, 2)}), "value"),
    "compare=False with a subclass": (unordered(Dog, Puppy(chip="a", weeks=3)), "value"),
    "record in Any": (data(Any, Address()), "value"),
    "enum or text": (model(Kind | str, Kind.CAT), "value"),
    "UUID in Any": (data(Any, uuid.UUID(int=1)), "value"),
    "UUID or text": (model(str | uuid.UUID, uuid.UUID(int=1)), "value"),
    "unknown member of a dict": (data(list[Address], [{"town": "Oslo"}]), "value"),
    "offset with seconds": (
        data(datetime.time, datetime.time(1, tzinfo=datetime.timezone(datetime.timedelta(0, 5)))),
        "value",
    ),
    **{
        f"a time of day without an offset in {make.__name__} {hint}": (make(hint, value), "value")
        for make in (data, model)
        for hint, value in [
            (datetime.time, NINE_IN_PARIS),
            (list[datetime.time], [NINE_IN_PARIS]),
            (set[datetime.time], {NINE_IN_PARIS}),
            (dict[datetime.time, int], {NINE_IN_PARIS: 1}),
        ]
    },
    "extra field": (assigned(model(int, 1, extra="allow"), more={1, 2}), "more"),
    "extra field of a foreign class": (assigned(model(int, 1, extra="allow"), more=Tag("a")), "more"),
}


@every_codec
@pytest.mark.parametrize(("record", "field"), REFUSED.values(), ids=REFUSED)
def test_refused_with_the_name_of_the_field(db, codec, record, field):
    table = Table("refused", type(record), key="id", codec=codec)
    with pytest.raises(RowError, match=f"field '{field}' of table 'refused'") as caught:
        db.run(table.put, record)
    assert caught.value.field == field
    assert table.get(db.snapshot(), 1) is None


@pytest.mark.parametrize(
    ("record", "converted"),
    [
        (data(list[uuid.UUID], [str(uuid.UUID(int=1))]), [uuid.UUID(int=1)]),
        (data(list[list[float]], [(1, 2)]), [[1.0, 2.0]]),
        (data(list[Address], [{"city": "Oslo"}]), [Address("Oslo")]),
        (data(dict[int, Kind], {"1": "cat"}), {1: Kind.CAT}),
        (data(float, 2**60 + 1), float(2**60)),
        (assigned(model(int, 1), value="5"), 5),
        (assigned(model(pydantic.SecretStr, "a"), value="b"), pydantic.SecretStr("b")),
        (assigned(model(Kind, Kind.CAT, use_enum_values=True), value=Kind.DOG), "dog"),
    ],
)
def test_values_are_converted_to_their_declared_types(db, record, converted):
    table = Table("converted", type(record), key="id")
    db.run(table.put, record)
    assert table.get(db.snapshot(), 1).value == converted


@every_codec
def test_the_hour_that_occurs_twice_keeps_its_instant(db, codec):
    moments = [datetime.datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=PARIS) for fold in (0, 1)]
    record = data(list[datetime.datetime], moments)
    table = Table("moments", type(record), key="id", codec=codec)
    db.run(table.put, record)
    assert [one.timestamp() for one in table.get(db.snapshot(), 1).value] == [one.timestamp() for one in moments]


def test_a_subclass_of_the_tables_class_is_refused(db):
    table = Table("dog", Dog, key="chip")
    for record in (Puppy(chip="a"), pydantic.create_model("Trained", __base__=Dog)(chip="a")):
        with pytest.raises(RowError, match="as a Dog, so nothing was written"):
            db.run(table.put, record)
    assert table.get(db.snapshot(), "a") is None


def test_locks_and_caches_are_not_data(db):
    cached, orders = Table("cached", Cached, key="id"), Table("order", Order, key="id")
    db.run(cached.put, Cached(id=1))
    assert cached.get(db.snapshot(), 1).id == 1
    db.run(orders.put, assigned(Order(1, 5), state="paid"))
    db.run(lambda txn: orders.update(txn, 1, price=7))
    assert orders.get(db.snapshot(), 1, fields=["total", "state"]) == {"total": 14, "state": "paid"}


def test_a_foreign_class_is_stored_by_its_serializer(db):
    to_tag = pydantic.PlainValidator(lambda value: value if isinstance(value, Tag) else Tag(value))
    record = model(Annotated[Tag, to_tag, pydantic.PlainSerializer(lambda tag: tag.text, when_used="json")], "a")
    table = Table("tagged", type(record), key="id")
    db.run(table.put, record)
    assert table.get(db.snapshot(), 1).value.text == table.get(db.snapshot(), 1, fields=["value"])["value"].text == "a"


def test_a_serializer_that_loses_nothing_is_used(db):
    table = Table("sealed", Sealed, key="id", codec="msgpack", keys="text")
    db.run(table.put, Sealed(id=1, value=b"abc"))
    assert msgspec.msgpack.decode(db.snapshot().get(b"sealed_1"))["value"] == b"sealed:cba"
    assert table.get(db.snapshot(), 1, fields=["value"]) == {"value": b"abc"}


def test_an_index_covers_fields_in_their_stored_form(db):
    cls = pydantic.create_model(
        "Model", id=int, city=str, a=pydantic.Json[list[int]], b=dict[int, pydantic.SecretBytes]
    )
    table = Table("covered", cls, key="id", index=[Index("city", covering=["a", "b"])])
    record = cls(id=1, city="Oslo", a="[1]", b={2: b"\xff", 1: b""})
    put_unstored(db, table, record)
    with pytest.raises(SchemaError, match=r"reads 'a', whose stored form only a serializer knows.*with 0\.6\.1"):
        table.put(db, record)
    assert table.select(city="Oslo").only("a", "b").all(db.snapshot()) == [{"a": record.a, "b": record.b}]
    assert table.check(db).is_sound


@every_codec
def test_a_model_is_stored_in_the_shape_that_its_validator_expects(db, tmp_path, codec):
    record, table = Envelope(id=1, data={"value": 2}), Table("envelope", Envelope, key="id", codec=codec)
    db.run(table.put, record)
    assert table.get(db.snapshot(), 1, fields=["value"]) == {"value": 2}
    export(db, table, tmp_path / "rows.jsonl")
    db.run(table.delete, 1)
    load(db, table, tmp_path / "rows.jsonl")
    assert table.get(db.snapshot(), 1) == record
    with pytest.raises(RowError, match="cannot be exported as csv"):
        export(db, table, tmp_path / "rows.csv")


def test_the_fields_of_a_reshaped_model_serve_indexes_and_readers_without_the_class(db):
    Table("envelope", Envelope, key="id").put(db, Envelope(id=1, data={"value": 2}))
    table = Table("envelope", Envelope, key="id", index=["value"])
    table.build_index(db, "value")
    updated = table.put(db, Envelope(id=2, data={"value": 3}))
    assert table.select(table.c.value >= 2).all(db) == [Envelope(id=1, data={"value": 2}), updated]
    assert Table.reflect(db, "envelope").select().values("value").all(db) == [2, 3]
    assert table.check(db).problems == []


def test_an_update_changes_a_row_that_a_model_serializer_shaped(db):
    class Tolerant(Envelope):
        @pydantic.model_validator(mode="before")
        @classmethod
        def unwrapped(cls, found):
            return found | found.get("data", {})

    table = Table("tolerant", Tolerant, key="id", keys="text")
    db.run(lambda txn: txn.put(b"tolerant_1", b'{"id":1,"data":{"value":2}}'))
    db.run(lambda txn: table.update(txn, 1, value=3))
    assert table.get(db.snapshot(), 1) == Tolerant(id=1, value=3)


def test_an_export_named_zip_is_loaded(db, tmp_path):
    table = Table("dog", Dog, key="chip")
    db.run(table.put, Dog(chip="a"))
    export(db, table, tmp_path / "rows.csv.zip")
    assert load(db, table, tmp_path / "rows.csv.zip").rows == 1


def test_raw_json_passes_through_csv(db, tmp_path):
    record = msgspec.defstruct("Event", [("id", int), ("value", msgspec.Raw)])(1, msgspec.Raw(b"1"))
    table = Table("event", type(record), key="id")
    db.run(table.put, record)
    export(db, table, tmp_path / "rows.csv")
    assert load(db, table, tmp_path / "rows.csv").rows == 1
    assert table.get(db.snapshot(), 1) == record


def test_a_validator_that_hashes_is_named_as_the_cause(db):
    table = Table("account", Account, key="id")
    with pytest.raises(RowError, match=r"changes every time it is read.*hash a password before"):
        db.run(table.put, Account(id=1, value="secret"))


def test_an_update_sets_extra_fields(db):
    cls = type(model(int, 1, extra="allow"))
    table = Table("open", cls, key="id")
    db.run(table.put, cls(id=1, value=1, color="red", size=1))
    db.run(lambda txn: table.update(txn, 1, color="blue", weight=2))
    assert table.get(db.snapshot(), 1).model_extra == {"color": "blue", "size": 1, "weight": 2}


def test_single_fields_have_the_values_that_the_record_has(db):
    record = model(list[Kind], [Kind.CAT], use_enum_values=True)
    table = Table("values", type(record), key="id")
    db.run(table.put, record)
    assert table.get(db.snapshot(), 1, fields=["value"]) == {"value": ["cat"]}


class Place(BaseModel):
    zip_code: str = Field("", alias="zipCode")
    seal_image: bytes = Field(b"", alias="sealImage")


class Customer(BaseModel):
    id: int
    home_place: Place | None = Field(None, alias="homePlace")
    since: datetime.date | None = Field(None, alias="customerSince")


def test_a_dict_with_aliases_is_not_taken_for_an_empty_one(db):
    table, wanted = Table("customer", Customer, key="id"), Place(zipCode="0150")
    load(db, table, [{"id": 1}, {"id": 2, "homePlace": {"zipCode": "0150"}}])
    db.run(lambda txn: table.update(txn, 1, home_place={"zipCode": "0150"}))
    assert [row.home_place for row in table.select().iter(db.snapshot())] == [wanted, wanted]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.jsonl", '{"id":1,"homePlace":{"zipCode":"0150","sealImage":"/w=="},"customerSince":"2026-03-25"}'),
        ("b.jsonl", '{"ID":1,"homePlace":{"zipCode":"0150","sealImage":"/w=="},"customerSince":"25.03.2026"}'),
        ("c.csv", 'id,homePlace,customerSince\n1,"{""zipCode"":""0150"",""sealImage"":""/w==""}",25.03.2026'),
    ],
)
def test_files_may_use_aliases_at_any_depth(db, tmp_path, name, text):
    table = Table("customer", Customer, key="id")
    (tmp_path / name).write_text(text)
    assert load(db, table, tmp_path / name).notes == []
    place = Place(zipCode="0150", sealImage=b"\xff")
    assert table.get(db.snapshot(), 1) == Customer(id=1, homePlace=place, customerSince="2026-03-25")


@pytest.mark.parametrize(
    ("name", "text"),
    [("a.jsonl", '{"id":1,"value":[12345678901234567.891]}'), ("b.csv", "id,value\n1,[12345678901234567.891]")],
)
def test_a_nested_decimal_keeps_the_digits_of_a_json_number(db, tmp_path, name, text):
    record = model(list[decimal.Decimal], ["12345678901234567.891"])
    table = Table("digits", type(record), key="id")
    (tmp_path / name).write_text(text)
    load(db, table, tmp_path / name)
    assert table.get(db.snapshot(), 1) == record


def test_a_row_that_pydantic_rejects_is_reported_with_its_field(db):
    table = Table("customer", Customer, key="id")
    (error,) = load(db, table, [{"id": 1, "customerSince": "soon"}], max_errors=1).errors
    assert error.reason.startswith("field 'since' of table 'customer'")
    assert "errors.pydantic.dev" not in error.reason


def test_an_update_that_a_validator_would_undo_is_refused(db):
    class Person(BaseModel):
        id: int
        first: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_full_name(cls, found):
            return found | {"first": found["name"].split()[0]} if "name" in found else found

    table = Table("person", Person, key="id", keys="text")
    db.run(lambda txn: txn.put(b"person_1", b'{"id":1,"name":"Ada Lovelace"}'))
    with pytest.raises(RowError, match=r"field 'first'.*would still be read as 'Ada'"):
        db.run(lambda txn: table.update(txn, 1, first="Augusta"))


@pytest.mark.parametrize(
    ("record", "what"),
    [
        (data(list[Tag], []), "values of type Tag"),
        (data(dict[tuple[int, int], str], {}), "the keys of dict"),
        (model(Tag | None, None, arbitrary_types_allowed=True), "values of type Tag"),
        (data(list[type(model(typing.Callable[[], int], int))], []), "values of type Callable"),
    ],
)
def test_a_field_that_can_never_be_stored_is_named_in_a_warning(db, record, what):
    with pytest.warns(UserWarning, match=f"field 'value' of table 'odd' cannot hold {what}") as caught:
        table = Table("odd", type(record), key="id")
    assert caught[0].filename == __file__
    db.run(table.put, record)
    assert table.get(db.snapshot(), 1) == record


def test_an_export_stops_at_a_value_that_json_would_change(db, tmp_path):
    record = data(Any, b"abc")
    table = Table("packed", type(record), key="id", codec="msgpack")
    db.run(table.put, record)
    with pytest.raises(RowError, match=r"field 'value'.*row with the key 1: b'abc' would be loaded as 'YWJj'"):
        export(db, table, tmp_path / "rows.jsonl")
    assert list(tmp_path.iterdir()) == []
    db.run(lambda txn: table.update(txn, 1, value="abc"))
    assert export(db, table, tmp_path / "rows.jsonl").rows == 1


@pytest.mark.parametrize("key", ["", " "])
def test_a_row_of_blank_cells_is_loaded(db, tmp_path, key):
    record = dataclasses.make_dataclass("Blank", [("id", str), ("value", int | None)])(key, None)
    table = Table("blank", type(record), key="id")
    db.run(table.put, record)
    export(db, table, tmp_path / "rows.csv")
    db.run(table.delete, key)
    load(db, table, tmp_path / "rows.csv")
    assert table.get(db.snapshot(), key) == record


def test_a_constructor_does_not_convert_stored_values_again(db, tmp_path):
    @pydantic.dataclasses.dataclass
    class Login:
        id: int
        password: str
        visits: int = 0

        @pydantic.field_validator("password")
        @classmethod
        def hashed(cls, password):
            return f"hash({password})"

    table = Table("login", Login, key="id")
    db.run(table.put, Login(1, "a"))
    assert db.run(lambda txn: table.update(txn, 1, visits=1)) == table.get(db.snapshot(), 1) == Login(1, "a", 1)
    with pytest.raises(RowError, match="field 'password' of table 'login' cannot be exported as csv"):
        export(db, table, tmp_path / "rows.csv")


def test_well_known_messages_of_protobuf_pass_through_files(db, tmp_path):
    parts = {
        "text": wrappers_pb2.StringValue(value=""),
        "bracket": wrappers_pb2.StringValue(value="[a"),
        "flag": wrappers_pb2.BoolValue(value=False),
        "number": struct_pb2.Value(number_value=5),
        "object": struct_pb2.Struct(fields={"a": struct_pb2.Value(string_value="b")}),
        "wait": duration_pb2.Duration(seconds=1, nanos=5),
    }
    file = descriptor_pb2.FileDescriptorProto(name="pytikv_tests/known.proto", package="pytikv_tests", syntax="proto3")
    file.dependency.extend({part.DESCRIPTOR.file.name for part in parts.values()})
    message = file.message_type.add(name="Known")
    kinds = descriptor_pb2.FieldDescriptorProto
    message.field.add(name="id", number=1, type=kinds.TYPE_INT64)
    message.field.add(name="ratio", number=2, type=kinds.TYPE_DOUBLE)
    for number, (name, part) in enumerate(parts.items(), 3):
        message.field.add(name=name, number=number, type=kinds.TYPE_MESSAGE, type_name=part.DESCRIPTOR.full_name)
    added = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    cls = message_factory.GetMessageClass(added.message_types_by_name["Known"])
    table, rows = Table("known", cls, key="id"), [cls(), cls(id=1, ratio=float("-inf"), **parts)]
    db.run(table.put_many, rows)
    for name in ("rows.jsonl", "rows.csv"):
        export(db, table, tmp_path / name)
        db.run(table.delete_many, [0, 1])
        assert load(db, table, tmp_path / name).errors == []
        assert table.select().all(db.snapshot()) == rows


def test_update_keeps_what_a_validator_of_a_pydantic_dataclass_sets_in_another_field(db):
    table = Table("stock", Stock, key="id")
    table.put(db, Stock(1, 2))
    assert table.update(db, 1, count=0).is_sold_out
    assert table.get(db, 1) == Stock(1, 0)


def test_update_of_a_strict_model_is_strict_with_the_changes(db):
    record = model(int, 1, strict=True)
    table = Table("strict", type(record), key="id")
    table.put(db, record)
    with pytest.raises(RowError, match="field 'value'"):
        table.update(db, 1, value="2")


@pytest.mark.parametrize(
    ("hint", "around"),
    [(Place, lambda one: one), (list[Place], lambda one: [one]), (dict[str, Place | None], lambda one: {"a": one})],
)
def test_update_refuses_a_key_that_a_nested_model_would_ignore(db, hint, around):
    record = model(hint, around(Place(zipCode="0150")))
    table = Table("mistyped", type(record), key="id")
    table.put(db, record)
    with pytest.raises(RowError, match=r"field 'value'.*Place has no field 'zip'"):
        table.update(db, 1, value=around({"zip": "0151"}))
    assert table.get(db, 1) == record
    for name in ("zip_code", "zipCode"):
        assert table.update(db, 1, value=around({name: name})).value == around(Place(zipCode=name))


def test_update_accepts_the_keys_that_a_nested_model_expects(db):
    class Lenient(BaseModel, extra="ignore"):
        size: int = 0

    class Nested(BaseModel):
        size: int = Field(0, validation_alias=pydantic.AliasPath("box", 0))

    for cls, given in (Lenient, {"size": 1, "more": 2}), (Nested, {"box": [1]}):
        record = model(cls, cls())
        table = Table(cls.__name__, type(record), key="id")
        table.put(db, record)
        assert table.update(db, 1, value=given).value.size == 1


def test_only_a_validator_that_can_see_a_stored_form_gets_advice_about_it(db):
    class Payment(BaseModel):
        id: int
        day: datetime.date | None = None

        @pydantic.model_validator(mode="after")
        def has_no_day(self):
            assert "day" not in self.model_fields_set
            return self

    with pytest.raises(RowError) as caught:
        Table("payment", Payment, key="id").put(db, Payment(id=1))
    assert "ISO 8601" not in str(caught.value)

    german = pydantic.BeforeValidator(lambda text: datetime.date(*map(int, reversed(text.split(".")))))
    record = model(Annotated[datetime.date, german], "25.03.2026")
    with pytest.raises(RowError, match="ISO 8601"):
        Table("german", type(record), key="id").put(db, record)
