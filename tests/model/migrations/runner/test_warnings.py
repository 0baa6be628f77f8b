"""What a deployment cannot prevent is reported, and the advice works."""

import datetime
from typing import Annotated

import pydantic
import pytest

from pytikv.model import Ref, ReferenceViolation, SchemaError, Table, UniqueViolation
from tests.model.managed.stores import dataclass, model
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, Order, User, column, orders, users

LOWER = "def lower(row): return {'email': row['email'].lower()}"


@pytest.fixture
def said(caplog):
    """Return what a call has logged."""

    def call(function, *arguments, **options):
        caplog.clear()
        # The namesakes that other tests have declared under their prefixes must not be the only ones.
        _declared = users(), orders()
        function(*arguments, **options)
        return caplog.text

    return call


@pytest.mark.parametrize("last", [0, 20])
def test_a_validator_that_changes_indexed_values(folder, db, said, last, monkeypatch):
    monkeypatch.setattr("pytikv.model.migrations.runner.declarations._PAGE_ROWS", 3)
    folder.write(1, USER % ', unique=["email"]').apply(db)
    users().put_many(db, [User(id, "Ann" if id == last else str(id)) for id in range(21)])
    Lowering = model("User", id=int, email=Annotated[str, pydantic.AfterValidator(str.lower)])
    new, old = Table("user", Lowering, key="id", unique=["email"]), users()
    for command in (folder.apply, folder.finish):
        assert f"miss the row {last}" in said(command, db)

    folder.write(2, 'Backfill("user", lower)', 'Backfill("user", lower)', LOWER)
    assert "miss the row" not in said(folder.apply, db)
    with pytest.raises(UniqueViolation):
        new.insert(db, Lowering(id=30, email="ANN"))
    old.put(db, User(30, "Bob"))
    assert said(folder.finish, db) == ""
    assert [new.by(db, email=email).id for email in ("ann", "bob")] == [last, 30]


def test_a_release_that_may_have_skipped_a_backfill(shop, db, said):
    first = shop.write(2, "", BACKFILL, RAISE).release(2)
    for _ in range(2):
        assert "make NAME --empty" in said(shop.apply, db)
    assert "make NAME --empty" in said(shop.make, [users()], "reading")

    assert said(shop.make, [users()], "reading", empty=True) == said(shop.make, [users()], "again") == ""
    with pytest.raises(SchemaError, match="run pytikv schema finish"):
        shop.apply(db)
    assert said(first.finish, db) == said(shop.apply, db) == ""
    assert column(db) == [1, 2, 3, 4, 5]


def test_a_new_store_leaves_nothing_to_warn_of(folder, db, said):
    assert said(folder.write(1, USER % "").write(2, "", BACKFILL, RAISE).apply, db) == ""


def move_to_before(path):
    assert "move it to the end of `before`" in path.read_text().replace("\n    #", "")
    path.write_text(path.read_text() + "before, after = before + after, []")


@pytest.mark.parametrize("is_moved", [False, True])
def test_a_reference_that_waits_for_finish(shop, db, said, is_moved):
    parents = users()
    children = orders(refs={"user": Ref(parents, "cascade")})
    path = shop.make([parents, children], "refer")
    assert "has no effect until" in said(shop.apply, db)
    assert "has no effect until" in said(children.put, db, Order(1, 1))
    assert said(children.put, db, Order(2, 99)) == said(orders().get, db, 1) == ""
    with pytest.raises(SchemaError, match=r"99.*Correct the rows"):
        shop.finish(db)
    children.delete(db, 2)

    if is_moved:
        move_to_before(path)
    assert said(shop.apply if is_moved else shop.finish, db) == said(parents.delete, db, 1) == ""
    assert children.get(db, 1) is None
    with pytest.raises(ReferenceViolation):
        orders().put(db, Order(2, 99))


def test_an_expiry_that_waits_for_finish(folder, db, said):
    Login = dataclass("Login", id=int, until=datetime.datetime)
    old, new = Table("login", Login, key="id"), Table("login", Login, key="id", expires="until")
    folder.make([old], "initial")
    folder.apply(db)
    old.put(db, Login(id=1, until=datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)))
    path = folder.make([new], "expire")
    assert "has no effect until" in said(folder.apply, db)
    assert "expires='until' has no effect until" in said(new.get, db, 1)

    move_to_before(path)
    assert said(folder.apply, db) == said(new.get, db, 1) == ""
    assert (old.get(db, 1), new.get(db, 1)) == (None, None)


def test_files_with_another_prefix_than_the_program(folder, db, said, monkeypatch):
    create = 'CreateTable("guest", [Field("id", int)], key="id", prefix=%s)'
    guests = Table("guest", dataclass("Guest", id=int), key="id", prefix=b"prod/")
    guests.put(db, guests.cls(id=1))
    folder.write(1, create % "b'dev/'")
    for command in (folder.status, folder.apply, folder.finish):
        assert "prefix b'prod/' here, but b'dev/' in the migrations" in said(command, db)

    monkeypatch.setenv("PREFIX", "prod/")
    folder.write(1, create % "os.environ['PREFIX'].encode()", code="import os")
    assert "prefix" not in said(folder.deploy, db)
    assert (folder.states(db), guests.exists(db, 1)) == (["finished"], True)
    # A program may serve several tenants, and migrate one after the other.
    folder.write(1, create % "b'other/'")
    others = Table("guest", guests.cls, key="id", prefix=b"other/")
    assert said(folder.apply, db) == ""
    assert db.snapshot().get(others.schema.place.schema_key) is not None
