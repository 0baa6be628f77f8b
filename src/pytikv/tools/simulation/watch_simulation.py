"""Simulate watches beside the transactions of `txn_simulation`, on one server or on a replicated cluster.

Consumers (`watch_consumer`) follow the workload's keys. They suffer the faults of the other clients, and their own:
they are killed or stop reading, and stores fall silent or run out of memory for them.

When the faults have ended, a last client dies during a commit. Every consumer must then reach the present within
`_CATCH_UP_S`, while only watches and garbage collection resolve locks. Then `watch_judge` compares the deliveries with
the store, and the transactions are judged as in any other run.
"""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Iterator
from typing import Any, Final

from pytikv.client.txn.gc.visibility import Visibility
from pytikv.server.engine.interface import CF_LOCK
from pytikv.server.feed.hub import FeedHub, FeedSettings
from pytikv.server.mvcc.records import LockType
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.cluster_simulation import ClusterTxnRun, milder
from pytikv.tools.simulation.simulated import Outcome, attempt
from pytikv.tools.simulation.store_records import all_versions
from pytikv.tools.simulation.txn_options import TxnRunOptions
from pytikv.tools.simulation.txn_simulation import TxnOutcome, TxnRun, judge
from pytikv.tools.simulation.watch_consumer import Consumer, ConsumerOptions

_CATCH_UP_S: Final = 90.0
"""A lock lives for 20 s, a silent scan is given up after 30 s, and a small buffer needs many passes."""
_OUTAGES_S: Final = (0.0, 0.0, 1.0, 5.0, 25.0)
"""How long a consumer is away. The longest time is more than garbage collection waits."""
_LAST_COLLECTION: Final = 0.5
"""In this share of the runs, a consumer dies when the workload has ended, and all old versions are collected."""
_LAST_CLIENT: Final = "last-client"
_LOOK_S: Final = 0.2
_SHORTAGES: Final = (
    FeedSettings(memory_quota_bytes=1),
    FeedSettings(memory_quota_bytes=1000),
    FeedSettings(scan_limit=1),
)


@dataclasses.dataclass(frozen=True, slots=True)
class WatchOutcome(Outcome):
    """The result of a run."""

    transactions: TxnOutcome
    consumers: tuple[Consumer, ...]
    findings: tuple[str, ...]

    def counts(self) -> dict[str, int]:
        deliveries = [delivery for consumer in self.consumers for delivery in consumer.deliveries]
        return {
            "committed": self.transactions.statuses["committed"],
            "watches": len(deliveries),
            "changes": sum(len(delivery.changes) for delivery in deliveries),
            "losses of history": sum(len(consumer.chains) - 1 for consumer in self.consumers),
        }

    def judgement(self) -> str:
        wrong = list(filter(None, [*self.findings, self.transactions.judgement()]))
        consumers = [f"{consumer.name}: {consumer.options}" for consumer in self.consumers]
        return "\n".join(wrong + consumers) if wrong else ""

    def history_lines(self) -> Iterator[str]:
        return self.transactions.history_lines()


def draw_watch_options(seed: int, **fixed: Any) -> TxnRunOptions:
    """Draw the options of a run. Some workloads are slow, so that garbage collection overtakes a consumer."""
    rng = random.Random(f"watch options {seed}")
    drawn: dict[str, Any] = {
        "clients": rng.randint(2, 4),
        "pause_seconds": rng.choice([0.05, 0.3, 1.2]),
        "fresh_share": 0.0,
    }
    # With fewer kinds of data, many consumers would watch keys that never change.
    drawn["weights"] = (4, 4, 3)
    return TxnRunOptions.draw(seed, **(drawn | fixed))


def run_watch(seed: int, options: TxnRunOptions | None = None, **consumers: Any) -> WatchOutcome:
    """Run one simulation on one server. `consumers` sets fields of `ConsumerOptions`; the rest are random."""
    return _WatchRun(seed, options or draw_watch_options(seed), consumers).outcome()


def run_cluster_watch(seed: int, options: TxnRunOptions | None = None, **consumers: Any) -> WatchOutcome:
    """Like `run_watch`, on a cluster."""
    return _ClusterWatchRun(seed, milder(options or draw_watch_options(seed)), consumers).outcome()


class _WatchRun(TxnRun):
    def __init__(self, seed: int, options: TxnRunOptions, fixed: dict[str, Any]) -> None:
        super().__init__(seed, options)
        self._rng = rng = self.world.rng.child("consumers")
        drawn = [ConsumerOptions.draw(rng, options.api_version) for _ in range(rng.randint(2, 3))]
        self._consumers = [
            Consumer(f"consumer-{number}", dataclasses.replace(one, **fixed), rng.child(f"consumer {number}"))
            for number, one in enumerate(drawn)
        ]
        self._back_at = 0.0
        """When the last outage of a consumer ends."""
        self.nemesis.extra += [(self._kill, 2), (self._pause_reader, 1), (self._silence, 1), (self._starve, 2)]

    def outcome(self) -> WatchOutcome:
        judged = judge(self)
        versions = all_versions(self.engines())
        findings = [f"{one.name}: {text}" for one in self._consumers for text in one.findings(versions)]
        fields = judged.seed, judged.options, judged.digest, judged.virtual_seconds, judged.faults, judged.error
        return WatchOutcome(*fields, judged, tuple(self._consumers), tuple(findings))

    # --- the run ------------------------------------------------------------------------------------------------------

    async def prepare(self, here: SimRuntime) -> None:
        """Also start the consumers, and wait until they watch."""
        await super().prepare(here)
        for consumer in self._consumers:
            self.names[consumer.name] = None
            self._start(consumer, self.world.process(consumer.name))
        while not self.failures and any(consumer.stored is None for consumer in self._consumers):
            await here.sleep(_LOOK_S)

    def _start(self, consumer: Consumer, rt: SimRuntime) -> None:
        async def consume() -> None:
            await consumer.run(rt, await self.connect(rt))

        consumer.paused_until = 0.0
        self.spawn(rt, consume(), name="consumer")

    async def finish(self, here: SimRuntime) -> None:
        """Wait until all consumers have reached the present, and stop them. Then check the store."""
        await self._leave_locks(here)
        client = await self.connect(here)
        if self.options.gc and self._rng.random() < _LAST_COLLECTION:
            self.nemesis.count(self._kill(here))
            Visibility.of(client._backend).notice_s = 0.0
            await attempt(client.gc(life_time=0.0))
        now = await client.with_options(timeout=_CATCH_UP_S).current_timestamp()
        await client.close()
        await self._catch_up(here, now, max(here.now(), self._back_at) + self.lead_s(now) + _CATCH_UP_S)
        for consumer in self._consumers:
            consumer.is_stopping = True
        while not self.failures and not all(consumer.is_stopped for consumer in self._consumers):
            await here.sleep(_LOOK_S)
        await super().finish(here)

    async def _catch_up(self, here: SimRuntime, ts: int, deadline: float) -> None:
        for consumer in self._consumers:
            while consumer.position < ts and not self.failures:
                if here.now() > deadline:
                    lag = "it has no watch" if consumer.watch is None else consumer.watch.lag
                    raise AssertionError(f"{consumer.name} has not caught up: {lag}; {consumer.options}")
                await here.sleep(_LOOK_S)

    # --- faults -------------------------------------------------------------------------------------------------------

    async def _leave_locks(self, here: SimRuntime) -> None:
        """Run one more client, and kill it during a commit."""
        self.start_client(_LAST_CLIENT)
        before = self._write_locks()
        while self.running and not self.failures and self._write_locks() <= before:
            await here.sleep(self.options.max_delay_seconds + self.options.disk_seconds)
        self.world.crash(_LAST_CLIENT)

    def _write_locks(self) -> set[bytes]:
        locks = (data for engine in self.engines() for _, data in engine.scan(CF_LOCK))
        return {data for data in locks if data[0] in (LockType.PUT, LockType.DELETE)}

    def _outage(self, here: SimRuntime) -> tuple[Consumer | None, float]:
        """Choose a running consumer, and how long it is away."""
        consumer, seconds = self._rng.choice(self._consumers), self._rng.choice(_OUTAGES_S)
        if self.world.process(consumer.name).dead:
            return None, 0.0
        self._back_at = max(self._back_at, here.now() + seconds)
        return consumer, seconds

    def _kill(self, here: SimRuntime) -> str:
        consumer, seconds = self._outage(here)
        if consumer is None:
            return ""
        self.world.crash(consumer.name, silent=self._rng.random() < 0.3)
        here.call_at(here.now() + seconds, lambda: self._start(consumer, self.world.restart(consumer.name)))
        return "consumer death"

    def _pause_reader(self, here: SimRuntime) -> str:
        consumer, seconds = self._outage(here)
        if consumer is None or not seconds:
            return ""
        consumer.paused_until = self.world.process(consumer.name).now() + seconds
        return "paused reader"

    def _hub(self) -> FeedHub | None:
        hubs = self.feed_hubs()
        return self._rng.choice(hubs) if hubs else None

    def _silence(self, here: SimRuntime) -> str:
        """Make a store drop a subscription silently: no error is sent, and the connection stays open."""
        hub = self._hub()
        if hub is None or not hub.queues:
            return ""
        self._rng.choice(list(hub.queues))._wake = lambda: None
        return "silent subscription"

    def _starve(self, here: SimRuntime) -> str:
        """Let a store have almost no memory for watchers, or no room for scans."""
        hub = self._hub()
        if hub is None or hub.settings in _SHORTAGES:
            return ""
        usual, hub.settings = hub.settings, self._rng.choice(_SHORTAGES)
        self.nemesis.later(here, lambda: setattr(hub, "settings", usual))
        return "full quota"


class _ClusterWatchRun(_WatchRun, ClusterTxnRun):
    """The watches of `_WatchRun` on the cluster of `ClusterTxnRun`."""
