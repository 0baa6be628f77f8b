"""The shop on pytikv in a second form, which asks for as many rows at once as it knows the keys of.

It has the tables and the results of `on_pytikv.py`, and uses only public calls. An optimistic transaction does not
fetch again what it has read, so the writes cost no round trips before the commit. The reads take no locks, so this form
is not meant for pessimistic transactions.
"""

import functools

from pytikv import AsyncTransaction, AsyncTransactionClient
from pytikv.model import Desc, multi_get
from shop import calls
from shop.calls import Delivery, NewOrder, OrderStatus, Payment, StockLevel, UnknownItem
from shop.on_pytikv import SHOWN_OF_CUSTOMER, Form, Tables
from shop.rows import DISTRICTS, MOST_LINES, History, Order


async def new_order(tables: Tables, txn: AsyncTransaction, call: NewOrder) -> int:
    """Return what the order costs. Raises UnknownItem."""
    place = (call.warehouse, call.district)
    wanted = {
        tables.districts: [place],
        tables.warehouses: [call.warehouse],
        tables.customers: [(*place, call.customer)],
        tables.items: [wish.item for wish in call.wishes],
        tables.stocks: [(wish.supplier, wish.item) for wish in call.wishes],
    }
    # Payments change other fields of these rows, and must not make this transaction fail.
    fields = {tables.warehouses: ["tax"], tables.customers: SHOWN_OF_CUSTOMER}
    found = await multi_get(txn, wanted, fields=fields)
    [district], [warehouse], [customer], items, stocks = (found[table] for table in wanted)
    if None in items:
        raise UnknownItem

    order_id = district.next_order
    district.next_order += 1
    lines = call.fill(order_id, [item.price for item in items], stocks)
    # Each insert must know that its keys are free. This finds it out for all three.
    key = (*place, order_id)
    await multi_get(txn, {tables.orders: [key], tables.open_orders: [key], tables.lines: _line_keys(key, len(lines))})
    await tables.districts.put(txn, district)
    await tables.store_order(txn, Order(*key, call.customer, len(lines)), lines, stocks)
    return calls.total_of(lines, customer["discount"], warehouse["tax"] + district.tax)


async def payment(db: AsyncTransactionClient, tables: Tables, txn: AsyncTransaction, call: Payment) -> int:
    """Return the customer's new balance."""
    place = (call.warehouse, call.district)
    key = await tables.key_of(txn, call.who)
    # If the insert took the id itself, it would need another trip to see that the key is free.
    history_id = await tables.history_ids.next(db)
    wanted = {
        tables.warehouses: [call.warehouse],
        tables.districts: [place],
        tables.customers: [key],
        tables.history: [history_id],
    }
    found = await multi_get(txn, wanted)
    [warehouse], [district], [customer], _ = (found[table] for table in wanted)

    warehouse.ytd += call.amount
    district.ytd += call.amount
    customer.pay(*place, call.amount)
    await tables.warehouses.put(txn, warehouse)
    await tables.districts.put(txn, district)
    await tables.customers.put(txn, customer)
    note = f"{warehouse.name}    {district.name}"
    await tables.history.insert(txn, History(*key, *place, call.amount, note, history_id))
    return customer.balance


async def order_status(tables: Tables, txn: AsyncTransaction, call: OrderStatus) -> int:
    """Read the customer's last order, and return their balance."""
    warehouse, district, customer_id = await tables.key_of(txn, call.who)
    own = tables.orders.select(warehouse=warehouse, district=district, customer=customer_id)
    # The index has the id, so the order's row can come together with its lines.
    order_id = await own.order_by(Desc("id")).values("id").first(txn)
    key = (warehouse, district, order_id)
    wanted = {
        tables.customers: [(warehouse, district, customer_id)],
        tables.orders: [key],
        tables.lines: _line_keys(key, MOST_LINES),
    }
    found = await multi_get(txn, wanted)
    [customer], [order], lines = (found[table] for table in wanted)
    assert sum(line is not None for line in lines) == order.line_count, "a read saw a part of an order"
    return customer.balance


async def delivery(tables: Tables, txn: AsyncTransaction, call: Delivery) -> int:
    """Deliver the oldest order of each district, and return how many there were."""
    orders = await _oldest_open_orders(tables, txn, call.warehouse)
    line_keys = [key for order in orders for key in _line_keys(_key(order), order.line_count)]
    buyer_keys = [(order.warehouse, order.district, order.customer) for order in orders]
    found = await multi_get(txn, {tables.customers: buyer_keys, tables.lines: line_keys})
    buyers, lines = found[tables.customers], found[tables.lines]

    for order, buyer in zip(orders, buyers, strict=True):
        own = [line for line in lines if line.district == order.district]
        call.hand_over(order, buyer, own)
    await tables.open_orders.delete_many(txn, [_key(order) for order in orders])
    await tables.orders.put_many(txn, orders)
    await tables.lines.put_many(txn, lines)
    await tables.customers.put_many(txn, buyers)
    return len(orders)


async def _oldest_open_orders(tables: Tables, txn: AsyncTransaction, warehouse: int) -> list[Order]:
    """Return the oldest open order of each district that has one.

    Each delivery takes an order from every district. So their oldest orders have the same id, and the first query
    finds them all, unless a district has run out of orders at some time.
    """
    oldest: dict[int, Order] = {}
    while left := [district for district in DISTRICTS if district not in oldest]:
        waiting = tables.open_orders.select(tables.open_orders.c.district.in_(left), warehouse=warehouse)
        found = await waiting.order_by("order_id").limit(len(left)).with_related(tables.orders).all(txn)
        for _, order in found:
            oldest.setdefault(order.district, order)
        if len(found) < len(left):
            break
    return list(oldest.values())


def _key(order: Order) -> tuple[int, int, int]:
    return order.warehouse, order.district, order.id


def _line_keys(order_key: tuple[int, int, int], count: int) -> list[tuple[int, int, int, int]]:
    return [(*order_key, number) for number in range(1, count + 1)]


def form(db: AsyncTransactionClient) -> Form:
    """Return the five transactions. `db` reserves ids."""
    return {
        NewOrder: new_order,
        Payment: functools.partial(payment, db),
        OrderStatus: order_status,
        Delivery: delivery,
        # Each of its reads needs the result of the one before, so nothing can be read ahead.
        StockLevel: Tables.stock_level,
    }
