"""The shop's data. `pytikv table --help` lists the commands that read it with `--tables shop.tables`."""

from typing import Literal
from uuid import UUID

from pydantic import AwareDatetime, BaseModel, NonNegativeInt

from pytikv.model import Desc, Index, Ref, Table


class Customer(BaseModel):
    """An account."""

    id: UUID
    email: str
    password_hash: str


class Login(BaseModel):
    """A session. Only the hash of its token is stored, so a backup gives nobody access."""

    token_hash: str
    customer: UUID
    until: AwareDatetime


class Product(BaseModel):
    """Something to buy."""

    sku: str
    price_cents: NonNegativeInt
    stock: NonNegativeInt


class Order(BaseModel):
    """A purchase. The customer's program chooses the id, so that it can repeat a request safely."""

    customer: UUID
    id: UUID
    sku: str
    quantity: int
    total_cents: int
    placed: AwareDatetime
    status: Literal["placed", "confirmed"] = "placed"


customers = Table("customer", Customer, key="id", unique=["email"])
logins = Table(
    "login",
    Login,
    key="token_hash",
    index=["customer"],
    expires="until",
    refs={"customer": Ref(customers, on_delete="cascade")},
)
products = Table("product", Product, key="sku")
orders = Table(
    "order",
    Order,
    key=("customer", "id"),
    index=[("customer", Desc("placed")), "status", Index("placed", covering=["sku", "quantity", "total_cents"])],
    refs={"customer": Ref(customers)},
)
