"""The stores for benchmarks of contention: the simulation, `pytikv serve`, real binaries, or a URL.

A benchmark is an async function of a `Store`. It takes the time and starts tasks only through `store.rt`, so the same
code runs in the simulation. There the real client and server run in virtual time: a round trip takes 1 ms, work takes
no time, and the figures do not depend on the machine.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any

import harness
import links
import on_tikv

from pytikv import AsyncTransactionClient
from pytikv.client.arguments import prefix_end
from pytikv.rt.aio import AioRuntime
from pytikv.rt.interface import Runtime
from pytikv.server.config import ServeConfig
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.serve import Server
from pytikv.testing.sim import Link, World

ROUND_TRIP_S = 0.001
_SERVER_START_S = 0.1
_LONGEST_SIMULATION_S = 1e6


@dataclasses.dataclass
class Store:
    """A running store, and the runtime of its clients."""

    rt: Runtime
    url: str
    is_simulated: bool
    link: links.Link | None = None
    """The proxies in front of PD and the store, if there are any."""

    async def connect(self) -> AsyncTransactionClient:
        """Open a client with the default options."""
        if self.is_simulated:
            return await AsyncTransactionClient._open(self.rt, self.url, {})
        return await AsyncTransactionClient.connect(self.url)

    @contextlib.asynccontextmanager
    async def new_prefix(self) -> AsyncIterator[bytes]:
        """Yield a prefix for tables, and delete its keys afterwards."""
        if self.is_simulated:
            # A random prefix could change the course of a seed.
            yield b"bench/"
            return
        prefix = f"bench_{uuid.uuid4().hex[:8]}/".encode()
        async with await self.connect() as db:
            try:
                yield prefix
            finally:
                await db.delete_range(prefix, prefix_end(prefix))


type Benchmark[T] = Callable[[Store], Coroutine[Any, Any, T]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments that choose the store."""
    where = parser.add_mutually_exclusive_group()
    where.add_argument(
        "target",
        nargs="?",
        type=_not_empty,
        help="a folder with pd-server and tikv-server, or a URL; default: a new `pytikv serve`",
    )
    where.add_argument("--simulate", action="store_true", help="run in virtual time, with 1 ms for a round trip")
    parser.add_argument("--seed", type=int, default=1, help="of the input and of the simulation")


def _not_empty(text: str) -> str:
    if not text:
        raise argparse.ArgumentTypeError("must not be empty")
    return text


def count(text: str) -> int:
    """Parse an argument that is a positive whole number."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"must be at least 1, not {text}")
    return int(text)


def run[T](benchmark: Benchmark[T], given: argparse.Namespace, *, has_proxies: bool = False) -> T:
    """Start the store that the arguments choose, and run a benchmark on it. Raises Unavailable."""
    if given.simulate:
        print(on_tikv.about({"commit": harness.commit(), "simulated with seed": given.seed}))
        return _simulate(benchmark, given.seed)
    print(on_tikv.about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    if has_proxies:
        with links.to_new_cluster(given.target) as link:
            return asyncio.run(benchmark(Store(AioRuntime(), link.address, is_simulated=False, link=link)))
    with started(given.target) as url:
        return asyncio.run(benchmark(Store(AioRuntime(), url, is_simulated=False)))


@contextlib.contextmanager
def started(target: str | None) -> Iterator[str]:
    """Yield the URL of a target: a folder with binaries, a URL, or None for a new `pytikv serve`."""
    if target is None:
        with harness.our_server() as server:
            yield server.url
    else:
        with on_tikv.cluster(target) as url:
            yield url


def _simulate[T](benchmark: Benchmark[T], seed: int) -> T:
    async def main(rt: Runtime) -> T:
        await rt.sleep(_SERVER_START_S)
        return await benchmark(Store(rt, "tikv://server:2379", is_simulated=True))

    config = ServeConfig(
        pd_addr="server:2379", addr="server:20160", status_addr="server:20180", api_version="1", insecure=True
    )
    one_way_s = ROUND_TRIP_S / 2
    with World(seed, link=Link(0.95 * one_way_s, 1.05 * one_way_s)) as world:
        there = world.process("server")
        there.blocking_max_s = 0.0
        there.spawn(Server(there, config, engine=MemoryEngine()).start(), name="server")
        return world.run(main(world.process("main")), _LONGEST_SIMULATION_S)
