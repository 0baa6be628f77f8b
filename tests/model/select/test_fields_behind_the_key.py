"""Pages return each row once, even if the index has more fields after those of the table's key."""

import dataclasses
import itertools
import random

import pytest

from pytikv.model import Desc, Table
from tests.model.select.chains import all_pages


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    status: str | None


STATUSES = ["new", "paid", None]
LAYOUTS = {
    "ascending": {"index": [("customer", "id", "status"), "status"]},
    "descending": {"index": [("customer", "id", Desc("status")), "status"]},
    "with a descending id": {"index": [("customer", Desc("id"), "status"), "status"]},
    "unique": {"unique": [("customer", "id", "status")], "index": ["status"]},
    "unique and descending": {"unique": [("customer", "id", Desc("status"))], "index": ["status"]},
    "with shards": {"index": [("customer", "id", "status"), "status"], "shards": 2},
    "with text keys": {"index": [("customer", "id", "status"), "status"], "keys": "text"},
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_pages_have_each_row_once_for_every_list_of_values(db, new_prefix, layout):
    rng = random.Random(0)
    orders = Table("order", Order, key="id", prefix=new_prefix(), **LAYOUTS[layout])
    # In a small table, the key would be the cheapest path.
    rows = orders.put_many(db, [Order(id, id % 50, rng.choice(STATUSES)) for id in range(100, 600)])
    lists = itertools.permutations(STATUSES, 2)
    for statuses, customers, order in itertools.product(lists, [[0], [0, 1]], ["id", Desc("id")]):
        query = orders.select(orders.c.status.in_(statuses), orders.c.customer.in_(customers)).allow_sort().allow_scan()
        wanted = [row for row in rows if row.status in statuses and row.customer in customers]
        assert all_pages(query.order_by(order).limit(2), db) == (wanted if order == "id" else wanted[::-1])
