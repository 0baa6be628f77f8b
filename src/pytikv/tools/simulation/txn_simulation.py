"""Simulate transactions on one server with faults, with conflicting clients and garbage collection.

This is a `simulated.SimulatedRun`. Clients run random transactions (`txn_workload`), while one client collects garbage
and clocks jump. At the end every key is locked, and everything is read in one snapshot. These checks follow:

* *liveness*: the last writer and reader meet locks of dead clients, and must succeed within the TTL of a lock. No lock
  may remain;
* *store*: its three column families must agree (`server.mvcc.consistency`);
* *store and clients*: the records must match what clients were told (`store_records`);
* *isolation*: the history must have no anomaly that snapshot isolation forbids (`isolation`);
* *fresh reads*: reads with isolation RC or of the latest value must see every acknowledged commit (`txn_fresh_reads`);
* *bank*: every transaction that reads all accounts must see the same total.
"""

from __future__ import annotations

import contextlib
import dataclasses
import random
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.reads.visibility import Visibility
from pytikv.codec import api, memcomparable
from pytikv.errors import TikvError
from pytikv.server.engine.interface import CF_LOCK
from pytikv.server.feed.hub import FeedHub
from pytikv.server.mvcc.consistency import check_consistency
from pytikv.testing.isolation import (
    BankReport,
    Finding,
    IsolationReport,
    OpKind,
    Txn,
    TxnHistory,
    TxnStatus,
    check_bank,
    check_isolation,
)
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.late_requests import LateRequests
from pytikv.tools.simulation.nemesis import Action, Nemesis
from pytikv.tools.simulation.simulated import SERVER, Outcome, SimulatedRun, SimulationOptions
from pytikv.tools.simulation.store_records import Commits, RecordingEngine, commit_records, settle
from pytikv.tools.simulation.txn_fresh_reads import FreshRead, FreshReadingProcess, check_fresh_reads
from pytikv.tools.simulation.txn_workload import TxnProcess, TxnWorkload, balance

_LOCK_LIVES_S: Final = 25.0  # the longest time that a dead client's lock blocks others: 20 s, plus some delay
_SPLIT_AT_START: Final = 0.5  # share of the keys
_GC_EVERY_S: Final = 2.0
_GC_LIFE_S: Final = 20.0
_CLOCK_JUMP_S: Final = 3600.0
_SERVER_CLOCK_JUMP_S: Final = 2.0  # small compared with _GC_LIFE_S, since GC may remove what is older


@dataclasses.dataclass(frozen=True, slots=True)
class TxnRunOptions(SimulationOptions):
    """The options of one run. The shares are those of `TxnWorkload`."""

    operations: int = 25
    pessimistic_share: float = 0.4
    async_commit_share: float = 0.6
    one_pc_share: float = 0.6
    causal_share: float = 0.1
    snapshot_share: float = 0.2
    cancel_share: float = 0.1
    short_ttl_share: float = 0.1
    collision_share: float = 0.1
    late_share: float = 0.0
    """Share of writes that reach the store late (`late_requests`)."""
    weights: tuple[int, int, int] = (4, 4, 3)
    gc: bool = True
    fresh_share: float = 0.1

    @classmethod
    def draw(cls, seed: int, **fixed: Any) -> TxnRunOptions:
        rng = random.Random(f"txn options {seed}")
        drawn = cls.drawn(rng) | {
            # A store in v1ttl mode does not support transactions.
            "api_version": rng.choice(["1", "2"]),
            "keys": rng.randint(1, 3),
            "client_deaths": rng.choice([0, 2, 4, 8]),
            "pessimistic_share": rng.choice([0.0, 0.3, 0.6, 1.0]),
            "async_commit_share": rng.choice([0.0, 0.5, 1.0]),
            "one_pc_share": rng.choice([0.0, 0.5, 1.0]),
            "causal_share": rng.choice([0.0, 0.0, 0.2]),
            "cancel_share": rng.choice([0.0, 0.1, 0.3]),
            "short_ttl_share": rng.choice([0.0, 0.1, 0.5]),
            "collision_share": rng.choice([0.0, 0.1]),
            "clock_step_seconds": rng.choice([0.05, 0.5]),  # real PD: 0.05
            "late_share": rng.choice([0.0, 0.0, 0.1, 0.3]),
            "weights": rng.choice([(4, 4, 3), (1, 0, 0), (0, 1, 0), (0, 0, 1)]),
            "fresh_share": rng.choice([0.0, 0.1, 0.4]),
        }
        return cls(**(drawn | fixed))


@dataclasses.dataclass(frozen=True, slots=True)
class TxnOutcome(Outcome):
    """The result of a run. The reports are None if the run ended early."""

    history: TxnHistory
    statuses: dict[str, int]
    store: tuple[Finding, ...]
    report: IsolationReport | None
    bank: BankReport | None
    fresh_reads: int = 0
    missed: tuple[Finding, ...] = ()
    """Reads without a snapshot that returned a wrong value."""

    @property
    def passed(self) -> bool:
        reports = self.report, self.bank
        return not self.store and not self.missed and all(report is not None and report.ok for report in reports)

    def counts(self) -> dict[str, int]:
        allowed = () if self.report is None else self.report.allowed
        snapshots = 0 if self.bank is None else self.bank.snapshots
        found = Counter(finding.anomaly.title for finding in allowed)
        return self.statuses | {"totals of the bank": snapshots, "fresh reads": self.fresh_reads} | dict(found)

    def judgement(self) -> str:
        parts = [finding.describe() for finding in (*self.store, *self.missed)]
        if self.report is not None and not self.report.ok:
            parts.append(self.report.describe())
        if self.bank is not None and not self.bank.ok:
            parts.append(self.bank.describe())
        return "\n".join(parts)

    def history_lines(self) -> Iterator[str]:
        return self.history.to_json_lines()


def run_txn(seed: int, options: TxnRunOptions | None = None) -> TxnOutcome:
    """Run one simulation. Errors of the simulated code are in the outcome."""
    return judge(TxnRun(seed, options or TxnRunOptions.draw(seed)))


def judge(run: TxnRun) -> TxnOutcome:
    error = run.play()
    statuses = dict.fromkeys((status.value for status in TxnStatus), 0)
    for txn in run.history:
        statuses[txn.status.value] += 1
    store: tuple[Finding, ...] = ()
    missed: tuple[Finding, ...] = ()
    report = bank = None
    if error is None:
        store = tuple(settle(run.history, run.records()))
        missed = tuple(check_fresh_reads(run.history, run.fresh_reads))
        report = check_isolation(run.history)
        bank = check_bank(account_totals(run.history, run.workload.accounts()), run.workload.accounts())
    world = run.world
    fields = run.seed, run.options, world.digest, world.now, run.nemesis.faults, error
    return TxnOutcome(*fields, run.history, statuses, store, report, bank, len(run.fresh_reads), missed)


def account_totals(history: TxnHistory, accounts: dict[bytes, int]) -> Iterator[tuple[str, dict[bytes, int]]]:
    """Yield the balances of every transaction that read all accounts in one snapshot."""
    for txn in history:
        seen = _balances(txn)
        if seen.keys() == accounts.keys():
            yield txn.name, seen


def _balances(txn: Txn) -> dict[bytes, int]:
    seen: dict[bytes, int] = {}
    written: set[bytes] = set()
    for op in txn.ops:
        if op.kind is OpKind.WRITE:
            written.add(op.key)
        elif op.kind is OpKind.READ and isinstance(op.value, str) and not op.locked and op.key not in written:
            seen.setdefault(op.key, balance(op.value))
    return seen


class _TxnNemesis(Nemesis):
    """Also changes clocks: those of clients by hours, and the server's, which PD uses, by seconds."""

    def actions(self) -> list[tuple[Action, int]]:
        return [*super().actions(), (self._turn_clock, 1), (self._turn_server_clock, 1)]

    def _turn_clock(self, here: SimRuntime) -> str:
        name = self.rng.choice(sorted(self.run.names))
        self.world.process(name).clock_skew = self.rng.uniform(-_CLOCK_JUMP_S, _CLOCK_JUMP_S)
        return "clock of a client"

    def _turn_server_clock(self, here: SimRuntime) -> str:
        self.world.process(SERVER).clock_skew = self.rng.uniform(-_SERVER_CLOCK_JUMP_S, _SERVER_CLOCK_JUMP_S)
        return "clock of the server"


class TxnRun(SimulatedRun):
    options: TxnRunOptions
    nemesis: Nemesis

    def __init__(self, seed: int, options: TxnRunOptions) -> None:
        super().__init__(seed, options)
        self.history = TxnHistory()
        self.fresh_reads: list[FreshRead] = []
        self.codec = api.v2(api.DEFAULT_KEYSPACE_ID, is_raw=False) if options.api_version == "2" else api.txn_v1()
        shared = {field.name for field in dataclasses.fields(TxnWorkload)}
        self.workload = TxnWorkload(**{n: value for n, value in dataclasses.asdict(options).items() if n in shared})

    @property
    def engine(self) -> RecordingEngine:
        assert isinstance(self.server.engine, RecordingEngine)
        return self.server.engine

    def engines(self) -> list[RecordingEngine]:
        """Return the disks of all stores."""
        return [self.engine]

    def feed_hubs(self) -> list[FeedHub]:
        """Return the change feeds of the running stores."""
        return [] if self.server.rt.dead else [self.server.server.feeds]

    def split(self, border: bytes) -> bool:
        return self.server.split(border)

    def pd_clock_s(self) -> float:
        return self.server.rt.time()

    def records(self) -> Commits:
        """Return the records of all stores. Garbage collection may have removed some records from single replicas."""
        known: dict[int, dict[bytes, int]] = {}
        for engine in self.engines():
            for start_ts, keys in commit_records(engine, self.codec.decode_key).items():
                known.setdefault(start_ts, {}).update(keys)
        return known

    def make_engine(self) -> RecordingEngine:
        return RecordingEngine()

    def make_nemesis(self) -> Nemesis:
        return _TxnNemesis(self)

    async def prepare(self, here: SimRuntime) -> None:
        """Create the accounts, and start garbage collection."""
        client = await self._connect(here)
        await self._process(-1, client, here).open_accounts()
        await client.close()
        for border in self.borders():
            if self.nemesis.rng.random() < _SPLIT_AT_START:
                self.split(border)
        if self.options.gc:
            rt = self.world.process("gc")
            self.spawn(rt, self._collect_garbage(rt), name="gc")

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        late = LateRequests(rt, self.world.rng.child(f"late {number}"), self.options.late_share)
        # Without interceptors, requests take a shorter path.
        has_late = self.options.late_share or self.options.collision_share
        client = await self._connect(rt, interceptors=(late.intercept,) if has_late else ())
        await FreshReadingProcess(number, client, rt, self.history, self.workload, rng, late, self.fresh_reads).run()
        with contextlib.suppress(TikvError):
            await client.close()

    async def finish(self, here: SimRuntime) -> None:
        """Read everything, which locks of dead clients may delay only for their TTL. Then check the store."""
        for work in (TxnProcess.lock_all, TxnProcess.read_all):
            client = await self._connect(here)
            patient = client.with_options(timeout=_LOCK_LIVES_S)
            # Locks expire by PD's time, which may be ahead of the clock after restarts (PD continues at the stored
            # limit) and clock changes. It then stands still until the clock has caught up.
            lead_s = (await patient.current_timestamp()).physical_ms / 1000 - self.pd_clock_s()
            patient = patient.with_options(timeout=_LOCK_LIVES_S + max(0.0, lead_s))
            await work(self._process(-2, patient, here))
            # Closing waits for background work.
            await client.close()
        self.check_store()

    def check_store(self) -> None:
        check_consistency(self.engine).raise_for_damage()
        if left := [self.codec.decode_key(memcomparable.decode_border(key)) for key, _ in self.engine.scan(CF_LOCK)]:
            raise AssertionError(f"locks are left on {left}, although every key was locked and the client was closed")

    async def _collect_garbage(self, rt: SimRuntime) -> None:
        client = await self._connect(rt)
        # All transactions are younger than _GC_LIFE_S.
        Visibility.of(client._backend).notice_s = 0.0
        while self.running:
            await rt.sleep(_GC_EVERY_S)
            with contextlib.suppress(TikvError):
                await client.gc(life_time=_GC_LIFE_S)
        with contextlib.suppress(TikvError):
            await client.close()

    def borders(self) -> list[bytes]:
        return [self.codec.region_key(self.codec.encode_key(key)) for key in self.workload.names()]

    def _process(self, number: int, client: Any, rt: SimRuntime) -> TxnProcess:
        return TxnProcess(number, client, rt, self.history, self.workload, self.world.rng.child(f"process {number}"))

    async def _connect(self, rt: SimRuntime, **options: Any) -> Any:
        return await self.connect(rt, AsyncTransactionClient, **options)
