"""A reflected table shows the rows of a declared one as dicts, without the class."""

import csv
import dataclasses
import datetime
import decimal
import gc
import inspect
import json
import pickle
import uuid

import msgspec
import pydantic
import pytest
from google.protobuf import struct_pb2
from pyarrow import parquet

from pytikv import WrongType
from pytikv.client.handover import put_all
from pytikv.model import Desc, Index, ReflectedTable, RowError, SchemaError, Table, columns
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.reflection.dicts import DictCodec, DictRecords
from pytikv.model.reflection.rows import Reflection, reflected_rows
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.proto import metapb_pb2
from tests.model.schema.definition.built import described, field
from tests.model.schema.definition.classes import ID, KINDS, NOON, REFLECTED, VALUES
from tests.support.cases import each_value
from tests.support.direct_writes import write_pairs, write_row_only
from tests.support.dropped_tables import drop_stored_table
from tests.support.earlier_tables import description_of, remove_schema
from tests.support.released_rows import SAMPLES
from tests.support.table_parts import (
    catalog_key_of,
    encoded_row,
    record_access_of,
    row_key_of,
    row_pairs_of,
    row_value_of,
)
from tests.support.user_releases import NAME, edit_catalog, filled, release

PAST, FUTURE = NOON.replace(year=2000), NOON.replace(year=2200)


@dataclasses.dataclass
class User:
    id: int
    email: str
    age: int = 30
    tags: list[str] = dataclasses.field(default_factory=list)
    until: datetime.datetime | None = None
    photo: bytes = b""


USERS = [User(n, f"{n}@x", 20 + n, ["all", f"t{n % 2}"], FUTURE if n else None, b"\xff") for n in range(6)]
ROWS = list(map(dataclasses.asdict, USERS))


@pytest.fixture
def users(db):
    table = Table(
        "user",
        User,
        key=Desc("id"),
        unique=[Index("email", covering=["age"])],
        index=["age", Index("tags", each="tags"), Index("age", where=columns(User).id > 3, name="late")],
        groups={"large": ["photo"]},
        shards=3,
        expires="until",
        compress=True,
    )
    table.put_many(db, [*USERS, User(9, "gone@x", 22, ["all"], PAST)])
    return table


def everything(db):
    return list(db.snapshot().scan())


@pytest.mark.long(on_tikv=True)
@each_value(pytest.mark.parametrize("codec", ["json", "msgpack"]), pytest.mark.parametrize("kind", KINDS))
def test_values_have_their_types(db, kind, codec, tmp_path):
    table = Table("row", KINDS[kind], key="id", codec=codec)
    table.put(db, KINDS[kind](**VALUES))
    reflected = Table.reflect(db, "row")
    row = reflected.get(db, 1)
    assert row == REFLECTED
    assert list(map(type, row.values())) == list(map(type, REFLECTED.values()))
    assert type(row["tree"]["children"][0]["price"]) is decimal.Decimal
    assert (type(row), reflected.missing, reflected.description) == (dict, "", table.description)
    for name in ("rows.jsonl", "rows.csv", "rows.parquet"):
        export(db, reflected, tmp_path / name)
        copy = Table(name, KINDS[kind], key="id")
        load(db, copy, tmp_path / name)
        assert copy.get(db, 1) == table.get(db, 1)


def test_both_clients_reflect(driver):
    table = Table("user", User, key="id", prefix=b"app/")
    driver.do(table.put(driver.db, USERS[1]))
    reflected = driver.do(Table.reflect(driver.db, "user", prefix=b"app/"))
    assert driver.do(reflected.get(driver.db, 1)) == ROWS[1]
    with pytest.raises(SchemaError, match="the database has no table 'user': pytikv table ls"):
        driver.do(Table.reflect(driver.db, "user"))


def test_reads_use_the_indexes_hide_expired_rows_and_write_nothing(db, users):
    before = everything(db)
    reflected = pickle.loads(pickle.dumps(Table.reflect(db, "user")))
    c = reflected.c
    assert reflected.select().all(db) == ROWS[::-1]
    assert reflected.get_many(db, [1, 9]) == multi_get(db, {reflected: [1, 9]})[reflected] == [ROWS[1], None]
    assert (reflected.exists(db, 9), reflected.by(db, email="gone@x"), reflected.select().count(db)) == (False, None, 6)
    assert reflected.by(db, email="2@x") == reflected.select(c.age == 22).first(db) == ROWS[2]
    assert reflected.get(db, 1, fields=["photo"]) == {"photo": b"\xff"}
    assert reflected.select(c.age >= 24, c.until > NOON).only("id").all(db) == [{"id": 4}, {"id": 5}]
    assert sorted(row["id"] for row in reflected.select(c.tags.contains("t1")).iter(db)) == [1, 3, 5]
    assert reflected.select().using("late").all(db) == ROWS[4:]
    assert "of index 'age'" in reflected.select(c.age > 3).explain(db)
    page = reflected.select().limit(4).page(db)
    assert page.rows + reflected.select().limit(4).page(db, page.cursor).rows == ROWS[::-1]
    assert reflected.index_states(db) == dict.fromkeys(["email", "age", "tags", "late", "until"], "ready")
    assert everything(db) == before


def test_all_that_writes_or_needs_the_class_is_refused(db, users):
    before, reflected = everything(db), Table.reflect(db, "user")
    methods = {name for name, _ in inspect.getmembers(Table, inspect.isfunction) if name[0] != "_"}
    reads = {"get", "get_many", "exists", "query", "first", "count", "page", "by", "explain", "arrow", "watch"}
    calls = [
        *(
            lambda name=name: getattr(reflected, name)(db, 1)
            for name in methods - reads - {"index_states", "reflect", "select"}
        ),
        lambda: load(db, reflected, [ROWS[0]]),
        lambda: batch.put(reflected, ROWS[0]),
        lambda: batch.delete(reflected, 1),
    ]
    with db.batch() as batch:
        for call in calls:
            with pytest.raises(WrongType, match="the reflected table 'user' is read-only"):
                call()
    assert everything(db) == before


def test_the_watch_returns_dicts(db, users):
    with Table.reflect(db, "user").watch(db) as watch:
        users.update(db, 1, age=50)
        change = watch.poll(30)
    assert (change.key, change.old_record, change.record) == (1, ROWS[1], ROWS[1] | {"age": 50})


@pytest.mark.parametrize("has_schema", [True, False])
def test_an_index_that_is_not_built_is_not_used(db, has_schema):
    Table("user", User, key="id").put_many(db, USERS)
    indexed = Table("user", User, key="id", index=["age"])
    indexed.put(db, USERS[0])
    if not has_schema:
        remove_schema(db, indexed, description_of(indexed))
    with pytest.raises((SchemaError, RowError), match=r"index 'age' of table 'user' is missing|no key or index that"):
        Table.reflect(db, "user").select(age=22).first(db)


def test_a_row_that_waits_for_an_upgrade_is_shown_as_stored(db, tmp_path):
    old = dataclasses.make_dataclass("Old", [("id", uuid.UUID), ("price", float), ("size", str)])
    new = dataclasses.make_dataclass("New", [("id", uuid.UUID), ("size", int), ("cents", int, 0)])
    Table("item", old, key="id", version=1).put(db, old(ID, 1.5, "big"))
    items, other = Table("item", new, key="id", version=2), uuid.UUID(int=8)
    write_pairs(db, row_pairs_of(items, new(other, 1, 5)))
    remove_schema(db, items, description_of(items, upgrades=[1]))
    reflected = Table.reflect(db, "item")
    assert reflected.select().all(db) == [
        {"id": ID, "size": "big", "price": 1.5, "@version": 1},
        {"id": other, "size": 1, "cents": 5},
    ]
    export(db, reflected, tmp_path / "items.csv")
    waiting = next(csv.DictReader((tmp_path / "items.csv").read_text().splitlines()))
    assert json.loads(waiting["model_extra:json"]) == {"price": 1.5, "@version": 1}


def test_old_rows_get_defaults_and_new_names_and_keep_what_does_not_fit(db):
    old = dataclasses.make_dataclass("Old", [("id", int), ("mail", str), ("until", str), ("fax", int)])
    Table("user", old, key="id").put(db, old(1, "a@x", "soon", 5))
    new = Table("user", User, key="id", renamed={"mail": "email"})
    write_pairs(db, row_pairs_of(new, USERS[2]))
    remove_schema(db, new, description_of(new, renamed={"mail": "email"}))
    assert Table.reflect(db, "user").select().all(db) == [
        {"id": 1, "email": "a@x", "age": 30, "tags": [], "until": "soon", "photo": b"", "fax": 5},
        ROWS[2],
    ]


def test_an_index_that_was_built_before_its_field_was_renamed_is_used(db):
    old = dataclasses.make_dataclass("Old", [("id", int), ("mail", str)])
    Table("user", old, key="id", unique=[Index("mail", name="address")]).put(db, old(1, "a@x"))
    new = Table("user", User, key="id", unique=[Index("email", name="address")], renamed={"mail": "email"})
    # Only the description knows the new name.
    remove_schema(db, new, description_of(new, renamed={"mail": "email"}))
    reflected = Table.reflect(db, "user")
    assert [row["id"] for row in reflected.select(email="a@x").iter(db)] == [1]
    assert reflected.select().only("email").all(db) == [{"email": "a@x"}]


def test_unions_and_names_that_dicts_have_too(db):
    class Cat(msgspec.Struct, tag=True):
        at: uuid.UUID

    class Dog(msgspec.Struct, tag=True):
        at: str

    cls = msgspec.defstruct("Home", [("keys", int), ("items", list[Cat | Dog])])
    Table("home", cls, key="keys").put(db, cls(1, [Dog(str(ID)), Cat(ID)]))
    items = [{"type": "Dog", "at": str(ID)}, {"type": "Cat", "at": ID}]
    assert Table.reflect(db, "home").get(db, 1) == {"keys": 1, "items": items}

    model = pydantic.create_model("Either", id=(int, ...), value=(uuid.UUID | str, ...))
    Table("either", model, key="id").put(db, model(id=1, value=str(ID)))
    assert Table.reflect(db, "either").get(db, 1) == {"id": 1, "value": str(ID)}


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_messages_are_read_by_their_descriptor(db, keys, tmp_path):
    region = metapb_pb2.Region(id=7, start_key=b"\xff", peers=[metapb_pb2.Peer(id=8)])
    Table("region", metapb_pb2.Region, key="id", keys=keys).put(db, region)
    reflected = Table.reflect(db, "region")
    row = reflected.get(db, 7)
    assert (row["start_key"], row["region_epoch"], row["peers"][0]["id"]) == (b"\xff", None, 8)
    export(db, reflected, tmp_path / "regions.parquet")
    assert parquet.read_table(tmp_path / "regions.parquet")["start_key"].to_pylist() == [b"\xff"]

    # The first release stored only the rows and a catalog row.
    first = Table("region", metapb_pb2.Region, key="id", keys=keys, prefix=b"first")
    with db.begin() as txn:
        put_all(txn, {first.schema.place.catalog_key: b'{"indexes": {}}'})
        txn.put(row_key_of(first, 7), (b"" if keys == "text" else b"\x03\x00") + region.SerializeToString())
    bare = Table.reflect(db, "region", prefix=b"first")
    assert [metapb_pb2.Region.FromString(row["@protobuf"]) for row in bare.select().iter(db)] == [region]
    assert "its protobuf message" in bare.missing


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_text_keys(db, codec):
    table = Table("user", User, key="id", unique=["email"], keys="text", codec=codec)
    table.put_many(db, USERS)
    assert Table.reflect(db, "user").by(db, email="2@x") == ROWS[2]
    remove_schema(db, table)
    assert Table.reflect(db, "user").get(db, 2)["email"] == "2@x"


@pytest.mark.parametrize("commit", json.loads(SAMPLES.read_text()))
def test_a_table_of_an_earlier_release_shows_what_it_can(db, commit, tmp_path):
    with db.begin() as txn:
        put_all(txn, {bytes.fromhex(k): bytes.fromhex(v) for k, v in json.loads(SAMPLES.read_text())[commit].items()})
    before = everything(db)
    as_json, grouped = Table.reflect(db, "Data-json"), Table.reflect(db, "Data-msgpack")
    assert isinstance(as_json, ReflectedTable)
    assert "has no description" in as_json.missing
    assert (as_json.get(db, 1)["price"], grouped.get(db, 1)["photo"]) == ("1.50", b"\xff")
    assert as_json.select(as_json.c.ratio > 2).allow_scan().count(db) == 1
    if commit == "e7ed9f8":
        assert "the names of its key" in as_json.missing
        assert as_json.get(db, 1)["@key"] == 1
    else:
        assert as_json.by(db, email="a@b") == as_json.get(db, 1)
    for name in ("rows.jsonl", "rows.csv", "rows.parquet"):
        assert export(db, grouped, tmp_path / name).rows == 1
    assert everything(db) == before


def test_a_key_without_a_name_shows_the_type_of_its_values(db):
    with db.begin() as txn:
        pairs = json.loads(SAMPLES.read_text())["e7ed9f8"]
        put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs.items()})
    assert Table.reflect(db, "Data-json").seen_types["@key"] == ["int"]


def test_a_table_that_began_after_its_upgrades_exports_no_column_for_waiting_rows(db, tmp_path):
    cls = dataclasses.make_dataclass("Item", [("id", int), ("size", int)])
    table = Table("item", cls, key="id", version=2)
    table.put(db, cls(1, 5))
    remove_schema(db, table, description_of(table, upgrades=[1]), versions={"2": "ready"})
    export(db, Table.reflect(db, "item"), tmp_path / "items.csv")
    assert (tmp_path / "items.csv").read_text().splitlines() == ["id,size", "1,5"]


def test_a_missing_table_is_named_with_its_prefix(db):
    with pytest.raises(WrongType, match="prefix must be bytes, not str"):
        Table.reflect(db, "user", prefix="shop/")
    # An earlier test may have left a table `user` with text keys, whose catalog key would be refused.
    gc.collect()
    db.run(lambda txn: put_all(txn, {b"user_1": b"{}", b"catalog_user": b"prices"}))
    for prefix, text in [(b"", "no table 'user':"), (b"shop/", "no table 'user' with the prefix b'shop/':")]:
        with pytest.raises(SchemaError, match=text):
            Table.reflect(db, "user", prefix=prefix)


@pytest.mark.parametrize("options", [{"key": Desc("id")}, {"shards": 2}, {"groups": {"large": ["name"]}}], ids=str)
def test_a_reflected_table_notices_that_its_rows_are_stored_elsewhere_by_now(db, options):
    first = filled(db, release(NAME), 1)
    reflected = Table.reflect(db, "user")
    drop_stored_table(db, first)
    filled(db, release(NAME, **options), 1, name="Ann")
    with pytest.raises(SchemaError, match="reflect it again"):
        reflected.get(db, 0)
    assert Table.reflect(db, "user").get(db, 0) == {"id": 0, "name": "Ann"}


def test_a_damaged_row_of_any_version_is_named(db):
    filled(db, release(), 1)
    for version in (1, 2):
        table = release(version=version)
        with db.begin() as txn:
            put_all(txn, {key: value[:-1] for key, value in row_pairs_of(table, table.cls(7)).items()})
        with pytest.raises(RowError, match="the row with the key 7"):
            Table.reflect(db, "user").get(db, 7)


def test_without_a_description_keys_and_indexes_show_the_types_of_their_fields(db):
    fields = ("name", str | None), ("tags", list[str]), ("size", float)
    table = release(*fields, key=Desc("id"), index=["name", "id", Index("tags", each="tags")], shards=2)
    table.put_many(db, [table.cls(1, None, [], 0.5), table.cls(2, "Ann", ["a"], 1.5)])
    remove_schema(db, table)
    bare = Table.reflect(db, "user")
    types = [bare.description.type_text(field.schema) for field in bare.description.fields.values()]
    assert (types, bare.seen_types["name"]) == (["int", "str | None", "Any", "Any"], ["str", "None"])
    assert [row["id"] for row in bare.select().iter(db)] == [2, 1]


def test_without_a_catalog_the_parts_of_a_key_are_numbered(db):
    table = release(NAME, key=("name", Desc("id")))
    db.run(lambda txn: put_all(txn, row_pairs_of(table, table.cls(7, "Ann"))))
    bare = Table.reflect(db, "user")
    assert (bare.get(db, ("Ann", 7))["@key2"], bare.seen_types["@key1"], bare.seen_types["@key2"]) == (
        7,
        ["str"],
        ["int"],
    )
    assert "Unknown are the names of its key" in bare.missing


def test_the_map_of_a_message_is_a_dict_in_the_order_of_its_keys():
    value = struct_pb2.Value()
    value.struct_value.update({"b": 2, "c": 3, "a": 1})
    table = Table("value", struct_pb2.Value, key="string_value")
    codec = DictCodec(table.description, DictRecords(table.description, has_extras=False))
    held = codec.decode([row_value_of(table, value)])["struct_value"]["fields"]
    assert [(key, one["number_value"]) for key, one in held.items()] == [("a", 1), ("b", 2), ("c", 3)]


def test_only_rows_between_the_last_upgrade_and_the_described_version_get_defaults(db):
    table = filled(db, release(NAME, version=3), 1)
    remove_schema(db, table, description_of(table, upgrades=[1]))
    for version in range(5):
        write_row_only(db, release(version=version), version)
    rows = Table.reflect(db, table.name).select().all(db)
    assert [row.get("@version") for row in rows] == [0, 1, None, None, 4]
    assert [row["id"] for row in rows if "name" in row] == [2, 3]


def test_rows_have_extra_members_for_any_one_reason():
    def has_extras(description, marks=(), **known):
        catalog = CatalogRow(dict.fromkeys(marks, "ready"), {}, dict.fromkeys(marks, 5))
        return reflected_rows(Reflection(description, catalog, **known)).records.has_extras

    upgraded = described(version=2, upgrades=(1,))
    assert (has_extras(described()), has_extras(described(has_extras=True))) == (False, True)
    assert (has_extras(upgraded, ["@1"]), has_extras(upgraded, ["@2"])) == (True, False)
    assert has_extras(described(), missing="no description")
    assert has_extras(described(), has_others=True)


def test_cells_are_plain_if_the_first_rows_have_values_of_one_kind():
    seen = {"a": ["str", "None"], "b": ["None"], "c": ["float", "int"], "d": ["int", "str"]}
    assert reflected_rows(Reflection(described(), CatalogRow({}, {}), seen=seen)).records.plain_cells == set("abc")


def test_the_first_and_the_last_sixteen_rows_show_fields_that_nothing_has_announced(db):
    old, new = filled(db, release(), 34), release(NAME)
    remove_schema(db, old, description_of(old))
    for key, wanted in [(15, True), (16, False), (17, False), (18, True)]:
        write_row_only(db, new, key)
        assert record_access_of(Table.reflect(db, "user")).has_extras == wanted
        write_row_only(db, old, key)
    edit_catalog(db, old, lambda row: row.update(memory={"retired": {"Home": ["city"]}}))
    assert not record_access_of(Table.reflect(db, "user")).has_extras


def test_without_a_description_text_keys_have_the_types_and_the_codec_of_the_first_rows(db):
    table = filled(
        db, release(NAME, ("new", bool, True), key=("id", "new", "name"), keys="text", index=["id"]), 1, name="a"
    )
    remove_schema(db, table)
    write_pairs(db, {encoded_row(table, table.cls(1, "a")).row_key: b"{"})
    bare = Table.reflect(db, "user")
    types = [bare.description.type_text(field.schema) for field in bare.description.fields.values()]
    assert (types, bare.description.codec, bare.index_states(db)) == (["int", "bool", "str"], "json", {})


def test_without_a_description_groups_have_their_fields_and_an_empty_table_its_key(db):
    table = filled(db, release(NAME, groups={"large": ["name"]}, shards=2), 1)
    remove_schema(db, table)
    assert Table.reflect(db, "user").description.groups == {"large": ("name",)}
    write_pairs(db, dict.fromkeys(row_pairs_of(table, table.cls(0))))
    assert list(Table.reflect(db, "user").description.fields) == ["id"]


def test_a_table_without_a_form_of_its_rows_keeps_its_description_and_its_expiry(db):
    table = filled(db, release(("until", datetime.datetime), expires="until"), 1, until=PAST)
    remove_schema(db, table, description_of(table))
    write_pairs(db, {catalog_key_of(table): None})
    reflected = Table.reflect(db, "user")
    assert (reflected.missing, reflected.get(db, 0)) == ("", None)


def test_a_field_is_reflected_under_its_name_in_the_class():
    records = DictRecords(described(field("size", stored="s")), has_extras=True)
    assert (records.wire_names, records.extras({"size": 1, "other": 2})) == ({"size": "s"}, {"other": 2})
