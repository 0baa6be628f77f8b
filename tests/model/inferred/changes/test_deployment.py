"""`plan` lists what is due or unsafe without writing, and `apply` does what is due without dropping anything."""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import operator
from typing import Any

import pytest

import pytikv
from pytikv import model
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Index, RowError, SchemaError, Table, apply
from pytikv.model.inferred.changes import trial
from pytikv.model.patterns import Counter
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.tuples import encode
from pytikv.model.upkeep import discovery
from tests.support.table_parts import encoded_row, layout_of
from tests.support.user_releases import edit_catalog
from tests.support.waivers import plan, waived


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


@waived
@pytest.mark.long(on_tikv=True)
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
    assert [row.level for row in new.select(city="city 2").iter(db.snapshot())] == [2, 7, 12, 17]
    assert listed(plan(db, [new])) == [("drop", "name")]
    assert apply(db, [new]) == []

    # The old release still finds its field and its index.
    assert {row.fax for row in old.select(name="ann").iter(db.snapshot())} == {"123"}
    new.drop_index(db, "name")
    assert plan(db, [new]) == []


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("options", [{}, {"codec": "msgpack"}, {"shards": 4}, {"groups": {"extra": ["age"]}}])
def test_a_new_version_without_an_upgrade_is_migrated(db, options):
    fill(db, release(("age", int), **options), age=30)
    new = release(("age", int), ("level", int, 1), version=1, **options)
    assert listed(apply(db, [new])) == [("migrate", "")]
    assert plan(db, [new]) == []
    assert new.get(db.snapshot(), 3) == new.cls(3, "city 3", 30, 1)


Colour = enum.Enum("Colour", {"RED": "red"})


@pytest.mark.long(after=1, on_tikv=True)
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
    assert {step.name for step in plan(db, [new]) if step.action == "unsafe"} == {name}

    before = [pair for pair in contents(db) if b"person" in pair[0]]
    with pytest.raises(SchemaError, match=reason):
        apply(db, [new, other])
    assert [pair for pair in contents(db) if b"person" in pair[0]] == before
    assert other.index_states(db) == {"city": "ready"}


def test_every_unfit_field_is_named(db):
    fill(db, release(("colour", str)), colour="blue")
    misfits = [step for step in plan(db, [release(("colour", int), ("age", int))]) if not step.is_refused]
    assert listed(misfits) == [("unsafe", "colour"), ("unsafe", "age")]


def test_a_damaged_row_is_unsafe(db):
    table = release(version=1)
    fill(db, table)
    with db.begin() as txn:
        txn.put(encode(("person", 0, 7)), b"\x01\xff")
    (step,) = plan(db, [table])
    assert step.action == "unsafe"
    assert "the row with the key 7" in step.reason


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("shards", [0, 3])
@pytest.mark.parametrize(("odd", "is_sampled"), [(0, True), (59, True), (30, False)])
def test_the_sample_has_the_first_and_the_last_rows(db, monkeypatch, odd, is_sampled, shards):
    monkeypatch.setattr(trial, "_PAGE", 20)
    old = release(("size", int | str), shards=shards)
    fill(db, old, 60, size=1)
    db.run(old.put, old.cls(odd, "Oslo", "large"))
    new = release(("size", int), shards=shards)
    step, *_ = plan(db, [new], sample=50 if is_sampled else 10)
    assert ("do not fit the type" if is_sampled else "its type was int | str") in step.reason
    for sample in (None, 10_000):
        step, *_ = plan(db, [new], sample=sample)
        assert step.reason.startswith("1 of 60 rows read")


@pytest.mark.long(on_tikv=True)
def test_apply_with_several_jobs(db):
    fill(db, release(), 200)
    new = release(index=["city"], version=1)
    assert listed(apply(db, [new], batch=16, jobs=4, rate=1e6)) == [("migrate", ""), ("build", "city")]
    assert (plan(db, [new]), new.select(city="city 1").count(db.snapshot())) == ([], 40)
    with pytest.raises(InvalidArgument, match="jobs"):
        apply(db, [new], jobs=0)


def test_asyncio(new_place):
    async def run():
        async with pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            old, new = release(), release(index=[Index("city", name="by_city")])
            await db.run(old.put, old.cls(1, "Oslo"))
            assert listed(await model.plan(db, [new])) == listed(await apply(db, [new])) == [("build", "by_city")]
            assert await model.plan(db, [new]) == []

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


def test_the_search_for_tables_ends_after_its_limit_of_other_keys(db, monkeypatch):
    db.run(lambda txn: txn.batch_put(dict.fromkeys([b"a", b"b", b"c"], b"1")))
    for limit, is_complete in [(2, False), (3, True)]:
        monkeypatch.setattr(discovery, "MAX_OTHER_KEYS", limit)
        assert in_client(db, discovery.stored_tables) == ([], is_complete)


def sampled(db, table, size):
    async def read(core):
        sample = trial.Sample(core, table, size)
        return sorted([row.key[0] async for _, page in sample.pages() for row in page]), sample.has_all_rows

    return in_client(db, read)


def test_a_sample_has_equally_many_rows_of_both_ends_and_knows_if_these_are_all(db, monkeypatch):
    monkeypatch.setattr(trial, "_PAGE", 2)
    table = release()
    fill(db, table, 8)
    assert sampled(db, table, 1) == ([0, 7], False)
    assert sampled(db, table, 7) == ([0, 1, 2, 5, 6, 7], False)
    for size in (8, 10, None):
        assert sampled(db, table, size) == (list(range(8)), True)
    assert plan(db, [table], sample=1) == []


def test_a_sample_is_spread_over_a_limited_number_of_parts(db, monkeypatch):
    table = release(shards=3)
    fill(db, table, 30)
    layout = layout_of(table)
    shards = [[layout.key_of_row(key)[0] for key, _ in db.snapshot().scan(*span)] for span in layout.ranges(None)]
    assert sampled(db, table, 12) == (sorted(key for keys in shards for key in keys[:2] + keys[-2:]), False)
    monkeypatch.setattr(trial, "_MAX_PARTS", 2)
    assert sampled(db, table, 100) == (sorted(shards[0] + shards[2]), False)


def test_a_step_is_an_immutable_value_that_says_when_it_is_due(db):
    fill(db, release(), 1)
    step = plan(db, [release(version=1)])[-1]
    assert str(step).startswith("migrate person: rows may be older than version 1; without an upgrade function")
    assert str(step).endswith("[after the deployment]")
    assert step in {dataclasses.replace(step)}


def test_apply_fails_for_a_row_outside_the_sample_that_it_cannot_repair(db):
    table = release(unique=["city"])
    fill(db, table, 5)
    first, duplicate = (encoded_row(table, table.cls(*values)) for values in [(0, "city 0"), (2, "city 3")])
    with db.begin() as txn:
        txn.batch_delete(first.puts.keys() - {first.row_key})
        txn.put(duplicate.row_key, duplicate.puts[duplicate.row_key])
    with pytest.raises(SchemaError, match="'person': 1 rows cannot be repaired"):
        apply(db, [table], sample=2)
    assert table.by(db, city="city 0").id == 0


def test_one_check_repairs_all_indexes_and_lost_entries_are_no_change_of_code(db):
    table, seen = release(index=["city", Index("id", where=bool, name="some")]), []
    fill(db, table, 1)
    row = encoded_row(table, table.cls(0, "city 0"))
    db.run(lambda txn: txn.batch_delete(row.puts.keys() - {row.row_key}))
    assert listed(plan(db, [table])) == [("repair", "city"), ("repair", "some")]
    apply(db, [table], on_progress=lambda step, at: seen.append((step.name, at.changed, at.position)))
    assert seen[-2:] == [("city", 2, None), ("some", 2, None)]


def test_a_condition_may_keep_out_the_rows_whose_entries_cannot_be_computed(db):
    members = {"upper": property(lambda row: row.city.upper()), "first": property(lambda row: row.city[0])}
    cls = dataclasses.make_dataclass("Person", [("id", int), ("city", str | None), ("note", Any)], namespace=members)
    index = [Index(name, where=operator.attrgetter("city")) for name in ("upper", "first", "note")]
    table = Table("person", cls, key="id", index=index)
    table.put_many(db, [cls(1, None, {"no": "key"}), cls(2, "", None)])
    assert plan(db, [table]) == []


def test_rows_after_an_unreadable_one_are_tried_too(db):
    old = release(("size", int | str))
    old.put_many(db, [old.cls(key, "Oslo", size) for key, size in enumerate(["large", 1, 2])])
    assert listed(plan(db, [release(("size", int), unique=["city"])]))[:2] == [("unsafe", "size"), ("unsafe", "city")]


def test_an_upgrade_that_fills_a_field_of_a_ready_index_stops_its_queries(db):
    fill(db, release(), 1)
    new = release(("level", int, 0), index=["level"], version=1, upgrade={0: lambda row: row | {"level": 1}})
    edit_catalog(db, new, lambda row: row["indexes"].update(level="ready"))
    step = plan(db, [new])[0]
    assert (step.action, step.name, step.when) == ("unsafe", "level", "stopped")
    assert "an upgrade changes its entries" in step.reason


@pytest.mark.long(on_tikv=True)
def test_an_upgrade_converts_in_place_unless_it_only_sets_new_nested_fields(db):
    before, after = (dataclasses.make_dataclass("Line", [("a", int), *more]) for more in ([], [("b", int, 0)]))
    fill(db, release(("lines", list[before])), 1, lines=[before(1)])
    for lines, is_in_place in [([{"a": 1, "b": 2}], False), ([{"a": 2}], True), ([{"a": 1}] * 2, True)]:
        new = release(("lines", list[after]), version=1, upgrade={0: lambda row, lines=lines: row | {"lines": lines}})
        assert (("unsafe", "lines") in listed(plan(db, [new]))) == is_in_place


def test_a_migration_names_a_row_whose_version_is_damaged(db):
    table = release(version=1)
    db.run(lambda txn: txn.put(encode(("person", 0, 7)), b"\x01\xff"))
    with pytest.raises(RowError, match="the row with the key 7"):
        table.migrate(db)


def test_a_tally_counts_each_fault_and_keeps_its_first_example():
    tally = trial.Tally()
    for number in range(1000):
        tally.add("age", "lack it", f"row {number}")
    assert tally.found(3000) == [("age", "1,000 of 3,000 rows read lack it, for example: row 0")]


def test_the_sample_has_an_upper_limit(db):
    assert plan(db, [], sample=2**40) == []
    with pytest.raises(InvalidArgument, match="sample"):
        plan(db, [], sample=2**40 + 1)
