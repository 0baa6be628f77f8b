"""All kinds of transaction run on a cluster while its servers are killed and its regions split and move.

The workload and the judges are those of the simulations. Here the servers are processes: pytikv's own in
`make test-long`, and real PD and TiKV in `make test-tikv`.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict

import pytest

import pytikv
from pytikv.client.regions.features import Feature
from pytikv.cluster import ClusterError, LocalCluster
from pytikv.rt.aio import AioRuntime
from pytikv.testing.isolation import TxnHistory, TxnStatus, check_bank, check_isolation
from pytikv.tools.simulation.store_records import settle
from pytikv.tools.simulation.txn_options import TxnRunOptions, TxnWorkload
from pytikv.tools.simulation.txn_simulation import account_totals
from pytikv.tools.simulation.txn_workload import TxnProcess

pytestmark = [pytest.mark.long(on_tikv=True), pytest.mark.process, pytest.mark.timeout(900)]

CLIENTS = 5
COMMITS_BETWEEN_FAULTS = 25
PATIENCE_S = 120


def holders(region):
    """Return the ids of the stores that have a replica of a region."""
    return {peer["store_id"] for peer in region["peers"]}


class Faults:
    """The faults of one run. Each method blocks until its fault has happened."""

    def __init__(self, cluster, keys, rounds=1):
        self._cluster, self._rounds = cluster, rounds
        self._rng = random.Random(0)
        self._borders = self._rng.sample(keys, len(keys))
        self._regions = []

    def in_order(self):
        for _ in range(self._rounds):
            yield from (self.split, self.move_leader, self.kill_leader, self._cluster.heal)
            yield from (self.split, self.move_replica, self.kill_pd_leader)
        yield from (self.pause_leader, self._cluster.heal, self.kill_everything)

    def split(self):
        # A new leader of PD lacks the regions of a recent split until their next report, for up to a minute.
        with pytikv.TransactionClient.connect(self._cluster.url, timeout=PATIENCE_S) as db:
            self._regions += db.split([self._borders.pop(), self._borders.pop()])

    def move_leader(self):
        region_id, launcher = self._rng.choice(self._regions), self._cluster.launcher
        source = self._cluster.leader(region_id)

        def missing():
            region = launcher.region(region_id)
            if launcher.leader(region) not in (source.id, None):
                return None
            return self._order("transfer-leader", region, to_store_id=min(holders(region) - {source.id}))

        launcher.wait(missing)

    def move_replica(self):
        region_id, launcher = self._rng.choice(self._regions), self._cluster.launcher
        source = self._cluster.leader(region_id)

        def missing():
            region = launcher.region(region_id)
            if source.id not in holders(region):
                return None
            # PD also moves replicas by itself, so the free store changes. During a move there is none.
            free = {store.id for store in self._cluster.stores} - holders(region)
            if not free:
                return f"a replica of {region} is still moving"
            return self._order("transfer-peer", region, from_store_id=source.id, to_store_id=min(free))

        launcher.wait(missing)

    def _order(self, name, region, **stores):
        """Give PD an order, and return what we now wait for."""
        try:
            self._cluster.launcher.pd("operators", "POST", {"name": name, "region_id": region["id"], **stores})
        except ClusterError as error:
            # PD refuses an order while it has one for this region, and drops one that is outdated.
            return f"PD refuses {name} for {region}: {error}"
        return f"PD has not finished {name} for {region}"

    def kill_leader(self):
        self._cluster.leader(self._rng.choice(self._regions)).kill()

    def pause_leader(self):
        self._cluster.leader(self._rng.choice(self._regions)).pause()

    def kill_pd_leader(self):
        self._cluster.server(self._cluster.launcher.pd("leader")["name"]).kill()
        self._cluster.heal()

    def kill_everything(self):
        for server in (*self._cluster.pds, *self._cluster.stores):
            server.kill()
        self._cluster.heal()


class Run:
    """Clients that record their transactions, and two watches that record their changes."""

    def __init__(self, url, rt, pipelined_share):
        self._url, self._rt = url, rt
        self.workload = TxnWorkload(TxnRunOptions(keys=4, operations=1, pause_seconds=0.02), pipelined_share)
        self.history = TxnHistory()
        self.changes = {True: [], False: []}
        self.is_over = False
        self.end_ts = None

    def connect(self, timeout):
        return pytikv.AsyncTransactionClient.connect(self._url, timeout=timeout)

    def process(self, number, db):
        return TxnProcess(number, db, self._rt, self.history, self.workload, random.Random(number))

    def commits(self):
        return sum(txn.commit_ts is not None for txn in self.history)

    async def work(self, number):
        async with self.connect(timeout=3) as db:
            process = self.process(number, db)
            while not self.is_over:
                await process.run()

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
            for fault in faults.in_order():
                await self.goes_on()
                await asyncio.to_thread(fault)
            await self.goes_on()
            self.is_over = True
            await asyncio.wait(clients)
            await self.process(-2, db).lock_all()
            await self.process(-2, db).read_all()
            self.end_ts = await db.current_timestamp()
            _, stuck = await asyncio.wait(watches, timeout=PATIENCE_S)
            assert not stuck, "a watch did not reach the end"
            return {key: (await db.mvcc(key)).versions for key in self.workload.names}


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
            # Our own servers also get these faults in the simulations.
            return run, await run.play(Faults(cluster, run.workload.names, rounds=2 if real_binaries else 1))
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

    ordered, unordered = ([(c.commit_ts, c.start_ts, c.key, c.value) for c in run.changes[o]] for o in (True, False))
    assert ordered == commits
    assert sorted(unordered) == commits
    kinds = {word for txn in run.history if txn.status is TxnStatus.COMMITTED for word in txn.note.split()}
    assert kinds >= {"async_commit", "one_pc", "causal", "fair_locking", "snapshot"}
    assert ("pipelined" in kinds) is is_pipelined
