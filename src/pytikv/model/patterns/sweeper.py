"""Delete expired rows in the background.

    async with Sweeper(db, [logins], every_s=60):    # `with` for a blocking client
        await serve()

Every process of a service may run a sweeper. Each table has a `Lease`, and only its holder sweeps. The lease only saves
work: sweeps that overlap do no harm.
"""

import contextlib
import logging
import os
from collections.abc import Callable, Iterable
from typing import Any, Final, Self

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.blocks import leave_blocks
from pytikv.calls.current import forget_ambient
from pytikv.client.arguments import check_seconds
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of, for_deleting, runtime_of
from pytikv.errors import ClientClosed, InvalidArgument, TikvError, WrongType
from pytikv.model.patterns.lease import Lease, LeaseLost
from pytikv.model.storage.walk import BATCH, Pace, Progress
from pytikv.model.table import Table, checked_tables
from pytikv.model.upkeep.sweep import Sweep, expiry_index
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Task

logger: Final = logging.getLogger("pytikv")

_MAX_EVERY_S: Final = 43_200.0
_SLACK_S: Final = 30.0
"""How much longer than `every_s` a lease lasts."""
_RENEW_S: Final = 10.0
_STOP_S: Final = 2.0
_POLL_S: Final = 0.002


class Sweeper:
    """Sweeps tables while its block runs: `with` for a blocking client, `async with` for an asynchronous one.

    The first sweep starts at once. If a sweep fails, the sweeper logs the error, releases the table's lease and tries
    again in the next round. The end of the block interrupts a running sweep and releases the leases. If the process
    dies or hangs, its lease ends `every_s` plus 30 seconds after the last renewal, and another sweeper takes over.

    Args:
        db: The client. A blocking client sweeps in its background thread.
        tables: Tables that are declared with `expires`.
        every_s: Seconds between two sweeps of a table, up to 12 hours.
        batch: Rows in a transaction.
        on_sweep: Called with the table and the result after each sweep. It must not block or use a blocking client.
    """

    def __init__(
        self,
        db: TransactionClient | AsyncTransactionClient,
        tables: Iterable[Table[Any]],
        *,
        every_s: float = 60.0,
        batch: int = BATCH,
        on_sweep: Callable[[Table[Any], Progress], None] | None = None,
    ) -> None:
        if not isinstance(db, (TransactionClient, AsyncTransactionClient)):
            raise WrongType(f"a Sweeper needs a transaction client, not {type(db).__name__}")
        self._pace = Pace(batch)
        self._given = db
        self._every_s = check_seconds("every_s", every_s, high=_MAX_EVERY_S)
        if not self._every_s:
            raise InvalidArgument("every_s must be more than 0 seconds")
        self._on_sweep = on_sweep
        self._tasks: list[Task[None]] | None = None
        self._bind(checked_tables(tables))

    def _bind(self, tables: Iterable[Table[Any]]) -> None:
        """Bind to the client's current connection, which changes after a fork, and create a lease for each table."""
        self._db = core_of(self._given)
        self._rt = backend_of(self._db).rt
        self._leases = {table: self._lease_of(table) for table in tables}

    def _lease_of(self, table: Table[Any]) -> Lease:
        expiry_index(table.rows)
        ttl_s, owner = self._every_s + _SLACK_S, f"process {os.getpid()}"
        return Lease(f"sweep {table.name}", ttl_s=ttl_s, owner=owner, prefix=table.schema.prefix)

    def __enter__(self) -> Self:
        if not isinstance(self._given, TransactionClient):
            raise WrongType("the client is asynchronous: use async with Sweeper(...)")
        if self._db is not core_of(self._given):
            self._tasks = None
            self._bind(self._leases)
        self._caller = runtime_of(self._given)
        return self._start()

    def __exit__(self, *exception: object) -> None:
        # In a forked child, the runtime of `__enter__` refuses, and the parent's sweeps go on.
        with contextlib.suppress(ClientClosed):
            self._caller.run(self._stop())

    async def __aenter__(self) -> Self:
        if isinstance(self._given, TransactionClient):
            raise WrongType("the client is blocking: use with Sweeper(...)")
        return self._start()

    async def __aexit__(self, *exception: object) -> None:
        with contextlib.suppress(ClientClosed):
            await self._stop()

    def _start(self) -> Self:
        if self._tasks is not None:
            raise InvalidArgument("this Sweeper is running already")
        self._tasks = [self._rt.spawn(self._run(table), name=f"sweep {table.name}") for table in self._leases]
        return self

    async def _stop(self) -> None:
        tasks, self._tasks, deadline = self._tasks or [], None, self._rt.now() + _STOP_S
        for task in tasks:
            task.cancel()
        while not all(task.done() for task in tasks) and self._rt.now() < deadline:
            await self._rt.sleep(_POLL_S)
        await self._release(self._leases.values())

    async def _release(self, leases: Iterable[Lease]) -> None:
        deadline = self._rt.now() + _STOP_S
        # A lease that cannot be released ends by itself.
        with ignore_timeout(), contextlib.suppress(TikvError):
            for lease in leases:
                if lease.token:
                    await self._rt.with_deadline(lease.release(for_deleting(self._db)), deadline)

    async def _run(self, table: Table[Any]) -> None:
        forget_ambient()
        forget_record()
        leave_blocks()
        while True:
            try:
                await self._round(table)
            except ClientClosed:
                return
            except LeaseLost:
                logger.info("another program has taken over the sweep of table %r", table.name)
            except Exception as error:
                # Only a bug, for example in `on_sweep`, needs a traceback.
                text = "the sweep of table %r failed and will be retried in %g s: %s (table.sweep shows more)"
                logger.warning(text, table.name, self._every_s, error, exc_info=not isinstance(error, TikvError))
                # The sweeper of another release may succeed, for example with another index.
                await self._release([self._leases[table]])
            await self._rt.sleep(self._every_s)

    async def _round(self, table: Table[Any]) -> None:
        """Sweep `table` once, if its lease is free or already held by this sweeper."""
        lease, renewed = self._leases[table], self._rt.now()

        async def pause() -> None:
            nonlocal renewed
            # An embedded store never waits, so other tasks would not run until the sweep ends.
            await self._rt.sleep(_POLL_S)
            if self._rt.now() - renewed > _RENEW_S:
                renewed = self._rt.now()
                await lease.renew(for_deleting(self._db))

        if await lease.acquire(for_deleting(self._db)):
            sweep = Sweep(self._db, table.rows, self._pace, None)
            sweep.pause = pause
            progress = await sweep.run()
            if self._on_sweep is not None:
                self._on_sweep(table, progress)
