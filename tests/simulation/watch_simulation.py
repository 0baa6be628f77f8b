"""Simulate watches beside the transactions of `txn_simulation`, on one server or on a replicated cluster.

Consumers follow the workload's keys. They suffer the faults of the other clients, and their own:
they are killed or stop reading, and stores fall silent or run out of memory for them.

In some runs, one more client writes reserved records and their neighboring keys, and one more consumer watches them.
In some, a client fills a watched range and empties it with `delete_range`, which it repeats after each failure.

When the faults have ended, a last client dies during a commit. Every consumer must then reach the present within
`_CATCH_UP_S`, while only watches and garbage collection resolve locks. Then `watch_judge` compares the deliveries with
the store, and the transactions are judged as in any other run.
"""

import contextlib
import dataclasses
import random
from collections.abc import Iterator, Sequence
from typing import Any, Final

from pytikv.client.txn.admin.deletion_notes import leave_note
from pytikv.client.txn.admin.followers import NOTE_PREFIX, Note
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.unfinished import DELETION_NOTE_PREFIX, RESERVED_PREFIX
from pytikv.client.watch.changes import Change
from pytikv.client.watch.matcher import ROW_BYTES
from pytikv.client.watch.options import MIN_BUFFER_BYTES
from pytikv.client.watch.spill import BUFFERS_IN_COMMIT
from pytikv.client.watch.watch import AsyncWatch
from pytikv.errors import SnapshotTooOld, TikvError, WatchBroken
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import CF_LOCK
from pytikv.server.feed.hub import FeedHub, FeedSettings
from pytikv.server.mvcc.records import LockType
from pytikv.testing.sim import SimRuntime
from tests.simulation.cluster_simulation import ClusterTxnRun, milder
from tests.simulation.simulated import Outcome, attempt
from tests.simulation.store_records import all_versions
from tests.simulation.txn_simulation import TxnOutcome, TxnRun, judge
from tests.simulation.txn_workload import TxnRunOptions
from tests.simulation.watch_judge import Delivery, Versions, differences, gaps, owed_changes

_CATCH_UP_S: Final = 90.0
"""A lock lives for 20 s, a silent scan is given up after 30 s, and a small buffer needs many passes."""
_OUTAGES_S: Final = (0.0, 0.0, 1.0, 5.0, 25.0)
"""How long a consumer is away. The longest time is more than garbage collection waits."""
_LAST_COLLECTION: Final = 0.5
"""In this share of the runs, a consumer dies when the workload has ended, and all old versions are collected."""
_LAST_CLIENT: Final = "last-client"
_RESERVED_SHARE: Final = 0.4
"""The share of the runs with reserved records."""
_RECORD_WRITER: Final = "record-writer"
_RECORD_WRITES: Final = 12
_RESERVED_KEYS: Final = (
    NOTE_PREFIX + b"1",
    NOTE_PREFIX + b"2",
    RESERVED_PREFIX + b"record",
    RESERVED_PREFIX + b"record0",
)
"""Two records, and the keys directly before and after all records, which a watch must deliver."""
_DELETER_SHARE: Final = 0.4
"""The share of the runs with range deletes."""
_RANGE_DELETER: Final = "range-deleter"
_RANGE_DELETES: Final = 3
_DELETER_PREFIX: Final = b"a+"
_DELETER_KEYS: Final = [_DELETER_PREFIX + b"%d" % number for number in range(8)]
"""They sort before the workload's keys."""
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
        reserved = self.world.rng.child("reserved keys")
        self._has_records = reserved.random() < _RESERVED_SHARE
        if self._has_records:
            start = reserved.choice([b"s", RESERVED_PREFIX, b"a" if options.api_version == "2" else b"s"])
            drawn.append(dataclasses.replace(ConsumerOptions.draw(reserved, options.api_version), start=start, end=b""))
        self._has_deleter = self.world.rng.child("range deletes").random() < _DELETER_SHARE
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
        if self._has_records:
            self.start_client(_RECORD_WRITER)
        if self._has_deleter:
            self.start_client(_RANGE_DELETER)

    def borders(self) -> list[bytes]:
        keys = _DELETER_KEYS if self._has_deleter else []
        return [*super().borders(), *(self.codec.region_key(self.codec.encode_key(key)) for key in keys)]

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        if rt.name not in (_RECORD_WRITER, _RANGE_DELETER):
            await super().client(rt, number, rng)
            return
        client = await self.connect(rt)
        for _ in range(_RECORD_WRITES if rt.name == _RECORD_WRITER else _RANGE_DELETES):
            if rt.name == _RECORD_WRITER:
                await attempt(self._write_records(client, rng))
            else:
                await attempt(self._delete_range(rt, client, rng))
            await rt.sleep(rng.expovariate(1 / self.options.pause_seconds))
        await attempt(client.close())

    async def _delete_range(self, rt: SimRuntime, client: AsyncTransactionClient, rng: random.Random) -> None:
        """Write `_DELETER_KEYS`, and delete a range of them. Exactly that range must go, and only from now on."""
        pairs = dict.fromkeys(_DELETER_KEYS, rng.randbytes(rng.choice([4, 300])))
        await client.run(lambda txn: txn.batch_put(pairs))
        before = await client.snapshot()
        start, end = sorted(rng.sample(_DELETER_KEYS, 2))
        while True:
            with contextlib.suppress(TikvError):
                await client.delete_range(start, end)
                break
            await rt.sleep(_RETRY_S)
        left = {key: value for key, value in pairs.items() if not start <= key < end}
        for snapshot, expected in ((client.snapshot(), left), (before, pairs)):
            if (found := await snapshot.batch_get(_DELETER_KEYS)) != expected:
                raise AssertionError(f"after delete_range({start!r}, {end!r}), a snapshot has {sorted(found)}")

    async def _write_records(self, client: AsyncTransactionClient, rng: random.Random) -> None:
        """Leave the note of a destroyed range, or change some of `_RESERVED_KEYS` in one transaction."""
        # The note would rightly end a watch of the whole keyspace. No range is deleted: the judge needs all versions.
        if all(consumer.options.start for consumer in self._consumers) and rng.random() < 0.3:
            await leave_note(client._backend, b"0", b"1")
            return
        txn = await client.begin(txn_source=rng.choice([0, 1]))
        for key in rng.sample(_RESERVED_KEYS, rng.randint(1, 3)):
            if rng.random() < 0.3:
                await txn.delete(key)
            else:
                await txn.put(key, Note(b"a", b"c", txn.start_ts).encode())
        await txn.commit()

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
        if self._has_records:
            await self._resolve_locks(here, RESERVED_PREFIX)
        if self._has_deleter:
            await self._resolve_locks(here, _DELETER_PREFIX)
        await super().finish(here)

    async def _resolve_locks(self, here: SimRuntime, prefix: bytes) -> None:
        """Read the keys with `prefix`, because the last check allows no lock."""
        async with await self.connect(here, timeout=_CATCH_UP_S) as client:
            async for _ in client.snapshot().scan_prefix(prefix):
                pass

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


# --- watch consumer ---------------------------------------------------------------------------------------------------
# A simulated program that watches: it handles changes, stores its position, and continues there after a restart.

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
            # The judge takes the source of a note from the store, so it would accept a wrong one.
            if any(change.key.startswith(DELETION_NOTE_PREFIX) for change in delivery.changes):
                yield "a watch delivered the note of a range delete"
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
