"""Sign up, log in, log out, and close an account."""

import asyncio
import secrets
from datetime import UTC, datetime, timedelta
from typing import Annotated
from uuid import UUID, uuid4

from fastapi import APIRouter, Depends, HTTPException
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from pydantic import BaseModel, Field, SecretStr, StringConstraints

from pytikv.model import ReferenceViolation, UniqueViolation

from .hashes import hash_password, hash_token, is_password
from .tables import Customer, Login
from .typed import customers, logins
from .web import Db

LOGIN_TIME = timedelta(hours=12)
EMAIL = r"^[^@\s\x00-\x1f]+@[^@\s\x00-\x1f]+$"

router = APIRouter()
Bearer = Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]


class Credentials(BaseModel):
    """The body of a sign-up or a login."""

    email: Annotated[str, StringConstraints(to_lower=True, max_length=254, pattern=EMAIL)]
    password: Annotated[SecretStr, Field(min_length=8, max_length=256)]


@router.post("/customers", status_code=201)
async def sign_up(db: Db, given: Credentials) -> dict[str, UUID]:
    """Create an account. Of several requests with the same address, exactly one succeeds."""
    password_hash = await asyncio.to_thread(hash_password, given.password.get_secret_value())
    try:
        customer = await customers.insert(db, Customer(id=uuid4(), email=given.email, password_hash=password_hash))
    except UniqueViolation:
        raise HTTPException(409, "this e-mail address already has an account") from None
    return {"id": customer.id}


@router.post("/logins", status_code=201)
async def log_in(db: Db, given: Credentials) -> dict[str, str]:
    """Return a token for the header `Authorization: Bearer TOKEN`."""
    customer = await customers.by(db, email=given.email)
    stored = customer.password_hash if customer else None
    if not await asyncio.to_thread(is_password, given.password.get_secret_value(), stored) or customer is None:
        raise HTTPException(401, "wrong e-mail address or password")
    token = secrets.token_urlsafe(32)
    until = datetime.now(UTC) + LOGIN_TIME
    await logins.insert(db, Login(token_hash=hash_token(token), customer=customer.id, until=until))
    return {"token": token}


@router.delete("/logins/current", status_code=204)
async def log_out(db: Db, bearer: Bearer) -> None:
    """End the login."""
    await logins.delete(db, hash_token(bearer.credentials))


async def logged_in(db: Db, bearer: Bearer) -> UUID:
    """Return the id of the customer. The table does not return expired logins."""
    login = await logins.get(db, hash_token(bearer.credentials))
    if login is None:
        raise HTTPException(401, "log in again", headers={"WWW-Authenticate": "Bearer"})
    return login.customer


CustomerId = Annotated[UUID, Depends(logged_in)]


@router.delete("/customers/current", status_code=204)
async def close_account(db: Db, customer: CustomerId) -> None:
    """Delete the account with all its logins, unless it has orders."""
    try:
        await customers.delete(db, customer)
    except ReferenceViolation:
        raise HTTPException(409, "an account with orders cannot be closed") from None
