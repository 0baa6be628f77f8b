import dataclasses

import pytest

from pytikv.model import Index, Table
from tests.model.queries.conftest import db, new_prefix

__all__ = ["db", "new_prefix"]


@dataclasses.dataclass
class Item:
    id: int
    shelf: int
    stock: int | None = 3
    place: int | None = None
    note: str = ""
    tags: list[str] = dataclasses.field(default_factory=list)


def items_table(prefix, **options):
    index = ["shelf", "stock", Index("tags", each="tags")]
    return Table("item", Item, key="id", unique=["place"], index=index, prefix=prefix, **options)


def six_items():
    return [Item(id, id % 2, place=id, tags=["new"]) for id in range(6)]


@pytest.fixture
def items(db, new_prefix):
    table = items_table(new_prefix())
    table.put_many(db, six_items())
    return table


@pytest.fixture
def short_races(monkeypatch):
    """Let a few rows take several rounds of a race, and reach its limit of memory."""
    for module in ("planning.optimizer", "running.index_scan", "running.plan_race"):
        monkeypatch.setattr(f"pytikv.model.queries.{module}.FIRST_KEYS", 1)
    for module in ("semi_join", "index_scan", "plan_race"):
        monkeypatch.setattr(f"pytikv.model.queries.running.{module}.MAX_HELD", 6)
    monkeypatch.setattr("pytikv.model.queries.running.sorting._HELD_BYTES", 100)
    monkeypatch.setattr("pytikv.model.queries.running.sorting.MAX_FETCHED", 2)
