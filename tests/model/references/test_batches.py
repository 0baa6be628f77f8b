"""The deletes of a batch never cascade to a row whose put is still open, or has failed."""

import contextlib

import pytest

from pytikv import IncompleteWrite
from pytikv.model import Ref, ReferenceViolation, Table
from tests.support.racing_references import Row

OLD, MOVED, LEAF, SPARE, NEW = 1, 2, 3, 4, 900


@pytest.fixture(params=["cascade", "set_null"])
def folders(db, request):
    refs = {"parent": Ref("folder", request.param)}
    table = Table("folder", Row, key="id", index=["parent"], unique=["note"], refs=refs)
    table.put_many(db, [row(OLD), row(MOVED, OLD), row(LEAF, MOVED), row(SPARE)])
    return table


def row(id, parent=None):
    return Row(id, parent, note=id)


def parents(db, folders):
    return {one.id: one.parent for one in folders.select().iter(db) if one.id <= SPARE}


def failed(writer):
    return {key for _, key in writer.result.errors}


@pytest.mark.parametrize("others", [[row(50, -1)], [row(id) for id in range(50, 70)]], ids=["refused", "many"])
def test_a_move_that_needs_a_second_attempt_comes_before_the_delete(db, folders, monkeypatch, others):
    monkeypatch.setattr(type(db._core._backend), "prewrite_bytes", 600)
    with contextlib.suppress(IncompleteWrite), db.batch(concurrency=1) as writer:
        for one in (row(NEW), row(MOVED, NEW), *others):
            writer.put(folders, one)
        writer.delete(folders, OLD)
    assert parents(db, folders) == {MOVED: NEW, LEAF: MOVED, SPARE: None}
    assert failed(writer) <= {50}


@pytest.mark.parametrize("max_items", [None, 1])
@pytest.mark.parametrize("move", [row(MOVED, NEW), Row(MOVED, None, note=OLD)], ids=["no parent", "not unique"])
def test_a_failed_move_fails_only_the_delete_that_would_reach_its_row(db, folders, move, max_items):
    with contextlib.suppress(IncompleteWrite), db.batch(max_items=max_items) as writer:
        writer.put(folders, move)
        writer.delete(folders, OLD)
        writer.delete(folders, SPARE)
    assert parents(db, folders) == {OLD: None, MOVED: OLD, LEAF: MOVED}
    assert failed(writer) == {OLD, MOVED}
    error = writer.result.errors["folder", OLD]
    assert (type(error), "the row 2 of table 'folder'" in str(error)) == (ReferenceViolation, True)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_later_call_for_the_row_replaces_its_failed_put(db, folders, is_deleted):
    with contextlib.suppress(IncompleteWrite), db.batch(max_items=1) as writer:
        writer.put(folders, row(MOVED, NEW))
        writer.delete(folders, MOVED) if is_deleted else writer.put(folders, row(MOVED, OLD))
        writer.delete(folders, OLD)
    assert (failed(writer), folders.get(db, OLD)) == ({MOVED}, None)


def test_a_put_takes_over_the_unique_value_of_a_deleted_row(db, folders):
    with db.batch() as writer:
        writer.put(folders, Row(MOVED, None, note=SPARE))
        writer.delete(folders, SPARE)
        writer.delete(folders, OLD)
    assert (parents(db, folders), failed(writer)) == ({MOVED: None, LEAF: MOVED}, set())
