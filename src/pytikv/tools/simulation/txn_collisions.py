"""A simulated client that causes a rare case: a rollback at the commit_ts of another transaction.

It commits two keys and immediately begins the next transaction. The commit_ts of an async commit directly follows PD's
last timestamp, and so does the next start_ts of a client such as client-go, as long as PD's clock has not advanced. The
second transaction writes the same keys, with delayed prewrites and locks that expire immediately. Readers therefore
often roll that transaction back before all its keys are locked.

The rollback must stop the delayed prewrite. On a key that was committed at the same timestamp there is no separate
rollback record. The rollback is stored in the commit record.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Final

from pytikv.tools.simulation.late_requests import LateRequests
from pytikv.tools.simulation.simulated import attempt
from pytikv.tools.simulation.txn_workload import Running, TxnProcess

_ASYNC_COMMIT: Final = {"pessimistic": False, "causal": False, "async_commit": True, "one_pc": False}
_READS_EVERY_S: Final = 0.1


@dataclasses.dataclass
class CollidingProcess(TxnProcess):
    """A process that provokes the collision described above.

    `TxnRunOptions.collision_share` is the share of its transactions that do so. `late` delays its requests.
    """

    late: LateRequests

    async def _do_next(self) -> None:
        if self.rng.random() >= self.workload.options.collision_share:
            await super()._do_next()
            return
        share = self.late.share
        try:
            await self._collide()
        finally:
            self.late.share = self.late.prewrite_share = share

    async def _collide(self) -> None:
        registers = self.workload.registers
        keys = self.rng.sample(registers, min(2, len(registers)))
        # The next timestamp must be taken before any other client takes it.
        self.late.share = self.late.prewrite_share = 0.0
        await self._write_and_commit(await self._begin(_ASYNC_COMMIT), keys)
        younger = await self._begin(_ASYNC_COMMIT | {"lock_ttl_ms": 1}, skips=False)
        self.late.prewrite_share = 1.0
        task = self.rt.spawn(attempt(self._write_and_commit(younger, keys)), name="younger")
        while not task.done():
            await self.rt.sleep(self.rng.expovariate(1 / _READS_EVERY_S))
            await attempt(self._read_latest(self.rng.choice(keys)))

    async def _write_and_commit(self, run: Running, keys: Sequence[bytes]) -> None:
        async with self._rolled_back_upon_errors(run):
            for key in keys:
                await self._write(run, key, next(self.workload.elements))
        await self._commit(run)

    async def _read_latest(self, key: bytes) -> None:
        """Read a key. If the key has an expired lock, this rolls back the lock's transaction."""
        run = Running(self.client.snapshot(), self.history.begin(self.number, note="snapshot"))
        await self._get(run, key)
        run.record.start_ts = int(run.source.ts)
        self.history.committed(run.record)
