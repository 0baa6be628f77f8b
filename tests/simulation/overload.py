"""Measure goodput under overload, for clients with and without protection, from a quarter to three times the capacity.

A `Point` is one experiment at one load, a `Curve` the results at many loads. Load 1 is the capacity of all stores
together. Without protection, calls wait in a store's queue. When this takes longer than their deadline, the store only
works on calls that were already abandoned, and goodput falls to nothing. With protection, a client sends only what can
be served in time and rejects the rest immediately.

Clients do not know of each other, and each may always have one running request per store. Above a certain number of
clients, roughly deadline times capacity, only a bounded queue in the store helps (`queue_limit`). Clients that start
during an overload need some seconds to adapt.
"""

import dataclasses
import itertools
import json
import pathlib
import random
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.client.raw.client import AsyncRawClient
from pytikv.errors import TikvError
from pytikv.rt.interface import Task
from pytikv.testing.sim import Link, SimRuntime, World
from pytikv.tools.bench.charts import lines
from pytikv.tools.cli.output import bars
from tests.simulation.capacity import Capacity
from tests.simulation.fleet import URL, Fleet
from tests.simulation.simulated import play_out

LOADS: Final = (0.25, 0.5, 0.75, 1.0, 1.25, 1.5, 2.0, 2.5, 3.0)

GUARDS: Final[Mapping[str, Any]] = {"adaptive_limit": True, "bulkhead": True, "breaker": True, "retry_budget": True}
"""Client options that enable all kinds of protection, with their defaults."""


@dataclasses.dataclass(frozen=True, slots=True)
class OverloadOptions:
    """The settings of an experiment. Figures are taken after `warm_seconds`."""

    clients: int = 4
    seconds: float = 8.0
    warm_seconds: float = 3.0
    deadline_seconds: float = 0.5
    stores: int = 3
    capacity: Capacity = dataclasses.field(default_factory=Capacity)

    @property
    def per_second(self) -> float:
        return self.stores * self.capacity.per_second


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    """The result at one load, which is a multiple of the capacity. `offered`, `goodput` and `sent` are per second.

    `sent`: commands that reached a store. `errors`: failures by class. `p99_good`: P99 of calls with a response, in
    seconds.
    """

    load: float
    offered: float
    goodput: float
    sent: float
    p99_good: float
    errors: dict[str, int]


@dataclasses.dataclass(frozen=True, slots=True)
class Curve:
    name: str
    points: tuple[Point, ...]

    @property
    def peak(self) -> float:
        return max(point.goodput for point in self.points)

    def at(self, load: float) -> Point:
        return next(point for point in self.points if point.load == load)


def run_point(
    seed: int, load: float, guards: Mapping[str, Any] | None = None, options: OverloadOptions | None = None
) -> Point:
    """Run one experiment. `guards`: client options that enable protection."""
    options = options or OverloadOptions()
    begin, end = options.warm_seconds, options.seconds
    run = LoadRun(
        seed,
        clients=options.clients,
        per_second=load * options.per_second,
        seconds=end,
        options={"timeout": options.deadline_seconds, "rpc_timeout": options.deadline_seconds, **(guards or {})},
        capacity=options.capacity,
    ).play()
    answers = between(run.answers, begin, end)
    arrivals = [at for number in run.fleet.numbers for at in run.arrivals(number) if begin <= at < end]
    return Point(
        load=load,
        offered=len(answers) / (end - begin),
        goodput=goodput(answers, begin, end),
        sent=len(arrivals) / (end - begin),
        p99_good=percentile([answer for answer in answers if answer.is_good], 0.99),
        errors=errors_of(answers),
    )


# --- overload report --------------------------------------------------------------------------------------------------
# `python -m tests.simulate --kind overload`: show goodput by load.
#
#     python -m tests.simulate --kind overload                     # bars in the terminal
#     python -m tests.simulate --kind overload --json              # the figures
#     python -m tests.simulate --kind overload --svg goodput.svg   # also as a chart (extra `bench`)
#
# It compares clients with and without protection, using the same seed. The exit code is 1 if the protected goodput at
# twice the capacity is below `GOOD_SHARE` of the peak.

GOOD_SHARE: Final = 0.8
"""The minimum share of the peak goodput at twice the capacity."""

_WITH: Final = "with guards"
_WITHOUT: Final = "without"


def show(seed: int, *, as_json: bool = False, svg: pathlib.Path | None = None) -> int:
    """Run and print both curves. Return the exit code. A terminal also shows the progress."""
    options = OverloadOptions()
    curves = compare(seed, options, is_progress_shown=sys.stderr.isatty() and not as_json)
    if svg is not None:
        write_svg(curves, options, svg)
    if as_json:
        record = {"seed": seed, "capacity": options.per_second, "curves": [dataclasses.asdict(c) for c in curves]}
        sys.stdout.write(json.dumps(record) + "\n")
    else:
        sys.stdout.write("\n".join(text_of(curves, options)) + "\n")
    return 0 if _share_at_double(curves[0]) >= GOOD_SHARE else 1


def compare(
    seed: int,
    options: OverloadOptions | None = None,
    *,
    loads: Sequence[float] | None = None,
    is_progress_shown: bool = False,
) -> tuple[Curve, Curve]:
    """Run both curves, by default at `LOADS`. Return the curve with protection first."""
    loads = loads or LOADS
    points: list[Point] = []
    for guards, load in itertools.product((GUARDS, None), loads):
        points.append(run_point(seed, load, guards, options))
        if is_progress_shown:
            end = "\n" if len(points) == 2 * len(loads) else ""
            sys.stderr.write(f"\r{len(points)} of {2 * len(loads)} experiments{end}")
            sys.stderr.flush()
    return Curve(_WITH, tuple(points[: len(loads)])), Curve(_WITHOUT, tuple(points[len(loads) :]))


def text_of(curves: tuple[Curve, Curve], options: OverloadOptions) -> list[str]:
    guarded, plain = curves
    rows = []
    for one, other in zip(guarded.points, plain.points, strict=True):
        for label, point in ((f"{one.load:4.2f}x  {_WITH}", one), (_WITHOUT, other)):
            tail = f"{point.goodput:5.0f} of {point.offered:5.0f} a second in time"
            rows.append((label, point.goodput, f"{tail}, {point.sent:5.0f} sent, P99 {point.p99_good * 1000:3.0f} ms"))
    deadline_ms = options.deadline_seconds * 1000
    return [
        f"Goodput: calls answered within {deadline_ms:.0f} ms, by load in multiples of the capacity "
        f"({options.per_second:.0f} a second: {options.stores} stores, {options.clients} clients)",
        "",
        *bars(rows),
        "",
        f"At twice the capacity: {_share_at_double(guarded):.0%} of the peak {_WITH}, "
        f"{_share_at_double(plain):.0%} {_WITHOUT}.",
    ]


def _share_at_double(curve: Curve) -> float:
    return curve.at(2.0).goodput / curve.peak


def write_svg(curves: tuple[Curve, Curve], options: OverloadOptions, path: pathlib.Path) -> None:
    """Write a chart of both curves to a file. Raises OSError, and ConfigError if pygal is missing."""
    series = {curve.name: [(point.load, round(point.goodput, 1)) for point in curve.points] for curve in curves}
    last = max(point.load for point in curves[0].points)
    series["capacity"] = [(0.0, options.per_second), (last, options.per_second)]
    title = f"offered load, in multiples of the capacity (deadline {options.deadline_seconds * 1000:.0f} ms)"
    text = lines(series, unit="answers in time, 1/s", x_title=title)
    path.write_text(text, encoding="utf-8")


# --- load -------------------------------------------------------------------------------------------------------------
# Open-loop load on a simulated cluster: calls begin at their scheduled time, whether or not earlier calls ended.
#
# Arrivals are a Poisson process drawn from the seed. Each call is a `get` with the client's `timeout` as its deadline,
# and results in an `Answer`. *Goodput* is the number of calls completed in time per second, which is what users notice.
#
# A `LoadRun` is one experiment: a `Fleet`, clients in processes of their own, and a *script* that injects faults. The
# same seed gives the same responses.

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
