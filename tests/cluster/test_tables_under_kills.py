"""Calls of a table that are given the client stay linearizable on three stores, while these are killed.

The servers are processes: pytikv's own in `make test-long`, and real PD and TiKV in `make test-tikv`.
"""

import asyncio
import random
from collections import Counter

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from tests.cluster.faults import PATIENCE_S, Faults
from tests.support.one_line_calls import OneLineCalls

pytestmark = [pytest.mark.long(on_tikv=True), pytest.mark.process, pytest.mark.timeout(900)]

CLIENTS = 4
WRITES_BETWEEN_FAULTS = 15


async def play(cluster, calls):
    faults, is_over = Faults(cluster, calls.borders()), asyncio.Event()

    async def work(process):
        rng = random.Random(process)
        async with pytikv.AsyncTransactionClient.connect(cluster.url, timeout=3) as db:
            while not is_over.is_set():
                await calls.call(db, process, rng)
                await asyncio.sleep(rng.random() * 0.02)

    async def goes_on():
        wanted = len(calls.writes()) + WRITES_BETWEEN_FAULTS
        async with asyncio.timeout(PATIENCE_S):
            while len(calls.writes()) < wanted:  # noqa: ASYNC110  # the history has no event
                await asyncio.sleep(0.05)

    # Each store has a max_ts of its own. After a kill, these regions elect different stores as their leaders.
    for _ in range(3):
        await asyncio.to_thread(faults.split)
    async with asyncio.TaskGroup() as tasks:
        for process in range(CLIENTS):
            tasks.create_task(work(process))
        for fault in (faults.kill_leader, cluster.heal, faults.kill_leader, faults.kill_everything):
            await goes_on()
            await asyncio.to_thread(fault)
        await goes_on()
        is_over.set()
    async with pytikv.AsyncTransactionClient.connect(cluster.url, timeout=PATIENCE_S) as db:
        await calls.judge(db)


def test_one_line_calls_are_linearizable(real_binaries, record_property):
    calls = OneLineCalls(rows=4)
    with LocalCluster(3, 1, real_binaries, timeout=PATIENCE_S) as cluster:
        asyncio.run(play(cluster, calls))
        assert cluster.watch() == []
    record_property("outcomes", dict(Counter(operation.status.value for operation in calls.history)))
