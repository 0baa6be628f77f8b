"""Invalid records, keys, declarations and stored bytes. The errors name table, field and value."""

import contextlib
import dataclasses
import datetime
import decimal
import enum
import sys
import uuid
import weakref
from collections.abc import Iterator
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.errors import redact_keys
from pytikv.model import Desc, Index, RowError, RowExists, SchemaError, Table, UniqueViolation
from pytikv.model.storage import registry
from tests.support.model_tables import DataUser, MessageUser, StructUser, make_table
from tests.support.table_parts import codec_of, field_names_of, layout_of, row_key_of, row_value_of
from tests.support.unstored_tables import put_unstored


class Color(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Inner:
    count: int = 0


@dataclasses.dataclass
class Everything:
    id: int
    name: str = ""
    maybe: int | None = None
    either: int | str = 0
    ratio: float = 0.0
    day: datetime.date = datetime.date(2026, 1, 1)
    color: Color = Color.RED
    kind: Literal["a", "b"] = "a"
    tags: list[str] = dataclasses.field(default_factory=list)
    scores: dict[str, float] = dataclasses.field(default_factory=dict)
    inner: Inner | None = None
    small: Annotated[int, msgspec.Meta(le=9)] = 0
    anything: Any = None


@dataclasses.dataclass
class Flat:
    id: int
    ratio: float | None = None
    count: int = 0
    amount: decimal.Decimal = decimal.Decimal(0)


class Model(pydantic.BaseModel):
    id: int
    name: str = ""
    size: float | None = None
    photo: bytes = b""
    photos: list[bytes] = []
    day: datetime.date | None = None
    inner: Inner | None = None


@pytest.fixture
def txn(new_place) -> Iterator[Any]:
    with pytikv.TransactionClient.connect(new_place().url) as db:
        made = db.begin()
        yield made
        made.rollback()


def everything(**options: Any) -> Table[Everything]:
    return Table("thing", Everything, key="id", **options)


# --- records ----------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def things() -> dict[str, Table[Any]]:
    return {codec: everything(codec=codec, prefix=b"shared") for codec in ("json", "msgpack")}


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("id", "1"),
        ("id", None),
        ("id", True),
        ("name", 5),
        ("name", b"bytes"),
        ("name", "\ud800"),
        ("maybe", "1"),
        ("either", 1.5),
        ("either", None),
        ("ratio", "1"),
        ("day", datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)),
        ("color", "red"),
        ("kind", "c"),
        ("tags", "text"),
        ("tags", [1]),
        ("tags", ["fine", None]),
        ("scores", {"a": "b"}),
        ("scores", {1: 1.0, 2: object()}),
        ("inner", Inner("x")),  # type: ignore[arg-type]
        ("inner", {"count": 1}),
        ("small", 10),
        ("anything", object()),
        ("anything", 1 + 2j),
    ],
)
def test_a_value_of_another_type(txn: Any, things: Any, codec: str, field: str, value: Any) -> None:
    table = things[codec]
    record = Everything(1)
    setattr(record, field, value)
    with pytest.raises(RowError, match=f"field '{field}' of table 'thing'") as caught:
        table.put(txn, record)
    assert (caught.value.table, caught.value.field) == ("thing", field)
    assert list(txn.scan()) == []


@pytest.mark.parametrize("value", [float("nan"), float("inf"), -float("inf")])
@pytest.mark.parametrize(("cls", "field"), [(Flat, "ratio"), (Everything, "ratio"), (Model, "size")])
def test_json_has_no_infinite_numbers(txn: Any, cls: Any, field: str, value: float) -> None:
    with pytest.raises(RowError, match=f"field '{field}'.*JSON cannot store NaN") as caught:
        Table("open", cls, key="id").put(txn, cls(id=1, **{field: value}))
    assert caught.value.field == field
    packed = Table("packed", cls, key="id", codec="msgpack")
    packed.put(txn, cls(id=1, **{field: value}))
    assert repr(getattr(packed.get(txn, 1), field)) == repr(value)


def test_infinite_numbers_in_containers(txn: Any) -> None:
    with pytest.raises(RowError, match=r"field 'scores'.*JSON cannot store NaN"):
        everything().put(txn, Everything(1, scores={"x": float("nan")}))
    everything().put(txn, Everything(1, name="null", anything=[None, {"null": None}]))
    assert everything().get(txn, 1) == Everything(1, name="null", anything=[None, {"null": None}])


def test_whole_numbers_of_any_size(txn: Any) -> None:
    table = Table("flat", Flat, key="id", index=["count"])
    table.put(txn, Flat(2**100, count=-(2**300)))
    assert table.get(txn, 2**100) == Flat(2**100, count=-(2**300))
    with pytest.raises(RowError, match="field 'count' of table 'packed'"):
        Table("packed", Flat, key="id", codec="msgpack").put(txn, Flat(1, count=2**64))
    with pytest.raises(RowError, match=r"field 'ratio'.*1000.*too large"):
        Table("floats", Flat, key="ratio").put(txn, Flat(1, ratio=10**400))


def test_pydantic_models_with_assigned_fields(txn: Any) -> None:
    table = Table("thing", Model, key="id")
    model = Model(id=1)
    model.name = 5  # type: ignore[assignment]
    with pytest.raises(RowError, match=r"field 'name' of table 'thing'.*5") as caught:
        table.put(txn, model)
    assert caught.value.field == "name"
    bad = Model.model_construct(id=1, day="never")
    with pytest.raises(RowError, match="field 'day'"):
        table.put(txn, bad)
    missing = Model.model_construct(name="x")
    with pytest.raises(RowError, match="table 'thing'"):
        table.put(txn, missing)
    assert list(txn.scan()) == []


def test_pydantic_types_in_keys(txn: Any) -> None:
    class Stay(pydantic.BaseModel):
        arrives: pydantic.AwareDatetime
        born: pydantic.PastDate | None = None
        link: pydantic.HttpUrl | None = None

    stays = Table("stay", Stay, key="arrives", index=["born"])
    moment = datetime.datetime(2026, 3, 1, 12, tzinfo=datetime.UTC)
    stay = Stay(arrives=moment, born=datetime.date(2000, 1, 1))
    stays.put(txn, stay)
    assert stays.get(txn, moment) == stay
    assert stays.select(stays.c.born >= datetime.date(1999, 1, 1)).all(txn) == [stay]
    with pytest.raises(RowError, match="field 'arrives' of table 'stay' is datetime, so it cannot be date"):
        stays.get(txn, moment.date())
    with pytest.raises(SchemaError, match="keys cannot hold values of type HttpUrl"):
        Table("link", Stay, key="link")


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_pydantic_models_keep_bytes(txn: Any, codec: str) -> None:
    table = Table("album", Model, key="id", codec=codec, groups={"photo": ["photo", "photos"]})
    model = Model(id=1, photo=b"\xff\0", photos=[b"a", b"\xfe"], day=datetime.date(2026, 1, 1), inner=Inner(3))
    table.put(txn, model)
    assert table.get(txn, 1) == model
    fields = {"photo": b"\xff\0", "photos": [b"a", b"\xfe"], "day": datetime.date(2026, 1, 1), "inner": Inner(3)}
    assert table.get(txn, 1, fields=list(fields)) == fields
    assert table.get(txn, 2, fields=["name", "photo"]) is None


def test_objects_that_are_no_records(txn: Any) -> None:
    table = make_table("dataclass")
    for wrong in (None, {}, {"id": 1}, StructUser(1), DataUser):
        with pytest.raises(RowError, match="table 'user' stores records of class DataUser, not"):
            table.put(txn, wrong)
    half = DataUser.__new__(DataUser)
    half.id = 1
    half.__dict__.pop("tags", None)
    with pytest.raises(RowError, match="field 'tags' of table 'user' is missing"):
        table.insert(txn, half)
    with pytest.raises(RowError, match="table 'user' stores records of class User"):
        make_table("protobuf", prefix=b"p").put(txn, DataUser(1))


# --- keys, and changes ------------------------------------------------------------------------------------------------


def test_keys_of_another_type(txn: Any) -> None:
    table = everything(unique=["name"], prefix=b"k")
    for call in (table.get, table.delete, table.exists, table.get_for_update):
        with pytest.raises(RowError, match="field 'id' of table 'thing' is int, so it cannot be str '1'"):
            call(txn, "1")
    with pytest.raises(RowError, match="cannot be bool True"):
        table.get_many(txn, [1, True])
    with pytest.raises(RowError, match=r"field 'name'.*contains str, so it cannot be 5"):
        table.by(txn, name=5)
    with pytest.raises(RowError, match="no unique index over color; its unique indexes are: name"):
        table.by(txn, color=Color.RED)
    two = Table("pair", Everything, key=("color", Desc("day")))
    with pytest.raises(RowError, match=r"a key of 2 parts \(color, day\): 5"):
        two.get(txn, 5)
    two.put(txn, Everything(1))
    day = datetime.date(2026, 1, 1)
    assert two.get(txn, (Color.RED, day)) == two.get(txn, ("red", day)) == Everything(1)
    with pytest.raises(RowError, match=r"field 'color'.*cannot be str 'blue'"):
        two.get(txn, ("blue", day))


def test_invalid_changes(txn: Any) -> None:
    table = make_table("dataclass")
    table.put_many(txn, [DataUser(1, "a"), DataUser(2, "b")])
    before = dict(txn.scan())
    with pytest.raises(RowError, match=r"field 'id' of table 'user' is part of the key.*from 1 to 3") as caught:
        table.update(txn, 1, id=3)
    assert caught.value.field == "id"
    with pytest.raises(RowError, match="table 'user' has no field 'agee'; it has id, email"):
        table.update(txn, 1, agee=5)
    with pytest.raises(RowError, match="no field 'agee'"):
        table.update(txn, 99, agee=5)
    with pytest.raises(RowError, match="field 'age' of table 'user' must be int, not str: 'x'"):
        table.update(txn, 1, age="x")
    with pytest.raises(UniqueViolation, match="already has a row with 'b' in unique index 'email'"):
        table.update(txn, 1, email="b", age=7)
    with pytest.raises(RowError, match="has no field 'nope'"):
        table.get(txn, 1, fields=["nope"])
    assert dict(txn.scan()) == before


@pytest.mark.parametrize("kind", ["dataclass", "struct", "pydantic", "protobuf"])
def test_updates_of_every_class(txn: Any, kind: str) -> None:
    table = make_table(kind)
    table.put(txn, table.cls(id=1, email="a"))
    assert table.update(txn, 1, email=None, tags=["x"]) is not None
    assert table.by(txn, email="a") is None
    for field, value in {"age": "old", "city": 5, "tags": 5}.items():
        with pytest.raises(RowError, match="table 'user'"):
            table.update(txn, 1, **{field: value})


# --- no partial writes ---


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("groups", [False, True])
def test_a_refused_record_leaves_the_transaction_as_it_was(new_place, pessimistic: bool, groups: bool) -> None:
    table = make_table("dataclass", groups=groups, prefix=b"groups" if groups else b"")
    with pytikv.TransactionClient.connect(new_place().url) as db:
        # The first write creates the catalog row in a transaction of its own, with which the scans would conflict.
        table.put(db, DataUser(1))
        with db.begin(pessimistic=pessimistic) as txn:
            table.put_many(txn, [DataUser(1, "a", 3, "x"), DataUser(2, "b")])
            before = dict(txn.scan())
            violation: Any
            for batch in ([DataUser(3, "c"), DataUser(4, "a")], [DataUser(3, "c"), DataUser(4, "c")]):
                with pytest.raises(UniqueViolation) as violation:
                    table.put_many(txn, batch)
                assert violation.value.index == "email"
                assert violation.value.value == (batch[1].email,)
                assert violation.value.table == "user"
            with pytest.raises(UniqueViolation, match=r"\('x', 3\) in unique index 'one_adult'"):
                table.put(txn, DataUser(9, "z", 3, "x"))
            with pytest.raises(RowError):
                table.put_many(txn, [DataUser(5, "e"), DataUser(6, 6)])  # type: ignore[arg-type]
            with pytest.raises(RowExists, match="table 'user' already has a row with the key 2"):
                table.insert_many(txn, [DataUser(7, "g"), DataUser(2, "h")])
            assert dict(txn.scan()) == before
        with db.begin() as txn:
            assert [row.id for row in table.select().iter(txn)] == [1, 2]


def test_a_too_large_row_leaves_nothing_written(new_place) -> None:
    table = make_table("dataclass", groups=True, prefix=b"groups")
    with pytikv.TransactionClient.connect(new_place().url) as db:
        for options in ({"max_entry_bytes": 1000}, {"max_txn_bytes": 1000}):
            with db.begin(**options) as txn:
                table.put(txn, DataUser(1, "a"))
                before = dict(txn.scan())
                with pytest.raises(pytikv.TransactionTooLarge):
                    table.put(txn, DataUser(2, "b", note="n" * 1000))
                assert dict(txn.scan()) == before
                txn.rollback()


def test_keys_that_are_too_long(txn: Any) -> None:
    table = make_table("dataclass", groups=True, prefix=b"groups")
    with pytest.raises(RowError, match=r"table 'user' cannot store 'e{59}\.\.\. in index 'email': .* have 70021 bytes"):
        table.put(txn, DataUser(1, "e" * 70_000))
    by_name = Table("name", DataUser, key="note", groups={"g": ["photo"]})
    with pytest.raises(RowError, match=r"table 'name' cannot store 'n{59}\.\.\. in its key"):
        by_name.insert(txn, DataUser(1, note="n" * 65_300))
    by_name.insert(txn, DataUser(1, note="n" * 65_200))
    assert len(list(txn.scan())) == 2


# --- declarations -----------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Unstorable:
    id: int
    either: Inner | Flat | None = None


@dataclasses.dataclass
class Unknown:
    id: int
    other: Nowhere  # type: ignore[name-defined]  # noqa: F821


class Array(msgspec.Struct, array_like=True):
    id: int


def declare(**options: Any) -> Table[DataUser]:
    return Table("declared", DataUser, **{"key": "id", **options})


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda: Table("", DataUser, key="id"), "not a valid name for a table"),
        (lambda: Table("a b", DataUser, key="id"), "not a valid name for a table"),
        (lambda: Table("t", int, key="id"), "is not a dataclass"),
        (lambda: Table("t", DataUser(1), key="id"), "must be a dataclass"),  # type: ignore[arg-type]
        (lambda: Table("t", Array, key="id"), "array_like"),
        (lambda: Table("t", Unstorable, key="id"), "codec json cannot store Unstorable"),
        (lambda: Table("t", Unknown, key="id"), "cannot read its type hints"),
        (lambda: declare(key="nope"), "the key contains 'nope', but DataUser has only"),
        (lambda: declare(key=()), "the key needs at least one field"),
        (lambda: declare(key=("id", "id")), "contains a field twice"),
        (lambda: declare(key="tags"), "keys cannot hold values of type list"),
        (lambda: declare(index=["age", Index("city", name="age")]), "two indexes have the name 'age'"),
        (lambda: declare(index=[Index("age", each="tags")]), "each='tags' must be one of its fields"),
        (lambda: declare(index=[Index("age", covering=["nope"])]), "contains 'nope'"),
        (lambda: declare(groups={"g": ["age"]}, index=["age"]), "cannot contain 'age', because index 'age' uses it"),
        (lambda: declare(groups={"g": ["note"], "h": ["note"]}), "is in two groups"),
        (lambda: declare(shards=1), "shards must be 0"),
        (lambda: declare(keys="both"), "keys must be 'tuple' or 'text'"),
        (lambda: declare(prefix="p"), "prefix must be bytes"),
        (lambda: declare(codec="xml"), "codec must be one of json, msgpack, protobuf"),
        (lambda: declare(codec="protobuf"), "the codec 'protobuf' does not fit DataUser"),
        (lambda: Table("t", MessageUser, key="id", codec="json"), "the codec 'json' does not fit"),
        (lambda: declare(version=-1), "version must be 0 to"),
        (lambda: declare(version=True), "version must be 0 to"),
        (lambda: declare(renamed={"old": "nope"}), "names a field that does not exist"),
        (lambda: declare(renamed={"age": "note"}), "the old name 'age', but the class still has it"),
    ],
)
def test_contradictory_declarations(make: Any, says: str) -> None:
    with pytest.raises(SchemaError, match=says):
        make()


@pytest.mark.long
def test_two_tables_with_one_name() -> None:
    first = declare(index=["age"])
    assert declare(index=["age"], codec="msgpack", version=2).name == first.name
    with pytest.raises(SchemaError, match="this process already declares a table 'declared'"):
        declare(index=["age"], shards=4)
    assert declare(index=["age", "city"]).name == first.name
    assert declare(index=["city"], shards=4, prefix=b"elsewhere").name == first.name


@pytest.mark.parametrize(
    ("module", "options", "says"),
    [("msgspec", {}, r"tables need msgspec: run pip install \"pytikv\[model\]\""),
     ("zstandard", {"compress": True}, r"need zstandard: run pip install \"pytikv\[zstd\]\"")],
)  # fmt: skip
def test_missing_libraries(monkeypatch: pytest.MonkeyPatch, module: str, options: dict[str, Any], says: str) -> None:
    from pytikv.model.records import framing

    monkeypatch.setitem(sys.modules, module, None)
    framing._zstd.cache_clear()
    with pytest.raises(pytikv.ConfigError, match=says):
        declare(**options)
    framing._zstd.cache_clear()


def test_the_schema_of_messages_needs_msgspec_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "msgspec", None)
    with pytest.raises(pytikv.ConfigError, match=r"pytikv\[model\]"):
        Table("message", MessageUser, key="id")


# --- stored bytes -----------------------------------------------------------------------------------------------------


def test_bytes_of_another_codec(txn: Any) -> None:
    declare().put(txn, DataUser(1))
    with pytest.raises(SchemaError, match="has codec='json', but is declared with codec='msgpack'"):
        declare(codec="msgpack").get(txn, 1)
    txn.put(row_key_of(declare(), 4), row_value_of(declare(codec="msgpack"), DataUser(4)))
    with pytest.raises(RowError, match="table 'declared' has a stored row of the codec 'msgpack', but declares"):
        declare().get(txn, 4)
    txn.put(row_key_of(declare(), 2), b"\x7f\0x")
    with pytest.raises(RowError, match="of the codec 'number 127'"):
        declare().get(txn, 2)
    txn.put(row_key_of(declare(), 3), b"")
    with pytest.raises(RowError, match="truncated"):
        declare().get(txn, 3)


@dataclasses.dataclass
class Later:
    id: int
    mail: str | None
    height: int = 180


@dataclasses.dataclass
class Demanding:
    id: int
    height: int


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_fields_of_an_unstored_table_were_added_removed_and_renamed(db: Any, codec: str) -> None:
    put_unstored(db, declare(codec=codec), DataUser(1, "a@b", 30), DataUser(2))
    with pytest.raises(RowError, match="has a stored row that cannot be read as Demanding") as caught:
        Table("declared", Demanding, key="id", codec=codec, version=2).get(db, 2)
    assert (caught.value.table, caught.value.field) == ("declared", "height")
    with pytest.raises(RowError, match=r"field 'height'.*has no default"):
        Table("declared", Demanding, key="id", codec=codec, version=2).get(db, 2, fields=["height"])
    wrong = dataclasses.make_dataclass("Wrong", [("id", int), ("email", int)])
    with pytest.raises(RowError) as caught:
        Table("declared", wrong, key="id", codec=codec).get(db, 1, fields=["email"])
    assert caught.value.field == "email"

    new = Table("declared", Later, key="id", codec=codec, version=1, renamed={"email": "mail"})
    assert new.get(db, 1) == Later(1, "a@b")
    assert new.get(db, 1, fields=["height", "mail"]) == {"height": 180, "mail": "a@b"}
    assert new.update(db, 1, height=170) == new.get(db, 1) == Later(1, "a@b", 170)


@pytest.mark.parametrize(
    "options", [{}, {"codec": "msgpack"}, {"compress": True}, {"keys": "text"}, {"groups": {"g": ["note"]}}]
)
def test_an_update_keeps_the_fields_of_a_newer_class(txn: Any, options: dict[str, Any]) -> None:
    """While a release is rolled out, programs of both releases write the same rows."""
    earlier = dataclasses.make_dataclass("Earlier", [("id", int), ("age", int), ("note", str)])
    older: Table[Any] = Table("declared", earlier, key="id", **options)
    newer = declare(version=2, **options)
    user = DataUser(1, "a@b", 30, tags=["x"], photo=b"p" * 500, note="n")
    newer.put(txn, user)
    older.update(txn, 1, age=31)
    assert newer.get(txn, 1) == dataclasses.replace(user, age=31)
    written = codec_of(newer).version_of(txn.get(row_key_of(newer, 1)))
    assert written == (0 if "keys" in options else 2)  # so that it is not converted again
    older.put(txn, older.get(txn, 1))
    assert newer.get(txn, 1) == dataclasses.replace(user, age=31)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({}, {"g": ["note"]}),
        ({"g": ["city"]}, {"g": ["city", "note"]}),
        ({"g": ["note", "city"]}, {"h": ["note"]} | {"g": ["city"]}),
    ],
)
def test_a_field_that_was_moved_to_a_group(db: Any, monkeypatch: pytest.MonkeyPatch, before: Any, after: Any) -> None:
    """Rows that were stored before have it elsewhere."""
    user = DataUser(1, "a", city="Oslo", note="kept")
    put_unstored(db, declare(groups=before, index=["email"]), user)
    monkeypatch.setattr(registry, "_registered", weakref.WeakValueDictionary())
    grouped = declare(groups=after, index=["email"])
    assert grouped.get(db, 1) == user
    for fields in (["note"], ["note", "id"], ["city", "note"]):
        expected = {name: getattr(user, name) for name in fields}
        assert grouped.get(db, 1, fields=fields) == expected
        assert grouped.select().only(*fields).all(db) == [expected]
        assert grouped.select(email="a").only(*fields).all(db) == [expected]
        assert grouped.get(db, 2, fields=fields) is None
    grouped.update(db, 1, note="new")
    assert grouped.get(db, 1, fields=["note"]) == {"note": "new"}


def test_a_compressed_value_with_a_false_size(txn: Any) -> None:
    table = declare(compress=True)
    table.put(txn, DataUser(1, note="n" * 1000))
    value = txn.get(row_key_of(table, 1))
    assert value[0] == 0x81
    assert len(value) < 200
    # Magic number, then a header with a content size of 8 bytes.
    txn.put(row_key_of(table, 1), value[:2] + b"\x28\xb5\x2f\xfd\xe0" + (2**50).to_bytes(8, "little") + value[10:])
    with pytest.raises(RowError, match="1125899906842624 bytes when decompressed"):
        table.get(txn, 1)


TABLES = [
    Table("fuzzed", cls, key="id", codec=codec, prefix=f"{cls.__name__} {codec} {compress}".encode(), compress=compress)
    for cls, codec in [
        (Everything, "json"), (Everything, "msgpack"), (StructUser, "json"), (Model, "json"), (Model, "msgpack"),
        (MessageUser, "protobuf"),
    ]
    for compress in (False, True)
]  # fmt: skip
SAMPLES = {
    Everything: Everything(5, "x" * 200, tags=["a"], inner=Inner(3)),
    StructUser: StructUser(5, "x" * 200, tags=["a"], photo=b"ab"),
    Model: Model(id=5, name="x" * 200, photo=b"abc"),
    MessageUser: MessageUser(id=5, email="x" * 200, tags=["a"]),
}


@pytest.mark.long
@settings(max_examples=150)
@given(data=st.data(), table=st.sampled_from(TABLES))
def test_damaged_bytes_are_a_record_or_an_error(data: Any, table: Table[Any]) -> None:
    codec = codec_of(table)
    value = bytearray(codec.encode(SAMPLES[table.cls]))
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(value)))
        value[at : at + data.draw(st.integers(0, 3))] = data.draw(st.binary(max_size=3))
    names = list(field_names_of(table))
    for read in (codec.decode_one, lambda one: codec.decode((one,)), lambda one: codec.decode_fields((one,), names)):
        with contextlib.suppress(RowError):
            assert isinstance(read(bytes(value)), (table.cls, dict))


@pytest.mark.long
@settings(max_examples=100)
@given(body=st.binary(max_size=30), table=st.sampled_from(TABLES), head=st.sampled_from([0, 1, 2, 3, 0x81, 0x82, 0x83]))
def test_any_bytes_are_a_record_or_an_error(body: bytes, table: Table[Any], head: int) -> None:
    with contextlib.suppress(RowError):
        assert isinstance(codec_of(table).decode_one(bytes((head, 0)) + body), table.cls)


def test_unlimited_nesting(txn: Any) -> None:
    table = everything()
    txn.put(row_key_of(table, 1), b'\x01\x00{"id":1,"anything":' + b"[" * 100_000)
    with pytest.raises(RowError, match="table 'thing'"):
        table.get(txn, 1)


@pytest.fixture(scope="module")
def layout() -> Any:
    return layout_of(make_table("dataclass", prefix=b"damaged"))


@pytest.mark.long
@settings(max_examples=200)
@given(data=st.binary(max_size=20), key=st.binary(max_size=20))
def test_damaged_entries_are_an_error(layout: Any, data: bytes, key: bytes) -> None:
    for index in layout.schema.indexes.values():
        head = layout.entries(DataUser(1, "a", 5, tags=["x"]), b"\x15\x01", (1,), [index.name])[0].key[:20]
        with contextlib.suppress(RowError):
            assert isinstance(layout.read_entry(index, head + key, data)[0], tuple)


# --- secrets ----------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
def test_values_are_hidden_when_keys_are_redacted(txn: Any) -> None:
    table = make_table("dataclass")
    model = Table("model", Model, key="id", unique=["name"])
    table.put(txn, DataUser(1, "secret"))
    model.put(txn, Model(id=1, name="secret"))
    wrong = Model(id=2)
    wrong.day = "secret"  # type: ignore[assignment]
    message = make_table("protobuf", prefix=b"m")
    message.put(txn, MessageUser(id=1))
    calls = [
        lambda: table.put(txn, DataUser(2, "secret")),
        lambda: table.put(txn, DataUser(2, age="secret")),  # type: ignore[arg-type]
        lambda: table.put(txn, DataUser("secret")),  # type: ignore[arg-type]
        lambda: table.get(txn, "secret"),
        lambda: table.update(txn, 1, age="secret"),
        lambda: table.update(txn, 1, tags=["secret", 5]),
        lambda: everything().put(txn, Everything(1, kind="secret")),  # type: ignore[arg-type]
        lambda: everything().put(txn, Everything(1, anything={"secret": object()})),
        lambda: model.put(txn, Model(id=2, name="secret")),
        lambda: model.put(txn, wrong),
        lambda: model.update(txn, 1, day="secret"),
        lambda: message.update(txn, 1, age="secret"),
        lambda: Table("text", DataUser, key="email", keys="text").put(txn, DataUser(1, uuid.UUID(int=1))),  # type: ignore[arg-type]
        lambda: Table("text", DataUser, key=("email", "id"), keys="text", prefix=b"2").put(txn, DataUser(1, "secret_")),
    ]
    for call in calls:
        with pytest.raises(pytikv.TikvError, match="table '"):
            call()
    hidden = []
    redact_keys(True)
    try:
        for call in calls:
            with pytest.raises(pytikv.TikvError, match="table '") as caught:
                call()
            hidden.append(str(caught.value))
    finally:
        redact_keys(False)
    assert [text for text in hidden if "secret" in text] == []
