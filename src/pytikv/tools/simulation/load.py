"""Open-loop load on a simulated cluster: calls begin at their scheduled time, whether or not earlier calls ended.

Arrivals are a Poisson process drawn from the seed. Each call is a `get` with the client's `timeout` as its deadline,
and results in an `Answer`. *Goodput* is the number of calls completed in time per second, which is what users notice.

A `LoadRun` is one experiment: a `Fleet`, clients in processes of their own, and a *script* that injects faults. The
same seed gives the same responses.
"""

from __future__ import annotations

import dataclasses
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

from pytikv.client.raw.client import AsyncRawClient
from pytikv.errors import TikvError
from pytikv.rt.interface import Task
from pytikv.testing.sim import Link, SimRuntime, World
from pytikv.tools.simulation.capacity import Capacity
from pytikv.tools.simulation.fleet import URL, Fleet
from pytikv.tools.simulation.simulated import play_out

REGIONS: Final = (b"a", b"j", b"q")
"""The first bytes of the keys of each region. Region i is led by store i + 1."""

_BORDERS: Final = REGIONS[1:]
_KEYS_A_REGION: Final = 100
_CONNECTING: Final = 40
"""How many clients connect at once. Each asks a store for its API version, which must not overload it before time 0."""
_CLOSING_S: Final = 6.0  # longer than a pool waits for its running calls

Script = Callable[["LoadRun"], Awaitable[None]]


@dataclasses.dataclass(frozen=True, slots=True)
class Answer:
    """The result of one call. `began` is in the world's seconds, `error` the name of the error's class or empty."""

    key: bytes
    began: float
    seconds: float
    error: str

    @property
    def is_good(self) -> bool:
        return not self.error

    @property
    def region(self) -> int:
        """The number of its region and of the store that leads it, from 1."""
        return REGIONS.index(self.key[:1]) + 1


class LoadRun:
    """One experiment. Call `play`, then read `answers` and `fleet.tallies`."""

    def __init__(
        self,
        seed: int,
        *,
        clients: int = 4,
        per_second: float,
        seconds: float,
        options: Mapping[str, Any] | None = None,
        capacity: Capacity | None = None,
        link: Link | None = None,
        regions: tuple[bytes, ...] = REGIONS,
    ) -> None:
        """Create an experiment.

        Args:
            seed: Seed for everything.
            clients: Number of clients, each a process with its own connections.
            per_second: Calls per second of all clients together.
            seconds: How long calls begin. Clients connect before time 0.
            options: Options of the clients.
            capacity: Capacity of each store. None: commands take no time.
            link: Properties of the network.
            regions: The regions to read, with equal probability.
        """
        self.world = World(seed, link=link)
        self.fleet = Fleet(self.world, borders=_BORDERS, capacity=capacity)
        self.answers: list[Answer] = []
        self.clients: dict[str, AsyncRawClient] = {}
        self._failures: list[BaseException] = []
        self._names = [f"client-{number}" for number in range(clients)]
        self._per_second = per_second / clients
        self._seconds = seconds
        self._options = dict(options or {})
        self._regions = regions
        self._tasks: list[Task[None]] = []
        self.began = 0.0

    @property
    def now(self) -> float:
        return self.world.now - self.began

    async def until(self, seconds: float) -> None:
        await self.world.process("main").sleep(max(seconds - self.now, 0.0))

    async def open(self, name: str, **options: Any) -> AsyncRawClient:
        """Connect one more client in the process `name`."""
        return await AsyncRawClient._open(self.world.process(name), URL, self._options | options)

    def play(self, script: Script | None = None) -> LoadRun:
        """Run the experiment and return it. Raises errors of the script."""
        self.fleet.start()
        error = play_out(self.world, self._main(script), self._failures)
        if error is not None:
            raise error
        return self

    async def _main(self, script: Script | None) -> None:
        main = self.world.process("main")
        for first in range(0, len(self._names), _CONNECTING):
            wave = self._names[first : first + _CONNECTING]
            for rt in map(self.world.process, wave):
                rt.spawn(self._connect(rt), name="connect")
            while any(name not in self.clients for name in wave):
                await main.sleep(0.01)
        self.began = self.world.now
        for name in self._names:
            rt = self.world.process(name)
            self._tasks.append(rt.spawn(self._load(rt, self.clients[name]), name="load"))
        if script is not None:
            await script(self)
        # The loads come first in the list, and add their calls to it meanwhile.
        for task in self._tasks:
            while not task.done() and not self._failures:
                await main.sleep(0.01)
        self.fleet.heal()
        for name, client in self.clients.items():
            self.world.process(name).spawn(client.close(), name="close")
        await main.sleep(_CLOSING_S)

    async def _connect(self, rt: SimRuntime) -> None:
        self.clients[rt.name] = await self.open(rt.name)

    async def _load(self, rt: SimRuntime, client: AsyncRawClient) -> None:
        rng = self.world.rng.child(f"load of {rt.name}")
        end = rt.now() + self._seconds
        while True:
            pause = rng.expovariate(self._per_second)
            if rt.now() + pause >= end:
                break
            await rt.sleep(pause)
            self._tasks.append(rt.spawn(self._call(rt, client, self._key(rng)), name="call"))

    def _key(self, rng: random.Random) -> bytes:
        return rng.choice(self._regions) + b"%d" % rng.randrange(_KEYS_A_REGION)

    async def _call(self, rt: SimRuntime, client: AsyncRawClient, key: bytes) -> None:
        began, error = rt.now(), ""
        try:
            await client.get(key)
        except TikvError as failure:
            error = type(failure).__name__
        seconds = rt.now() - began
        self.answers.append(Answer(key, self.now - seconds, seconds, error))

    def arrivals(self, number: int) -> list[float]:
        """Return when commands arrived at a store, in seconds since the load began."""
        return [at - self.began for at in self.fleet.tallies[number].arrivals if at >= self.began]


def between(answers: Iterable[Answer], begin: float, end: float) -> list[Answer]:
    return [answer for answer in answers if begin <= answer.began < end]


def goodput(answers: Iterable[Answer], begin: float, end: float) -> float:
    """Return the number of calls per second that began between two times and got a response in time."""
    return sum(answer.is_good for answer in between(answers, begin, end)) / (end - begin)


def percentile(answers: Iterable[Answer], share: float) -> float:
    """Return a percentile of the duration in seconds, failed calls included. 0 without calls."""
    times = sorted(answer.seconds for answer in answers)
    return times[min(len(times) - 1, int(share * len(times)))] if times else 0.0


def errors_of(answers: Iterable[Answer]) -> dict[str, int]:
    found = Counter(answer.error for answer in answers if not answer.is_good)
    return dict(sorted(found.items()))
