"""An update keeps what other releases stored, and a renamed field is shared by the releases before and after."""

import dataclasses
import json
import typing

import msgspec
import pydantic
import pytest

from pytikv.model import Index, Migrations, RowError, SchemaError, Table
from tests.support.cases import each_pair, each_value
from tests.support.table_parts import codec_of, row_key_of
from tests.support.unstored_tables import put_unstored

KINDS = ("dataclass", "struct", "pydantic")
every_class_and_codec = pytest.mark.parametrize(
    ("kind", "codec"), [(kind, codec) for kind in KINDS for codec in ("json", "msgpack")]
)


def make_class(kind, **fields):
    """Return a class whose fields are given as pairs of type and default."""
    if kind == "pydantic":
        return pydantic.create_model("Record", **fields)
    listed = [(name, *pair) for name, pair in fields.items()]
    if kind == "struct":
        return msgspec.defstruct("Record", listed, omit_defaults=True)
    return dataclasses.make_dataclass("Record", listed)


def update(db, table, **changes):
    return db.run(lambda txn: table.update(txn, 1, **changes))


def release(kind, codec, *, has_floor, **options):
    address = make_class(kind, city=(str, ""), **({"floor": (int, 0)} if has_floor else {}))
    user = make_class(
        kind,
        id=(int, 0),
        visits=(int, 0),
        home=(address | None, None),
        past=(list[address] | None, None),
        named=(dict[str, address] | None, None),
    )
    return address, user, Table("user", user, key="id", codec=codec, **options)


@each_value(every_class_and_codec, pytest.mark.parametrize("groups", [None, {"places": ["home", "past"]}]))
def test_an_update_keeps_unknown_members_of_nested_records(db, kind, codec, groups):
    address, user, new = release(kind, codec, has_floor=True, groups=groups)
    home, rome, bern = (address(city=city, floor=floor) for city, floor in (("Oslo", 3), ("Rome", 4), ("Bern", 5)))
    db.run(new.put, user(id=1, home=home, past=[rome, bern], named={"work": rome, "club": bern}))
    del new
    short, _, old = release(kind, codec, has_floor=False, groups=groups)
    update(db, old, visits=1)
    update(db, old, home=short(city="Bergen"), past=[short(city="Bern")])
    update(db, old, named={"work": short(city="Rome")})
    del old
    new = Table("user", user, key="id", codec=codec, groups=groups)
    assert new.get(db.snapshot(), 1) == user(
        id=1, visits=1, home=address(city="Bergen", floor=3), past=[bern], named={"work": rome}
    )


def cart(kind, codec, **more):
    item = make_class(kind, sku=(str, ""), count=(int, 1), gift=(bool, False), **more)
    record = make_class(kind, id=(int, 0), items=(list[item] | None, None), last=(item | None, None))
    return item, record


@every_class_and_codec
def test_a_write_that_could_lose_a_member_of_a_changed_element_is_refused(db, kind, codec):
    (item, new), (short, old) = cart(kind, codec, discount=(int, 0)), cart(kind, codec)
    items = [item(sku="a", discount=10), item(sku="b", discount=20)]
    db.run(Table("cart", new, key="id", codec=codec).put, new(id=1, items=items))
    with pytest.raises(RowError, match="has an element with a value in 'discount'"):
        update(db, Table("cart", old, key="id", codec=codec), items=[short(sku="a"), short(sku="b", count=2)])
    assert Table("cart", new, key="id", codec=codec).get(db.snapshot(), 1).items == items


@every_class_and_codec
def test_a_record_that_omits_defaults_keeps_unknown_members(db, kind, codec):
    (item, new), (short, old) = cart(kind, codec, discount=(int, 0)), cart(kind, codec)
    db.run(Table("cart", new, key="id", codec=codec).put, new(id=1, last=item(count=2, discount=10)))
    update(db, Table("cart", old, key="id", codec=codec), last=short(gift=True))
    assert Table("cart", new, key="id", codec=codec).get(db.snapshot(), 1).last == item(gift=True, discount=10)


@pytest.mark.parametrize("kind", ["struct", "pydantic"])
def test_a_record_of_another_class_inherits_no_members(db, kind):
    def pet(name):
        if kind == "struct":
            return msgspec.defstruct(name, [("age", int)], tag_field="kind", tag=name)
        return pydantic.create_model(name, kind=(typing.Literal[name], name), age=int)

    cat, dog = pet("cat"), pet("dog")
    table = Table("owner", make_class(kind, id=(int, 0), pet=(cat | dog | None, None)), key="id", keys="text")
    db.run(lambda txn: txn.put(b"owner_1", b'{"id":1,"pet":{"kind":"cat","age":1,"lives":9}}'))
    update(db, table, pet=dog(age=2))
    assert json.loads(db.snapshot().get(b"owner_1"))["pet"] == {"kind": "dog", "age": 2}


def test_a_generic_struct_of_another_class_inherits_no_members(db):
    T = typing.TypeVar("T")

    class Cat(msgspec.Struct, typing.Generic[T], tag="cat"):
        age: int

    class Dog(msgspec.Struct, typing.Generic[T], tag="dog"):
        age: int

    owner = make_class("struct", id=(int, 0), pet=(Cat[int] | Dog[int] | None, None))
    table = Table("owner", owner, key="id", keys="text")
    db.run(lambda txn: txn.put(b"owner_1", b'{"id":1,"pet":{"type":"cat","age":1,"lives":9}}'))
    update(db, table, pet=Dog(age=2))
    assert json.loads(db.snapshot().get(b"owner_1"))["pet"] == {"type": "dog", "age": 2}


def test_other_fields_keep_their_very_bytes(db):
    cls = make_class("dataclass", id=(int, 0), visits=(int, 0), price=(float, 0.0), tags=(set[str] | None, None))
    table = Table("user", cls, key="id", keys="text")
    db.run(lambda txn: txn.put(b"user_1", b'{"id":1,"visits":0,"price":1.50,"tags":["b", "a"],"more":1e400}'))
    update(db, table, visits=2)
    assert db.snapshot().get(b"user_1") == b'{"id":1,"price":1.50,"tags":["b", "a"],"visits":2,"more":1e400}'
    update(db, table, tags={"a"})
    assert json.loads(db.snapshot().get(b"user_1"))["tags"] == ["a"]


@every_class_and_codec
@pytest.mark.parametrize("first", ["phone", "mobile"])
def test_a_row_from_before_a_rename_is_read_and_written_under_all_names(db, kind, codec, first):
    def declared(name, **options):
        cls = make_class(kind, id=(int, 0), visits=(int, 0), **{name: (str | None, None)})
        return Table("user", cls, key="id", codec=codec, **options)

    old, new = declared(first), declared("cell", renamed={"phone": "cell", "mobile": "cell"})
    put_unstored(db, old, old.cls(id=1, **{first: "put"}))
    assert new.get(db, 1).cell == update(db, new, visits=1).cell == "put"
    for value in ("updated", None):
        update(db, new, cell=value)
        # A process of the earlier release decodes the row without the schema.
        assert getattr(codec_of(old).decode_one(db.snapshot().get(row_key_of(old, 1))), first) == value


def test_an_index_covers_a_renamed_field_under_both_names(db):
    def declared(name, **options):
        cls = make_class("dataclass", id=(int, 0), city=(str, ""), **{name: (str, "")})
        return Table("user", cls, key="id", index=[Index("city", covering=[name])], **options)

    new = declared("mobile", renamed={"phone": "mobile"})
    old = declared("phone")
    put_unstored(db, old, old.cls(1, "Oslo", "111"))
    new.put(db, new.cls(2, "Oslo", "222"))
    assert new.select(city="Oslo").values("mobile").all(db) == ["111", "222"]


@each_value(
    every_class_and_codec,
    pytest.mark.parametrize("options", [{}, {"groups": {"contact": ["email"]}}, {"keys": "text"}]),
)
def test_a_release_that_has_dropped_the_rename_keeps_the_old_name_current(db, kind, codec, options):
    user = make_class(kind, id=(int, 0), email=(str, ""), visits=(int, 0))

    def table(**more):
        return Table("user", user, key="id", codec=codec, **options, **more)

    db.run(table(renamed={"mail": "email"}).put, user(id=1, email="a"))
    update(db, table(), email="b")
    assert update(db, table(renamed={"mail": "email"}), visits=1) == user(id=1, email="b", visits=1)


def test_an_old_name_becomes_another_field_only_by_a_migration(db, tmp_path):
    user = make_class("dataclass", id=(int, 0), email=(str, ""))
    later = make_class("dataclass", id=(int, 0), email=(str, ""), mail=(str, ""))
    db.run(Table("user", user, key="id", renamed={"mail": "email"}).put, user(1, "a"))
    table = Table("user", later, key="id")
    with pytest.raises(SchemaError, match=r"'mail' has a name under which rows store a renamed field.*--from-store"):
        table.put(db, later(1, "a", "by post"))
    migrations = Migrations(tmp_path)
    for name, source in {"initial": db, "mail": None}.items():
        migrations.make([table], name, from_store=source)
        migrations.apply(db, stopped=True)
    assert table.get(db, 1) == later(1, "a", "")
    table.put(db, later(1, "a", "by post"))
    update(db, Table("user", user, key="id"), email="b")
    assert table.get(db, 1) == later(1, "b", "by post")


def test_a_default_does_not_replace_the_value_under_an_old_name(db):
    first = make_class("dataclass", id=(int, 0), mail=(str, ""))
    user = make_class("dataclass", id=(int, 0), email=(str, ""), visits=(int, 0))
    put_unstored(db, Table("user", first, key="id"), first(1, "a"))
    db.run(Table("user", user, key="id", renamed={"mail": "email"}).put, user(2))
    update(db, Table("user", user, key="id"), visits=1)
    assert Table("user", user, key="id", renamed={"mail": "email"}).get(db.snapshot(), 1).email == "a"


@dataclasses.dataclass
class Shared:
    id: int
    owner: str
    readers: list[str]

    def __post_init__(self):
        if self.owner not in self.readers:
            self.readers.append(self.owner)


def test_an_update_stores_what_the_class_changes_in_place(db):
    table = Table("shared", Shared, key="id")
    table.put(db, Shared(1, "ada", []))
    for owner in ("bob", "cy", "dan"):
        returned = table.update(db, 1, owner=owner)
    assert table.get(db, 1).readers == returned.readers == ["ada", "bob", "cy", "dan"]


def test_the_rows_of_backfill_share_no_value(db):
    table, changes = Table("shared", Shared, key="id"), {"readers": []}
    table.put_many(db, [Shared(id, owner, ["guest"]) for id, owner in enumerate(["ada", "bob", "cy"])])
    table.select(table.c.id >= 0).backfill(db, lambda _: changes)
    assert [row.readers for row in table.select().iter(db)] == [["ada"], ["bob"], ["cy"]]
    assert changes == {"readers": []}


def test_an_update_replaces_the_keys_that_a_validator_renames(db):
    class Before(pydantic.BaseModel):
        id: int
        limits: dict[str, int]

    class After(Before):
        @pydantic.field_validator("limits")
        @classmethod
        def currencies(cls, limits):
            return {name.upper(): amount for name, amount in limits.items()}

    Table("account", Before, key="id").put(db, Before(id=1, limits={"eur": 100}))
    table, wanted = Table("account", After, key="id"), {"EUR": 5, "GBP": 7}
    table.update(db, 1, limits=wanted)
    assert table.get(db, 1).limits == wanted


@each_pair(
    pytest.mark.parametrize("codec", ["json", "msgpack"]),
    pytest.mark.parametrize("extra", ["ignore", "forbid"]),
    pytest.mark.parametrize("renamed", [{}, {"mail": "email"}]),
    pytest.mark.parametrize("groups", [{}, {"contact": ["email"]}]),
)
def test_a_validator_sees_the_members_that_the_class_lacks(db, codec, extra, renamed, groups):
    class After(pydantic.BaseModel, extra=extra):
        id: int
        email: str = ""
        months: int = 1

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_yearly(cls, data):
            data = dict(data)
            return {"months": 12} | data if data.pop("yearly", False) else data

    before = make_class("pydantic", id=(int, 0), email=(str, ""), yearly=(bool, False))
    options = {"key": "id", "codec": codec, "renamed": renamed, "groups": groups}
    put_unstored(db, Table("plan", before, **options), before(id=1, yearly=True))
    table = Table("plan", After, **options)
    assert table.get(db, 1).months == table.update(db, 1, email="a").months == table.get(db, 1).months == 12
