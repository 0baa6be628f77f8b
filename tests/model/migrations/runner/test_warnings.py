"""What a deployment cannot prevent is reported, and the advice works."""

import datetime
import weakref
from typing import Annotated

import pydantic
import pytest

from pytikv.model import Index, Ref, ReferenceViolation, RowError, SchemaError, Table, UniqueViolation
from tests.model.binding.stores import PAST, dataclass, model
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, Order, User, column, orders, users

LOWER = "def lower(row): return {'email': row['email'].lower()}"
Lowered = Annotated[str, pydantic.AfterValidator(str.lower)]


@pytest.fixture
def said(caplog, monkeypatch):
    """Return what a call has logged. It does not see the tables of other tests."""
    monkeypatch.setattr("pytikv.model.references.relations._declared", weakref.WeakValueDictionary())

    def call(function, *arguments, **options):
        caplog.clear()
        function(*arguments, **options)
        return caplog.text

    return call


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("last", [0, 20])
def test_a_validator_that_changes_indexed_values(folder, db, said, last, monkeypatch):
    monkeypatch.setattr("pytikv.model.migrations.runner.samples._PAGE_ROWS", 3)
    folder.write(1, USER % ', unique=["email"]').apply(db)
    users().put_many(db, [User(id, "Ann" if id == last else str(id)) for id in range(21)])
    Lowering = model("User", id=int, email=Lowered)
    new, old = Table("user", Lowering, key="id", unique=["email"]), users()
    for command in (folder.apply, folder.finish):
        assert "miss a row" in said(command, db)

    folder.write(2, 'Backfill("user", lower)', 'Backfill("user", lower)', LOWER)
    assert said(folder.apply, db) == said(folder.make, [users(unique=["email"])], "nothing") == ""
    with pytest.raises(UniqueViolation):
        new.insert(db, Lowering(id=30, email="ANN"))
    old.put(db, User(30, "Bob"))
    assert said(folder.finish, db) == ""
    assert [new.by(db, email=email).id for email in ("ann", "bob")] == [last, 30]


@pytest.mark.long(on_tikv=True)
def test_an_index_on_lower_lets_both_releases_find_a_row(folder, db):
    folder.write(1, USER % "").apply(db)
    old = users(unique=[Index(users().c.email.lower())])
    folder.make([old], "lower")
    folder.deploy(db)
    old.put(db, User(1, "Ann"))
    folder.write(3, 'Backfill("user", lower)', 'Backfill("user", lower)', LOWER).apply(db)
    assert old.select(old.c.email.lower() == "ann").all(db) == [User(1, "ann")]
    with pytest.raises(UniqueViolation):
        old.insert(db, User(2, "Ann"))


def created(folder, db, table, *rows):
    folder.make([table], "initial")
    folder.apply(db)
    table.put_many(db, [table.cls(**row) for row in rows])
    return table


@pytest.mark.parametrize("options", [{}, {"keys": "text"}, {"shards": 4}])
def test_a_validator_that_changes_the_key(folder, db, said, options):
    old = Table("user", model("User", name=str, age=(int, 0)), key="name", **options)
    created(folder, db, old, {"name": "Ann"}, {"name": "bob"})
    new = Table("user", model("User", name=Lowered, age=(int, 0)), key="name", **options)
    assert "reads with another key" in said(folder.apply, db)
    assert [(one.row, "from the key" in one.reason) for one in new.check(db).problems] == [("Ann", True)]
    with pytest.raises(RowError, match=r"name.* from 'Ann' to 'ann'"):
        new.update(db, "Ann", age=1)

    new.insert(db, new.cls(name="Ann"))
    new.delete(db, "Ann")
    assert (said(folder.apply, db), new.check(db).problems) == ("", [])


@pytest.mark.parametrize("validator", [int, lambda text: {}[text]])
def test_a_validator_that_rejects_a_stored_row(shop, db, said, validator):
    _new = Table("user", model("User", id=int, email=Annotated[str, pydantic.AfterValidator(validator)]), key="id")
    assert "User does not fit a stored row of table 'user'" in said(shop.apply, db)


@pytest.mark.parametrize("fields", [{}, {"until": datetime.datetime | None}])
def test_validators_are_not_tried_on_expired_rows(folder, db, said, fields):
    Login = model("Login", id=int, name=str, until=datetime.datetime | None)
    old = Table("login", Login, key="id", index=["name"], expires="until")
    created(folder, db, old, {"id": 1, "name": "Ann", "until": PAST})
    _new = Table("login", model("Login", id=int, name=Lowered, **fields), key="id", index=["name"])
    assert said(folder.apply, db) == ""
    old.put(db, Login(id=2, name="Bob", until=None))
    assert "miss a row" in said(folder.apply, db)


@pytest.mark.parametrize("keys", ["binary", "text"])
def test_rows_that_suit_their_validators_get_no_warning(folder, db, said, keys):
    Post = model("Post", at=datetime.datetime, author=Lowered, topic=str, text=Lowered)
    options = {"groups": {"body": ["text"]}} if keys == "binary" else {"keys": keys}
    posts = Table("post", Post, key=("author", "at"), index=["topic"], **options)
    at = datetime.datetime.fromisoformat("2027-01-01T12:00+02:00")
    created(folder, db, posts, {"at": at, "author": "Ann", "topic": "Cats", "text": "Hi"})
    assert (said(folder.apply, db), posts.check(db).problems) == ("", [])


def test_validators_are_tried_on_few_rows_if_these_are_large(folder, db):
    seen = []
    Page = model("Page", id=int, text=Annotated[str, pydantic.AfterValidator(lambda text: seen.append(1) or text)])
    pages = Table("page", Page, key="id", groups={"body": ["text"]})
    created(folder, db, pages, *({"id": id, "text": "x" * 30_000} for id in range(20)))
    seen.clear()
    folder.apply(db)
    assert 5 < len(seen) < 12


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ('RenameField("user", "email", "mail")', "", "was renamed"),
        ("", 'DropField("user", "credit")', "was dropped"),
        ("", 'DropTable("user")', "was dropped"),
    ],
)
def test_finish_names_a_declared_table_that_it_stops(shop, db, said, before, after, reason):
    _rolled_back = users()
    assert said(shop.write(2, before, after).apply, db) == ""
    for dry_run in (True, False):
        text = said(shop.finish, db, dry_run=dry_run)
        assert "after finish, User no longer fits" in text
        assert reason in text
    assert said(shop.finish, db) == ""


def test_finish_drops_a_table_that_waits_for_a_purge(shop, db, said):
    def interrupt(step, progress):
        raise InterruptedError

    _running = Table("user", dataclass("User", id=int), key="id")
    shop.write(2, "", 'DropField("user", "credit")').apply(db)
    with pytest.raises(InterruptedError):
        shop.finish(db, on_progress=interrupt)
    shop.write(3, "", 'DropTable("user")').apply(db)
    assert "no longer fits table 'user': it was dropped" in said(shop.finish, db)


def test_finish_ignores_the_tables_of_migration_files_and_cancelled_drops(shop, db, said):
    code = """
    import dataclasses, pytikv.model
    @dataclasses.dataclass
    class Old:
        id: int
        email: str
    old = pytikv.model.Table("user", Old, key="id")
    """
    _running = Table("user", dataclass("User", id=int, mail=str, credit=int), key="id")
    shop.write(2, 'RenameField("user", "email", "mail")', 'DropField("user", "credit")', code).apply(db)
    shop.write(3, 'AddField("user", "credit", int, missing=0, cancels="0002_step")').apply(db)
    assert said(shop.finish, db) == ""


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


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("is_moved", [False, True])
def test_a_reference_that_waits_for_finish(shop, db, said, is_moved):
    parents = users()
    children = orders(refs={"user": Ref(parents, "cascade")})
    path = shop.make([parents, children], "refer")
    assert "has no effect until" in said(shop.apply, db)
    assert "has no effect until" in said(children.put, db, Order(1, 1))
    assert said(children.put, db, Order(2, 99)) == said(orders().get, db, 1) == ""
    with pytest.raises(SchemaError, match=r"(?s)99.*Correct the rows"):
        shop.finish(db)
    children.delete(db, 2)

    if is_moved:
        move_to_before(path)
    assert said(shop.apply if is_moved else shop.finish, db) == said(parents.delete, db, 1) == ""
    assert children.get(db, 1) is None
    with pytest.raises(ReferenceViolation):
        orders().put(db, Order(2, 99))


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("on_delete", ["cascade", "restrict"])
def test_a_removed_reference_that_acts_until_finish(shop, db, said, on_delete):
    shop.write(2, f'AddReference("order", "user", "user", on_delete="{on_delete}")').deploy(db)
    assert "cannot delete a parent" in shop.make([users(), orders()], "keep").read_text()
    assert ("has no effect until" in said(shop.apply, db)) == (on_delete == "cascade")
    assert said(shop.finish, db) == said(shop.apply, db) == ""


def test_a_backfill_that_apply_runs_too_needs_no_later_file(shop, db, said):
    shop.write(2, BACKFILL, BACKFILL, RAISE)
    assert said(shop.apply, db) == said(shop.apply, db) == said(shop.make, [users()], "again") == ""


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


def test_a_folder_without_files_warns(folder, db, caplog):
    folder.folder.mkdir()
    assert folder.apply(db) == []
    assert "has no migrations" in caplog.text
