"""The plain updates of a job store the same fields as the table's writer."""

import dataclasses
from datetime import UTC, datetime

import pydantic
import pytest

from pytikv.errors import TikvError
from pytikv.model import Index, Ref, Table
from pytikv.model.rows.plain_updates import PlainUpdates
from tests.support.stored_data import stored_data
from tests.support.table_parts import codec_of, layout_of

PAST, FUTURE = datetime(2001, 1, 1, tzinfo=UTC), datetime(2101, 1, 1, tzinfo=UTC)


@dataclasses.dataclass
class Item:
    id: int
    shelf: int
    label: str = ""
    ends: datetime | None = None
    revision: int = 0
    size: int = 5


class ItemModel(pydantic.BaseModel):
    id: int
    shelf: int
    label: str = ""
    size: int = 5


@dataclasses.dataclass
class OtherItem:
    """The class of another release, which lacks `size` and has a further field."""

    id: int
    shelf: int
    label: str = ""
    ends: datetime | None = None
    colour: str = "red"


@dataclasses.dataclass
class EarlierItem:
    """The class before it got `size`."""

    id: int
    shelf: int
    label: str = ""
    ends: datetime | None = None
    revision: int = 0


@dataclasses.dataclass
class Shelf:
    id: int


DECLARATIONS = {
    "bare": {},
    "compressed": {"compress": True, "index": ["shelf"]},
    "indexes": {"index": ["shelf", Index("label", covering=["shelf"])], "unique": [("shelf", "id")]},
    "expiry": {"expires": "ends", "shards": 2},
    "revision": {"revision": "revision", "codec": "msgpack"},
    "reference": {"index": ["shelf"]},
    "pydantic": {"index": ["shelf"]},
}


def relabel(item):
    changes = [{}, {"label": "new"}, {"size": item.size + 1}, {"shelf": (item.shelf + 1) % 3}, {"size": 5}]
    return changes[item.id % 5]


JOBS = {
    "backfill": lambda db, declare: declare().select().allow_scan().backfill(db, relabel, batch=4),
    "misfit": lambda db, declare: declare().select().allow_scan().backfill(db, misfit_at_12, batch=4),
}


def misfit_at_12(item):
    return {"size": "large" if item.id == 12 else 6}


def store_as(cls, db, table, rows):
    layout, codec = layout_of(table), codec_of(Table(cls.__name__, cls, key="id", codec=codec_of(table).name))
    with db.begin() as txn:
        for row in rows:
            record = cls(row.id, row.shelf, row.label, getattr(row, "ends", None))
            txn.put(layout.row_key(layout.encoded(row.id)), codec.encode(record))


def outcome(place, name, job):
    """Run a job on rows of three releases, and return its result with the stored rows and entries."""
    options, cls = DECLARATIONS[name], ItemModel if name == "pydantic" else Item
    shelves = Table("shelf", Shelf, key="id")
    if name == "reference":
        options = options | {"refs": {"shelf": Ref(shelves)}}

    def declare(**more):
        return Table("item", cls, key="id", **options | more)

    with place.connect() as db:
        shelves.put_many(db, map(Shelf, range(3)))
        table = declare()
        table.put_many(
            db,
            [cls(id=at, shelf=at % 3, label="x" * 9 * at, ends=[FUTURE, PAST, None][at % 7 % 3]) for at in range(20)],
        )
        rows = table.select().allow_scan().all(db)
        store_as(OtherItem, db, table, rows[7::2])
        store_as(EarlierItem, db, table, rows[2::4])
        try:
            result = JOBS[job](db, declare)
        except TikvError as error:
            result = str(error)
        return result, stored_data(db, table)


@pytest.mark.own_server("it compares two ways of the client")
@pytest.mark.parametrize("name", DECLARATIONS)
@pytest.mark.parametrize("job", JOBS)
def test_a_job_ends_alike_with_and_without_plain_updates(new_place, monkeypatch, name, job):
    verdicts, are_possible = [], PlainUpdates.are_possible

    def noting(self, write_plan):
        verdicts.append(are_possible(self, write_plan))
        return verdicts[-1]

    monkeypatch.setattr(PlainUpdates, "are_possible", noting)
    quick = outcome(new_place(), name, job)
    assert any(verdicts)
    monkeypatch.setattr(PlainUpdates, "are_possible", lambda self, write_plan: False)
    assert quick == outcome(new_place(), name, job)
