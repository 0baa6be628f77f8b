"""Loads, exports, batches and jobs follow the stored schema, whatever their class declares."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Literal

import pytest

from pytikv.backup import backup, restore
from pytikv.errors import InvalidArgument
from pytikv.jobs import RestoreUnfinished
from pytikv.model import Ref, Sequence, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.migrations import DropField, RenameField
from tests.model.binding.stores import KINDS, change, create, dataclass, managed, users
from tests.support.concurrent_migrations import clients, deploy, script
from tests.support.load_reports import stopped_load

__all__ = ["clients"]

Staff = dataclass("Staff", id=int, boss=int | None)


class Interrupted(Exception):
    pass


def interrupt(*_):
    raise Interrupted


def staff():
    return Table("staff", Staff, key="id", index=["boss"], refs={"boss": Ref("staff")})


@pytest.mark.parametrize(("child", "parent"), [(7, 19), (7, 8)])
def test_plain_rows_wait_for_their_parents(db, child, parent, monkeypatch):
    monkeypatch.setattr("pytikv.model.transfer.load.loader.PLAIN_WAVE_ROWS", 2)
    create(db, staff())
    bosses = {child: parent, parent: 18}
    rows = [Staff(id=id, boss=bosses.get(id)) for id in range(20)]
    table = staff()
    assert load(db, table, rows, max_bytes=250).is_complete
    assert table.select().all(db) == rows


def test_workers_refuse_a_self_reference_that_the_class_omits(db, tmp_path):
    create(db, staff())
    (tmp_path / "staff.csv").write_text("id,boss\n1,\n")
    with ThreadPoolExecutor(1) as pool, pytest.raises(InvalidArgument, match="refers to itself"):
        load(db, Table("staff", Staff, key="id"), tmp_path / "staff.csv", executor=pool)


@pytest.mark.own_server("it would back up the keys of other tests")
def test_a_half_restored_parent_that_the_class_omits_makes_no_row_bad(db, tmp_path, monkeypatch):
    parents = users()
    create(db, parents, Table("staff", Staff, key="id", index=["boss"], refs={"boss": Ref(parents)}))
    backup(db, tmp_path / "backup")
    monkeypatch.setattr("pytikv.backup.commands.restore.write_catalogs", interrupt)
    with pytest.raises(Interrupted):
        restore(tmp_path / "backup", db, tables=["user"], replace=True)

    report = stopped_load(db, Table("staff", Staff, key="id"), [Staff(id=1, boss=1)], max_errors=1)
    assert (report.errors, type(report.error)) == ([], RestoreUnfinished)


def test_a_load_names_the_sequence_that_it_cannot_advance(db):
    whole = managed(db, users(dataclass, {"ids": Sequence("numbers")}))
    assert load(db, whole, [whole.cls(id=1)]).notes == []
    bare = users()
    (note,) = load(db, bare, [bare.cls(id=2)]).notes
    assert "the sequence 'numbers' was not moved" in note


def test_an_export_names_the_fields_that_its_class_omits(db, tmp_path):
    whole = managed(db, users(mail=str, note=(str, ""), fax=(str, "")), {"mail": "a"})
    change(db, whole, RenameField("user", "mail", "email"), DropField("user", "fax").announce)
    for table in (whole, users(email=str, note=str), Table.reflect(db, "user")):
        assert export(db, table, tmp_path / "users.csv").notes == []
    (note,) = export(db, users(mail=str), tmp_path / "users.csv").notes
    assert "omits 'note', so" in note


def test_an_export_starts_again_with_another_class_for_the_same_schema(db, tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.model.transfer.export.export_steps.PIECE_ROWS", 1)
    Home = dataclass("Home", city=str, zip=str)
    whole = managed(db, users(dataclass, {"shards": 2}, home=Home), *[{"home": Home(city="a", zip="1")}] * 6)
    narrow, target = users(dataclass, {"shards": 2}, home=dataclass("Home", city=str)), tmp_path / "users.jsonl"
    with pytest.raises(Interrupted):
        export(db, narrow, target, concurrency=1, on_progress=interrupt)

    assert "the class has changed" in export(db, whole, target).notes[0]
    assert [json.loads(line)["home"] for line in target.read_text().splitlines()] == [{"city": "a", "zip": "1"}] * 6


def test_a_batch_keeps_the_puts_of_two_classes_for_one_row(db):
    whole = managed(db, users(name=str, cents=int), {"name": "old", "cents": 0})
    names, balances = users(name=str), users(cents=int)
    with db.batch() as writer:
        writer.put(names, names.cls(id=1, name="new"))
        writer.put(balances, balances.cls(id=1, cents=5))
    assert whole.get(db, 1) == whole.cls(id=1, name="new", cents=5)


def test_a_batch_writes_only_the_last_put_of_one_class_for_a_row(db):
    with db.batch() as writer:
        for boss in (7, None):
            writer.put(staff(), Staff(id=1, boss=boss))
    assert (writer.result.written, writer.result.errors) == (1, {})


@pytest.mark.long
def test_a_check_says_that_a_migration_has_made_it_start_again(clients, tmp_path, caplog):
    db, operator = clients
    migrate = deploy(operator, tmp_path, "drop of an index")
    script().check(db, repair=True, batch=1, on_progress=lambda _: migrate())
    assert "its report leaves out earlier repairs" in caplog.text


def test_a_named_check_starts_again_with_another_class_for_the_same_schema(db):
    whole = managed(db, users(n=int | None), {"n": None}, {"n": 1}, {"n": 1})
    with pytest.raises(Interrupted):
        whole.check(db, name="nightly", batch=1, on_progress=interrupt)
    assert [one.row for one in users(n=int).check(db, name="nightly").problems] == [1]


@pytest.mark.parametrize("kind", KINDS)
def test_a_check_lists_the_rows_that_a_narrower_class_cannot_read(db, kind):
    whole = users(dataclass, {"groups": {"long": ["text"]}}, n=int | None, state=str, text=(str, "x"))
    managed(db, whole, {"n": 1, "state": "new"}, {"n": None, "state": "new"}, {"n": 1, "state": "old"})
    narrow = users(kind, n=int, state=Literal["new"])
    assert [(one.kind, one.row) for one in narrow.check(db).problems] == [("unreadable", 2), ("unreadable", 3)]
    assert users(kind, n=int | None).check(db).is_sound
