"""Figures of a local cluster: PD, three stores and the client share this machine.

Start, throughput, latency, writes after the death of a leader, and what idle regions and bulk loads cost.

    python benchmarks/run.py --only cluster
"""

from __future__ import annotations

import asyncio
import os
import statistics
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

import contest
from report import Line

if TYPE_CHECKING:
    from pytikv.cluster import LocalCluster

_IN_FLIGHT: Final = 64
_VALUE: Final = bytes(100)
_KEYS: Final = 1000
_IDLE_REGIONS: Final = 1000


def measure(effort: contest.Effort) -> list[Line]:
    """Return all lines."""
    from pytikv.cluster import LocalCluster

    is_quick = effort is contest.QUICK
    began = time.monotonic()
    with LocalCluster() as cluster:
        lines = [Line("cluster: time until ready", "s", time.monotonic() - began, goal=5.0)]
        seconds = 2.0 if is_quick else 10.0
        lines += asyncio.run(_throughput(cluster.url, seconds))
        lines += _latency(cluster.url, seconds / 4)
        memory = max(_memory_mb(store.pid) for store in cluster.stores)
        lines.append(Line("cluster: memory of the largest store", "MB", memory, goal=80.0))
        lines += _failover(cluster, 3 if is_quick else 10)
        lines.append(_idle(cluster, seconds))
    with LocalCluster() as cluster:
        lines += _bulk_load(cluster, 50 if is_quick else 200)
    return lines


def _bulk_load(cluster: LocalCluster, batches: int) -> list[Line]:
    with cluster.client() as db:
        for batch in range(batches):
            db.batch_put({_key(batch * _KEYS + number): os.urandom(1000) for number in range(_KEYS)})
    time.sleep(3.0)
    what, pids = f"cluster: largest store with {batches} batches of 1 MB", [store.pid for store in cluster.stores]
    return [
        Line(f"{what}, peak", "MB", max(_memory_mb(pid, "VmHWM") for pid in pids), goal=80.0),
        Line(f"{what}, 3 s later", "MB", max(map(_memory_mb, pids)), goal=80.0),
    ]


async def _throughput(url: str, seconds: float) -> list[Line]:
    import pytikv

    async with await pytikv.AsyncRawClient.connect(url) as db:
        await db.batch_put({_key(number): _VALUE for number in range(_KEYS)})
        puts = await _rate(lambda number: db.put(_key(number), _VALUE), seconds)
        gets = await _rate(lambda number: db.get(_key(number)), seconds)
    what = f"cluster: {_IN_FLIGHT} in flight"
    return [
        Line(f"{what}, durable puts of 100 bytes", "/s", puts, goal=2500.0, lower_is_better=False),
        Line(f"{what}, gets", "/s", gets, goal=8000.0, lower_is_better=False),
    ]


async def _rate(call: Callable[[int], Awaitable[Any]], seconds: float) -> float:
    """Return the calls per second of `_IN_FLIGHT` tasks."""
    began, done = time.monotonic(), 0

    async def repeat(first: int) -> None:
        nonlocal done
        number = first
        while time.monotonic() - began < seconds:
            await call(number % _KEYS)
            number += _IN_FLIGHT
            done += 1

    await asyncio.gather(*map(repeat, range(_IN_FLIGHT)))
    return done / (time.monotonic() - began)


def _latency(url: str, seconds: float) -> list[Line]:
    import pytikv

    with pytikv.RawClient.connect(url) as db:
        put = _median_ms(lambda number: db.put(_key(number), _VALUE), seconds)
        get = _median_ms(lambda number: db.get(_key(number)), seconds)
    with pytikv.TransactionClient.connect(url) as db:

        def transfer(number: int) -> None:
            with db.begin() as txn:
                txn.get(b"txn" + _key(number))
                txn.put(b"txn" + _key(number), _VALUE)

        transaction = _median_ms(transfer, seconds)
    return [
        Line("cluster: blocking put, median", "ms", put, goal=6.0),
        Line("cluster: blocking get, median", "ms", get, goal=3.0),
        Line("cluster: transaction that reads and writes a key, median", "ms", transaction, goal=10.0),
    ]


def _median_ms(call: Callable[[int], object], seconds: float) -> float:
    times = []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end or not times:
        call(len(times) % _KEYS)
        times.append(time.monotonic() - began)
    return statistics.median(times) * 1e3


def _failover(cluster: LocalCluster, rounds: int) -> list[Line]:
    """Kill the leader with SIGKILL while a client writes, and measure the longest gap between two writes."""
    gaps = []
    with cluster.client() as db:
        for _ in range(rounds):
            db.put(b"a", b"1")
            leader = cluster.leader()
            began = time.monotonic()
            leader.kill()
            db.put(b"a", b"2")
            gaps.append(time.monotonic() - began)
            cluster.heal()
    what, detail = "cluster: until writes succeed again after kill -9 of the leader", f"{rounds} kills"
    return [
        Line(f"{what}, median", "s", statistics.median(gaps), goal=3.0, detail=detail),
        Line(f"{what}, worst", "s", max(gaps), goal=5.0, detail=detail),
    ]


def _idle(cluster: LocalCluster, seconds: float) -> Line:
    cluster.split([b"idle %06d" % number for number in range(_IDLE_REGIONS)])
    servers = [cluster.pd, *cluster.stores]
    pids = [server.pid for server in servers]
    end = time.monotonic() + 300
    while _cpu_s(pids, 1.0) > 0.2 and time.monotonic() < end:  # the new regions are still being distributed
        continue
    used = _cpu_s(pids[1:], seconds) / seconds * 100
    memory = max(map(_memory_mb, pids[1:]))
    detail = f"all stores together; the largest has {memory:.0f} MB"
    return Line(f"cluster: CPU of {_IDLE_REGIONS} idle regions", "% of a core", used, goal=5.0, detail=detail)


def _cpu_s(pids: Iterable[int], seconds: float) -> float:
    """Return the CPU time that processes use in the next `seconds`."""

    def used() -> float:
        ticks = 0
        for pid in pids:
            with open(f"/proc/{pid}/stat", encoding="ascii") as file:
                fields = file.read().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")

    pids = list(pids)
    before = used()
    time.sleep(seconds)
    return used() - before


def _memory_mb(pid: int, field: str = "VmRSS") -> float:
    with open(f"/proc/{pid}/status", encoding="ascii") as file:
        return next(int(line.split()[1]) / 1024 for line in file if line.startswith(field))


def _key(number: int) -> bytes:
    return b"key %06d" % number
