"""An adoption refuses a table in which some rows still await a conversion, and its advice completes the conversion."""

import dataclasses
import subprocess
import sys

import pytest

from pytikv import model
from pytikv.model import SchemaError, columns
from pytikv.model.catalog import leases
from pytikv.model.catalog.row import CatalogRow
from tests.model.migrations.runner.shop import User, column, fill, pairs, users
from tests.support.releases import RELEASES, environment_of
from tests.support.waivers import ignores_waivers

CENTS = [0, 100, 200, 300, 400]


@pytest.fixture
def db(db):
    return db


def lenient(db):
    return db.with_options(strict=False, isolation="serializable")


def to_cents(user):
    return dataclasses.replace(user, credit=user.credit * 100)


class Killed(Exception):
    pass


def interrupt(db, table, **options):
    def kill(progress):
        if progress.rows >= 2:
            raise Killed

    with pytest.raises(Killed):
        table.migrate(lenient(db), batch=2, on_progress=kill, **options)


def assert_refused(folder, db, reason):
    before = pairs(db)
    for options in ({}, {"dry_run": True}, {"stopped": True}):
        with pytest.raises(SchemaError, match=f"cannot adopt table 'user'.*{reason}") as caught:
            folder.apply(db, **options)
        assert "rewrite these rows" not in str(caught.value)
    assert pairs(db) == before


@ignores_waivers
@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_an_interrupted_conversion_must_be_finished_first(folder, db, keys):
    fill(db, keys=keys)
    new = users(version=1, keys=keys)
    interrupt(db, new, convert=to_cents)
    folder.make([new], "initial")
    assert_refused(folder, db, r"keys 2, 3, 4 .*migrate to version 1 is unfinished.*strict=False.*the same convert")
    new.migrate(lenient(db), convert=to_cents)
    folder.deploy(db)
    assert [new.get(db, key).credit for key in range(5)] == CENTS


@ignores_waivers
def test_a_write_of_the_old_release_does_not_hide_the_interruption(folder, db):
    fill(db)
    new = users(version=1)
    interrupt(db, new, convert=to_cents)
    users().put(db, User(5, "new", 5))
    folder.make([new], "initial")
    assert_refused(folder, db, "keys 2, 3, 4, 5 .*migrate to version 1 is unfinished")
    new.migrate(lenient(db), convert=to_cents)
    folder.deploy(db)
    assert column(db) == [*CENTS, 500]


def test_an_interrupted_migrate_without_convert_needs_no_function(folder, db):
    fill(db)
    new = users(version=1)
    interrupt(db, new)
    folder.make([new], "initial")
    assert_refused(folder, db, r"call table\.migrate\(db\)")
    new.migrate(db)
    folder.deploy(db)
    assert column(db) == [0, 1, 2, 3, 4]


def test_older_rows_are_adopted_if_no_conversion_has_begun(folder, db):
    fill(db)
    users(version=1).put(db, User(5, "new", 5))
    folder.make([users(version=1)], "initial")
    folder.deploy(db)
    assert column(db) == [0, 1, 2, 3, 4, 5]


@ignores_waivers
def test_an_upgrade_that_only_a_reader_has_had_must_be_applied_first(folder, db):
    # A reader asks for notes only in a table of some size.
    fill(db, 300, index=["email"])
    reader = users(index=["email"], version=1, upgrade={0: lambda row: row | {"credit": row["credit"] * 100}})
    assert reader.select(columns(User).email == "3@shop").all(lenient(db)) == [User(3, "3@shop", 300)]
    row = CatalogRow.decode(db.snapshot().get(reader.schema.place.catalog_key))
    assert (list(row.noted), row.stored_memory.get("upgrades")) == (["1"], None)

    folder.make([users(index=["email"], version=1)], "initial")
    assert_refused(folder, db, "300 rows.*needs an upgrade function.*pytikv table apply")
    model.apply(lenient(db), [reader])
    folder.deploy(db)
    assert column(db) == [100 * key for key in range(300)]


OLD_PROGRAM = """
import dataclasses, sys, pytikv
from pytikv.model import Table
from pytikv.model.catalog import leases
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
