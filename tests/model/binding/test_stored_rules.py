"""The indexes, references and options of a schema bind each class, whatever it declares."""

import contextlib
import datetime
from typing import Annotated

import pydantic
import pytest

from pytikv import IncompleteWrite
from pytikv.model import (
    CheckViolation,
    Has,
    Index,
    Migrations,
    Ref,
    ReferenceViolation,
    RowError,
    SchemaError,
    Sequence,
    StaleRow,
    Table,
    UniqueViolation,
    columns,
)
from pytikv.model.bulk import load
from pytikv.model.migrations import AddCheck, AlterTable, RenameField
from tests.model.binding.stores import (
    PAST,
    change,
    create,
    dataclass,
    managed,
    model,
    stored,
    users,
)
from tests.support.earlier_tables import add_code


def test_a_class_keeps_its_own_rules_before_finish(db):
    fields = {"n": int, "version": (int, 0)}
    old = managed(db, users(**fields), {"n": -1}, {"n": 1})
    change(db, old, AddCheck("user", "n", old.c.n >= 0).announce, AlterTable("user", revision="version").announce)
    new = Table("user", old.cls, key="id", checks={"n": old.c.n >= 0}, revision="version")
    with pytest.raises(CheckViolation):
        new.update(db, 2, n=-1)
    assert len(load(db, new, [new.cls(id=3, n=-1)], max_errors=1).errors) == 1
    assert old.update(db, 2, n=-1).version == 0
    assert new.put(db, new.cls(id=1, n=-1)).version == 1
    with pytest.raises(StaleRow):
        new.put(db, new.cls(id=1, n=1))


@pytest.mark.long(on_tikv=True)
def test_an_index_with_code_serves_until_its_adoption_is_finished(db, tmp_path):
    old = users(dataclass, {"unique": [Index("email", where=lambda user: user.id > 0)]}, email=str)
    new = Table("user", old.cls, key="id", unique=[Index("email", where=old.c.id > 0)])
    new.put(db, old.cls(id=0, email="a"))
    add_code(db, new, "email")
    migrations = Migrations(tmp_path)
    migrations.make([new], "initial")
    migrations.apply(db)
    with db.batch() as writer:
        writer.put(old, old.cls(id=1, email="a"))
    assert (old.by(db, email="a").id, new.check(db).problems) == (1, [])
    migrations.finish(db)
    with pytest.raises(SchemaError, match="function or a property"):
        old.by(db, email="a")


def test_a_release_that_declares_restrict_does_not_cascade(db):
    old, new, Pet = users(), users(), dataclass("Pet", id=int)
    pets = [Table("pet", Pet, key="id", refs={"id": ref}) for ref in (Ref(old, "cascade"), Ref(new))]
    create(db, old, pets[0])
    old.put(db, old.cls(id=1))
    pets[0].put(db, Pet(id=1))
    with pytest.raises(ReferenceViolation):
        new.delete(db, 1)
    assert old.delete(db, 1)


def test_entries_come_from_stored_values_and_not_from_a_validator(db):
    whole = managed(db, users(dataclass, {"unique": ["email"]}, email=str, n=(int, 0)), {"email": "A"})
    lowering = users(model, {"unique": ["email"]}, email=Annotated[str, pydantic.AfterValidator(str.lower)], n=int)
    assert lowering.update(db, 1, n=1).email == "a"
    assert whole.by(db, email="A").n == 1
    assert [(one.row, "index 'email'" in one.reason) for one in lowering.check(db).problems] == [(1, True)]
    with pytest.raises(RowError, match="validator"):
        lowering.by(db, email="A")
    lowering.put(db, lowering.cls(id=1, email="A", n=1))
    assert (whole.by(db, email="a").n, lowering.check(db).problems) == (1, [])


@pytest.mark.long(on_tikv=True)
def test_a_script_keeps_an_index_of_expressions_over_fields_that_it_omits(db):
    Home = dataclass("Home", city=str)
    User = dataclass("User", id=int, email=str, home=(Home | None, None), is_gone=(bool, False))
    c = columns(User)
    whole = Table(
        "user",
        User,
        key="id",
        unique=[Index(c.email.lower(), where=c.is_gone.in_([False]))],
        index=[Index(c.home.city)],
    )
    managed(db, whole, {"email": "A", "home": Home(city="Oslo")}, {"email": "b", "is_gone": True})
    change(db, whole, RenameField("user", "home.city", "town"))
    script = users(email=str)
    with pytest.raises(UniqueViolation):
        script.put(db, script.cls(id=3, email="a"))
    script.put_many(db, [script.cls(id=1, email="C"), script.cls(id=2, email="c")])
    assert whole.select(c.home.city == "Oslo").one(db).email == "C"
    assert whole.check(db).problems == []


def test_a_revision_binds_a_class_that_does_not_declare_it(db):
    managed(db, users(dataclass, {"revision": "version"}, version=(int, 0)), {})
    script = users(version=(int, 0))
    with pytest.raises(StaleRow):
        script.put(db, script.cls(id=1))
    for value in (5, script.c.version + 4):
        with pytest.raises(RowError, match="is the revision"):
            script.update(db, 1, version=value)


def test_ids_fill_a_renamed_key(db):
    old = Table("user", dataclass("User", id=(int | None, None)), key="id", ids=Sequence("user"))
    create(db, old)
    change(db, old, RenameField("user", "id", "number"))
    new = Table("user", dataclass("User", number=(int | None, None)), key="number", ids=Sequence("user"))
    assert old.get(db, new.insert(db, new.cls()).number) == old.cls(id=1)


@pytest.mark.parametrize("on_delete", ["cascade", "set_null", "restrict"])
def test_a_delete_follows_references_that_the_program_does_not_declare(db, on_delete):
    parents = users()
    Post = dataclass("Post", id=int, author=int | None, text=(str, "kept"))
    posts = Table("post", Post, key="id", index=["author"], refs={"author": Ref(parents, on_delete)})
    create(db, parents, posts)
    parents.put(db, parents.cls(id=1))
    posts.put(db, Post(id=1, author=1))
    change(db, posts, RenameField("post", "author", "writer"))
    assert parents.select(Has(posts)).with_children(posts).allow_scan().all(db) == [
        (parents.cls(id=1), [posts.get(db, 1)])
    ]
    parents, posts = users(), Table("post", dataclass("Post", id=int, writer=int | None), key="id")
    with pytest.raises(ReferenceViolation):
        posts.update(db, 1, writer=2)
    if on_delete == "restrict":
        with pytest.raises(ReferenceViolation, match="writer"):
            parents.delete(db, 1)
    else:
        parents.delete(db, 1)
        assert stored(db, posts, 1) == ({} if on_delete == "cascade" else {"id": 1, "author": None, "text": "kept"})


def test_a_batch_orders_its_writes_by_references_that_the_program_does_not_declare(db):
    parents, Note = users(), dataclass("Note", id=int, author=int, text=(str, ""))
    whole = Table("note", Note, key="id", index=["author"], refs={"author": Ref(parents, "cascade")})
    create(db, parents, whole)
    parents.put(db, parents.cls(id=1))
    whole.put(db, Note(id=1, author=1, text="kept"))
    parents, notes = users(), Table("note", dataclass("Note", id=int, author=int), key="id")
    with db.batch() as writer:
        writer.put(parents, parents.cls(id=2))
        writer.put(notes, notes.cls(id=1, author=2))
        writer.delete(parents, 1)
    assert (writer.result.errors, whole.get(db, 1)) == ({}, Note(id=1, author=2, text="kept"))


def test_a_sweep_removes_the_entries_of_all_indexes(db):
    whole = users(dataclass, {"expires": "until", "unique": ["token"]}, until=datetime.datetime, token=str)
    change(db, managed(db, whole, {"until": PAST, "token": "t"}), RenameField("user", "until", "end"))
    assert users(dataclass, {"expires": "end"}, end=datetime.datetime).sweep(db).changed == 1
    assert not any(whole.schema.is_entry(key) for key, _ in db.snapshot().scan(b"", b"\xff"))


def put_in_batch(table, db, record):
    with contextlib.suppress(IncompleteWrite), db.batch() as writer:
        writer.put(table, record)
    for error in writer.result.errors.values():
        raise error


@pytest.mark.parametrize("write", [Table.put, Table.insert, put_in_batch])
def test_a_table_that_omits_ids_adds_no_row_under_the_default_key(db, write):
    User = dataclass("User", id=(int, 0), name=str)
    create(db, Table("user", User, key="id", ids=Sequence("people")))
    script = Table("user", User, key="id")
    with pytest.raises(RowError, match=r"ids=Sequence\('people'\)"):
        write(script, db, User(name="Ann"))
    write(script, db, User(id=7, name="Ann"))
    assert script.select().values("id").all(db) == [7]


@pytest.mark.parametrize("write", [Table.put, put_in_batch])
def test_the_release_before_ids_still_writes_its_row_0(db, write):
    old = managed(db, Table("user", dataclass("User", id=(int, 0), name=str), key="id"))
    old.put(db, old.cls(name="root"))
    change(db, old, lambda schema: schema.replace(ids="people"))
    write(old, db, old.cls(name="admin"))
    assert old.get(db, 0).name == "admin"


def test_a_put_that_omits_the_revision_makes_other_records_stale(db):
    whole = managed(db, users(dataclass, {"revision": "version"}, n=int, version=(int, 0)), {"n": 1})
    script, before = users(n=int), whole.get(db, 1)
    script.put(db, script.cls(id=1, n=2))
    assert stored(db, whole, 1) == {"id": 1, "n": 2, "version": before.version + 1}
    with pytest.raises(StaleRow):
        whole.put(db, before)
