"""A path that was only tried changes no answer, no error and no conflict."""

from dataclasses import dataclass

import pytest

from pytikv import ReadConflict
from pytikv.client.txn.serializable import read_log
from pytikv.model import Table


@dataclass
class Order:
    id: int
    customer: int
    status: str


orders = Table("order", Order, key="id", index=["customer", "status"])


def test_a_range_that_a_losing_path_has_read_first_is_still_checked(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 0)
    orders.put_many(db, [Order(2 * number, number, "paid") for number in range(20)])
    txn = db.begin(isolation="serializable")
    assert orders.select(customer=7, status="paid").count(txn) == 1
    assert len(orders.select(status="paid").all(txn)) == 20
    assert orders.select(customer=8).count(txn) == 1
    orders.insert(db, Order(5, 99, "paid"))
    txn.put(b"report", b"20")
    with pytest.raises(ReadConflict):
        txn.commit()
