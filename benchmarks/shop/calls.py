"""The input of the five transactions, in the mix of the specification, and the rules that both stores share."""

import random
from typing import NamedTuple

from shop.rows import CUSTOMERS, DISTRICTS, MOST_LINES, Customer, Line, Order, Size, Stock, last_name

RECENT_ORDERS = 20
"""Stock-Level looks at so many orders."""
_UNKNOWN_ITEM = 0


class UnknownItem(Exception):
    """One order in a hundred names an item that does not exist, and is rolled back."""


class Wish(NamedTuple):
    """A line of a new order."""

    supplier: int
    item: int
    quantity: int


class Who(NamedTuple):
    """A customer, who is found by the last name if one is given."""

    warehouse: int
    district: int
    id: int
    last_name: str | None


class NewOrder(NamedTuple):
    warehouse: int
    district: int
    customer: int
    wishes: list[Wish]

    def fill(self, order_id: int, prices: list[int], stocks: list[Stock]) -> list[Line]:
        """Take the goods from the stocks, and return the lines. Both lists are in the order of the wishes."""
        lines = []
        for number, (wish, price, stock) in enumerate(zip(self.wishes, prices, stocks, strict=True), 1):
            stock.take(wish.quantity, is_remote=wish.supplier != self.warehouse)
            lines.append(Line(self.warehouse, self.district, order_id, number, *wish, wish.quantity * price))
        return lines


class Payment(NamedTuple):
    warehouse: int
    district: int
    who: Who
    amount: int


class OrderStatus(NamedTuple):
    who: Who


class Delivery(NamedTuple):
    warehouse: int
    carrier: int

    def hand_over(self, order: Order, buyer: Customer, lines: list[Line]) -> None:
        """Mark an order and its lines as delivered, and charge the buyer."""
        for line in lines:
            line.is_delivered = True
            buyer.balance += line.amount
        order.carrier = self.carrier
        buyer.deliveries += 1


class StockLevel(NamedTuple):
    warehouse: int
    district: int
    threshold: int


Call = NewOrder | Payment | OrderStatus | Delivery | StockLevel
MIX: dict[type, int] = {NewOrder: 45, Payment: 43, OrderStatus: 4, Delivery: 4, StockLevel: 4}


def total_of(lines: list[Line], discount: int, tax: int) -> int:
    """Return what an order costs."""
    return sum(line.amount for line in lines) * (10_000 - discount) * (10_000 + tax) // 10_000**2


def middle(customers: list[int]) -> int:
    """Choose among the customers of one last name, which are sorted by their first names."""
    return customers[(len(customers) - 1) // 2]


class Terminal:
    """Draws calls. Each goes to a random warehouse, so all workers compete."""

    def __init__(self, size: Size, rng: random.Random) -> None:
        self._size = size
        self._rng = rng

    def next_call(self) -> Call:
        rng = self._rng
        [kind] = rng.choices(list(MIX), list(MIX.values()))
        warehouse, district = rng.randint(1, self._size.warehouses), rng.choice(DISTRICTS)
        if kind is NewOrder:
            return NewOrder(warehouse, district, self._customer(), self._wishes(warehouse))
        if kind is Payment:
            home = self._sometimes_another(warehouse, share=0.15)
            who = self._who(home, district if home == warehouse else rng.choice(DISTRICTS))
            return Payment(warehouse, district, who, amount=rng.randint(100, 500_000))
        if kind is OrderStatus:
            return OrderStatus(self._who(warehouse, district))
        if kind is Delivery:
            return Delivery(warehouse, carrier=rng.randint(1, 10))
        return StockLevel(warehouse, district, threshold=rng.randint(10, 20))

    def _wishes(self, warehouse: int) -> list[Wish]:
        rng = self._rng
        items = sorted({self._skewed(511, self._size.items) for _ in range(rng.randint(5, MOST_LINES))})
        if rng.random() < 0.01:
            items.append(_UNKNOWN_ITEM)
        return [Wish(self._sometimes_another(warehouse, share=0.01), item, rng.randint(1, 10)) for item in items]

    def _who(self, warehouse: int, district: int) -> Who:
        customer = self._customer()
        is_by_name = self._rng.random() < 0.6
        return Who(warehouse, district, customer, last_name(customer) if is_by_name else None)

    def _customer(self) -> int:
        return self._skewed(7, CUSTOMERS)

    def _sometimes_another(self, warehouse: int, share: float) -> int:
        others = [other for other in range(1, self._size.warehouses + 1) if other != warehouse]
        if others and self._rng.random() < share:
            return self._rng.choice(others)
        return warehouse

    def _skewed(self, mask: int, highest: int) -> int:
        """Draw from 1 to `highest`, unevenly. This is the specification's NURand."""
        return (self._rng.randint(0, mask) | self._rng.randint(1, highest)) % highest + 1
