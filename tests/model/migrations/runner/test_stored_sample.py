"""The schemas, records and digests of format 1 keep their meaning.

`python -m tests.model.migrations.runner.test_stored_sample` wrote the samples, with their files. Do not renew them.
"""

import functools
from pathlib import Path

import pytest

from pytikv.model import CheckViolation, ReferenceViolation, SchemaError, Table
from pytikv.model.migrations.files import load
from tests.model.migrations.runner.shop import (
    BACKFILL,
    ORDER,
    RAISE,
    USER,
    Folder,
    Order,
    column,
    fill,
    orders,
    stored_schema,
    texts,
    users,
)
from tests.support.frozen import freeze, opened
from tests.support.stopped_jobs import interrupt

SAMPLES = Path(__file__).with_name("samples")

BEFORE = """
    AddField("user", "nick", str | None),
    RenameField("user", "nick", "name"),
    AddIndex("user", c.email.lower(), where=c.credit >= 0, unique=True, name="login"),
    AddIndex("user", "credit"),
    AddReference("order", "user", "user"),
    AddCheck("order", "id", c.id > 0),
    CreateTable("log", [Field("id", int)], key="id", refs=[Reference("id", "user")]),
"""
AFTER = """
    Run(nothing, "user"),
    AlterField("user", "name", int | str | None),
    AlterTable("order", ids="orders"),
    DropCheck("order", "id"),
    DropIndex("user", "credit"),
    DropField("user", "name"),
    DropReference("log", "id"),
    DropTable("log"),
"""


def write_format_1(db):
    """Steps of every kind are finished. A backfill has changed two of five rows, and a check waits."""
    folder = Folder("migrations").write(1, f"{USER % ', shards=2'}, {ORDER % ''}")
    folder.write(2, BEFORE, AFTER, "def nothing(db): pass").apply(db)
    fill(db, shards=2)
    interrupt(folder.write(3, "", f'{BACKFILL}, AddCheck("user", "some", c.credit > 0)', RAISE).deploy, db)


def test_an_interrupted_finish_continues(tmp_path):
    with opened(SAMPLES / "format_1.json", tmp_path) as db:
        folder = Folder("migrations")
        assert (folder.states(db), folder.apply(db)) == (["finished", "finished", "applied"], [])
        assert texts(folder.finish(db)) == ["backfill user with add_one", "add the check some of user"]
        report = users(shards=2).check(db)
        assert (column(db), report.entries, report.problems) == ([1, 2, 3, 4, 5], 5, [])
        with pytest.raises(CheckViolation):
            fill(db, shards=2)
        with pytest.raises(ReferenceViolation):
            orders().put(db, Order(1, 7))
        with pytest.raises(SchemaError, match="was dropped"):
            Table("log", Order, key="id").get(db, 1)


def write_squashed(db):
    """The store has finished two files, which a squashed one has replaced. A third file needs a stop."""
    folder = Folder("migrations").write(1, USER % "")
    folder.write(2, 'AddField("user", "nick", str | None)', BACKFILL, RAISE).apply(db)
    fill(db)
    folder.write(3, "", BACKFILL, f"{RAISE}\nstopped = True")
    folder.squash("0002_step")
    for name in load(folder.folder)[0].replaced:
        (folder.folder / f"{name}.py").unlink()


def test_a_squashed_folder_serves_an_old_store_and_a_new_one(tmp_path, new_place):
    with opened(SAMPLES / "squashed.json", tmp_path) as db:
        folder = Folder("migrations")
        assert folder.states(db) == ["finished", "pending"]
        with pytest.raises(SchemaError, match="--stopped"):
            folder.apply(db)
        folder.apply(db, stopped=True)
        assert column(db) == [1, 2, 3, 4, 5]
        with new_place().connect() as new:
            folder.apply(new)
            assert stored_schema(new) == stored_schema(db)


def write_from_squash(db):
    """The database began with a squashed migration. The folder is that of a release with only the first file."""
    folder = Folder("migrations").write(1, USER % "").write(2, 'AddField("user", "nick", str | None)')
    folder.squash("0002_step")
    folder.apply(db)
    fill(db)
    for path in folder.folder.glob("0002_*.py"):
        path.unlink()


def test_a_database_remembers_what_its_squashed_migration_replaces(tmp_path):
    with opened(SAMPLES / "from_squash.json", tmp_path) as db:
        folder = Folder("migrations")
        assert (folder.deploy(db), folder.states(db), column(db)) == ([], ["finished", "unknown"], [0, 1, 2, 3, 4])


TO_CENTS = """
def to_cents(row):
    return {"cents": row["credit"] * 100}
"""


def write_stopped_run(db):
    """`apply --stopped` has converted two of five rows, and has stored their checksums. A drop follows."""
    folder = Folder("migrations").write(1, USER % "")
    folder.apply(db)
    fill(db)
    after = 'Backfill("user", to_cents), DropField("user", "credit")'
    folder.write(2, 'AddField("user", "cents", int, missing=0)', after, TO_CENTS)
    interrupt(functools.partial(folder.apply, stopped=True), db)


def test_a_stopped_run_continues_if_its_converted_rows_are_unchanged(tmp_path):
    with opened(SAMPLES / "stopped_run.json", tmp_path) as db:
        folder = Folder("migrations")
        with pytest.raises(SchemaError, match="0002_step belongs to an unfinished apply --stopped"):
            folder.apply(db)
        users().update(db, 4, credit=9)
        folder.apply(db, stopped=True)
        assert (folder.states(db), column(db, "cents")) == (["finished", "finished"], [0, 100, 200, 300, 900])


def test_a_stopped_run_notices_a_write_to_a_converted_row(tmp_path):
    with opened(SAMPLES / "stopped_run.json", tmp_path) as db:
        users().update(db, 1, credit=9)
        with pytest.raises(SchemaError, match="the row with the key 1"):
            Folder("migrations").apply(db, stopped=True)
        assert column(db) == [0, 9, 2, 3, 4]


if __name__ == "__main__":
    freeze(write_format_1, SAMPLES)
    freeze(write_squashed, SAMPLES)
    freeze(write_from_squash, SAMPLES)
    freeze(write_stopped_run, SAMPLES)
