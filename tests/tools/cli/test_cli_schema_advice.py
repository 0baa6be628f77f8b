"""The errors of migrations say what to do, and doing it works, for dataclasses and protobuf messages alike."""

import contextlib
import pathlib
import re

import pytest

import pytikv
from pytikv.model import Migrations, Ref, SchemaError
from pytikv.model.migrations.principles import Principle
from pytikv.tools.cli import output
from tests.tools.cli.declarations import dataclass_table, protobuf_table

REFERENCE = pathlib.Path(__file__).parents[3] / "docs/reference/migrations.md"
BACKFILL = """
from pytikv.model.migrations import Backfill
def convert(row):
    return {"cents": row["credit"] * 100}
after = [Backfill("user", convert), *after]
"""
DELETE = """
from tests.tools.cli.declarations import %s as declare
from pytikv.model.migrations import Run
def delete_orphans(db):
    declare("post").delete(db, 1)
before = [Run(delete_orphans, "post")]
"""


@pytest.fixture
def db(url):
    with pytikv.connect(url) as client:
        yield client


@pytest.fixture(params=[dataclass_table, protobuf_table])
def declare(request):
    return request.param


@pytest.fixture
def migrations(tmp_path, monkeypatch):
    (tmp_path / "pyproject.toml").write_text('[tool.pytikv]\nfolder = "migrations"')
    monkeypatch.chdir(tmp_path)
    return Migrations(tmp_path / "migrations")


@pytest.fixture
def users(declare, migrations, db):
    table = declare("user", credit=2)
    migrations.make([table], "initial")
    migrations.apply(db)
    table.put_many(db, [table.cls(id=1, credit=5), table.cls(id=2, credit=5)])
    return table


def append(path, text):
    path.write_text(path.read_text() + text)


def refusal(run, principle):
    """Return the first two lines of the error of `apply`: what has happened, and what to do."""
    done = run("schema", "apply")
    problem, action, last = done.err.splitlines()
    assert (done.code, last.startswith(f'  Principle "{principle}"'), "stopped=True" in last) == (1, True, False)
    return problem, action


def test_duplicates_are_corrected_as_advised(declare, migrations, users, db):
    new = declare("user", {"unique": ["credit"]}, credit=2)
    migrations.make([new], "unique")
    with pytest.raises(SchemaError, match="Correct the rows with the tables as they were declared before 0002_unique"):
        migrations.apply(db)
    with pytest.raises(SchemaError, match="declare the table without that index while you correct them"):
        new.update(db, 2, credit=6)
    users.update(db, 2, credit=6)
    migrations.apply(db)
    assert new.by(db, credit=6).id == 2


@pytest.mark.parametrize("how", ["by hand", "stopped", "data migration"])
def test_orphans_can_be_deleted_after_a_later_rename(run, declare, migrations, users, db, how):
    first = declare("post", {"index": ["owner"]}, owner=2)
    migrations.make([first], "posts")
    migrations.apply(db)
    first.put_many(db, [first.cls(id=1, owner=7), first.cls(id=2, owner=1)])
    second = declare("post", {"index": ["owner"], "refs": {"owner": Ref(users)}}, owner=2)
    migrations.make([users, second], "refer")
    last = declare("post", {"index": ["author"], "refs": {"author": Ref(users)}}, author=2)
    migrations.make([users, last], "author", renames={"post.owner": "author"})
    words = ["schema", "apply", "--stopped"] if how == "stopped" else ["schema", "finish"]
    if how == "stopped":
        assert "Correct the rows with the tables as they were declared for 0003_refer," in run(*words).err
        second.delete(db, 1)
    else:
        migrations.apply(db)
        assert run(*words).err.endswith("\n  Correct the rows, and run the command again\n")
    if how == "by hand":
        last.delete(db, 1)
    if how == "data migration":
        append(migrations.make([users, last], "orphans", empty=True), DELETE % declare.__name__)
        migrations.apply(db)
    assert run(*words).code == 0
    assert [post.id for post in last.select().allow_scan().all(db)] == [2]


@pytest.mark.parametrize("has_replaced", [True, False])
@pytest.mark.parametrize("has_later", [True, False])
def test_a_removed_replaces_is_named(run, declare, migrations, users, db, has_replaced, has_later):
    migrations.make([declare("user", credit=2, cents=3)], "cents")
    migrations.apply(db, stopped=True)
    path = migrations.squash("0002_cents")
    if has_later:
        migrations.make([], "later", empty=True)
    for name in () if has_replaced else ("0001_initial.py", "0002_cents.py"):
        path.with_name(name).unlink()
    path.write_text(re.sub("(?m)^replaces = .*", "", path.read_text()))
    problem, action = refusal(run, "One history")
    assert "0002_cents_squashed has no `replaces`" in problem
    assert "drop" not in run("schema", "apply").err
    append(path, re.search("`(replaces = .*?)`", action)[1])
    assert run("schema", "apply").code == 0


def test_both_releases_work(run, migrations, users):
    append(migrations.make([], "stop", empty=True), "stopped = True")
    assert "run apply with --stopped" in refusal(run, "Both releases work")[1]
    assert run("schema", "apply", "--stopped").code == 0


def test_make_names_the_principle_too(declare, migrations, users):
    with pytest.raises(SchemaError, match=r'cannot be unique.*\nPrinciple "Both releases work"'):
        migrations.make([declare("user", {"unique": ["code"]}, credit=2, code=3)], "code")


def test_finish_first(run, declare, migrations, users, db):
    append(migrations.make([declare("user", credit=2, cents=3)], "cents"), BACKFILL)
    migrations.apply(db)
    migrations.make([declare("user", {"index": ["cents"]}, credit=2, cents=3)], "index")
    assert "run pytikv schema finish" in refusal(run, "Finish first")[1]
    assert run("schema", "finish").code == run("schema", "apply").code == 0


def test_drop_last(run, declare, migrations, users, db):
    append(migrations.make([declare("user", credit=2, cents=3)], "cents"), BACKFILL)
    new = declare("user", cents=3)
    migrations.make([new], "tidy", drops=["user.credit"])
    assert "First deploy the release with 0002_cents" in refusal(run, "Drop last")[1]
    (migrations.folder / "0003_tidy.py").unlink()
    assert run("schema", "apply").code == run("schema", "finish").code == 0
    migrations.make([new], "tidy", drops=["user.credit"])
    assert run("schema", "apply").code == run("schema", "finish", "--yes").code == 0
    assert new.get(db, 1).cents == 500


def test_one_history(run, declare, migrations, users, db):
    path = migrations.make([declare("user", credit=2, cents=3)], "cents")
    migrations.apply(db)
    text = path.read_text()
    path.write_text(text.replace("cents", "pence"))
    assert "Undo the edit, and put the change into a new migration" in refusal(run, "One history")[1]
    path.write_text(text)
    migrations.make([declare("user", credit=2, pence=3)], "pence", renames={"user.cents": "pence"})
    assert run("schema", "apply").code == 0


@pytest.mark.parametrize("principle", Principle)
def test_the_reference_states_each_principle_as_the_errors_do(principle):
    name, statement = principle.value
    assert f"**{name}:** {statement}." in " ".join(REFERENCE.read_text().split())


def test_progress_shows_a_wait_and_no_count_of_zero(run, declare, migrations, users, monkeypatch):
    shown = []

    @contextlib.contextmanager
    def task(name):
        yield lambda **fields: shown.append(fields["detail"])

    monkeypatch.setattr(output, "task", task)
    # An embedded store has no other processes to wait for.
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.is_alone", lambda backend: False)
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.02)
    migrations.make([declare("user", credit=2, cents=3)], "cents")
    assert run("schema", "apply").code == 0
    assert shown[-2:] == ["waiting for other processes to see the new schema", ""]
    assert "0 rows" not in shown
