"""What the tests of changed tables share."""

import dataclasses
import json

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.model import SchemaError, Table, plan
from pytikv.model.catalog.leases import Leases
from tests.support.table_parts import catalog_key_of


@pytest.fixture
def db():
    with pytikv.TransactionClient.connect("embedded://:memory:") as client:
        yield client


def record(name="Row", /, **fields):
    """Return a dataclass. A field is a type, or a type and a default."""
    listed = [(key, *kind) if isinstance(kind, tuple) else (key, kind) for key, kind in fields.items()]
    return dataclasses.make_dataclass(name, listed)


def table(cls=None, /, *, options=None, **fields):
    """Return one release of the table `t`, whose class has an `id` and some further fields."""
    return Table("t", cls or record(id=int, **fields), key="id", **(options or {}))


def running(db, one, **values):
    """Let a release write the row 1."""
    one.put(db, one.cls(id=1, **values))
    return one


def aged(db, one, **values):
    """Like `running`, in a table of which the catalog does not know that its rows have all fields."""
    running(db, one, **values)
    key = catalog_key_of(one)

    def forget(txn):
        txn.put(key, json.dumps({**json.loads(txn.get(key)), "facts": {}}).encode())

    db.run(forget)
    Leases.of(backend_of(core_of(db)), key).revoke()
    return one


def restart(db):
    """Make the client forget which declarations it has let in, as a new process has."""
    Leases.of(backend_of(core_of(db)), catalog_key_of(table())).admitted.clear()


def again(db, one):
    """Return a release as a new process has it."""
    restart(db)
    return Table("t", one.cls, key="id")


def assert_refused(db, one, subject, match=""):
    """Check that `plan` announces the refusal, and that a read and a write then get it."""
    assert {step.action for step in plan(db, [one]) if step.is_refused and step.subject == subject} == {"unsafe"}
    for call in (lambda: one.get(db, 1), lambda: one.delete(db, 1)):
        with pytest.raises(SchemaError, match=rf"{match}.*pytikv table accept.* {subject}\b"):
            call()
