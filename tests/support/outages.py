"""Experiments that show what users notice while one of three stores has a fault. Tests check their figures.

`run_outage` has three phases: no fault, a fault of store 1 (slow, silent, flapping or dead), and no fault again. Reads
of its regions (*own*) and of other regions are counted separately. The first `settle_seconds` of each phase are left
out, since clients need them to adapt.

`run_storm` simulates a retry storm: a thousand clients use a store that is busy, but not overloaded, and then silent
for some seconds. The question is whether retries keep the store overloaded after the fault has ended.
"""

import dataclasses
import enum
from collections.abc import Iterable, Mapping
from typing import Any, Final

from tests.simulation.capacity import Capacity
from tests.simulation.overload import REGIONS, Answer, LoadRun, between, errors_of, goodput, percentile

_VICTIM: Final = 1
_LOOK_UPS_S: Final = 1.0  # clients look up regions in the first second


class StoreFault(enum.Enum):
    NOTHING = "nothing"
    SLOW = "slow"
    """Every response is delayed by `OutageOptions.delay_seconds`."""
    SILENT = "silent"
    """It accepts connections and requests, but never responds."""
    FLAPPING = "flapping"
    """It alternates: silent for 0.4 s, normal for 0.6 s."""
    DEAD = "dead"
    """Its process is dead, so connections are refused."""


@dataclasses.dataclass(frozen=True, slots=True)
class Figures:
    """Figures of some calls. Times are in seconds. `p99` includes failed calls, `errors` are counted by class."""

    calls: int
    good_share: float
    p50: float
    p99: float
    errors: dict[str, int]

    @staticmethod
    def of(answers: Iterable[Answer]) -> Figures:
        found = list(answers)
        good = sum(answer.is_good for answer in found)
        return Figures(
            calls=len(found),
            good_share=good / max(len(found), 1),
            p50=percentile(found, 0.5),
            p99=percentile(found, 0.99),
            errors=errors_of(found),
        )


@dataclasses.dataclass(frozen=True, slots=True)
class OutageOptions:
    """The settings. The fault lasts from `trouble_at` to `healed_at`, in seconds since the load began."""

    clients: int = 4
    per_second: float = 150.0
    trouble_at: float = 4.0
    healed_at: float = 14.0
    seconds: float = 22.0
    settle_seconds: float = 3.0
    delay_seconds: float = 2.0
    timeout_seconds: float = 4.0
    rpc_timeout_seconds: float = 3.0
    capacity: Capacity = dataclasses.field(default_factory=lambda: Capacity(workers=4, service_seconds=0.004))


@dataclasses.dataclass(frozen=True, slots=True)
class Phases:
    before: Figures
    during: Figures
    after: Figures

    @staticmethod
    def of(*phases: list[Answer]) -> Phases:
        before, during, after = map(Figures.of, phases)
        return Phases(before, during, after)


@dataclasses.dataclass(frozen=True, slots=True)
class Outage:
    """The result of an outage, for the regions of store 1 and for the others.

    `attempts`: commands per second that reached store 1 during the fault.
    """

    own: Phases
    others: Phases
    attempts: float


def run_outage(
    seed: int, fault: StoreFault, client_options: Mapping[str, Any] | None = None, options: OutageOptions | None = None
) -> Outage:
    """Run one experiment. `client_options` may enable protection such as breakers."""
    options = options or OutageOptions()
    run = LoadRun(
        seed,
        clients=options.clients,
        per_second=options.per_second,
        seconds=options.seconds,
        options={**_times(options), **(client_options or {})},
        capacity=options.capacity,
    )
    run.play(lambda run: _inject(run, fault, options))
    begin, end = options.trouble_at, options.healed_at
    during, after = begin + options.settle_seconds, end + options.settle_seconds
    spans = ((_LOOK_UPS_S, begin), (during, end), (after, options.seconds))
    own = [[answer for answer in between(run.answers, *span) if answer.region == _VICTIM] for span in spans]
    others = [[answer for answer in between(run.answers, *span) if answer.region != _VICTIM] for span in spans]
    attempts = sum(during <= at < end for at in run.arrivals(_VICTIM)) / (end - during)
    return Outage(Phases.of(*own), Phases.of(*others), attempts)


def _times(options: OutageOptions | StormOptions) -> dict[str, float]:
    """Return the client options that follow from an experiment's settings."""
    return {"timeout": options.timeout_seconds, "rpc_timeout": options.rpc_timeout_seconds}


async def _inject(run: LoadRun, fault: StoreFault, options: OutageOptions) -> None:
    await run.until(options.trouble_at)
    fleet = run.fleet
    if fault is StoreFault.SLOW:
        fleet.trouble(_VICTIM).delay_seconds = options.delay_seconds
    elif fault is StoreFault.SILENT:
        fleet.trouble(_VICTIM).is_silent = True
    elif fault is StoreFault.DEAD:
        fleet.crash(_VICTIM)
    elif fault is StoreFault.FLAPPING:
        while run.now < options.healed_at:
            fleet.trouble(_VICTIM).is_silent = True
            await run.until(run.now + 0.4)
            fleet.trouble(_VICTIM).is_silent = False
            await run.until(run.now + 0.6)
    await run.until(options.healed_at)
    fleet.heal()


@dataclasses.dataclass(frozen=True, slots=True)
class StormOptions:
    """The settings of a storm. `load` is the initial load as a share of the store's capacity."""

    clients: int = 1000
    load: float = 0.7
    silent_at: float = 3.0
    healed_at: float = 6.0
    seconds: float = 10.0
    timeout_seconds: float = 2.0
    rpc_timeout_seconds: float = 0.25
    capacity: Capacity = dataclasses.field(default_factory=lambda: Capacity(workers=2, service_seconds=0.02))


@dataclasses.dataclass(frozen=True, slots=True)
class Storm:
    """The result of a storm, for each second since the load began.

    Attributes:
        offered: Calls that began.
        good: Those of them that got a response in time.
        attempts: Commands that reached the store.
        amplification: Maximum number of commands per call in a second, from the start of the silence to the end.
        recovered_after: Seconds from the end of the silence until at least 95 % of the calls in every second get a
            response in time. None: not within the run.
    """

    offered: tuple[int, ...]
    good: tuple[int, ...]
    attempts: tuple[int, ...]
    amplification: float
    recovered_after: float | None


def run_storm(seed: int, client_options: Mapping[str, Any] | None = None, options: StormOptions | None = None) -> Storm:
    """Run one storm. `client_options` may enable protection such as breakers."""
    options = options or StormOptions()

    async def script(run: LoadRun) -> None:
        await run.until(options.silent_at)
        run.fleet.trouble(_VICTIM).is_silent = True
        await run.until(options.healed_at)
        run.fleet.heal()

    run = LoadRun(
        seed,
        clients=options.clients,
        per_second=options.load * options.capacity.per_second,
        seconds=options.seconds,
        options={**_times(options), **(client_options or {})},
        capacity=options.capacity,
        regions=REGIONS[:1],
    ).play(script)
    seconds = range(int(options.seconds))
    offered = tuple(len(between(run.answers, second, second + 1)) for second in seconds)
    good = tuple(round(goodput(run.answers, second, second + 1)) for second in seconds)
    arrivals = run.arrivals(_VICTIM)
    attempts = tuple(sum(second <= at < second + 1 for at in arrivals) for second in seconds)
    usual = options.load * options.capacity.per_second
    return Storm(
        offered,
        good,
        attempts,
        amplification=max(attempts[int(options.silent_at) :]) / usual,
        recovered_after=_recovery(offered, good, int(options.healed_at)),
    )


def _recovery(offered: tuple[int, ...], good: tuple[int, ...], healed_at: int) -> float | None:
    bad = [second for second in range(healed_at, len(offered)) if good[second] < 0.95 * offered[second]]
    if not bad:
        return 0.0
    return float(bad[-1] + 1 - healed_at) if bad[-1] + 1 < len(offered) else None
