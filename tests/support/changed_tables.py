"""What the tests of changed tables share."""

import dataclasses

import pytest

import pytikv
from pytikv.model import Table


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
