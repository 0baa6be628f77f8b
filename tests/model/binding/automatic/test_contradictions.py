"""A class with all stored fields declares the table, so it may not contradict an automatic schema in silence."""

import datetime
import gc

import pytest

from pytikv import IncompleteWrite, Outcome
from pytikv.model import Ref, SchemaError, Table
from pytikv.model.bulk import load
from tests.model.binding.automatic.tables import pairs, record, table

FIELDS = {"user": (int | None, 1), "until": (datetime.datetime | None, None), "note": (str, "")}
PAST = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
CHANGES = ["expires", "cascade", "set_null", "compress"]


def releases(db, change, **new_fields):
    """Write with the first release. Return its child table, and the parent and the child of the second."""
    users = table("user")
    options = {"index": ["user", "until"]}
    if change == "expires":
        options["expires"] = "until"
    elif change != "compress":
        options["refs"] = {"user": Ref(users, change)}
    old = table("order", options=options, **FIELDS)
    users.put_many(db, [users.cls(1), users.cls(2)])
    old.put(db, old.cls(7))
    options = {"index": ["user", "until"], "compress": change == "compress"}
    return old, table("user"), table("order", options=options, **FIELDS, **new_fields)


WRITES = {
    "put": lambda db, one: one.put(db, one.cls(8)),
    "upsert": lambda db, one: one.upsert(db, one.cls(7, note="a")),
    "update": lambda db, one: one.update(db, 7, note="a"),
    "delete": lambda db, one: one.delete(db, 7),
    "query": lambda db, one: one.select(user=1).update(db, note="a"),
    "backfill": lambda db, one: one.select().backfill(db, lambda row: {"note": "a"}),
    "truncate": lambda db, one: one.truncate(db),
}


@pytest.mark.parametrize("new_fields", [{}, {"city": (str, "")}], ids=["same fields", "new field"])
@pytest.mark.parametrize("change", CHANGES)
def test_writes_are_refused_and_reads_work(db, change, new_fields):
    old, _, new = releases(db, change, **new_fields)
    before = pairs(db)
    for write in WRITES.values():
        with pytest.raises(SchemaError, match=f"is stored with.*{change}") as refusal:
            write(db, new)
        assert refusal.value.outcome is Outcome.NOT_APPLIED
    assert pairs(db) == before
    with pytest.raises(IncompleteWrite, match="is stored with"):
        load(db, new, [new.cls(8)])
    assert new.select(user=1).all(db) == [new.cls(7)]
    old.put(db, old.cls(8))


@pytest.mark.parametrize("change", ["cascade", "set_null"])
def test_a_delete_that_would_cascade_into_the_class_is_refused(db, change):
    _, users, new = releases(db, change)
    with pytest.raises(SchemaError, match=f"'order' is stored with a reference of user to 'user' .*'{change}'"):
        users.delete(db, 1)
    assert (users.exists(db, 1), new.get(db, 7)) == (True, new.cls(7))
    assert users.delete(db, 2)


@pytest.mark.parametrize("change", CHANGES)
def test_the_advised_migration_lets_both_releases_write(db, migrations, change):
    old, users, new = releases(db, change)
    with pytest.raises(SchemaError, match="run pytikv schema make initial --from-store"):
        new.put(db, new.cls(8))
    migrations.make([users, new], "initial", from_store=db)
    migrations.apply(db)
    migrations.finish(db)
    migrations.make([users, new], "change")
    migrations.apply(db)
    old.put(db, old.cls(8))
    new.put(db, new.cls(9))
    migrations.finish(db)
    new.put(db, new.cls(10, until=PAST))
    users.delete(db, 1)
    assert new.select(user=1).count(db) == 4


def test_without_strict_the_stored_rule_is_followed_with_one_warning(db):
    _, _, new = releases(db, "expires")
    lenient = db.with_options(strict=False)
    with pytest.warns(UserWarning, match="is stored with expires='until'"):
        new.put(lenient, new.cls(8, until=PAST))
    new.put(lenient, new.cls(9))
    assert not new.exists(db, 8)
    with pytest.raises(SchemaError):
        new.put(db, new.cls(9))


def test_a_class_that_omits_a_field_is_a_view(db):
    users = releases(db, "cascade")[1]
    gc.collect()  # only the view is declared
    view = table("order", user=FIELDS["user"])
    view.put(db, view.cls(8))
    assert users.delete(db, 1)
    assert view.select().count(db) == 0


def test_a_class_that_omits_a_nested_field_is_a_view(db):
    home, city = record("Home", city=str, zip=(str, "")), record("Home", city=str)
    full = table(home=home, until=FIELDS["until"], options={"expires": "until"})
    full.put(db, full.cls(1, home("a")))
    view = Table("t", record(id=int, home=city, until=FIELDS["until"]), key="id")
    view.put(db, view.cls(2, city("b")))
    assert full.get(db, 2) == full.cls(2, home("b"))


def test_a_view_that_is_declared_later_does_not_hide_the_class(db):
    _, users, new = releases(db, "cascade")
    view = table("order", note=FIELDS["note"])
    with pytest.raises(SchemaError, match="'order' is stored with a reference"):
        users.delete(db, 1)
    assert (new.exists(db, 7), view.exists(db, 7)) == (True, True)
