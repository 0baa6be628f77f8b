"""Serializable transactions run beside others on three stores, while these are killed and their regions split.

The workload and the replay are those of the simulation `serial`. The servers are processes: pytikv's own in
`make test-long`, and real PD and TiKV in `make test-tikv`.
"""

import asyncio
import random
from collections import Counter

import pytest

import pytikv
from pytikv import Outcome
from pytikv.client.txn.writes import coordinator
from pytikv.cluster import LocalCluster
from pytikv.rt.aio import AioRuntime
from tests.cluster.faults import PATIENCE_S, Faults
from tests.simulation.serial_history import replay
from tests.simulation.serial_workload import KEYS, SerialProcess
from tests.simulation.txn_workload import TxnRunOptions

pytestmark = [pytest.mark.long(on_tikv=True), pytest.mark.process, pytest.mark.timeout(900)]

CLIENTS = 5
COMMITS_BETWEEN_FAULTS = 30
OPTIONS = TxnRunOptions(operations=1, pause_seconds=0.01, crowd_share=0.3)


async def play(cluster, faults):
    """Return the history of clients that run until all faults have happened, and the data at its end."""
    history, is_over, rt = [], asyncio.Event(), AioRuntime()

    def commits():
        return sum(txn.is_serializable and txn.commit_ts is not None for txn in history)

    async def work(number):
        async with pytikv.AsyncTransactionClient.connect(cluster.url, timeout=3) as db:
            process = SerialProcess(db, rt, history, OPTIONS, random.Random(number))
            while not is_over.is_set():
                await process.run()

    async def goes_on():
        wanted = commits() + COMMITS_BETWEEN_FAULTS
        async with asyncio.timeout(PATIENCE_S):
            while commits() < wanted:  # noqa: ASYNC110  # the history has no event
                await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as tasks:
        for number in range(CLIENTS):
            tasks.create_task(work(number))
        for fault in faults:
            await goes_on()
            await asyncio.to_thread(fault)
        await goes_on()
        is_over.set()
    async with pytikv.AsyncTransactionClient.connect(cluster.url, timeout=PATIENCE_S) as db:
        return history, await settle(db, history)


async def settle(db, history):
    """Decide the undetermined outcomes by the stores' records, and return the data."""
    # This ends every transaction that has left a lock.
    last = await db.run(lambda txn: txn.batch_get_for_update(KEYS), pessimistic=True)
    versions = [version for key in KEYS for version in (await db.mvcc(key)).versions]
    commits = {version.start_ts: version.commit_ts for version in versions if version.kind in ("Put", "Del")}
    for txn in history:
        if txn.outcome is Outcome.UNDETERMINED:
            txn.settle(commits.get(txn.own_id or txn.start_ts))
    return last


def test_every_read_agrees_with_the_replay(real_binaries, record_property, monkeypatch):
    with LocalCluster(3, 1, real_binaries, timeout=PATIENCE_S) as cluster:
        faults = Faults(cluster, KEYS)
        # Our own servers also get these faults in the simulations.
        rounds = (faults.split, faults.move_leader, faults.kill_leader, cluster.heal) * (2 if real_binaries else 1)
        history, last = asyncio.run(play(cluster, (*rounds, faults.split, faults.kill_everything)))
        assert replay(history, last) == []
        errors = Counter(txn.error or "none" for txn in history if txn.is_serializable)
        record_property("errors of serializable transactions", dict(errors))
        assert errors["ReadConflict"]

        with pytikv.TransactionClient.connect(cluster.url, timeout=PATIENCE_S) as db:
            db.run(lambda txn: txn.batch_delete(KEYS))
        monkeypatch.setattr(coordinator, "check_of", lambda *_: None)
        findings = replay(*asyncio.run(play(cluster, [cluster.heal] * 3)))
        record_property("findings without the check", len(findings))
        assert findings
        assert cluster.watch() == []
