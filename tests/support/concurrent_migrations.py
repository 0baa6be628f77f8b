"""Runs a migration in the middle of a script's job."""

import datetime
import functools

import pytest

from pytikv.model import Migrations, Ref, Table
from tests.model.binding.stores import dataclass
from tests.support.table_parts import field_names_of

ROWS = 4
FIELDS = {"until": datetime.datetime | None, "owner": int, "rank": int, "size": int}
RELEASES = {
    "drop of an indexed field": {"without": "rank", "index": ["owner"]},
    "drop of a plain field": {"without": "size"},
    "drop of an index": {"index": ["owner"]},
    "wider type": {"size": int | None},
}


def tables(without="", index=("owner", "rank"), **types):
    owners = Table("owner", dataclass("Owner", id=int), key="id")
    fields = {name: hint for name, hint in (FIELDS | types).items() if name != without}
    options = {"index": list(index), "expires": "until", "refs": {"owner": Ref(owners, "cascade")}}
    return owners, Table("item", dataclass("Item", id=int, **fields), key="id", **options)


def script():
    return Table("item", dataclass("Item", id=int, until=datetime.datetime | None), key="id", expires="until")


@pytest.fixture
def clients(new_place):
    """The client of a script, and that of the migrations."""
    place = new_place()
    with place.connect() as db, place.connect() as operator:
        yield db, operator


def deploy(db, folder, release, until=None):
    """Store some rows. Return a function that runs the whole next migration at its first call."""
    (owners, old), new, migrations = tables(), tables(**RELEASES[release]), Migrations(folder)
    migrations.make([owners, old], "first")
    migrations.apply(db)
    owners.put(db, owners.cls(id=1))
    old.put_many(db, [old.cls(id=id, until=until, owner=1, rank=id, size=id) for id in range(ROWS)])
    drops = [f"item.{field}" for field in FIELDS if field not in field_names_of(new[1])]
    migrations.make(new, "second", drops=drops, values=dict.fromkeys(drops, 0))

    @functools.cache
    def migrate():
        migrations.apply(db, stopped=True)
        if release == "wider type":
            new[1].select(id=ROWS - 1).update(db, size=None)

    return migrate
