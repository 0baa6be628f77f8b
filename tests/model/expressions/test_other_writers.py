"""A table without migrations has an index with expressions, and other declarations and earlier versions use it."""

import dataclasses
import json
import subprocess
import sys

import pytest

from pytikv.model import Index, SchemaError, Table, UniqueViolation, columns
from pytikv.model.schema.catalog import leases
from pytikv.model.schema.catalog.row import CatalogRow
from tests.support.releases import RELEASES, environment_of
from tests.support.table_parts import catalog_key_of, catalog_of
from tests.support.unstored_tables import put_unstored


def class_of(**fields):
    return dataclasses.make_dataclass(
        "Row", [("id", int), *((name, hint | None, None) for name, hint in fields.items())]
    )


Row = class_of(email=str, deleted=int)
c = columns(Row)
IS_LIVE = c.deleted == None  # noqa: E711
LOGIN = Index(c.email.lower(), where=IS_LIVE, name="login")


def filled(db):
    users = Table("user", Row, key="id", unique=[LOGIN])
    users.put_many(db, [Row(1, "Ann"), Row(2, "Bob", 5)])
    return users


def ids_of(db, users, email):
    return users.select(c.email.lower() == email, IS_LIVE).values("id").all(db)


def test_the_stored_form(db):
    key = catalog_key_of(filled(db))
    form = json.loads(db.snapshot().get(key))["forms"]["login"]
    assert form["fields"] == ["email.lower()"]
    assert form["expressions"] == {
        "format": 1,
        "where": {"format": 1, "condition": ["in", "deleted", None]},
        "names": {"deleted": ["deleted"], "email": ["email"]},
        "types": {"deleted": "integer", "email": "text"},
    }


def test_a_writer_maintains_an_index_that_it_does_not_declare(db):
    users, script = filled(db), Table("user", class_of(email=str, deleted=int), key="id")
    with pytest.raises(UniqueViolation):
        script.put(db, script.cls(3, "ANN"))
    script.update(db, 2, deleted=None)
    script.delete(db, 1)
    assert (ids_of(db, users, "ann"), ids_of(db, users, "bob")) == ([], [2])
    assert not users.check(db).problems


def test_a_writer_does_not_need_all_fields(db):
    users, script = filled(db), Table("user", class_of(email=str), key="id")
    script.update(db, 1, email="Cy")
    script.update(db, 2, email="CY")
    assert ids_of(db, users, "cy") == [1]
    assert not users.check(db).problems


@pytest.mark.parametrize("fields", [{"email": str, "deleted": str}, {"email": int, "deleted": int}])
def test_a_writer_that_cannot_compute_the_entries_is_refused(db, fields):
    users, script = filled(db), Table("user", class_of(**fields), key="id")
    with pytest.raises(SchemaError, match="their values are stored differently"):
        script.put(db, script.cls(3))
    assert ids_of(db, users, "ann") == [1]


@pytest.mark.parametrize(
    "changed",
    [
        Index(c.email.casefold(), where=IS_LIVE, name="login"),
        Index("email", where=IS_LIVE, name="login"),
        Index(c.email.lower(), where=~IS_LIVE, name="login"),
    ],
)
def test_a_changed_expression_needs_a_build(db, changed):
    users, later = filled(db), Table("user", Row, key="id", unique=[changed])
    with pytest.raises(SchemaError, match="declared differently from the stored one"):
        later.select().using("login").all(db)
    with pytest.raises(SchemaError, match="declared differently from the stored one"):
        later.put(db, Row(3, "Cy"))
    users.put(db, Row(3, "Cy"))
    assert ids_of(db, users, "cy") == [3]

    Table("user", Row, key="id").drop_index(db, "login")
    later.build_index(db, "login")
    assert not later.check(db).problems


def test_renamed_fields_keep_the_index(db):
    put_unstored(db, Table("user", Row, key="id", unique=[LOGIN]), Row(1, "Ann"), Row(2, "Bob", 5))
    cls = class_of(mail=str, gone=int)
    new = columns(cls)
    login = Index(new.mail.lower(), where=new.gone.in_([None]), name="login")
    later = Table("user", cls, key="id", unique=[login], renamed={"email": "mail", "deleted": "gone"})
    later.update(db, 2, gone=None)
    assert later.select(new.mail.lower() >= "a", gone=None).values("id").all(db) == [1, 2]
    assert not later.check(db).problems


def test_a_new_index_is_built(db):
    Table("user", Row, key="id").put(db, Row(1, "Ann"))
    users = Table("user", Row, key="id", unique=[LOGIN])
    users.build_index(db, "login")
    assert ids_of(db, users, "ann") == [1]


@pytest.mark.parametrize("edit", [dict.clear, lambda forms: forms["login"]["expressions"].update(format=2)])
def test_entries_of_an_unknown_form_are_neither_read_nor_maintained(db, edit):
    users = filled(db)
    row = CatalogRow.decode(db.snapshot().get(catalog_key_of(users)))
    edit(row.forms)
    write_plan = catalog_of(users).declaration.write_plan(row)
    assert (list(write_plan.usable), list(write_plan.blocked)) == ([], ["login"])


EARLIER_PROGRAM = """
import dataclasses, sys, warnings, pytikv
from pytikv.model import Index, SchemaError, Table
from pytikv.model.catalog import leases  # its path in that release
leases.LEASE_S = 0.05
warnings.simplefilter("ignore")
Row = dataclasses.make_dataclass("Row", [("id", int), ("email", str | None, None), ("deleted", int | None, None)])
look_alikes = [Index("email", name="part"), Index("email", where=lambda row: True, name="where")]
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    declared = Table("declared", Row, key="id", index=look_alikes)
    for index in ("part", "where"):
        try:
            sys.exit(f"it has read {list(declared.query(db.snapshot(), index=index))}")
        except SchemaError:
            pass
    for table in (declared, Table("undeclared", Row, key="id")):
        db.run(lambda txn: table.put_many(txn, [Row(1, "Ann", 5), Row(2, "ANN")]))
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("commit", ["ff8a47f2", "8bcb9f03"])
def test_an_earlier_version_neither_reads_nor_maintains_such_an_index(new_place, monkeypatch, tmp_path, commit):
    monkeypatch.setattr(leases, "LEASE_S", 0.05)
    place = new_place("served v1")
    indexes = [Index(c.email.lower(), name="part"), Index("email", where=IS_LIVE, name="where")]
    tables = [Table(name, Row, key="id", index=indexes) for name in ("declared", "undeclared")]
    with place.connect() as db:
        for table in tables:
            table.put(db, Row(1, "Ann"))
        command = [sys.executable, "-c", EARLIER_PROGRAM, place.url]
        subprocess.run(command, cwd=tmp_path, env=environment_of(commit, tmp_path), check=True, timeout=120)

        for table in tables:
            for index, condition, found in [("part", c.email.lower() == "ann", 2), ("where", IS_LIVE, 1)]:
                with pytest.raises(SchemaError, match="is missing"):
                    table.select(condition).count(db)
                table.build_index(db, index)
                assert table.select(condition).count(db) == found
            assert not table.check(db).problems


WITH_ALIASES = """
import dataclasses, datetime, sys, pytikv
from typing import Any
from pytikv.model import Index, Table, UniqueViolation, columns
type Maybe[T] = T | None
Row = dataclasses.make_dataclass("Row", [("id", int), ("email", Maybe[str]), ("deleted", Maybe[datetime.datetime])])
c = columns(Row)
users = Table("user", Row, key="id", unique=[Index("email", where=c.deleted == None, name="login")])
with pytikv.connect(sys.argv[1]) as db:
    count = users.select().count(db)
    users.put(db, Row(count, f"user {count}", None))
    users.put(db, Row(count + 1, "user 0", datetime.datetime.now(datetime.UTC)))
    for live in range(0, count + 1, 2):
        try:
            sys.exit(f"a duplicate was stored: {users.put(db, Row(99, f'user {live}', None))}")
        except UniqueViolation:
            pass
    assert not users.check(db).problems
"""


@pytest.fixture
def run_program(new_place, tmp_path):
    """Return a function that runs a program on one store, with this version or with a release."""
    url = new_place("served v1").url

    def run(program, release=None):
        environment = release and environment_of(dict(RELEASES)[release], tmp_path)
        command = [sys.executable, "-c", program, url]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)

    return run


@pytest.mark.long
@pytest.mark.process
def test_an_index_stays_usable_if_an_earlier_version_did_not_know_the_type_of_its_input(run_program):
    for release in ("0.6.1", None, "0.6.1"):
        done = run_program(WITH_ALIASES, release)
        assert done.returncode == 0, done.stderr


@pytest.mark.long
@pytest.mark.process
def test_an_input_that_was_declared_as_any_gets_a_type_only_by_a_migration(run_program):
    untyped = WITH_ALIASES.replace("Maybe[datetime.datetime]", "Any").replace(
        "datetime.datetime.now(datetime.UTC)", "1"
    )
    assert run_program(untyped, "0.6.1").returncode == 0
    assert "allows fewer values than Any" in run_program(WITH_ALIASES).stderr


def test_another_writer_cannot_maintain_an_expression_whose_condition_is_a_function(db):
    login = Index(c.email.lower(), where=lambda row: row.deleted is None, name="login")
    users, script = Table("user", Row, key="id", index=[login]), Table("user", Row, key="id")
    query = users.select(c.email.lower() == "ann").using("login").values("id")
    put_unstored(db, users, Row(1, "Ann"))
    with pytest.raises(SchemaError, match="its index 'login' was computed by code"):
        script.put_many(db, [Row(2, "ANN"), Row(3, "ann", 5)])
    assert query.all(db) == [1]
