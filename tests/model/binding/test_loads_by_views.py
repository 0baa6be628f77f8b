"""A load or batch judges a row together with the stored fields that its class omits."""

import pytest

from pytikv.model import Table, columns
from pytikv.model.bulk import load
from tests.model.binding.stores import create, dataclass

Item = dataclass("Item", id=int, name=str, price=int)
Price = dataclass("Price", id=int, price=int)


def in_batch(db, table, records):
    with db.batch() as writer:
        for record in records:
            writer.put(table, record)


@pytest.mark.parametrize("write", [load, in_batch])
@pytest.mark.parametrize("rules", [{}, {"unique": ["name"]}, {"checks": {"named": columns(Item).name != ""}}])
def test_existing_rows_keep_a_required_field(db, write, rules):
    items = Table("item", Item, key="id", **rules)
    create(db, items)
    items.put_many(db, [Item(id=id, name=f"item {id}", price=1) for id in range(3)])
    write(db, Table("item", Price, key="id"), [Price(id=id, price=2) for id in range(3)])
    assert items.select().all(db) == [Item(id=id, name=f"item {id}", price=2) for id in range(3)]
