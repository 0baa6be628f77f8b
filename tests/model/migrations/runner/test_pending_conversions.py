"""An adoption refuses a table in which some rows still await a conversion, and its advice completes the conversion."""

import dataclasses
import subprocess
import sys

import pytest

from pytikv.model import SchemaError
from pytikv.model.schema.catalog import leases
from tests.model.migrations.runner.shop import User, column, fill, pairs, users
from tests.support.direct_writes import write_pairs
from tests.support.earlier_tables import remove_schema
from tests.support.releases import RELEASES, environment_of
from tests.support.table_parts import row_pairs_of

CENTS = [0, 100, 200, 300, 400]
TO_CENTS = "lambda row: row | {'credit': row['credit'] * 100}"
ADVICE = "upgrade={0: function}.*--stopped"


def to_cents(user):
    return dataclasses.replace(user, credit=user.credit * 100)


def interrupt(db, table, convert, **members):
    """Leave the table as a `migrate` of an earlier version did that was killed after the rows 0 and 1."""
    for key in range(2):
        write_pairs(db, row_pairs_of(table, convert(User(key, f"{key}@shop", key))))
    remove_schema(db, table, **members)


def deploy_with(folder, db, function):
    """Give the file that adopts the table an upgrade function, and run it."""
    (path,) = folder.folder.glob("*.py")
    path.write_text(path.read_text().replace("version=1", f"version=1, upgrade={{0: {function}}}"))
    folder.apply(db, stopped=True)


def assert_refused(folder, db, reason):
    before = pairs(db)
    for options in ({}, {"dry_run": True}, {"stopped": True}):
        with pytest.raises(SchemaError, match=f"cannot adopt table 'user'.*{reason}") as caught:
            folder.apply(db, **options)
        assert "rewrite these rows" not in str(caught.value)
    assert pairs(db) == before


@pytest.mark.parametrize("state", ["building", "missing"], ids=["killed", "then the old release has written"])
def test_an_interrupted_conversion_must_be_finished_first(folder, db, state):
    fill(db)
    new = users(version=1)
    interrupt(db, new, to_cents, versions={"1": state})
    folder.make([new], "initial")
    assert_refused(folder, db, f"keys 2, 3, 4 .*migrate to version 1 is unfinished.*{ADVICE}")
    deploy_with(folder, db, TO_CENTS)
    assert [new.get(db, key).credit for key in range(5)] == CENTS


def test_an_interrupted_migrate_without_convert_needs_the_identity(folder, db):
    fill(db)
    new = users(version=1)
    interrupt(db, new, lambda user: user, versions={"1": "building"})
    folder.make([new], "initial")
    assert_refused(folder, db, "lambda row: row")
    deploy_with(folder, db, "lambda row: row")
    assert column(db) == [0, 1, 2, 3, 4]


def test_older_rows_are_adopted_if_no_conversion_has_begun(folder, db):
    fill(db)
    users(version=1).put(db, User(5, "new", 5))
    folder.make([users(version=1)], "initial")
    folder.deploy(db)
    assert column(db) == [0, 1, 2, 3, 4, 5]


def test_an_upgrade_that_only_a_reader_has_had_must_be_applied_first(folder, db):
    fill(db, index=["email"])
    new = users(index=["email"], version=1)
    remove_schema(db, new, noted={"1": int(db.current_timestamp())})
    folder.make([new], "initial")
    assert_refused(folder, db, f"keys 0, 1, 2, 3, 4 .*needs an upgrade function.*{ADVICE}")
    deploy_with(folder, db, TO_CENTS)
    assert column(db) == CENTS


OLD_PROGRAM = """
import dataclasses, sys, pytikv
from pytikv.model import Table
from pytikv.model.catalog import leases  # its path in that release
leases.LEASE_S = float(sys.argv[2])
User = dataclasses.make_dataclass("User", [("id", int), ("email", str), ("credit", int, 0)])

def to_cents(user):
    return dataclasses.replace(user, credit=user.credit * 100)

def watch(progress):
    if progress.rows >= 2:
        raise InterruptedError

with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    try:
        Table("user", User, key="id", version=1).migrate(db, convert=to_cents, batch=2, on_progress=watch)
    except InterruptedError:
        pass
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.own_server("it shortens the leases")
def test_finish_refuses_a_conversion_that_an_earlier_version_has_left(folder, new_place, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.05)
    place = new_place("served v2")
    command = [sys.executable, "-P", "-c", OLD_PROGRAM, place.url, str(leases.LEASE_S)]
    with place.connect() as db:
        fill(db)
        new = users(version=1)
        folder.make([new], "initial")
        folder.apply(db)
        subprocess.run(command, env=environment_of(dict(RELEASES)["0.4.1"], tmp_path), check=True, timeout=120)
        with pytest.raises(SchemaError, match=r"keys 2, 3, 4 .*migrate to version 1 is unfinished.*with put"):
            folder.finish(db)
        new.put_many(db, [to_cents(new.get(db, key)) for key in (2, 3, 4)])
        folder.finish(db)
        assert column(db) == CENTS
