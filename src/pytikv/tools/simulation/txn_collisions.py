"""A simulated client that causes a rare case: a rollback at the commit_ts of another transaction.

It commits two keys and immediately begins the next transaction. The commit_ts of an async commit directly follows PD's
last timestamp, and so does the next start_ts of a client such as client-go, as long as PD's clock has not advanced. The
second transaction writes the same keys, with delayed prewrites and locks that expire immediately. Readers therefore
often roll that transaction back before all its keys are locked.

The rollback must stop the delayed prewrite. On a key that was committed at the same timestamp there is no separate
rollback record. The rollback is stored in the commit record.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Awaitable, Sequence
from typing import Final

from pytikv import AsyncTransactionClient
from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.testing.isolation import TxnHistory
from pytikv.tools.simulation.late_requests import LateRequests
from pytikv.tools.simulation.txn_workload import Running, TxnProcess, TxnWorkload

_ASYNC_COMMIT: Final = {"pessimistic": False, "causal": False, "async_commit": True, "one_pc": False}
_READS_EVERY_S: Final = 0.1


class CollidingProcess(TxnProcess):
    """Causes this case in a share of its transactions (`TxnWorkload.collision_share`). `late` delays its requests."""

    def __init__(
        self,
        number: int,
        client: AsyncTransactionClient,
        rt: Runtime,
        history: TxnHistory,
        workload: TxnWorkload,
        rng: random.Random,
        late: LateRequests,
    ) -> None:
        super().__init__(number, client, rt, history, workload, rng)
        self._late = late

    async def _do_next(self) -> None:
        if self._rng.random() >= self._workload.collision_share:
            await super()._do_next()
            return
        share = self._late.share
        try:
            await self._collide()
        finally:
            self._late.share = self._late.prewrite_share = share

    async def _collide(self) -> None:
        registers = self._workload.registers()
        keys = self._rng.sample(registers, min(2, len(registers)))
        # The next timestamp must be taken before any other client takes it.
        self._late.share = self._late.prewrite_share = 0.0
        await self._write_and_commit(await self._begin(_ASYNC_COMMIT), keys)
        younger = await self._begin(_ASYNC_COMMIT | {"lock_ttl_ms": 1}, skips=False)
        self._late.prewrite_share = 1.0
        task = self._rt.spawn(self._try(self._write_and_commit(younger, keys)), name="younger")
        while not task.done():
            await self._rt.sleep(self._rng.expovariate(1 / _READS_EVERY_S))
            await self._try(self._read_latest(self._rng.choice(keys)))

    async def _write_and_commit(self, run: Running, keys: Sequence[bytes]) -> None:
        async with self._rolled_back_upon_errors(run):
            for key in keys:
                await self._write(run, key, next(self._workload.elements))
        await self._commit(run)

    async def _read_latest(self, key: bytes) -> None:
        """Read a key. If the key has an expired lock, this rolls back the lock's transaction."""
        run = Running(self._client.snapshot(), self._history.begin(self._number, note="snapshot"))
        await self._get(run, key)
        run.record.start_ts = int(run.source.ts)
        self._history.committed(run.record)

    async def _try(self, work: Awaitable[None]) -> None:
        with contextlib.suppress(TikvError):
            await work
