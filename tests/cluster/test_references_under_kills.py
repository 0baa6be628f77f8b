"""Racing writes of children and deletes of parents leave no orphan on three stores, while these are killed.

The servers are processes: pytikv's own in `make test-long`, and real PD and TiKV in `make test-tikv`.
"""

import asyncio
import random

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from tests.cluster.faults import PATIENCE_S, Faults
from tests.support.racing_references import RacingReferences

pytestmark = [pytest.mark.long(on_tikv=True), pytest.mark.process, pytest.mark.timeout(900)]

CLIENTS = 6
COMMITS_BETWEEN_FAULTS = 60


async def play(cluster, calls):
    faults, is_over = Faults(cluster, calls.borders()), asyncio.Event()

    async def work(seed):
        rng = random.Random(seed)
        async with pytikv.AsyncTransactionClient.connect(cluster.url, timeout=3) as db:
            while not is_over.is_set():
                await calls.call(db, rng, asyncio.sleep)
                await asyncio.sleep(rng.random() * 0.02)

    async def goes_on():
        wanted = len(calls.moments) + COMMITS_BETWEEN_FAULTS
        async with asyncio.timeout(PATIENCE_S):
            while len(calls.moments) < wanted:  # noqa: ASYNC110  # the calls have no event
                await asyncio.sleep(0.05)

    for _ in range(3):
        await asyncio.to_thread(faults.split)
    async with pytikv.AsyncTransactionClient.connect(cluster.url, timeout=PATIENCE_S) as db:
        await calls.prepare(db)
        async with asyncio.TaskGroup() as tasks:
            for seed in range(CLIENTS):
                tasks.create_task(work(seed))
            for fault in (faults.kill_leader, cluster.heal, faults.kill_leader, faults.kill_everything):
                await goes_on()
                await asyncio.to_thread(fault)
            await goes_on()
            is_over.set()
        await calls.judge(db)


def test_no_snapshot_has_an_orphan(real_binaries, record_property):
    calls = RacingReferences()
    with LocalCluster(3, 1, real_binaries, timeout=PATIENCE_S) as cluster:
        asyncio.run(play(cluster, calls))
        assert cluster.watch() == []
    record_property("outcomes", dict(calls.outcomes))
