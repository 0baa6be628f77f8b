"""What the tests of automatic schemas share. A script also imports it with pytikv 0.6."""

import dataclasses

from pytikv.model import Table


def record(name="Row", /, **fields):
    """Return a dataclass. A field is a type, or a type and a default."""
    listed = [(key, *kind) if isinstance(kind, tuple) else (key, kind) for key, kind in fields.items()]
    return dataclasses.make_dataclass(name, listed)


def table(name="t", /, *, options=None, **fields):
    """Return one release of a table whose class has an `id` and some further fields."""
    return Table(name, record(id=int, **fields), key="id", **(options or {}))


def pairs(db):
    return dict(db.snapshot().scan())


def dicts(db, one):
    return [dataclasses.asdict(row) for row in one.select().all(db)]
