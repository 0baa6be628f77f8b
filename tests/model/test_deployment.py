"""`plan` lists what is due or unsafe without writing, and `apply` does what is due without dropping anything."""

from __future__ import annotations

import asyncio
import dataclasses
import enum

import pytest

import pytikv
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Index, SchemaError, Table, apply, plan
from pytikv.model.dispatch import in_client
from pytikv.model.patterns import Counter
from pytikv.model.schema import discovery
from pytikv.model.storage.tuples import encode


def release(*fields, **options):
    """Declare the table of one release. Every class has the fields `id` and `city`."""
    cls = dataclasses.make_dataclass("Person", [("id", int), ("city", str), *fields])
    return Table(options.pop("name", "person"), cls, **{"key": "id", **options})


def fill(db, table, count=20, **values):
    with db.begin() as txn:
        table.put_many(txn, [table.cls(number, f"city {number % 5}", **values) for number in range(count)])


def listed(steps):
    return [(step.action, step.name) for step in steps if step.action != "describe"]


def contents(db):
    return list(db.snapshot().scan(None, None))


def test_nothing_is_due_in_a_new_store(db):
    assert plan(db, [release(index=["city"], version=3)]) == []
    assert contents(db) == []


def test_apply_does_what_is_due_and_drops_nothing(db):
    old = release(("name", str), ("fax", str), index=["name"], version=1)
    fill(db, old, name="ann", fax="123")
    new = release(
        ("name", str), ("level", int), index=["city"], version=2, upgrade={1: lambda row: row | {"level": row["id"]}}
    )
    before = contents(db)
    assert listed(plan(db, [new])) == [("unsafe", "fax"), ("migrate", ""), ("build", "city"), ("drop", "name")]
    assert contents(db) == before

    seen = []
    done = apply(db, [new], batch=8, on_progress=lambda step, at: seen.append((step.action, at.rows)))
    assert listed(done) == [("migrate", ""), ("build", "city")]
    assert seen == [(action, rows) for action in ("migrate", "build") for rows in (8, 16, 20)]
    assert [row.level for row in new.query(db.snapshot(), city="city 2")] == [2, 7, 12, 17]
    assert listed(plan(db, [new])) == [("drop", "name")]
    assert apply(db, [new]) == []

    # The old release still finds its field and its index.
    assert {row.fax for row in old.query(db.snapshot(), name="ann")} == {"123"}
    new.drop_index(db, "name")
    assert plan(db, [new]) == []


@pytest.mark.parametrize("options", [{}, {"codec": "msgpack"}, {"shards": 4}, {"groups": {"extra": ["age"]}}])
def test_a_new_version_without_an_upgrade_is_migrated(db, options):
    fill(db, release(("age", int), **options), age=30)
    new = release(("age", int), ("level", int, 1), version=1, **options)
    assert listed(apply(db, [new])) == [("migrate", "")]
    assert plan(db, [new]) == []
    assert new.get(db.snapshot(), 3) == new.cls(3, "city 3", 30, 1)


Colour = enum.Enum("Colour", {"RED": "red"})


@pytest.mark.parametrize(
    ("fields", "options", "name", "reason"),
    [
        ([("colour", str), ("age", int)], {}, "age", "20 of 20 rows read lack this field, which has no default"),
        ([("colour", int)], {}, "colour", "20 of 20 rows read do not fit the type of this field"),
        ([("colour", Colour)], {}, "colour", "the row with the key 0"),
        ([("colour", str)], {"unique": ["city"]}, "city", "15 of 20 .* the rows 0 and 5 have 'city 0'"),
        ([("colour", str)], {"key": ("city", "id")}, "", "another key"),
        ([("colour", str)], {"version": 1, "upgrade": {0: lambda row: row["size"]}}, "", "raised KeyError"),
    ],
)
def test_a_table_with_an_unsafe_change_is_left_as_it_is(db, fields, options, name, reason):
    fill(db, release(("colour", str)), colour="blue")
    fill(db, release(name="other"))
    new, other = release(*fields, **options), release(name="other", index=["city"])
    assert [step.name for step in plan(db, [new]) if step.action == "unsafe"] == [name]

    before = [pair for pair in contents(db) if b"person" in pair[0]]
    with pytest.raises(SchemaError, match=reason):
        apply(db, [new, other])
    assert [pair for pair in contents(db) if b"person" in pair[0]] == before
    assert other.index_states(db) == {"city": "ready"}


def test_every_unfit_field_is_named(db):
    fill(db, release(("colour", str)), colour="blue")
    assert listed(plan(db, [release(("colour", int), ("age", int))])) == [("unsafe", "colour"), ("unsafe", "age")]


def test_a_damaged_row_is_unsafe(db):
    table = release(version=1)
    fill(db, table)
    with db.begin() as txn:
        txn.put(encode(("person", 0, 7)), b"\x01\xff")
    (step,) = plan(db, [table])
    assert step.action == "unsafe"
    assert "the row with the key 7" in step.reason


@pytest.mark.parametrize("shards", [0, 3])
@pytest.mark.parametrize(("odd", "is_sampled"), [(0, True), (2999, True), (1500, False)])
def test_the_sample_has_the_first_and_the_last_rows(db, odd, is_sampled, shards):
    old = release(("size", int | str), shards=shards)
    fill(db, old, 3000, size=1)
    db.run(old.put, old.cls(odd, "Oslo", "large"))
    new = release(("size", int), shards=shards)
    step, _ = plan(db, [new], sample=2500 if is_sampled else 100)
    assert ("do not fit the type" if is_sampled else "its type was int | str") in step.reason
    for sample in (None, 10_000):
        step, _ = plan(db, [new], sample=sample)
        assert step.reason.startswith("1 of 3,000 rows read")


def test_apply_with_several_jobs(db):
    fill(db, release(), 200)
    new = release(index=["city"], version=1)
    assert listed(apply(db, [new], batch=16, jobs=4, rate=1e6)) == [("migrate", ""), ("build", "city")]
    assert (plan(db, [new]), new.count(db.snapshot(), city="city 1")) == ([], 40)
    with pytest.raises(InvalidArgument, match="jobs"):
        apply(db, [new], jobs=0)


def test_asyncio(new_place):
    async def run():
        async with pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            old, new = release(), release(index=[Index("city", name="by_city")])
            await db.run(old.put, old.cls(1, "Oslo"))
            assert listed(await plan(db, [new])) == listed(await apply(db, [new])) == [("build", "by_city")]
            assert await plan(db, [new]) == []

    asyncio.run(run())


def test_wrong_arguments(db):
    for call in (plan, apply):
        for tables in (release(), ["person"]):
            with pytest.raises(WrongType, match="tables must be a list of tables"):
                call(db, tables)
        with pytest.raises(InvalidArgument, match="sample"):
            call(db, [], sample=0)


def test_the_tables_of_a_store_are_found_without_reading_their_rows(db, monkeypatch):
    monkeypatch.setattr(discovery, "MAX_OTHER_KEYS", 50)
    fill(db, release(index=["city"]), 200)
    fill(db, release(name="visit", prefix=b"shop/", shards=2), 200)
    fill(db, release(name="note", keys="text"), 5)
    fill(db, release(name="bare"), 200)
    Counter("visits").add_now(db, 1)
    with db.begin() as txn:
        # Earlier versions wrote no catalog row for a table without indexes.
        txn.delete(encode(("bare", 2)))
        txn.put(encode(("no", "table")), b"1")
        txn.put(b"catalog_spring", b"prices")
    assert in_client(db, discovery.stored_tables) == (
        [
            ("bare", b"", "tuple", [], {}),
            ("person", b"", "tuple", ["id"], {"city": "ready"}),
            ("note", b"", "text", ["id"], {}),
            ("visit", b"shop/", "tuple", ["id"], {}),
        ],
        True,
    )

    with db.begin() as txn:
        for number in range(60):
            txn.put(b"other%d" % number, b"1")
    found, is_complete = in_client(db, discovery.stored_tables)
    assert (len(found), is_complete) == (3, False)
    assert in_client(db, discovery.stored_tables, b"shop/") == ([("visit", b"shop/", "tuple", ["id"], {})], True)
