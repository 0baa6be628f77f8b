"""Create the tables. `pytikv schema make` wrote these steps."""

from datetime import datetime
from typing import Annotated, Literal
from uuid import UUID

from pytikv.model.migrations import CreateTable, Desc, Field, Index, Limits, Reference

parent = None

before = [
    CreateTable(
        "customer",
        [Field("id", UUID), Field("email", str), Field("password_hash", str)],
        key="id",
        unique=["email"],
    ),
    CreateTable(
        "login",
        [
            Field("token_hash", str),
            Field("customer", UUID),
            Field("until", Annotated[datetime, Limits(tz=True)]),
        ],
        key="token_hash",
        index=["customer", "until"],
        refs=[Reference("customer", "customer", on_delete="cascade")],
        expires="until",
    ),
    CreateTable(
        "product",
        [
            Field("sku", str),
            Field("price_cents", Annotated[int, Limits(ge=0)]),
            Field("stock", Annotated[int, Limits(ge=0)]),
        ],
        key="sku",
    ),
    CreateTable(
        "order",
        [
            Field("customer", UUID),
            Field("id", UUID),
            Field("sku", str),
            Field("quantity", int),
            Field("total_cents", int),
            Field("placed", Annotated[datetime, Limits(tz=True)]),
            Field("status", Literal["confirmed", "placed"], missing="placed"),
        ],
        key=("customer", "id"),
        index=[
            ("customer", Desc("placed")),
            "status",
            Index("placed", covering=["sku", "quantity", "total_cents"]),
        ],
        refs=[Reference("customer", "customer")],
    ),
]
