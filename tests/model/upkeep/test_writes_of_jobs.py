"""Builds and repairs write what is needed, and leave all other values as they are."""

import dataclasses

import pytest

from pytikv.model import Index, RowError
from tests.support.direct_writes import entry_of, write_pairs
from tests.support.table_parts import encoded_row, layout_of
from tests.support.user_releases import CENTS, NAME, edit_catalog, filled, release


def values(db, table):
    return [value for _, value in db.snapshot().scan(*layout_of(table).ranges(None)[0])]


def interrupt(progress):
    raise InterruptedError


@pytest.mark.parametrize("field", ["id", "name", "cents"])
def test_a_build_rewrites_no_row(db, field):
    before = values(db, filled(db, release(NAME), 2))
    new = release(NAME, CENTS, index=[field])
    stale = entry_of(new, 9)
    write_pairs(db, {stale.key: stale.value})
    assert new.build_index(db, field).changed == 2
    assert (values(db, new), db.snapshot().get(stale.key)) == (before, None)


def test_a_build_indexes_a_default_and_keeps_the_revision_without_a_warning(db, caplog):
    filled(db, release(CENTS, revision="cents"), 1)
    new = release(CENTS, ("name", str, "Ann"), unique=["name"], revision="cents")
    new.build_index(db, "name")
    assert (new.by(db, name="Ann"), caplog.messages) == (new.cls(0, 1, "Ann"), [])


def test_a_continued_build_counts_only_the_entries_that_it_writes(db):
    old, new = filled(db, release(NAME), 6), release(NAME, index=["name"])
    with pytest.raises(InterruptedError):
        new.build_index(db, "name", batch=4, on_progress=interrupt)
    old.update(db, 0, name="Ann")
    assert new.build_index(db, "name", batch=2).changed == 2
    assert new.check(db).problems == []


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
        assert [problem.kind for problem in table.check(db).problems] == ["wrong"]
        assert (table.check(db, repair=True).repaired, db.snapshot().get(right.key)) == (1, right.value)


def test_a_repair_writes_no_entry_of_an_index_that_was_dropped_meanwhile(new_place):
    place, plain = new_place(), release(NAME)
    with place.connect() as db, place.connect() as other:
        table = filled(db, release(NAME, index=["name"]), 3)
        report = table.check(db, repair=True, batch=2, on_progress=lambda _: plain.drop_index(other, "name"))
        assert (report.rows, report.repaired, report.entries) == (3, 0, 0)
        assert list(db.snapshot().scan(*layout_of(table).ranges("name")[0])) == []
