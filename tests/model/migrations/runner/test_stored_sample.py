"""The schemas, records and digests of format 1 keep their meaning.

`python -m tests.model.migrations.runner.test_stored_sample` wrote the sample, with its files. Do not renew it.
"""

from pathlib import Path

import pytest

from pytikv.model import CheckViolation, ReferenceViolation, SchemaError, Table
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


if __name__ == "__main__":
    freeze(write_format_1, SAMPLES)
