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
import itertools
import json
import pathlib
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pytikv.tools.bench.charts import lines
from pytikv.tools.cli.output import bars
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


# --- overload report --------------------------------------------------------------------------------------------------
# `python -m pytikv.tools.simulation.simulate --kind overload`: show goodput by load.
#
#     python -m pytikv.tools.simulation.simulate --kind overload                     # bars in the terminal
#     python -m pytikv.tools.simulation.simulate --kind overload --json              # the figures
#     python -m pytikv.tools.simulation.simulate --kind overload --svg goodput.svg   # also as a chart (extra `bench`)
#
# It compares clients with and without protection, using the same seed (see `tools.simulation.overload`). The exit code
# is 1 if the protected goodput at twice the capacity is below `GOOD_SHARE` of the peak.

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
