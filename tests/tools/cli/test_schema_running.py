"""`pytikv schema apply`, `finish` and `status`, and the other commands on managed tables."""

import pytest

import pytikv
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, Folder, column, fill, pairs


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
    folder.write(2, "", f'DropField("user", "email", fill=""), {BACKFILL}', RAISE)
    assert run("schema", "apply").out == "no step is due\n"
    listed, before = run("schema", "status", "--check"), pairs(db)
    assert listed.code == 1
    assert "0002_step: applied\n  after, pending: drop the field user.email\n" in listed.out
    assert [one["deletes_data"] for one in run("schema", "finish", "--dry-run", "--json").json_lines()] == [True, False]
    assert "deleting the field user.email needs a confirmation" in run("schema", "finish").err
    assert pairs(db) == before
    assert "backfill user with add_one (5 seen, 5 written)" in run("schema", "finish", "--yes").out
    assert [one["state"] for one in run("schema", "status", "--json").json_lines()] == ["finished"] * 2
    assert column(db) == [1, 2, 3, 4, 5]


def test_finish_says_first_that_earlier_versions_are_shut_out(run, folder, db):
    fill(db)
    assert run("schema", "apply").out == "0001_step: adopt the table user\n"
    folder.write(2, 'AddIndex("user", "email")')
    refused = run("schema", "apply")
    assert (refused.code, "--stopped" in refused.err) == (1, True)
    assert run("schema", "apply", "--stopped").err.startswith("warning: after this command, pytikv 0.2 to 0.4 can no")


@pytest.mark.parametrize("text", ["", "[tool.pytikv]\nfolder = 1", "[tool"])
def test_a_missing_or_wrong_setting_is_named(run, folder, text):
    folder.folder.with_name("pyproject.toml").write_text(text)
    done = run("schema", "apply")
    assert (done.code, "pyproject.toml" in done.err) == (2, True)
