"""The background job: confirm each new order. Every worker runs the job, and the holder of a lease does the work."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytikv
from pytikv import AsyncTransaction, AsyncTransactionClient, TikvError, UnsupportedByServer
from pytikv.model.patterns import Lease

from .tables import Order
from .typed import orders

LEASE_S = 10.0
RETRY_S = 2.0

logger = logging.getLogger("shop")


async def send_confirmation(order: Order) -> None:
    """Send your e-mail here. After a failure this can run again for the same order, so pass its id to the mailer."""
    logger.info("order confirmed", extra={"order": order.id})


async def confirm(db: AsyncTransactionClient, lease: Lease, order: Order) -> None:
    """Send a confirmation, and then record this. A worker that has lost the lease stops here."""

    async def record(txn: AsyncTransaction) -> None:
        await lease.guard(txn)
        await orders.update(txn, (order.customer, order.id), status="confirmed")

    await send_confirmation(order)
    await db.run(record)


async def follow_orders(db: AsyncTransactionClient, lease: Lease) -> None:
    """Confirm the orders that wait, and then each order that is committed after them."""
    snapshot = await db.snapshot()
    async for order in orders.select(status="placed").iter(snapshot):
        await confirm(db, lease, order)
    async with orders.watch(db, start_ts=snapshot.ts) as changes:
        async for change in changes:
            if change.old_record is None and change.record and change.record.status == "placed":
                await confirm(db, lease, change.record)


async def work_in_turn(db: AsyncTransactionClient, lease: Lease) -> None:
    """Follow the orders whenever this worker gets the lease, and start again after any error."""
    has_warned = False
    while True:
        try:
            if await lease.acquire(db):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(follow_orders(db, lease))
                    while True:
                        await asyncio.sleep(LEASE_S / 3)
                        await lease.renew(db)
        except* UnsupportedByServer as refusal:
            # A store that cannot watch stays that way. Each new start still confirms the orders that wait.
            if not has_warned:
                logger.warning("%s. Until then, orders are confirmed every %g s", refusal.exceptions[0], RETRY_S)
            has_warned = True
        except* Exception as failure:
            logger.warning("confirming orders failed and will start again: %r", failure.exceptions[0])
        await asyncio.sleep(RETRY_S)


@asynccontextmanager
async def confirming_orders(db: AsyncTransactionClient) -> AsyncIterator[None]:
    """Run the job during a block. At its end, release the lease, so that another worker need not wait for it."""
    lease = Lease("confirm orders", ttl_s=LEASE_S)
    task = asyncio.create_task(work_in_turn(db, lease))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])
        with suppress(TikvError), pytikv.deadline(2):
            await lease.release(db)
