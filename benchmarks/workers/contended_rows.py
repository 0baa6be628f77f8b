"""The workloads of `retry_goals.py`, in virtual time. Prints one line of JSON for each workload and seed.

    python benchmarks/workers/contended_rows.py SEEDS [NAME ...]

It imports only what pytikv 0.5.0 has too, so that `PYTHONPATH` can choose a release.
"""

import contextlib
import dataclasses
import functools
import itertools
import json
import random
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytikv
from pytikv.model.patterns import GroupCommit
from pytikv.server.config import ServeConfig
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.serve import Server
from pytikv.testing.sim import Link, World


@dataclasses.dataclass(frozen=True)
class Workload:
    """Callers that use `run` without a break, and perhaps one further caller of another kind, the *outsider*."""

    clients: int
    callers: int = 0
    """In all clients together. The default is one for each client."""
    rows: int = 1
    written: int = 1
    """How many of the rows a call increments. With 0, it counts the keys of a range and adds one."""
    work_s: float = 0.0
    spread: float = 0.0
    """The work of an attempt varies by up to this share. Without that, the last to commit keeps winning."""
    seconds: float = 3.0
    is_split: bool = False
    outsider: str = ""
    """The name of a method of `Race`."""
    lag_s: float = 0.0
    """How much longer the requests of distant outsiders take."""
    is_shop: bool = False
    """Whether the callers pause between their calls, and their own requests take 4 ms longer."""
    in_groups: bool = False
    deadline_s: float = 0.0
    """If given, each call of the callers has this deadline."""


_SHOP = Workload(1, 3, seconds=12, outsider="distant", lag_s=0.03, is_shop=True)
WORKLOADS = {
    "2 clients, 2 rows": Workload(2, rows=2, written=2),
    "8 clients, 2 of 4 rows": Workload(8, rows=4, written=2),
    "32 clients, 3 of 12 rows": Workload(32, rows=12, written=3),
    "8 clients, 1 row": Workload(8),
    "8 clients, 1 row, 5 ms of work": Workload(8, work_s=0.005),
    "16 callers in 4 clients, 1 range": Workload(4, 16, written=0, work_s=0.005),
    "8 clients, 3 of 10 rows": Workload(8, rows=10, written=3, work_s=0.005),
    "8 clients, 3 of 10 regions": Workload(8, rows=10, written=3, work_s=0.005, is_split=True),
    "begin beside 2 clients": Workload(2, 8, outsider="begin"),
    "begin beside 8 clients": Workload(8, work_s=0.017, seconds=6, outsider="begin"),
    "begin beside 32 clients": Workload(32, work_s=0.017, seconds=6, outsider="begin"),
    "begin beside 8 clients, varying work": Workload(8, work_s=0.017, spread=0.5, seconds=6, outsider="begin"),
    "begin beside 32 clients, varying work": Workload(32, work_s=0.017, spread=0.5, seconds=6, outsider="begin"),
    "inner run beside 2 clients": Workload(2, 8, seconds=6, outsider="inner_run"),
    "reader beside 2 clients": Workload(2, work_s=0.005, seconds=6, outsider="reader"),
    "8 readers beside 2 clients": Workload(2, work_s=0.005, seconds=6, outsider="readers"),
    "distant process": _SHOP,
    "distant process, GroupCommit": dataclasses.replace(_SHOP, in_groups=True),
    "process 2 ms farther, 8 callers each": Workload(1, 8, work_s=0.002, seconds=4, outsider="distant", lag_s=0.002),
    "process 2 ms farther, 32 callers each": Workload(1, 32, work_s=0.002, seconds=4, outsider="distant", lag_s=0.002),
    "job beside 20 callers with a deadline": Workload(1, 20, work_s=0.02, seconds=6, outsider="job", deadline_s=1),
    "deadlines of 0.25 s beside 4 jobs": Workload(4, work_s=0.005, spread=0.2, seconds=4, outsider="requests"),
}


class Race:
    """One run of a workload."""

    def __init__(self, rt: Any, workload: Workload, seed: int) -> None:
        self.rt, self.workload, self.rng = rt, workload, random.Random(seed)
        self.rows = [b"row/%02d" % number for number in range(workload.rows)]
        self.numbers = itertools.count()
        self.clients: list[Any] = []
        self.end = 0.0
        self.failures = 0

    async def connect(self, lag_s: float = 0.0) -> Any:
        async def delay(rpc: Any, proceed: Any) -> Any:
            await self.rt.sleep(lag_s / 2)
            response = await proceed(rpc)
            await self.rt.sleep(lag_s / 2)
            return response

        # In earlier releases, `strict` also chooses serializable transactions.
        options = {"strict": True, "interceptors": (delay,) if lag_s else ()}
        self.clients.append(await pytikv.AsyncTransactionClient._open(self.rt, "tikv://server:2379", options))
        return self.clients[-1]

    async def write(self, txn: Any, rows: list[bytes]) -> None:
        counts = {row: int(await txn.get(row) or 0) for row in rows}
        if not rows:
            counts = {b"seat/%05d" % next(self.numbers): len([pair async for pair in txn.scan_prefix(b"seat/")])}
        if self.workload.work_s:
            spread = self.workload.spread and self.workload.spread * self.rng.uniform(-1, 1)
            await self.rt.sleep(self.workload.work_s * (1 + spread))
        await txn.batch_put({row: b"%d" % (count + 1) for row, count in counts.items()})

    async def repeat(self, call: Callable[[], Awaitable[object]], rest_s: float) -> list[tuple[float, bool]]:
        """Call until the end. Return the duration of each call, and whether it has committed in time."""
        calls = []
        while (began := self.rt.now()) < self.end:
            try:
                await call()
                calls.append((self.rt.now() - began, self.rt.now() < self.end))
            except pytikv.TikvError:
                calls.append((self.rt.now() - began, False))
                self.failures += 1
            if rest_s:
                await self.rt.sleep(rest_s * self.rng.random())
        return calls

    def caller(self, db: Any, deadline_s: float = 0.0) -> Callable[[], Awaitable[object]]:
        async def call() -> None:
            with pytikv.deadline(deadline_s) if deadline_s else contextlib.nullcontext():
                await run(self.write, self.rng.sample(self.rows, self.workload.written))

        run = GroupCommit(db).run if self.workload.in_groups else db.run
        return call

    async def begin(self) -> list[Callable[[], Awaitable[object]]]:
        """Return a writer with its own retry loop, which is also what other client libraries send."""

        async def call() -> None:
            while True:
                with contextlib.suppress(pytikv.WriteConflict):
                    async with await db.begin() as txn:
                        return await self.write(txn, self.rows)

        db = await self.connect()
        return [call]

    async def inner_run(self) -> list[Callable[[], Awaitable[object]]]:
        """Return a writer that calls `run` inside the block of another transaction."""

        async def call() -> None:
            async with await db.begin():
                await db.run(self.write, self.rows)

        db = await self.connect()
        return [call]

    async def reader(self) -> list[Callable[[], Awaitable[object]]]:
        """Return a caller that only reads the busy row, and writes another one."""
        return await self.readers(1)

    async def readers(self, count: int = 8) -> list[Callable[[], Awaitable[object]]]:
        """Return several such callers in one client."""

        async def copy(txn: Any, key: bytes) -> None:
            value = await txn.get(self.rows[0])
            await self.rt.sleep(0.02)
            await txn.put(key, value or b"")

        db = await self.connect()
        return [functools.partial(db.run, copy, b"copy/%d" % number) for number in range(count)]

    async def distant(self) -> list[Callable[[], Awaitable[object]]]:
        """Return the callers of a client with slower requests."""
        return [self.caller(await self.connect(self.workload.lag_s))] * self.workload.callers

    async def job(self) -> list[Callable[[], Awaitable[object]]]:
        """Return a caller without a deadline, in the first client."""
        return [self.caller(self.clients[0])]

    async def requests(self) -> list[Callable[[], Awaitable[object]]]:
        """Return a caller with a short deadline for each client. They make about five calls a second."""
        return [self.caller(db, 0.25) for db in self.clients]

    async def figures(self) -> dict[str, float]:
        workload = self.workload
        lag_s, rest_s = (0.004, 0.1) if workload.is_shop else (0.0, 0.0)
        callers = [self.caller(await self.connect(lag_s), workload.deadline_s) for _ in range(workload.clients)]
        callers *= max(1, workload.callers // workload.clients)
        outsiders = await getattr(self, workload.outsider)() if workload.outsider else []
        if workload.is_split:
            await self.clients[0].split(self.rows[1:])
        self.end = self.rt.now() + workload.seconds
        rests_s = [rest_s] * len(callers) + [0.4 if workload.outsider == "requests" else rest_s] * len(outsiders)
        results = await self.rt.gather(*map(self.repeat, [*callers, *outsiders], rests_s))
        await self.rt.gather(*(db.close() for db in self.clients))
        inside, outside = (list(itertools.chain(*part)) for part in (results[: len(callers)], results[len(callers) :]))
        return {
            "rate": sum(is_in_time for _, is_in_time in inside + outside) / workload.seconds,
            "longest_s": max(inside)[0],
            "failures": self.failures,
            "outsider_rate": sum(is_in_time for _, is_in_time in outside) / workload.seconds,
            "outsider_longest_s": max(outside, default=[0.0])[0],
        }


def measure(workload: Workload, seed: int) -> dict[str, float]:
    """Return the figures of one run, in which a round trip takes 1 ms."""
    addresses = {"pd_addr": "server:2379", "addr": "server:20160", "status_addr": "server:20180"}
    with World(seed, link=Link(0.00045, 0.00055)) as world:
        there = world.process("server")
        there.blocking_max_s = 0.0
        server = Server(there, ServeConfig(**addresses, api_version="1", insecure=True), engine=MemoryEngine())
        world.run(server.start(), process="server")
        return world.run(Race(world.process("main"), workload, seed).figures(), 600)


if __name__ == "__main__":
    for seed, name in itertools.product(range(1, int(sys.argv[1]) + 1), sys.argv[2:] or WORKLOADS):
        print(json.dumps({"name": name, "seed": seed, **measure(WORKLOADS[name], seed)}), flush=True)
