"""The application. `PYTIKV_URL` selects the store; the default is a store in memory."""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError

import pytikv
from pytikv import AsyncTransaction, AsyncTransactionClient
from pytikv.model import Migrations, Sweeper
from pytikv.model.patterns import GroupCommit

from . import accounts, reports, sales, web
from .jobs import confirming_orders
from .tables import Product
from .typed import logins, products

migrations = Migrations(Path(__file__).with_name("migrations"))
SAMPLES = [Product(sku="desk", price_cents=24900, stock=5), Product(sku="lamp", price_cents=3900, stock=1000)]


def connect() -> AbstractAsyncContextManager[AsyncTransactionClient]:
    """Return the client of a worker, to be opened by `async with`."""
    url = os.environ.get("PYTIKV_URL", "embedded://:memory:")
    return pytikv.connect_async(url, slow_log=1.0)


async def add_samples(txn: AsyncTransaction) -> None:
    """Give an empty shop something to sell."""
    if not await products.select().exists(txn):
        await products.put_many(txn, SAMPLES)


def make_app(connect: Callable[[], AbstractAsyncContextManager[AsyncTransactionClient]] = connect) -> FastAPI:
    """Return the application. Tests pass their own `connect`."""

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, object]]:
        with pytikv.logging.json(service="shop", root=True, calls="errors"):
            async with connect() as db:
                await migrations.apply(db)
                await db.run(add_samples)
                async with Sweeper(db, [logins]), confirming_orders(db):
                    yield {"db": db, "sales": GroupCommit(db)}

    app = FastAPI(title="Shop", lifespan=lifespan)
    app.middleware("http")(web.limit_and_trace)
    app.exception_handler(RequestValidationError)(web.invalid_response)
    app.exception_handler(pytikv.TikvError)(web.error_response)
    app.include_router(accounts.router)
    app.include_router(sales.router)
    app.include_router(reports.router)
    app.get("/health", status_code=204)(web.health)
    app.mount("/metrics", pytikv.metrics.asgi_app())
    return app


app = make_app()
