"""Changes of tables that several releases, services and scripts share."""

import datetime

import pytest

import pytikv
from pytikv.model import (
    Index,
    Migrations,
    Ref,
    ReferenceViolation,
    RowError,
    SchemaError,
    Table,
    UniqueViolation,
    columns,
)
from tests.support.changed_tables import record, table


@pytest.fixture
def db():
    with pytikv.TransactionClient.connect("embedded://:memory:") as client:
        yield client


@pytest.fixture
def migrations(tmp_path):
    return Migrations(tmp_path / "migrations")


@pytest.fixture
def deploy(db, migrations):
    def make_and_apply(*tables):
        migrations.make(tables, "change")
        migrations.apply(db)
        return tables[0]

    return make_and_apply


@pytest.mark.long
def test_a_field_is_required_only_when_all_rows_have_a_value(db, migrations, deploy):
    old = deploy(table(seats=int | None))
    old.put_many(db, [old.cls(key, None if key == 37 else 4) for key in range(60)])
    with pytest.raises(SchemaError, match=r"\b37\b"):
        deploy(table(seats=int))
    old.update(db, 37, seats=4)
    new = deploy(table(seats=int))
    old.update(db, 37, seats=None)
    with pytest.raises(SchemaError, match=r"\b37\b"):
        migrations.finish(db, batch=8)
    assert migrations.status(db)[-1].state == "applied"

    old.update(db, 37, seats=4)
    migrations.finish(db)
    with pytest.raises(RowError, match="seats"):
        old.update(db, 1, seats=None)
    assert len(new.select().all(db)) == 60


def test_a_script_cannot_write_what_the_service_cannot_read(db, deploy):
    stop, city = record("Stop", city=str, code=str), record("Stop", city=str)
    trips = deploy(table(seats=int, stops=list[stop]))
    trip = trips.put(db, trips.cls(1, 4, [stop("Rome", "00100")]))
    with pytest.raises(RowError, match="seats"):
        table(seats=int | None).update(db, 1, seats=None)
    with pytest.raises(RowError, match="code"):
        table(stops=list[city]).update(db, 1, stops=[city("Oslo")])
    assert trips.select().all(db) == [trip]


@pytest.mark.long
def test_no_service_deletes_the_field_of_another(db, migrations, deploy):
    billing, profiles = deploy(table(credit=(int, 0))), table(nick=(str, ""))
    billing.put(db, billing.cls(1, 500))
    with pytest.raises(SchemaError, match=r"t\.credit"):
        deploy(profiles)

    deploy(billing, profiles)
    migrations.finish(db)
    profiles.put(db, profiles.cls(1, "ann"))
    assert billing.get(db, 1).credit == 500


def test_a_partial_unique_index_is_added_while_both_releases_write(db, deploy):
    old = deploy(table(email=str, state=(str, "live")))
    old.put_many(db, [old.cls(1, "a"), old.cls(2, "a", "deleted")])
    new = deploy(table(old.cls, options={"unique": [Index("email", where=old.c.state == "live")]}))
    old.insert(db, old.cls(3, "b"))
    new.insert(db, new.cls(4, "c"))
    for release, email in ((old, "c"), (new, "b"), (old, "a")):
        with pytest.raises(UniqueViolation):
            release.insert(db, release.cls(5, email))
    assert new.check(db).is_sound


def test_a_script_keeps_computed_indexes_and_the_time_of_the_last_write(db, deploy):
    cls = record(id=int, email=str, credit=(int, 0), changed=(datetime.datetime | None, None))
    c = columns(cls)
    options = {"unique": [Index(c.email.lower(), where=c.credit > 0)], "index": ["changed"], "updated": "changed"}
    users = deploy(table(cls, options=options))
    last_run = users.put(db, cls(1, "Ann")).changed
    table(credit=int).update(db, 1, credit=5)
    assert users.select(users.c.changed > last_run).count(db) == 1
    with pytest.raises(UniqueViolation):
        users.insert(db, cls(2, "ANN", 1))


def test_no_service_removes_the_reference_of_another(db, deploy, tmp_path):
    customers, shipping = Table("customer", record(id=int), key="id"), table(customer=int, carrier=(str, ""))
    orders = table(customer=int, options={"index": ["customer"], "refs": {"customer": Ref(customers)}})
    deploy(customers, orders, shipping)
    other = Migrations(tmp_path / "shipping")
    other.make([shipping], "initial")
    with pytest.raises(SchemaError, match="folder"):
        other.apply(db)
    with pytest.raises(ReferenceViolation):
        shipping.insert(db, shipping.cls(2, 99))


BACKFILL = """
from pytikv.model.migrations import Backfill
def to_rgb(row):
    return {"rgb": str(row["shade"]) * 3}
after = [Backfill("t", to_rgb)]
"""


@pytest.mark.long
def test_a_store_that_skips_a_conversion_loses_no_value(db, migrations, deploy):
    first, third = deploy(table(shade=(int, 1))), table(rgb=(str, "ccc"))
    first.put(db, first.cls(1, 7))
    path = migrations.make([table(shade=(int, 1), rgb=(str, "ccc"))], "rgb")
    path.write_text(path.read_text() + BACKFILL)
    migrations.make([third], "no_shade", drops=["t.shade"])
    with pytest.raises(SchemaError, match=r"(?s)0002_rgb.*--stopped"):
        migrations.apply(db)
    with pytest.raises(SchemaError, match="rgb"):
        third.get(db, 1)
    assert first.get(db, 1).shade == 7

    migrations.apply(db, stopped=True)
    assert third.get(db, 1).rgb == "777"


@pytest.mark.long
def test_stray_classes_leave_no_trace_that_could_stop_the_next_release(db, deploy):
    users = deploy(table(age=int, options={"index": ["age"]}))
    users.put(db, users.cls(1, 30))
    before = list(db.snapshot().scan())
    with pytest.raises(SchemaError, match="was_mailed"):
        table(age=int, was_mailed=(bool, False)).update(db, 1, age=31)
    with pytest.raises(SchemaError, match="is_public"):
        table(age=int, is_public=(bool, True)).get(db, 1)
    table(age=int | None).update(db, 1, age=30)
    assert list(db.snapshot().scan()) == before

    following = deploy(table(age=int, is_public=(bool, False), options={"index": ["age"]}))
    assert following.select(age=30).all(db) == [following.cls(1, 30, False)]
