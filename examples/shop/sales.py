"""List products, buy them, and list orders."""

from datetime import UTC, datetime
from typing import Annotated
from uuid import UUID

from fastapi import APIRouter, HTTPException, Query, Request
from pydantic import BaseModel, Field, StrictInt

from pytikv import AsyncTransaction
from pytikv.model import Desc
from pytikv.model.patterns import GroupCommit

from .accounts import CustomerId
from .tables import Order, Product
from .typed import orders, products
from .web import Db

router = APIRouter()
Limit = Annotated[int, Query(ge=1, le=100)]


class Purchase(BaseModel, extra="forbid"):
    """The body of an order. A misspelled field is an error, and does not buy the default quantity."""

    sku: Annotated[str, Field(max_length=64)]
    quantity: Annotated[StrictInt, Field(ge=1, le=1000)] = 1


class Listing[T](BaseModel):
    """A page of a list. Send `cursor` with the request for the next page; it is null on the last page."""

    rows: list[T]
    cursor: str | None


@router.get("/products")
async def list_products(db: Db, limit: Limit = 25, cursor: str | None = None) -> Listing[Product]:
    """List the products by their SKU."""
    page = await products.select().order_by("sku").limit(limit).page(db, cursor)
    return Listing(rows=page.rows, cursor=page.cursor)


@router.get("/orders")
async def list_orders(db: Db, customer: CustomerId, limit: Limit = 25, cursor: str | None = None) -> Listing[Order]:
    """List the customer's orders, newest first."""
    page = await orders.select(customer=customer).order_by(Desc("placed")).limit(limit).page(db, cursor)
    return Listing(rows=page.rows, cursor=page.cursor)


@router.put("/orders/{id}")
async def place_order(request: Request, customer: CustomerId, id: UUID, purchase: Purchase) -> Order:
    """Buy a product. Repeating the request with the same id returns the same order, and buys nothing more."""
    sales: GroupCommit = request.state.sales
    return await sales.run(buy, customer, id, purchase, key=purchase.sku)


async def buy(txn: AsyncTransaction, customer: UUID, id: UUID, purchase: Purchase) -> Order:
    """Take the goods from stock and record the order. This runs again after a conflict."""
    product = await products.get(txn, purchase.sku)
    if order := await orders.get(txn, (customer, id)):
        if (order.sku, order.quantity) != (purchase.sku, purchase.quantity):
            raise HTTPException(409, "another order has this id")
        return order
    if product is None:
        raise HTTPException(404, "no such product")
    if product.stock < purchase.quantity:
        raise HTTPException(409, f"only {product.stock} in stock")
    await products.update(txn, product.sku, stock=product.stock - purchase.quantity)
    order = Order(
        customer=customer,
        id=id,
        sku=product.sku,
        quantity=purchase.quantity,
        total_cents=purchase.quantity * product.price_cents,
        placed=datetime.now(UTC),
    )
    return await orders.insert(txn, order)
