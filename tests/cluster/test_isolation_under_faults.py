"""All kinds of transaction run on a cluster while its servers are killed and its regions split and move.

The workload and the judges are those of the simulations. Here the servers are processes: pytikv's own in
`make test-long`, and real PD and TiKV in `make test-tikv`. Beside them, one client makes many one-line calls at once,
so that these can share requests.
"""

import asyncio
import contextlib
import itertools
import random
from collections import Counter, defaultdict

import pytest

import pytikv
from pytikv.client.regions.features import Feature
from pytikv.cluster import LocalCluster
from pytikv.rt.aio import AioRuntime
from pytikv.testing import linearizability
from pytikv.testing.history import History, Kind, Status
from pytikv.testing.isolation import TxnHistory, TxnStatus, check_bank, check_isolation
from tests.cluster.faults import PATIENCE_S, Faults
from tests.simulation.store_records import settle
from tests.simulation.txn_simulation import account_totals
from tests.simulation.txn_workload import TxnProcess, TxnRunOptions, TxnWorkload

pytestmark = [pytest.mark.long(on_tikv=True), pytest.mark.process, pytest.mark.timeout(900)]

CLIENTS = 5
COMMITS_BETWEEN_FAULTS = 25
CALLS_AT_ONCE = 32
ONE_LINE_KEYS = [b"s-%02d" % number for number in range(32)]
"""They lie after the keys of the transactions, whose scans expect no other keys."""


class OneLineCalls:
    """Bursts of concurrent calls of `db.get` and `db.put` on one client. Every value is written by one call."""

    def __init__(self):
        self.history = History()
        self._rng = random.Random(0)
        self._values = (b"%d" % number for number in itertools.count())

    async def burst(self, db):
        await asyncio.gather(*(self._call(db, process) for process in range(CALLS_AT_ONCE)))

    async def _call(self, db, process):
        key = self._rng.choice(ONE_LINE_KEYS)
        # The history records the outcome of an error.
        with contextlib.suppress(pytikv.TikvError):
            if self._rng.random() < 0.5:
                await self.history.call(self.history.invoke(process, Kind.GET, key), db.get(key))
            else:
                value = next(self._values)
                await self.history.call(self.history.invoke(process, Kind.PUT, key, value=value), db.put(key, value))

    def check(self, commits):
        """Assert that the calls are linearizable, and that each put was committed as often as it reported."""
        linearizability.check(self.history).raise_for_violation()
        stored = Counter((key, value) for _, _, key, value in commits)
        allowed = {Status.OK: {1}, Status.FAILED: {0}, Status.UNDETERMINED: {0, 1}}
        puts = [call for call in self.history if call.kind is Kind.PUT]
        assert [put.describe() for put in puts if stored[put.key, put.value] not in allowed[put.status]] == []
        assert {call.kind for call in self.history if call.status is Status.OK} == {Kind.GET, Kind.PUT}


class Run:
    """Clients that record their transactions, and two watches that record their changes."""

    def __init__(self, url, rt, pipelined_share):
        self._url, self._rt = url, rt
        self.workload = TxnWorkload(TxnRunOptions(keys=4, operations=1, pause_seconds=0.02), pipelined_share)
        self.history = TxnHistory()
        self.one_line_calls = OneLineCalls()
        self.changes = {True: [], False: []}
        self.is_over = False
        self.end_ts = None

    def connect(self, timeout):
        return pytikv.AsyncTransactionClient.connect(self._url, timeout=timeout, isolation="SI")

    def process(self, number, db):
        return TxnProcess(number, db, self._rt, self.history, self.workload, random.Random(number))

    def commits(self):
        return sum(txn.commit_ts is not None for txn in self.history)

    async def work(self, number):
        async with self.connect(timeout=3) as db:
            process = self.process(number, db)
            while not self.is_over:
                await process.run()

    async def call_in_bursts(self):
        async with self.connect(timeout=3) as db:
            while not self.is_over:
                await self.one_line_calls.burst(db)
                await asyncio.sleep(0.1)

    async def follow(self, start_ts, ordered):
        async with self.connect(PATIENCE_S) as db, db.watch(start_ts=start_ts, ordered=ordered) as watch:
            while self.end_ts is None or watch.resume_ts < self.end_ts:
                if (change := await watch.poll(0.1)) is not None:
                    self.changes[ordered].append(change)

    async def goes_on(self):
        wanted = self.commits() + COMMITS_BETWEEN_FAULTS
        async with asyncio.timeout(PATIENCE_S):
            while self.commits() < wanted:  # noqa: ASYNC110  # the history has no event
                await asyncio.sleep(0.05)

    async def play(self, faults):
        """Run the workload through all faults. Return the versions of each key."""
        async with self.connect(PATIENCE_S) as db, asyncio.TaskGroup() as tasks:
            start_ts = await db.current_timestamp()
            watches = [tasks.create_task(self.follow(start_ts, ordered)) for ordered in self.changes]
            await self.process(-1, db).open_accounts()
            clients = [tasks.create_task(self.work(number)) for number in range(CLIENTS)]
            clients.append(tasks.create_task(self.call_in_bursts()))
            for fault in faults.in_order():
                await self.goes_on()
                await asyncio.to_thread(fault)
            await self.goes_on()
            self.is_over = True
            await asyncio.wait(clients)
            await self.process(-2, db).lock_all()
            await self.process(-2, db).read_all()
            # This resolves the locks of undetermined one-line writes.
            await db.snapshot().batch_get(ONE_LINE_KEYS)
            self.end_ts = await db.current_timestamp()
            _, stuck = await asyncio.wait(watches, timeout=PATIENCE_S)
            assert not stuck, "a watch did not reach the end"
            return {key: (await db.mvcc(key)).versions for key in (*self.workload.names, *ONE_LINE_KEYS)}


def commits_in(versions):
    """Return what the store has committed, as `(commit_ts, start_ts, key, value)` in commit order."""
    return sorted(
        (version.commit_ts, version.start_ts, key, version.value)
        for key, of_key in versions.items()
        for version in of_key
        if version.kind in ("Put", "Del")
    )


def test_transactions_stay_isolated_and_a_watch_delivers_exactly_the_commits(real_binaries, record_property, tikv_has):
    is_pipelined = tikv_has(Feature.PIPELINED)

    async def main():
        rt = AioRuntime()
        try:
            run = Run(cluster.url, rt, pipelined_share=0.15 if is_pipelined else 0.0)
            borders = [*run.workload.names, *ONE_LINE_KEYS[::8]]
            # Our own servers also get these faults in the simulations.
            return run, await run.play(Faults(cluster, borders, rounds=2 if real_binaries else 1))
        finally:
            await rt.close()

    with LocalCluster(4, 2, real_binaries, pds=3 if real_binaries else 1, timeout=PATIENCE_S) as cluster:
        run, versions = asyncio.run(main())
        assert cluster.watch() == []

    record_property("outcomes", dict(Counter(txn.status.value for txn in run.history)))
    commits, by_start = commits_in(versions), defaultdict(dict)
    for commit_ts, start_ts, key, _ in commits:
        by_start[start_ts][key] = commit_ts
    assert [finding.describe() for finding in settle(run.history, by_start)] == []
    check_isolation(run.history).raise_for_violation()
    accounts = run.workload.accounts
    bank = check_bank(account_totals(run.history, accounts), accounts)
    assert bank.ok, bank.describe()

    run.one_line_calls.check(commits)
    record_property("one-line calls", dict(Counter(call.status.value for call in run.one_line_calls.history)))
    shared = [keys for keys in by_start.values() if len(keys.keys() & ONE_LINE_KEYS) > 1]
    record_property("shared commits", len(shared))
    assert shared, "no one-line writes have shared a commit"

    ordered, unordered = ([(c.commit_ts, c.start_ts, c.key, c.value) for c in run.changes[o]] for o in (True, False))
    assert ordered == commits
    assert sorted(unordered) == commits
    kinds = {word for txn in run.history if txn.status is TxnStatus.COMMITTED for word in txn.note.split()}
    assert kinds >= {"async_commit", "one_pc", "causal", "fair_locking", "snapshot"}
    assert ("pipelined" in kinds) is is_pipelined
