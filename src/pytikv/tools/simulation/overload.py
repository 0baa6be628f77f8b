"""Measure goodput under overload, for clients with and without protection, from a quarter to three times the capacity.

A `Point` is one experiment at one load, a `Curve` the results at many loads. Load 1 is the capacity of all stores
together. Without protection, calls wait in a store's queue. When this takes longer than their deadline, the store only
works on calls that were already abandoned, and goodput falls to nothing. With protection, a client sends only what can
be served in time and rejects the rest immediately.

Clients do not know of each other, and each may always have one running request per store. Above a certain number of
clients, roughly deadline times capacity, only a bounded queue in the store helps (`queue_limit`). Clients that start
during an overload need some seconds to adapt.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any, Final

from pytikv.tools.simulation.capacity import Capacity
from pytikv.tools.simulation.load import LoadRun, between, errors_of, goodput, percentile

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
