"""Generated workloads that run with turns and without them, in virtual time.

A workload has some groups of calls that may conflict, and bystanders that write next to them. As a program, this prints
the results of more seeds than the tests run:

    python -m tests.client.txn.retries.retrying_call.mixes FIRST_SEED COUNT [steady]
"""

import contextlib
import dataclasses
import random
import statistics
import sys
from typing import NamedTuple

import pytest

import pytikv
from pytikv.client.txn.retries import retrying_call
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.plan import Plan
from pytikv.model import Table
from pytikv.testing.sim import Link, World
from tests.support.crowds import TRIP_S, Simulation


@dataclasses.dataclass
class Shop:
    id: int
    tax: int = 0
    total: int = 0
    visits: int = 0


class Work:
    """The kinds of calls. Each reads, awaits `think`, and writes. Most conflict only within their `topic`."""

    def __init__(self):
        self.shops = Table("shop", Shop, key="id")
        self._shards = random.Random(0)

    async def add(self, txn, topic, number, think):
        count = int(await txn.get(b"row/%d" % topic) or 0)
        await think()
        await txn.put(b"row/%d" % topic, b"%d" % (count + 1))

    async def copy(self, txn, topic, number, think):
        value = await txn.get(b"row/%d" % topic)
        await think()
        await txn.put(b"own/%d" % number, value or b"")

    async def transfer(self, txn, topic, number, think):
        found = await txn.batch_get([b"row/0", b"row/1"])
        await think()
        await txn.batch_put({key: b"%d" % (int(found.get(key, 0)) + 1) for key in (b"row/0", b"row/1")})

    async def create(self, txn, topic, number, think):
        is_missing = await txn.get(b"day/%d" % topic) is None
        await think()
        if is_missing:
            await txn.put(b"day/%d" % topic, b"%d" % number)
        await txn.put(b"own/%d" % number, b"")

    async def book(self, txn, topic, number, think, places=1000):
        taken = len([pair async for pair in txn.scan_prefix(b"seat/%d/" % topic)])
        await think()
        if taken < places:
            await txn.put(b"seat/%d/%d" % (topic, number), b"")

    async def book_last(self, txn, topic, number, think):
        await self.book(txn, topic, number, think, places=1)

    async def report(self, txn, topic, number, think):
        taken = len([pair async for pair in txn.scan_prefix(b"seat/")])
        await think()
        await txn.put(b"own/%d" % number, b"%d" % taken)

    async def window(self, txn, topic, number, think):
        day = 10 + random.Random(number).randrange(90)
        taken = len([pair async for pair in txn.scan(b"stay/%c" % (day - 7), b"stay/%c" % (day + 7))])
        await think()
        await txn.put(b"stay/%c/%d" % (day, number), b"%d" % taken)

    async def invoice(self, txn, topic, number, think):
        last = int(await txn.get(b"number") or 0)
        await think()
        await txn.batch_put({b"number": b"%d" % (last + 1), b"invoice/%d" % last: b""})

    async def bill(self, txn, topic, number, think):
        await txn.put(b"bill/%d" % number, b"")
        await self.invoice(txn, topic, number, think)

    async def append(self, txn, topic, number, think):
        count = len([pair async for pair in txn.scan_prefix(b"line/")])
        await think()
        await txn.put(b"line/%d" % count, b"")

    async def add_jobs(self, txn, topic, number, think):
        await think()
        await txn.batch_put({b"job/%02d" % job: b"" for job in range(50)})

    async def take_first(self, txn, topic, number, think, reverse=False):
        [(key, _)] = [pair async for pair in txn.scan_prefix(b"job/", limit=1, reverse=reverse)]
        await think()
        await txn.delete(key)

    async def take_last(self, txn, topic, number, think):
        await self.take_first(txn, topic, number, think, reverse=True)

    async def shard(self, txn, topic, number, think):
        await self.add(txn, 100 + self._shards.randrange(8), number, think)

    async def basket(self, txn, topic, number, think):
        keys = [b"item/%d" % item for item in random.Random(number).sample(range(50), 3)]
        await txn.batch_get(keys)
        await think()
        await txn.batch_put(dict.fromkeys(keys, b"%d" % number))

    async def bid(self, txn, topic, number, think):
        offer = number + random.Random(number).randrange(60)
        highest = int(await txn.get(b"bid/%d" % topic) or 0)
        await think()
        if offer > highest:
            await txn.put(b"bid/%d" % topic, b"%d" % offer)

    async def order(self, txn, topic, number, think):
        await self.shops.get(txn, topic, fields=["tax"])
        await think()
        await self.shops.update(txn, topic, total=self.shops.c.total + 1)

    async def visit(self, txn, topic, number, think):
        await self.shops.get(txn, topic, fields=["visits"])
        await think()
        await self.shops.update(txn, topic, visits=number + 1)

    async def set_tax(self, txn, topic, number, think):
        await think()
        await self.shops.update(txn, topic, tax=number + 1)


class Request(NamedTuple):
    kind: str
    at_s: float = 0.0
    think_s: float = 0.0
    topic: int = 0
    client: int = 0
    pessimistic: bool = False
    deadline_s: float | None = None
    is_bystander: bool = False
    attempts: int | None = None


class Result(NamedTuple):
    request: Request
    seconds: float
    attempts: int
    has_failed: bool


FAMILIES = [
    ("add", "add", "copy", "transfer", "create"),
    ("book", "book", "book_last", "report", "create"),
    ("order", "order", "visit", "set_tax"),
]
STREAMS = ["window", "shard", "basket", "bid"]
TIMEOUT_S = 8.0


def generated(seed):
    """Return the requests of a workload."""
    rng, requests = random.Random(seed), []
    clients, kinds = rng.choice([1, 2, 4]), FAMILIES[seed % len(FAMILIES)]
    for _ in range(rng.randint(2, 4)):
        kind, topic, think_s = rng.choice(kinds), rng.choice([0, 0, 0, 1]), rng.choice([0, 0, 0.03, 0.3, 0.3, 1.5])
        like = Request(kind, 0, 0, topic, 0, rng.random() < 0.4, rng.choice([None, None, 1 + 3 * think_s]))
        count = 1 if kind in ("report", "set_tax") else rng.choice([1, 6, 16])
        first_s, gap_s = rng.random(), rng.choice([0, 0.05, 0.25])
        homes = rng.sample(range(clients), rng.randint(1, clients))
        for number in range(count):
            times = {"at_s": first_s + number * gap_s, "think_s": think_s * rng.uniform(0.9, 1.1)}
            requests.append(like._replace(client=rng.choice(homes), **times))
    return requests + _bystanders(rng, clients)


def steady(seed):
    """Return a stream of requests that conflict in changing pairs, at a rate that plain retries can serve."""
    rng, kind = random.Random(seed), STREAMS[seed % len(STREAMS)]
    clients, think_s, at_once = rng.choice([1, 1, 3]), rng.choice([0.06, 0.3]), rng.uniform(2, 5)
    like = Request(kind, pessimistic=rng.random() < 0.3, attempts=3 if kind == "bid" else None)
    requests = []
    for number in range(60):
        times = {"at_s": number * think_s / at_once, "think_s": think_s * rng.uniform(0.9, 1.1)}
        requests.append(like._replace(client=rng.randrange(clients), **times))
    return requests + _bystanders(rng, clients)


def _bystanders(rng, clients):
    requests = []
    for number in range(6):
        kind, client = rng.choice(["add", "book"]), rng.randrange(clients)
        requests.append(Request(kind, 4 * rng.random(), 0, 10 + number, client, rng.random() < 0.4, None, True))
    return requests


def play(requests, *, turns=True):
    """Run requests in a new world, and return their results."""
    results = []
    with pytest.MonkeyPatch.context() as patch, World(1, link=Link(0.45 * TRIP_S, 0.55 * TRIP_S)) as world:
        if not turns:
            patch.setattr(Attempts, "_may_queue", lambda *_: False)
            patch.setattr(retrying_call, "plan_retry", lambda *_: Plan())
        sim = Simulation(world)
        sim.run(_serve_all(sim, requests, results))
    return results


async def _serve_all(sim, requests, results):
    work, count = Work(), 1 + max(request.client for request in requests)
    clients = [await sim.connect(timeout=TIMEOUT_S) for _ in range(count)]
    for db in clients:
        await work.shops.put_many(db, [Shop(0), Shop(1)])
    calls = [_serve(sim.rt, clients[request.client], work, request, at) for at, request in enumerate(requests)]
    results += await sim.rt.gather(*calls)


async def _serve(rt, db, work, request, number):
    async def think():
        nonlocal attempts
        attempts += 1
        await rt.sleep(request.think_s)

    await rt.sleep(request.at_s)
    began, attempts, has_failed = rt.now(), 0, False
    try:
        with pytikv.deadline(request.deadline_s) if request.deadline_s else contextlib.nullcontext():
            options = {"pessimistic": request.pessimistic, "attempts": request.attempts}
            await db.run(getattr(work, request.kind), request.topic, number, think, **options)
    except pytikv.TransactionError, pytikv.DeadlineExceeded:
        has_failed = True
    return Result(request, rt.now() - began, attempts, has_failed)


def failures(results):
    return sum(result.has_failed for result in results)


def mean_s(results):
    return statistics.mean(result.seconds for result in results)


def slowest_bystander_s(results):
    return max(result.seconds for result in results if result.request.is_bystander)


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:3])
    workload = steady if sys.argv[3:] == ["steady"] else generated
    print("seed; then with and without turns: failed calls, mean seconds, seconds of the slowest bystander")
    for seed in range(first, first + count):
        both = play(workload(seed)), play(workload(seed), turns=False)
        print(seed, *(f"{figure(one):7.3g}" for figure in (failures, mean_s, slowest_bystander_s) for one in both))
