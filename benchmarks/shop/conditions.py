"""The twelve consistency conditions of TPC-C (clause 3.3.2), and totals that must match the acknowledged commits."""

import collections
import dataclasses
import operator
from collections.abc import Iterable, Iterator
from typing import Any

from shop.rows import DELIVERED_ORDERS, Customer, District, History, Line, OpenOrder, Order, Rows, Warehouse

CHECKED_KINDS = (Warehouse, District, Customer, History, Order, OpenOrder, Line)


@dataclasses.dataclass
class Totals:
    orders: int = 0
    paid: int = 0
    delivered: int = 0

    @classmethod
    def of(cls, rows: Rows) -> Totals:
        paid = sum(warehouse.ytd for warehouse in rows[Warehouse])
        return cls(len(rows[Order]), paid, len(rows[Order]) - len(rows[OpenOrder]))


def faults_of(before: Totals, added: Totals, rows: Rows) -> list[str]:
    """Tell what is wrong with the rows of a shop after a race, which has `added` to the totals from `before`."""
    checks = [*_of_warehouses(rows), *_of_districts(rows), *_of_orders(rows), *_of_customers(rows)]
    broken = sorted({condition for condition, holds in checks if not holds})
    faults = [f"condition {condition} is broken" for condition in broken]
    for name, stored in dataclasses.asdict(Totals.of(rows)).items():
        expected = getattr(before, name) + getattr(added, name)
        if stored != expected:
            faults.append(f"the total `{name}` is {stored}, but the commits make it {expected}")
    return faults


def _by(rows: Iterable[Any], *fields: str) -> dict[Any, list[Any]]:
    groups, key_of = collections.defaultdict(list), operator.attrgetter(*fields)
    for row in rows:
        groups[key_of(row)].append(row)
    return groups


def _amount(rows: Iterable[History | Line]) -> int:
    return sum(row.amount for row in rows)


def _of_warehouses(rows: Rows) -> Iterator[tuple[int, bool]]:
    districts, history = _by(rows[District], "warehouse"), _by(rows[History], "warehouse")
    for warehouse in rows[Warehouse]:
        yield 1, warehouse.ytd == sum(district.ytd for district in districts[warehouse.id])
        yield 8, warehouse.ytd == _amount(history[warehouse.id])


def _of_districts(rows: Rows) -> Iterator[tuple[int, bool]]:
    kinds = (Order, OpenOrder, Line, History, Customer)
    by_district = {kind: _by(rows[kind], "warehouse", "district") for kind in kinds}
    for district in rows[District]:
        own = {kind: by_district[kind][district.warehouse, district.id] for kind in kinds}
        open_ids = [order.order_id for order in own[OpenOrder]]
        yield 2, district.next_order - 1 == max((order.id for order in own[Order]), default=0)
        if open_ids:
            yield 2, district.next_order - 1 == max(open_ids)
            yield 3, max(open_ids) - min(open_ids) + 1 == len(open_ids)
        yield 4, sum(order.line_count for order in own[Order]) == len(own[Line])
        yield 9, district.ytd == _amount(own[History])
        # The specification states this condition for a new shop. Counting the deliveries makes it hold later too.
        deliveries = sum(customer.deliveries for customer in own[Customer])
        yield 11, len(own[Order]) - len(open_ids) == DELIVERED_ORDERS + deliveries


def _of_orders(rows: Rows) -> Iterator[tuple[int, bool]]:
    lines = _by(rows[Line], "warehouse", "district", "order_id")
    open_orders = _by(rows[OpenOrder], "warehouse", "district", "order_id")
    for order in rows[Order]:
        key, is_delivered = (order.warehouse, order.district, order.id), order.carrier is not None
        yield 5, is_delivered == (key not in open_orders)
        yield 6, order.line_count == len(lines[key])
        yield 7, all(line.is_delivered == is_delivered for line in lines[key])


def _of_customers(rows: Rows) -> Iterator[tuple[int, bool]]:
    delivered = _by((line for line in rows[Line] if line.is_delivered), "warehouse", "district", "order_id")
    orders = _by(rows[Order], "warehouse", "district", "customer")
    history = _by(rows[History], "customer_warehouse", "customer_district", "customer")
    for customer in rows[Customer]:
        key = (customer.warehouse, customer.district, customer.id)
        received = sum(_amount(delivered[order.warehouse, order.district, order.id]) for order in orders[key])
        yield 10, customer.balance == received - _amount(history[key])
        yield 12, customer.balance + customer.paid == received
