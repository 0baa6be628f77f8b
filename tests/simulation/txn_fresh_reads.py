"""Simulated reads without a snapshot, and their judge: a read sees every commit that was acknowledged before it began.

Such reads are those with isolation RC, in transactions and snapshots, and those of the latest value. They are not in
the history, whose checkers expect one snapshot for each transaction. Instead, each read notes the newest commit of its
key that any client had been told about. The read must return the value of that commit or of a later commit.

The rule is hardest to keep right after a commit, which returns before its last locks are gone. So a client reads the
keys of a transaction when its commit has returned, while another task, which began during the commit, still reads them.
"""

import contextlib
import dataclasses
from collections.abc import Iterator, Sequence
from typing import Any, Final

from pytikv.testing.isolation import Anomaly, Finding, Txn, TxnHistory, TxnStatus
from pytikv.types import MAX_TIMESTAMP
from tests.simulation.late_requests import LateRequests
from tests.simulation.simulated import attempt
from tests.simulation.txn_workload import Running, TxnProcess, parse

# --- txn collisions ---------------------------------------------------------------------------------------------------
# A simulated client that causes a rare case: a rollback at the commit_ts of another transaction.
#
# It commits two keys and immediately begins the next transaction. The commit_ts of an async commit directly follows
# PD's last timestamp, and so does the next start_ts of a client such as client-go, as long as PD's clock has not
# advanced. The second transaction writes the same keys, with delayed prewrites and locks that expire immediately.
# Readers therefore often roll that transaction back before all its keys are locked.
#
# The rollback must stop the delayed prewrite. On a key that was committed at the same timestamp there is no separate
# rollback record. The rollback is stored in the commit record.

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


# --- txn fresh reads --------------------------------------------------------------------------------------------------

_KINDS: Final = ("latest", "latest", "RC transaction", "RC snapshot")
_WAYS: Final = ("get", "batch_get", "scan")
_MAX_WATCHES: Final = 20
_WATCH_EVERY_S: Final = 0.01


@dataclasses.dataclass(frozen=True, slots=True)
class FreshRead:
    """A read of one key. `acknowledged`: the newest commit of the key that had returned when the read began."""

    how: str
    key: bytes
    value: Any
    acknowledged: Txn | None


def check_fresh_reads(history: TxnHistory, reads: Sequence[FreshRead]) -> Iterator[Finding]:
    """Yield the reads that break the rule. The history must be settled (`store_records.settle`)."""
    for read in reads:
        # A list is identified by its last element, which its last writer appended.
        value = (read.value or (None,))[-1] if isinstance(read.value, tuple) else read.value
        writers = [txn for txn in _commits_of(history, read.key) if txn.writes()[read.key][-1] == value]
        text = f"{read.how} of {read.key!r} returned {read.value!r}"
        if value is not None and not writers:
            yield Finding(Anomaly.GARBAGE, f"{text}, which no transaction has committed", ())
        elif read.acknowledged is not None and all(_commit_ts(txn) < _commit_ts(read.acknowledged) for txn in writers):
            missed = read.acknowledged
            yield Finding(Anomaly.REAL_TIME, f"{text} and missed the acknowledged commit of {missed.name}", (missed,))


def _commits_of(history: TxnHistory, key: bytes) -> list[Txn]:
    return [txn for txn in history if txn.status is TxnStatus.COMMITTED and txn.commit_ts and key in txn.writes()]


def _commit_ts(txn: Txn) -> int:
    return txn.commit_ts or 0


@dataclasses.dataclass
class FreshReadingProcess(CollidingProcess):
    """Reads around a share of its commits (`TxnRunOptions.fresh_share`), and adds the results to `reads`."""

    reads: list[FreshRead]

    async def _commit(self, run: Running) -> None:
        keys, share = list(run.record.writes()), self.workload.options.fresh_share
        if not keys or not share or self.rng.random() >= share:
            await super()._commit(run)
            return
        key, kind = self.rng.choice(keys), self.rng.choice(_KINDS)
        watcher = self.rt.spawn(self._watch(run, key, kind), name="watcher")
        self.late.has_slow_status = True
        try:
            await super()._commit(run)
            await self._read_fresh(key, kind)
        finally:
            self.late.has_slow_status = False
            while not watcher.done():
                await self.rt.sleep(_WATCH_EVERY_S)

    async def _watch(self, run: Running, key: bytes, kind: str) -> None:
        for _ in range(_MAX_WATCHES):
            await self.rt.sleep(self.rng.expovariate(1 / _WATCH_EVERY_S))
            if not run.source.is_open:
                return
            await attempt(self._read_fresh(key, kind))

    async def _read_fresh(self, key: bytes, kind: str) -> None:
        if kind == "latest":
            await self._read_from(self.client.snapshot(MAX_TIMESTAMP), key, kind, "get")
            return
        async with contextlib.AsyncExitStack() as stack:
            if kind == "RC snapshot":
                source = self.client.snapshot(isolation="RC")
            else:
                source = await stack.enter_async_context(self.client.begin(isolation="RC"))
            for each in (key, self.rng.choice(self.workload.names)):
                await self._read_from(source, each, kind, self.rng.choice(_WAYS))

    async def _read_from(self, source: Any, key: bytes, kind: str, way: str) -> None:
        acknowledged = max(_commits_of(self.history, key), key=_commit_ts, default=None)
        if way == "get":
            value = await source.get(key)
        elif way == "batch_get":
            value = (await source.batch_get(self.workload.names)).get(key)
        else:
            value = dict([pair async for pair in source.scan(key, key + b"\x00")]).get(key)
        self.reads.append(FreshRead(f"{way} ({kind})", key, parse(key, value), acknowledged))
