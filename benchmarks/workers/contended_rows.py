"""The workloads of `retry_goals.py`, in virtual time. Prints one line of JSON for each workload and seed.

    python benchmarks/workers/contended_rows.py SEEDS [NAME ...]

It imports only what pytikv 0.5.0 has too, so that `PYTHONPATH` can choose a release.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import random
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytikv
from pytikv.model.patterns import GroupCommit
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import Link, World
from pytikv.tools.simulation.disk import Disk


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
    """If given, the callers pause between their calls, and the requests of the outsiders take so much longer."""
    in_groups: bool = False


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
    "distant process": Workload(1, 3, seconds=12, outsider="distant", lag_s=0.03),
    "distant process, GroupCommit": Workload(1, 3, seconds=12, outsider="distant", lag_s=0.03, in_groups=True),
}


class Race:
    """One run of a workload."""

    def __init__(self, rt: Any, workload: Workload, seed: int) -> None:
        self.rt, self.workload, self.rng = rt, workload, random.Random(seed)
        self.rows = [b"row/%02d" % number for number in range(workload.rows)]
        self.numbers = itertools.count()
        self.clients: list[Any] = []
        self.end = 0.0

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

    async def repeat(self, call: Callable[[], Awaitable[object]]) -> list[tuple[float, bool]]:
        """Call until the end. Return the duration of each call, and whether it has committed in time."""
        calls = []
        while (began := self.rt.now()) < self.end:
            await call()
            calls.append((self.rt.now() - began, self.rt.now() < self.end))
            if self.workload.lag_s:
                await self.rt.sleep(0.1 * self.rng.random())
        return calls

    def caller(self, db: Any) -> Callable[[], Awaitable[object]]:
        run = GroupCommit(db).run if self.workload.in_groups else db.run
        return lambda: run(self.write, self.rng.sample(self.rows, self.workload.written))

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

        async def copy(txn: Any) -> None:
            value = await txn.get(self.rows[0])
            await self.rt.sleep(0.02)
            await txn.put(b"copy", value or b"")

        db = await self.connect()
        return [lambda: db.run(copy)]

    async def distant(self) -> list[Callable[[], Awaitable[object]]]:
        """Return the callers of a client with slower requests."""
        return [self.caller(await self.connect(self.workload.lag_s))] * self.workload.callers

    async def figures(self) -> dict[str, float]:
        workload = self.workload
        callers = [self.caller(await self.connect(0.004 if workload.lag_s else 0)) for _ in range(workload.clients)]
        callers *= max(1, workload.callers // workload.clients)
        outsiders = await getattr(self, workload.outsider)() if workload.outsider else []
        if workload.is_split:
            await self.clients[0].split(self.rows[1:])
        self.end = self.rt.now() + workload.seconds
        results = await self.rt.gather(*map(self.repeat, [*callers, *outsiders]))
        await self.rt.gather(*(db.close() for db in self.clients))
        inside, outside = (list(itertools.chain(*part)) for part in (results[: len(callers)], results[len(callers) :]))
        return {
            "rate": sum(is_in_time for _, is_in_time in inside + outside) / workload.seconds,
            "longest_s": max(inside)[0],
            "outsider_rate": sum(is_in_time for _, is_in_time in outside) / workload.seconds,
            "outsider_longest_s": max(outside, default=[0.0])[0],
        }


def measure(workload: Workload, seed: int) -> dict[str, float]:
    """Return the figures of one run, in which a round trip takes 1 ms."""
    addresses = {"pd_addr": "server:2379", "addr": "server:20160", "status_addr": "server:20180"}
    with World(seed, link=Link(0.00045, 0.00055)) as world:
        there = world.process("server")
        there.blocking_max_s = 0.0
        server = Server(there, ServeConfig(**addresses, api_version="1", insecure=True), engine=Disk())
        world.run(server.start(), process="server")
        return world.run(Race(world.process("main"), workload, seed).figures(), 600)


if __name__ == "__main__":
    for seed, name in itertools.product(range(1, int(sys.argv[1]) + 1), sys.argv[2:] or WORKLOADS):
        print(json.dumps({"name": name, "seed": seed, **measure(WORKLOADS[name], seed)}), flush=True)
