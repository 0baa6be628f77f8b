"""Simulate transactions on one server with faults, with conflicting clients and garbage collection.

This is a `simulated.SimulatedRun`. Clients run random transactions (`txn_workload`), while one client collects garbage
and clocks jump. At the end every key is locked, and everything is read in one snapshot. These checks follow:

* *liveness*: the last writer and reader meet locks of dead clients, and must succeed within the TTL of a lock. No lock
  may remain;
* *store*: its three column families must agree (`server.mvcc.consistency`);
* *store and clients*: the records must match what clients were told (`store_records`);
* *isolation*: the history must have no anomaly that snapshot isolation forbids (`isolation`);
* *fresh reads*: reads with isolation RC or of the latest value must see every acknowledged commit (`txn_fresh_reads`);
* *PD's clock*: no commit may return with a timestamp above PD's next one (`txn_workload`);
* *bank*: every transaction that reads all accounts must see the same total.
"""

import dataclasses
import random
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.codec import api, memcomparable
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
from pytikv.types import Timestamp
from tests.simulation.disk import Disk
from tests.simulation.late_requests import LateRequests
from tests.simulation.nemesis import Action, Nemesis
from tests.simulation.simulated import SERVER, Outcome, SimulatedRun, attempt
from tests.simulation.store_records import RecordingEngine, commit_records, settle
from tests.simulation.txn_fresh_reads import FreshRead, FreshReadingProcess, check_fresh_reads
from tests.simulation.txn_workload import TxnProcess, TxnRunOptions, TxnWorkload, balance

_LOCK_LIVES_S: Final = 25.0  # the longest time that a dead client's lock blocks others: 20 s, plus some delay
_SPLIT_AT_START: Final = 0.5  # share of the keys
_GC_EVERY_S: Final = 2.0
_GC_LIFE_S: Final = 20.0
_CLOCK_JUMP_S: Final = 3600.0
_SERVER_CLOCK_JUMP_S: Final = 2.0  # small compared with _GC_LIFE_S, since GC may remove what is older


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

    def counts(self) -> dict[str, int]:
        allowed = () if self.report is None else self.report.allowed
        snapshots = 0 if self.bank is None else self.bank.snapshots
        found = Counter(finding.anomaly.title for finding in allowed)
        return self.statuses | {"totals of the bank": snapshots, "fresh reads": self.fresh_reads} | dict(found)

    def judgement(self) -> str:
        parts = [finding.describe() for finding in (*self.store, *self.missed)]
        parts += [check.describe() for check in (self.report, self.bank) if check is not None and not check.ok]
        return "\n".join(parts)

    def history_lines(self) -> Iterator[str]:
        return self.history.to_json_lines()


def run_txn(seed: int, options: TxnRunOptions | None = None) -> TxnOutcome:
    """Run one simulation. Errors of the simulated code are in the outcome."""
    return judge(TxnRun(seed, options or TxnRunOptions.draw(seed)))


def judge(run: TxnRun) -> TxnOutcome:
    error = run.play()
    statuses = {status.value: sum(txn.status is status for txn in run.history) for status in TxnStatus}
    fields = run.seed, run.options, run.world.digest, run.world.now, run.nemesis.faults, error
    if error is not None:
        return TxnOutcome(*fields, run.history, statuses, (), None, None, len(run.fresh_reads))
    store = tuple(settle(run.history, commit_records(run.engines(), run.codec.decode_key)))
    missed = tuple(check_fresh_reads(run.history, run.fresh_reads))
    report = check_isolation(run.history)
    bank = check_bank(account_totals(run.history, run.workload.accounts), run.workload.accounts)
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
    client_type = AsyncTransactionClient
    engine_type: type[Disk] = RecordingEngine

    def __init__(self, seed: int, options: TxnRunOptions) -> None:
        super().__init__(seed, options)
        self.history = TxnHistory()
        self.fresh_reads: list[FreshRead] = []
        self.codec = api.v2(api.DEFAULT_KEYSPACE_ID, is_raw=False) if options.api_version == "2" else api.txn_v1()
        self.workload = TxnWorkload(options)
        self.workload.last_issued_ts = self.last_issued_ts

    def client_options(self) -> dict[str, Any]:
        # The checks are those of snapshot isolation, whose faults a serializable commit would hide. The workload of
        # `serial_simulation` chooses a level for each transaction.
        return super().client_options() | {"isolation": "SI"}

    def last_issued_ts(self) -> int | None:
        """Return PD's newest timestamp, or None while PD starts."""
        pd = self.server.server.pd
        return None if pd is None else pd.oracle.last

    def engines(self) -> list[RecordingEngine]:
        """Return the disks of all stores."""
        return [engine for engine in self.machines.engines.values() if isinstance(engine, RecordingEngine)]

    def feed_hubs(self) -> list[FeedHub]:
        """Return the change feeds of the running stores."""
        return [] if self.server.rt.dead else [self.server.server.feeds]

    def lead_s(self, now: Timestamp) -> float:
        """Return how far PD's time is ahead of its clock. It stands still for that long, and no lock expires.

        This happens after clock changes, and after restarts, because PD continues at the stored limit.
        """
        pd = self.world.process(self.pd_address.partition(":")[0])
        return max(0.0, now.physical_ms / 1000 - pd.time())

    def make_nemesis(self) -> Nemesis:
        return _TxnNemesis(self)

    async def prepare(self, here: SimRuntime) -> None:
        """Create the accounts, and start garbage collection."""
        client = await self.connect(here)
        await self._process(-1, client, here).open_accounts()
        await client.close()
        for border in self.borders():
            if self.nemesis.rng.random() < _SPLIT_AT_START:
                self.machines.split(border)
        if self.options.gc:
            self.start_background("gc", self._collect_garbage)

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        late = LateRequests(rt, self.world.rng.child(f"late {number}"), self.options.late_share)
        # Without interceptors, requests take a shorter path.
        has_late = self.options.late_share or self.options.collision_share
        client = await self.connect(rt, interceptors=(late.intercept,) if has_late else ())
        await FreshReadingProcess(number, client, rt, self.history, self.workload, rng, late, self.fresh_reads).run()
        await attempt(client.close())

    async def finish(self, here: SimRuntime) -> None:
        """Read everything, which locks of dead clients may delay only for their TTL. Then check the store."""
        for work in (TxnProcess.lock_all, TxnProcess.read_all):
            client = await self.connect(here)
            patient = client.with_options(timeout=_LOCK_LIVES_S)
            lead_s = self.lead_s(await patient.current_timestamp())
            patient = patient.with_options(timeout=_LOCK_LIVES_S + lead_s)
            await work(self._process(-2, patient, here))
            # Closing waits for background work.
            await client.close()
        self.check_store()

    def check_store(self) -> None:
        [engine] = self.engines()
        check_consistency(engine).raise_for_damage()
        if left := [self.codec.decode_key(memcomparable.decode_border(key)) for key, _ in engine.scan(CF_LOCK)]:
            raise AssertionError(f"locks are left on {left}, although every key was locked and the client was closed")

    async def _collect_garbage(self, rt: SimRuntime, client: AsyncTransactionClient) -> None:
        # Readers need no notice, because the transactions of this workload are younger than _GC_LIFE_S.
        Visibility.of(client._backend).notice_s = 0.0
        while self.running:
            await rt.sleep(_GC_EVERY_S)
            await attempt(client.gc(life_time=_GC_LIFE_S))

    def borders(self) -> list[bytes]:
        return [self.codec.region_key(self.codec.encode_key(key)) for key in self.workload.names]

    def _process(self, number: int, client: Any, rt: SimRuntime) -> TxnProcess:
        return TxnProcess(number, client, rt, self.history, self.workload, self.world.rng.child(f"process {number}"))
