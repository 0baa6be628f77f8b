"""The first mistakes of a new user raise errors that say what to write, and keep their classes."""

import asyncio
import dataclasses
import re

import pytest

import pytikv
from pytikv import ConfigError, UnsupportedByServer, WrongType
from pytikv.model import Index, RowError, SchemaError, Table, columns
from pytikv.model.bulk import load

MEMORY = "embedded://:memory:"


@dataclasses.dataclass
class Photo:
    id: int
    email: str
    taken: int = 0


photos = Table("photo", Photo, key="id", index=["taken"])
c = photos.c


def sell(txn, item, price=1):
    return price


def from_import(db):
    from pytikv import Table

    return Table


def import_apply(db):
    from pytikv.model import apply

    return apply


MISTAKES = [
    (import_apply, ImportError, r"pytikv\.model\.Migrations"),
    (lambda db: pytikv.model.plan, AttributeError, "pytikv schema"),
    (lambda db: pytikv.model.Upgrade, AttributeError, r"CreateTable\(upgrade=\)"),
    (lambda db: db.insert(b"k", b"v"), AttributeError, r"txn\.insert\(\.\.\.\).*db\.run.*RawClient"),
    (lambda db: db.scan(), AttributeError, r"txn\.scan\(\.\.\.\)"),
    (lambda db: db.set(b"k", b"v"), AttributeError, r"write put\(key, value\)"),
    (lambda db: db.nothing, AttributeError, "^'TransactionClient' object has no attribute 'nothing'$"),
    (lambda db: db.run(lambda txn: txn.set(b"k", b"v")), AttributeError, r"write put\(key, value\)"),
    (lambda db: pytikv.Table, AttributeError, r"from pytikv\.model import Table"),
    (from_import, ImportError, r"from pytikv\.model import Table"),
    (lambda db: pytikv.connect(":memory:"), ConfigError, "embedded://:memory:"),
    (lambda db: db.run(sell, 1, price=2), WrongType, r"by position, or with functools\.partial\(function, price="),
    (lambda db: db.run(sell, item=1), WrongType, r"functools\.partial\(function, item="),
    (lambda db: db.run(sell, 1, max_retries=3), WrongType, "attempts="),
    (lambda db: db.begin(max_retries=3), WrongType, "attempts="),
    (lambda db: pytikv.connect(MEMORY, max_retries=3), ConfigError, r"retry=pytikv\.RetryPolicy\(max_attempts="),
    (lambda db: db.with_options(max_retries=3), ConfigError, r"retry=pytikv\.RetryPolicy\(max_attempts="),
    (lambda db: db.run(sell, 1, timeout=3), WrongType, r"pytikv\.deadline"),
    (lambda db: db.snapshot(timeout=3), WrongType, r"pytikv\.deadline"),
    (lambda db: photos.update(db, 1, taken=1, timeout=3), RowError, r"pytikv\.deadline"),
    (lambda db: photos.select(timeout=3), RowError, r"pytikv\.deadline"),
    (lambda db: photos.select(c.email.lower == "a"), WrongType, r"call it, as in c\.email\.lower\("),
    (lambda db: photos.select(c.email.length > 3), WrongType, r"call it, as in c\.email\.length\("),
    (lambda db: c.email.lower.startswith("a"), AttributeError, r"call it, as in c\.email\.lower\("),
    (lambda db: photos.select().order_by(c.email.lower), RowError, r"call it, as in c\.email\.lower\("),
    (lambda db: Table("p", Photo, key="id", index=[Index(columns(Photo).email.lower)]), SchemaError, r"not c\.email"),
    (lambda db: photos.select().order_by("-taken"), RowError, r"Desc\('taken'\)"),
]


@pytest.mark.parametrize(("mistake", "kind", "advice"), MISTAKES)
def test_the_error_says_what_to_write(db, mistake, kind, advice):
    with pytest.raises(kind, match=advice):
        mistake(db)


def test_the_wrong_names_are_still_missing(db):
    with db.begin() as txn:
        pairs = [(db, "insert"), (db, "set"), (txn, "set"), (type(txn), "set"), (pytikv, "Table")]
        assert [name for owner, name in pairs if hasattr(owner, name) or name in dir(owner)] == []


@pytest.mark.parametrize("kind", [pytikv.Transaction, pytikv.AsyncTransaction])
def test_the_advice_does_not_slow_down_the_attributes_of_a_transaction(kind):
    assert not hasattr(kind, "__getattr__")


def test_asyncio_gets_the_same_advice():
    async def main():
        async with pytikv.connect_async(MEMORY) as db:
            with pytest.raises(AttributeError, match=r"txn\.batch_get"):
                await db.batch_get([b"k"])
            with pytest.raises(AttributeError, match="write put"):
                await db.run(lambda txn: txn.set(b"k", b"v"))

    asyncio.run(main())


def test_an_embedded_store_without_ttl_names_api_v2():
    with pytikv.RawClient.connect(MEMORY, api_version=1) as kv, pytest.raises(UnsupportedByServer, match="API v2"):
        kv.put(b"k", b"v", ttl=5)


def changed(*fields, **options):
    """Return the table of photos with another class or other options."""
    return Table("photo", dataclasses.make_dataclass("Photo", [("id", int), *fields]), key="id", **options)


EMAIL, TAKEN = ("email", str), ("taken", int, 0)
FIRST_CHANGES = {
    "required field": lambda db: changed(EMAIL, ("owner", str), TAKEN).get(db, 1),
    "rename": lambda db: changed(EMAIL, ("shot", int, 0)).get(db, 1),
    "type": lambda db: changed(EMAIL, ("taken", str, "")).get(db, 1),
}


@pytest.mark.parametrize("change", FIRST_CHANGES)
def test_the_first_change_of_a_class_is_told_of_migrations(db, change):
    first = changed(EMAIL, TAKEN)
    load(db, first, [{"id": 1, "email": "a"}])
    with pytest.raises(SchemaError, match="pytikv schema make") as caught:
        FIRST_CHANGES[change](db)
    before = str(caught.value).partition("migration")[0]
    assert not re.search("renamed=|build.index", before)


@pytest.mark.parametrize("has_written", [True, False])
def test_the_advice_for_an_index_over_a_new_field_works(db, has_written):
    old, new = changed(EMAIL), changed(EMAIL, TAKEN, index=["taken"])
    load(db, old, [{"id": 1, "email": "a"}])
    if has_written:
        load(db, new, [{"id": 2, "email": "b", "taken": 5}])
    with pytest.raises(SchemaError, match=r"table\.build_index\(db, 'taken'\)"):
        new.select(taken=0).all(db)
    new.build_index(db, "taken")
    assert [one.id for one in new.select(taken=0).all(db)] == [1]
    assert old.get(db, 1).email == "a"


def test_a_file_with_two_columns_for_one_field_is_advised_to_drop_one(db, tmp_path):
    table = changed(("email_address", str))
    (tmp_path / "rows.csv").write_text("_id,id,Email address\nabc,1,a\n")
    with pytest.raises(pytikv.InvalidArgument, match="drop_columns"):
        load(db, table, tmp_path / "rows.csv")
    assert load(db, table, tmp_path / "rows.csv", drop_columns=["_id"]).rows == 1
