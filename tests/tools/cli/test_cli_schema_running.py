"""`pytikv schema apply`, `finish` and `status`, and the other commands on tables with migrations."""

import sys

import pytest

import pytikv
from pytikv.tools.doctor import examine
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, Folder, column, fill, pairs, users
from tests.support.stopped_jobs import interrupt


@pytest.fixture
def db(url):
    with pytikv.connect(url) as client:
        yield client


@pytest.fixture
def folder(tmp_path, monkeypatch):
    (tmp_path / "pyproject.toml").write_text('[tool.pytikv]\nfolder = "migrations"')
    folder = Folder(tmp_path / "migrations").write(1, USER % "")
    monkeypatch.chdir(folder.folder)
    monkeypatch.syspath_prepend(tmp_path)
    return folder


def test_a_deployment(run, folder, db):
    assert run("schema", "apply").out == "0001_step: create the table user\n"
    fill(db)
    folder.write(2, "", 'DropField("user", "email", fill="")').write(3, "", BACKFILL, RAISE)
    assert run("schema", "apply").out == "no step is due\n"
    listed, before = run("schema", "status", "--check"), pairs(db)
    assert listed.code == 1
    assert "0002_step: applied\n  after, pending: drop the field user.email\n" in listed.out
    assert [one["deletes_data"] for one in run("schema", "finish", "--dry-run", "--json").json_lines()] == [False, True]
    assert "deleting the field user.email needs a confirmation" in run("schema", "finish").err
    assert pairs(db) == before
    assert "backfill user with add_one (5 seen, 5 written)" in run("schema", "finish", "--yes").out
    assert [one["state"] for one in run("schema", "status", "--json").json_lines()] == ["finished"] * 3
    assert column(db) == [1, 2, 3, 4, 5]


def test_jobs_cancel_does_not_take_the_positions_of_a_backfill(run, folder, db):
    folder.apply(db)
    fill(db)
    interrupt(folder.write(2, "", BACKFILL, RAISE).deploy, db)
    refused = run("jobs", "cancel", "0002_step.user.add_one", "--yes")
    assert (refused.code, "Backfill of a migration" in refused.err) == (1, True)
    folder.finish(db)
    assert column(db) == [1, 2, 3, 4, 5]


def test_finish_says_first_that_earlier_versions_are_shut_out(run, folder, db):
    fill(db)
    assert run("schema", "apply").out == "0001_step: adopt the table user\n"
    folder.write(2, 'AddIndex("user", "email")')
    refused = run("schema", "apply")
    assert (refused.code, "--stopped" in refused.err) == (1, True)
    assert run("schema", "apply", "--stopped").err.startswith("warning: after this command, pytikv 0.4 and")


@pytest.mark.parametrize("text", ["", "[tool.pytikv]\nfolder = 1", "[tool"])
def test_a_missing_or_wrong_setting_is_named(run, folder, text):
    folder.folder.with_name("pyproject.toml").write_text(text)
    done = run("schema", "apply")
    assert (done.code, "pyproject.toml" in done.err) == (2, True)


@pytest.fixture
def module(tmp_path):
    path = tmp_path / f"tables_of_{tmp_path.name}.py"
    path.write_text("from tests.model.migrations.runner import shop\nusers, orders = shop.users(), shop.orders()")
    yield str(path)
    sys.modules.pop(path.stem, None)


def test_doctor_names_an_unfinished_migration(run, folder, db, module, monkeypatch):
    def findings(*words):
        checks = run("doctor", "--json", *words).json()["checks"]
        return [one for check in checks for one in check["findings"] if one["subject"].startswith("user")]

    monkeypatch.setattr(examine, "CHECKS", [check for check in examine.CHECKS if check.is_maintenance])
    folder.apply(db)
    folder.write(2, "", BACKFILL, RAISE).apply(db)
    (found,) = findings()
    assert findings("--tables", module) == [found]
    assert (found["subject"], found["evidence"]) == ("user.0002_step", ["it has yet to backfill user with add_one"])
    assert found["advice"].endswith("`pytikv schema finish`")
    folder.finish(db)
    assert findings() == []


def test_table_show_lists_the_stored_checks(run, folder, db):
    folder.write(2, 'AddCheck("user", "some", c.credit > 0)').apply(db)
    assert "check some\tc.credit > 0\n" in run("table", "show", "user").out


def test_apply_creates_a_table_again_that_was_dropped_by_hand(run, folder, db):
    folder.write(2, 'AddIndex("user", "email")').apply(db)
    fill(db)
    assert run("table", "drop", "user", "--yes").out == "table user dropped, 5 rows deleted\n"
    assert list(db.snapshot().scan_prefix(users().schema.place.head)) == []
    assert folder.deploy(db) == ["create the table user", "build the index email of user"]


@pytest.mark.long
@pytest.mark.process
def test_all_kinds_of_job_run_in_processes(run, folder, new_place, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    place = new_place("served v2")
    folder.write(2, 'AddIndex("user", "credit")', BACKFILL, RAISE)
    folder.write(3, "", 'AddCheck("user", "credit", c.credit > 0), DropField("user", "email", fill="")')
    with place.connect() as db:
        fill(db)
        done = run("schema", "apply", "--stopped", "--yes", "--processes", "1", "--url", place.url)
        assert done.code == 0, done.err
        assert (column(db), folder.states(db)) == ([1, 2, 3, 4, 5], ["finished"] * 3)
