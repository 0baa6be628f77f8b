"""The first file adopts the tables of every earlier version, and its `finish` shuts those versions out."""

import dataclasses
import json
import re
import uuid
from typing import Literal

import pytest

from pytikv.client.handover import put_all
from pytikv.model import Index, Ref, SchemaError, Table, columns
from tests.jobs.counting import stored_jobs
from tests.model.binding import stores
from tests.model.migrations.runner.shop import ORDER, USER, User, fill, pairs, users
from tests.support import earlier_release, released_classes, released_items, released_rows, unconverted_rows
from tests.support.changed_tables import table
from tests.support.earlier_tables import add_code, description_of, remove_schema
from tests.support.frozen import opened
from tests.support.paths import ROOT
from tests.support.sample_paths import EARLIER_DESCRIPTIONS, FACTS_0_4, JOBS_0_4, REVIEWS_0_3
from tests.support.table_parts import encoded_row, key_ranges_of


def store_hex(db, stored):
    db.run(lambda txn: put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in stored.items()}))


def adopt(folder, db, tables):
    """Adopt tables, and assert that their rows keep their bytes and their meaning."""

    def contents():
        stored = [dict(db.snapshot().scan(*keys)) for one in tables for keys in key_ranges_of(one)[:2]]
        return stored, [one.select().allow_scan().all(db) for one in tables]

    before = contents()
    folder.make(tables, "initial")
    for call in (folder.apply, folder.finish):
        call(db)
        assert contents() == before
    assert (folder.states(db), stored_jobs(db)) == (["finished"], [])
    for one, records in zip(tables, before[1], strict=True):
        one.put(db, records[0])
        report = one.check(db)
        assert (report.problems, report.skipped) == ([], [])


@pytest.mark.long
@pytest.mark.parametrize("commit", json.loads(released_rows.SAMPLES.read_text()))
def test_the_rows_of_all_kinds_of_class(folder, db, commit):
    store_hex(db, json.loads(released_rows.SAMPLES.read_text())[commit])
    adopt(folder, db, [one for one, _ in released_rows.tables()])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("commit", ["e7ed9f8", "447a041"])
def test_the_first_catalogs(folder, db, commit):
    stored = json.loads((ROOT / "tests/model/rows/released_tables.json").read_text())[commit]
    store_hex(db, {key: re.sub(r"\d{18}", "1", value).encode("latin-1").hex() for key, value in stored.items()})
    cls = dataclasses.make_dataclass("User", [("id", int), ("city", str), ("email", str), ("tags", list[str])])
    adopt(folder, db, [Table("user", cls, key="id", unique=["email"], index=["city", Index("tags", each="tags")])])


@pytest.mark.long(on_tikv=True)
def test_keys_with_another_class_of_number(folder, db):
    store_hex(db, *json.loads(unconverted_rows.SAMPLES.read_text()).values())
    folder.make([unconverted_rows.tiles, unconverted_rows.hosts, unconverted_rows.routes], "initial")
    folder.deploy(db)
    assert unconverted_rows.tiles.get(db, (52, 13)).name == "a"
    assert unconverted_rows.hosts.get(db, 1) == unconverted_rows.HOST


@pytest.mark.long
def test_the_first_descriptions(folder, db):
    store_hex(db, json.loads(EARLIER_DESCRIPTIONS.read_text()))
    cls = earlier_release.Plain
    plain = Table("plain", cls, key="id", index=["status", "item", Index("size", where=columns(cls).id > 0)], version=2)
    adopt(folder, db, [plain, *(one for one, _ in earlier_release.tables()[1:4])])


@pytest.mark.long(on_tikv=True)
def test_the_references_of_0_3(folder, db):
    store_hex(db, json.loads(REVIEWS_0_3.read_text()))
    adopt(folder, db, released_classes.release("free"))


SAMPLES_0_4 = {
    FACTS_0_4 / "lacking": lambda: [table(name=(str, ""), quota=(int, 3))],
    FACTS_0_4 / "classes": lambda: [table(name=(str, ""), city=(str, "Oslo"))],
    FACTS_0_4 / "lineage": lambda: [table(name=str, nick=str, bio=str, points=int)],
    FACTS_0_4 / "unstored": lambda: [table(released_classes.Lowered)],
    JOBS_0_4 / "build": lambda: [released_items.items(index=["shelf"])],
    JOBS_0_4 / "reference": released_items.with_reference,
}


@pytest.mark.parametrize("path", SAMPLES_0_4, ids=lambda path: path.name)
def test_the_facts_and_unfinished_jobs_of_0_4(folder, tmp_path, path):
    with opened(path.with_suffix(".json"), tmp_path) as db:
        adopt(folder, db, SAMPLES_0_4[path]())


def test_text_keys_that_another_program_has_written(folder, db):
    db.run(lambda txn: put_all(txn, {b"user_1": b'{"id": 1, "email": "a"}', b"idx_email_a": b"1"}))
    adopt(folder, db, [users(keys="text", unique=["email"])])


@pytest.mark.parametrize(
    ("stored", "file", "reason"),
    [
        ({}, (USER % "").replace(' Field("email", str),', ""), "leaves out the field 'email'"),
        ({}, (USER % "").replace("str", "bytes"), "'email' has the type str"),
        ({}, USER % ", shards=2", "other shards"),
        ({"codec": "msgpack"}, USER % "", "codec 'msgpack'"),
        ({"index": ["email"]}, USER % "", "leaves out the index 'email'"),
        ({"unique": ["email"]}, USER % ", index=['email']", "'email' is not the stored one"),
        ({"revision": "credit"}, USER % "", "leaves out revision='credit'"),
        ({"groups": {"large": ["email"]}}, USER % "", "in the group 'large'"),
        ({"index": ["credit"], "refs": {"credit": Ref("user")}}, USER % ", index=['credit']", "out the reference"),
    ],
)
@pytest.mark.parametrize("has_schema", [True, False])
def test_a_file_that_differs_from_the_stored_table_is_refused(
    folder, db, stored, file, reason, has_schema, monkeypatch
):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)
    old = users(**stored)
    old.put_many(db, [User(0, "a"), User(1, "b")])
    if not has_schema:
        remove_schema(db, old, description_of(old))
    assert_refused(folder, db, file, reason)


@pytest.mark.parametrize("condition", ["c.id > 1", "c.id < 9"])
def test_an_expression_must_have_the_entries_of_the_function_that_it_replaces(folder, db, condition):
    old = users(index=[Index("email", where=columns(User).id > 0)])
    old.put_many(db, [User(0, "a"), User(1, "b")])
    add_code(db, old, "email")
    assert_refused(folder, db, USER % f", index=[Index('email', where={condition})]", "has other entries")


def assert_refused(folder, db, file, reason):
    before = pairs(db)
    with pytest.raises(SchemaError, match=f"cannot adopt table 'user'.*{reason}"):
        folder.write(1, f"{ORDER % ''}, {file}").apply(db)
    assert pairs(db) == before


@pytest.mark.parametrize(
    ("fields", "options", "file", "reason"),
    [
        ([("fax", str, "")], {}, USER % "", "stores the field 'fax'.*drop it in a later migration"),
        ([], {}, (USER % "").replace("=0", "=5"), "needs missing=0"),
        ([], {"version": 1, "upgrades": [0]}, USER % ", version=1", "needs an upgrade"),
    ],
)
def test_a_file_that_would_misread_a_row_is_refused(folder, db, fields, options, file, reason):
    old = Table("user", dataclasses.make_dataclass("User", [("id", int), ("email", str), *fields]), key="id")
    old.put(db, old.cls(71, "a"))
    remove_schema(db, old, description_of(users(), **options))
    with pytest.raises(SchemaError, match=f"the key 71 .*{reason}"):
        folder.write(1, file).apply(db, dry_run=True)


@pytest.mark.parametrize("hint", [uuid.UUID | None, uuid.UUID])
def test_rows_must_store_the_values_of_a_default_factory(folder, db, hint):
    fill(db)
    token = ("token", hint, dataclasses.field(default_factory=uuid.uuid4))
    new = Table("user", dataclasses.make_dataclass("User", [token], bases=(User,)), key="id")
    described = description_of(new)
    described["fields"]["properties"]["token"].pop("default", None)
    described["fields"]["required"] = ["id", "email"]
    remove_schema(db, new, described)
    folder.make([new], "initial")
    with pytest.raises(SchemaError, match="lacks the field 'token', so it got its value from a default factory"):
        folder.apply(db)


def test_a_nested_field_keeps_its_default_too(folder, db):
    def carts(*fields):
        line = dataclasses.make_dataclass("Line", [("item", str), *fields])
        return Table("cart", dataclasses.make_dataclass("Cart", [("id", int), ("lines", list[line])]), key="id"), line

    for key, (cart, line) in enumerate([carts(), carts(("count", int, 1))]):
        cart.put(db, cart.cls(key, [line("tea")]))
    folder.make([carts(("count", int, 2))[0]], "initial")
    with pytest.raises(SchemaError, match=r"the key 0 .*'lines.count', so that field needs missing=1"):
        folder.apply(db)


@pytest.mark.long(on_tikv=True)
def test_apply_notices_a_record_of_a_union_that_lacks_its_tag(folder, db):
    old = stores.users(stores.model, pays=stores.model("Card", number=int))
    old.put(db, old.cls(id=1, pays={"number": 1}))
    card, cash = (stores.model(name, kind=(Literal[name], name), number=int) for name in ("Card", "Cash"))
    new = stores.users(stores.model, pays=card | cash)
    described = description_of(new)
    for name, definition in described["fields"]["$defs"].items():
        definition["properties"]["kind"]["default"] = name
        definition["required"] = ["number"]
    remove_schema(db, old, described)
    path = folder.make([new], "initial")
    with pytest.raises(SchemaError, match=r"the key 1 .*'pays.kind', so that field needs its earlier default"):
        folder.apply(db)
    path.write_text(path.read_text().replace('Literal["Card"]', 'Literal["Card"], missing="Card"'))
    folder.deploy(db)
    assert new.get(db, 1).pays == card(number=1)


@pytest.mark.long(on_tikv=True)
def test_an_adoption_whose_rows_do_not_fit_can_be_corrected(folder, db):
    fill(db)
    with pytest.raises(SchemaError, match="the row with the key 0"):
        folder.write(1, USER % ", checks={'credit': c.credit > 0}").deploy(db)
    folder.write(1, USER % "").finish(db)
    fill(db)
    assert folder.states(db) == ["finished"]


def test_entries_without_rows_are_removed(folder, db):
    # A restore that was given up leaves this, because entries sort before the rows and the catalog.
    cls = dataclasses.make_dataclass("User", [("id", int), ("city", str)])
    one = Table("user", cls, key="id", index=["city"])
    db.run(lambda txn: put_all(txn, {entry.key: entry.value for entry in encoded_row(one, cls(1, "a")).entries}))
    folder.make([one], "initial")
    folder.apply(db)
    assert one.select(city="a").count(db) == 0
    folder.finish(db)
    assert one.check(db).is_sound
