"""The sales report, for the shop's staff. Their token is in the environment variable `SHOP_STAFF_TOKEN`."""

import os
import secrets

from fastapi import APIRouter, Depends, HTTPException
from pydantic import AwareDatetime, BaseModel

from pytikv.model import Count, Max, Sum

from .accounts import Bearer
from .typed import orders
from .web import Db


async def staff_only(bearer: Bearer) -> None:
    """Refuse customers. If no token is set, refuse everybody."""
    token = os.environ.get("SHOP_STAFF_TOKEN")
    if not token or not secrets.compare_digest(bearer.credentials.encode(), token.encode()):
        raise HTTPException(403, "only the staff may read reports")


router = APIRouter(dependencies=[Depends(staff_only)])


class ProductSales(BaseModel):
    """A line of the sales report."""

    sku: str
    orders: int
    units: int
    revenue_cents: int
    largest_cents: int


@router.get("/reports/sales")
async def sales_report(db: Db, since: AwareDatetime) -> list[ProductSales]:
    """Sum up the orders of each product from a moment on."""
    by_product = orders.select(orders.c.placed >= since).group_by("sku")
    lines = await by_product.aggregate(
        db, orders=Count(), units=Sum("quantity"), revenue_cents=Sum("total_cents"), largest_cents=Max("total_cents")
    )
    return [ProductSales(**line) for line in lines]
