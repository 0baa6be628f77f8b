"""A simulated program that watches: it handles changes, stores its position, and continues there after a restart."""

from __future__ import annotations

import contextlib
import dataclasses
import random
from collections.abc import Iterator, Sequence
from typing import Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.watch.changes import Change
from pytikv.client.watch.matcher import ROW_BYTES
from pytikv.client.watch.options import MIN_BUFFER_BYTES
from pytikv.client.watch.spill import BUFFERS_IN_COMMIT
from pytikv.client.watch.watch import AsyncWatch
from pytikv.errors import SnapshotTooOld, TikvError, WatchBroken
from pytikv.rt.interface import Runtime
from pytikv.tools.simulation.simulated import attempt
from pytikv.tools.simulation.watch_judge import Delivery, Versions, differences, gaps, owed_changes

_PROGRESS_S: Final = 0.5
_RETRY_S: Final = 0.1
_RANGES: Final = [(b"a", b"c"), (b"a-1", b"b-1"), (b"b-", b"b.")]
_RANGES_OF_V2: Final = [(b"", b""), (b"", b""), (b"b-1", b"r-1")]
"""With API v1, the registers cannot be watched, because their keys begin with `r`."""


@dataclasses.dataclass(frozen=True, slots=True)
class ConsumerOptions:
    """How a consumer watches. `store_share`: after which share of its reads it stores its position."""

    start: bytes = b"a"
    end: bytes = b"c"
    ordered: bool = True
    by_transaction: bool = False
    keeps: bool = False
    buffer_bytes: int = 1 << 20
    store_share: float = 1.0
    handle_seconds: float = 0.0

    @classmethod
    def draw(cls, rng: random.Random, api_version: str) -> ConsumerOptions:
        ordered = rng.random() < 0.6
        return cls(
            *rng.choice(_RANGES + _RANGES_OF_V2 if api_version == "2" else _RANGES),
            ordered=ordered,
            by_transaction=ordered and rng.random() < 0.5,
            keeps=rng.random() < 0.35,
            buffer_bytes=rng.choice([MIN_BUFFER_BYTES, 4 * MIN_BUFFER_BYTES, 1 << 20]),
            store_share=rng.choice([1.0, 1.0, 0.2]),
            handle_seconds=rng.choice([0.0, 0.0, 0.02, 0.1]),
        )


class Consumer:
    """The state that survives the consumer's processes, and the record of what their watches returned."""

    def __init__(self, name: str, options: ConsumerOptions, rng: random.Random) -> None:
        self.name = name
        self.options = options
        self._rng = rng
        self.stored: int | None = None
        """The position on the consumer's disk."""
        self.chains: list[list[Delivery]] = [[]]
        """Watches that continue each other. A new chain begins whenever history was lost."""
        self.watch: AsyncWatch[Change] | None = None
        self.paused_until = 0.0
        """The consumer reads nothing before this time of its runtime."""
        self.is_stopping = False
        self.is_stopped = False
        self._buffer_bytes = options.buffer_bytes
        self._overflows: list[Delivery] = []
        self._findings: list[str] = []

    @property
    def deliveries(self) -> list[Delivery]:
        return [delivery for chain in self.chains for delivery in chain]

    @property
    def position(self) -> int:
        """The position of the last watch."""
        return self.chains[-1][-1].position if self.chains[-1] else 0

    async def run(self, rt: Runtime, client: AsyncTransactionClient) -> None:
        """Watch until `is_stopping` is set. An error that a watch must mend itself ends the simulation."""
        while not self.is_stopping:
            try:
                await self._follow(rt, await self._begin(rt, client))
            except SnapshotTooOld as error:
                await self._start_over(rt, client, error)
            except WatchBroken as error:
                if "buffer_bytes" not in str(error):
                    raise
                self._overflows.append(self.chains[-1][-1])
                self.stored, self._buffer_bytes = error.resume_ts, 2 * self._buffer_bytes
            # There is no `async with`, because a process that is killed closes nothing.
            if self.watch is not None:
                await self.watch.close()
        await attempt(client.close())
        self.is_stopped = True

    async def _begin(self, rt: Runtime, client: AsyncTransactionClient) -> AsyncWatch[Change]:
        options, self.watch = self.options, None
        while True:
            try:
                watch = self.watch = await client.watch(
                    start=options.start,
                    end=options.end,
                    start_ts=self.stored,
                    ordered=options.ordered,
                    keep=self.name if options.keeps else None,
                    progress=_PROGRESS_S,
                    buffer_bytes=self._buffer_bytes,
                    api_v1=True,
                )
            except TikvError as error:
                if isinstance(error, SnapshotTooOld) or not error.retryable:
                    raise
                await rt.sleep(_RETRY_S)
            else:
                self.stored = watch.start_ts
                return watch

    async def _follow(self, rt: Runtime, watch: AsyncWatch[Change]) -> None:
        delivery = Delivery(watch._plan, watch.start_ts, watch.start_ts)
        self.chains[-1].append(delivery)
        while not self.is_stopping:
            if rt.now() < self.paused_until:
                await rt.sleep(_PROGRESS_S)
                continue
            try:
                changes, resume_ts = await self._read(watch, delivery)
            finally:
                delivery.position = watch.resume_ts
            delivery.changes += changes
            if changes and self.options.handle_seconds:
                await rt.sleep(self._rng.expovariate(1 / self.options.handle_seconds))
            if self._rng.random() < self.options.store_share:
                self.stored = resume_ts
                await watch.done()

    async def _read(self, watch: AsyncWatch[Change], delivery: Delivery) -> tuple[Sequence[Change], int]:
        """Return the next changes, or none after some time, and the position to store."""
        if self.options.by_transaction:
            txn = await anext(watch.transactions())
            delivery.transactions.append(txn.changes)
            return txn.changes, txn.resume_ts
        change = await watch.poll(_PROGRESS_S)
        return ((), watch.resume_ts) if change is None else ((change,), change.resume_ts)

    async def _start_over(self, rt: Runtime, client: AsyncTransactionClient, error: SnapshotTooOld) -> None:
        """Check that history was lost. The next watch begins at the present, as it would after a new snapshot."""
        position = (self.stored or 0) if self.watch is None else self.watch.resume_ts
        if self.options.keeps:
            self._findings.append(f"history was lost in spite of keep: {error}")
        while True:
            with contextlib.suppress(TikvError):
                state = await client.gc_state()
                break
            await rt.sleep(_RETRY_S)
        if (safe_point := max(state.txn_safe_point, state.gc_safe_point)) <= position:
            self._findings.append(f"the safe point {safe_point} has not passed the position {position}, but: {error}")
        self.stored = None
        self.chains.append([])

    def findings(self, versions: Versions) -> Iterator[str]:
        """Yield what the consumer's watches did wrong."""
        yield from self._findings
        for delivery in self.deliveries:
            yield from differences(delivery, versions)
        for chain in filter(None, self.chains):
            yield from gaps(chain, versions)
        for delivery in self._overflows:
            if (size := _next_commit_bytes(delivery, versions)) <= delivery.plan.buffer_bytes * BUFFERS_IN_COMMIT:
                yield f"a watch refused a commit of {size} bytes, which is within its limit"


def _next_commit_bytes(delivery: Delivery, versions: Versions) -> int:
    """Return the memory that the first commit after a watch's position takes."""
    owed = owed_changes(versions, delivery.plan, delivery.position)
    rows = [fact for fact in owed if fact.commit_ts == owed[0].commit_ts]
    fixed = ROW_BYTES + delivery.plan.prefix_bytes
    return sum(fixed + len(fact.key) + len(fact.value or b"") + len(fact.old or b"") for fact in rows)
