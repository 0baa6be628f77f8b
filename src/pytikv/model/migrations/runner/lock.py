"""Let one process at a time run the steps of a folder, while the others wait.

The lock only saves work. A runner that has lost it, for example while it was suspended, does no harm: each of its
changes commits only if the database still has the state from which the change was computed.
"""

import operator
from typing import Final

from pytikv.calls.current import forget_ambient
from pytikv.calls.outcome import uncounted
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, own_store, run_alone
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import ClientClosed, TikvError
from pytikv.jobs.checkpoints import RESERVED, decode, value_of
from pytikv.jobs.detached import run_detached
from pytikv.model.schema.catalog import leases
from pytikv.model.storage.walk import until_determined
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Task

_LIFE_IN_LEASES: Final = 5
"""The lock expires after this many schema leases. Its holder renews it after each one."""

_in_process: Final[set[tuple[object, int]]] = set()
"""(database, token) for each holder in this process. In an embedded database, any other holder has died."""


class FolderLock:
    """One runner's handle on the lock of a folder. The lock is stored with the keys of jobs, so backups omit it."""

    def __init__(self, db: AsyncTransactionClient, folder_key: bytes) -> None:
        self._backend = backend_of(db)
        self._store = own_store(self._backend)
        self._key = RESERVED.head + b"migrations/" + folder_key.hex().encode()
        self._renewals: Task[None] | None = None
        self._token = 0
        self.is_held = False

    async def acquire(self) -> bool:
        """Take or renew the lock. Return False if another runner holds it."""
        self.is_held = await uncounted(until_determined(lambda: run_alone(self._backend, self._take)))
        if self.is_held and self._renewals is None:
            self._renewals = self._backend.rt.spawn(self._renew(), name="renew the lock of migrations")
        return self.is_held

    async def _take(self, txn: AsyncTransaction) -> bool:
        holder, until = await self._read(txn)
        may_be_alive = self._store is None or (self._store, holder) in _in_process
        if holder != self._token and until > txn.start_ts and may_be_alive:
            return False
        self._token = self._token or int(txn.start_ts)
        _in_process.add((self._store, self._token))
        await self._write(txn)
        return True

    async def _read(self, txn: AsyncTransaction) -> tuple[int, int]:
        value = await txn.get(self._key)
        return (0, 0) if value is None else decode(self._key, value, operator.itemgetter("holder", "until"))

    async def _write(self, txn: AsyncTransaction) -> None:
        until = txn.start_ts + _LIFE_IN_LEASES * leases.lease()
        await txn.put(self._key, value_of({"holder": self._token, "until": until}))

    async def _renew(self) -> None:
        forget_ambient()
        forget_record()
        while True:
            await self._backend.rt.sleep(leases.LEASE_S)
            try:
                await uncounted(run_alone(self._backend, self._extend))
            except ClientClosed:
                return
            except TikvError:
                # If the database stays unavailable, the runner's own requests report that.
                continue

    async def _extend(self, txn: AsyncTransaction) -> None:
        if (await self._read(txn))[0] == self._token:
            await self._write(txn)
        else:
            self.is_held = False

    async def release(self) -> None:
        """Release the lock. If the database does not respond, the lock expires by itself."""
        if self._renewals is not None:
            self._renewals.cancel()
        _in_process.discard((self._store, self._token))
        if self._token:
            await run_detached(self._backend.rt, lambda: run_alone(self._backend, self._delete))

    async def _delete(self, txn: AsyncTransaction) -> None:
        if (await self._read(txn))[0] == self._token:
            await txn.delete(self._key)
