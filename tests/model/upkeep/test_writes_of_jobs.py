"""Builds, migrations and repairs write what is needed, and leave all other values as they are."""

import dataclasses

import pytest

from pytikv.errors import InvalidArgument
from pytikv.model import Index, RowError, apply, plan
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.inferred.changes.migrating import RowMigration
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.walk import Pace
from tests.jobs.counting import stored_jobs
from tests.support.cases import each_value
from tests.support.direct_writes import entry_of, write_pairs
from tests.support.table_parts import catalog_key_of, encoded_row, inner_table, layout_of
from tests.support.user_releases import CENTS, NAME, edit_catalog, filled, release
from tests.support.waivers import waived


def values(db, table):
    return [value for _, value in db.snapshot().scan(*layout_of(table).ranges(None)[0])]


def catalog(db, table):
    return CatalogRow.decode(db.snapshot().get(catalog_key_of(table)))


def interrupt(progress):
    raise InterruptedError


def needs_migration(db, table):
    return in_client(db, lambda core: RowMigration(core, inner_table(table), Pace(), None).needs_migration())


@waived
@each_value(
    pytest.mark.parametrize("field", ["id", "name"]),
    pytest.mark.parametrize("options", [{}, {"version": 2, "upgrade": {1: dict}}], ids=["", "upgrade"]),
)
def test_a_build_rewrites_no_row_that_stores_its_values(db, field, options):
    before = values(db, filled(db, release(NAME), 2))
    new = release(NAME, CENTS, index=[field], **options)
    stale = entry_of(new, 9)
    write_pairs(db, {stale.key: stale.value})
    assert new.build_index(db, field).changed == 2
    assert (values(db, new), catalog(db, new).upgraded, db.snapshot().get(stale.key)) == (before, {}, None)


@waived
def test_a_build_stores_a_default_and_keeps_version_and_revision_without_a_warning(db, caplog):
    old = filled(db, release(CENTS, revision="cents"), 1)
    new = release(CENTS, ("name", str, "Ann"), unique=["name"], revision="cents", version=2)
    new.build_index(db, "name")
    assert (catalog(db, old).upgraded, needs_migration(db, new), caplog.messages) == ({}, True, [])
    assert dataclasses.astuple(release(CENTS, NAME).get(db, 0)) == (0, 1, "Ann")


@waived
def test_a_build_that_upgrades_rows_migrates_the_others_and_keeps_unknown_fields(db):
    old, seen = release(NAME, CENTS), []
    old.put_many(db, [old.cls(0, "Ann", 7), old.cls(1, "bob", 8)])
    new = release(NAME, index=["name"], version=2, upgrade={1: lambda row: row | {"name": row["name"].lower()}})
    assert [new.build_index(db, "name", on_progress=seen.append)] == seen
    assert (catalog(db, new).upgraded, needs_migration(db, new)) == ({"name": 2}, False)
    assert old.select().all(db) == [old.cls(0, "ann", 7), old.cls(1, "bob", 8)]


def test_a_continued_build_counts_only_the_entries_that_it_writes(db):
    old, new = filled(db, release(NAME), 6), release(NAME, index=["name"])
    with pytest.raises(InterruptedError):
        new.build_index(db, "name", batch=4, on_progress=interrupt)
    old.update(db, 0, name="Ann")
    assert new.build_index(db, "name", batch=2).changed == 2
    assert new.check(db).problems == []


def test_only_a_row_of_a_lower_version_needs_a_migration(db):
    filled(db, release(), 1)
    assert [needs_migration(db, release(version=version)) for version in range(3)] == [False, False, True]
    assert not needs_migration(db, filled(db, release(keys="text"), 1))


@waived
def test_with_text_keys_a_migration_needs_a_version_and_converts_each_row_once(db):
    def convert(row):
        return dataclasses.replace(row, cents=row.cents + 1)

    assert filled(db, release(CENTS, keys="text", version=0), 3).migrate(db, convert=convert).changed == 0
    table = release(CENTS, keys="text")
    with pytest.raises(InvalidArgument, match="jobs=1"):
        table.migrate(db, convert=convert, jobs=2)
    with pytest.raises(InterruptedError):
        table.migrate(db, convert=convert, batch=2, on_progress=interrupt)
    table.migrate(db, convert=convert)
    assert ([row.cents for row in table.select().iter(db)], catalog(db, table).work) == ([1, 1, 1], {})
    assert table.migrate(db, jobs=2).changed == 3


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("upgrade", [{}, {1: dict}])
def test_an_interrupted_migration_has_its_position_and_gives_no_warning(db, upgrade, caplog):
    filled(db, release(NAME), 3)
    index = Index("id", unique=True, covering=["name"])
    new = release(NAME, version=2, upgrade=upgrade, index=[index], renamed={"login": "name"})
    with pytest.raises(InterruptedError):
        new.migrate(db, batch=2, on_progress=interrupt)
    assert [(job.label.kind, job.units) for job in stored_jobs(db)] == [("migrate", 2)]
    assert (new.migrate(db).changed, stored_jobs(db), caplog.messages) == (1, [], [])


@waived
def test_a_migration_without_a_raised_version_stores_new_names_and_deletes_no_field(db):
    filled(db, release(NAME, CENTS), 1, name="Ann", cents=7)
    legal = ("legal", str, "")
    release(legal, renamed={"name": "legal"}).migrate(db)
    assert dataclasses.astuple(release(legal, CENTS).get(db, 0)) == (0, "Ann", 7)


def test_a_migration_deletes_a_removed_nested_field_in_a_row_of_its_own_version(db):
    before, after = (dataclasses.make_dataclass("Home", fields) for fields in ([NAME, CENTS], [NAME]))
    old = filled(db, release(("home", before)), 1, home=before())
    new = filled(db, release(("home", after), version=2), 1, home=after())
    old.update(db, 0, home=before("Ann", 7))
    apply(db, [new])
    new.migrate(db)
    assert old.get(db, 0).home == before("Ann", 0)


def test_a_repair_keeps_the_entry_of_a_row_whose_values_are_unknown_and_a_build_does_not(db):
    table = filled(db, release(NAME, index=["name"]), 1)
    write_pairs(db, {encoded_row(table, table.cls(0)).row_key: b"\xff"})
    (problem,) = table.check(db, repair=True).problems
    assert (problem.kind, problem in {dataclasses.replace(problem)}) == ("unreadable", True)
    edit_catalog(db, table, lambda row: row["indexes"].update(name="missing"))
    with pytest.raises(RowError):
        table.build_index(db, "name")
    assert db.snapshot().get(entry_of(table, 0).key) is None


def test_a_unique_entry_is_wrong_unless_another_row_claims_it(db):
    table = release(NAME, CENTS, unique=[Index("name", covering=["cents"])])
    table.put_many(db, [table.cls(0, "a"), table.cls(1, "b")])
    right = entry_of(table, 0, "a")
    for value in (b"\xff", *(entry_of(table, *fields).value for fields in [(0, "a", 5), (1, "a"), (9, "a")])):
        write_pairs(db, {right.key: value})
        assert [(step.action, step.name) for step in plan(db, [table])] == [("repair", "name")]
        assert [problem.kind for problem in table.check(db).problems] == ["wrong"]
        assert (table.check(db, repair=True).repaired, db.snapshot().get(right.key)) == (1, right.value)


def test_a_repair_writes_no_entry_of_an_index_that_was_dropped_meanwhile(new_place):
    place, plain = new_place(), release(NAME)
    with place.connect() as db, place.connect() as other:
        table = filled(db, release(NAME, index=["name"]), 3)
        report = table.check(db, repair=True, batch=2, on_progress=lambda _: plain.drop_index(other, "name"))
        assert (report.found, report.repaired, report.entries) == (1, 0, 0)


@waived
def test_a_check_of_a_table_without_indexes_finds_the_rows_whose_upgrade_is_gone(db):
    filled(db, release(), 2)
    filled(db, release(version=2, upgrade={1: dict}), 1)
    assert [(one.kind, one.row) for one in release(version=2).check(db).problems] == [("unreadable", 1)]
