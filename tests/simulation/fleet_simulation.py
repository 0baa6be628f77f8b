"""Simulate raw data on several stores with faults, with clients that use hedging, breakers and limits.

This is a `simulated.SimulatedRun` with the workload and check of `raw_simulation`, on a `Fleet`. The seed also chooses
client options (`FleetOptions.guards`): hedged reads, replica reads, breaker, bulkhead, adaptive limit, retry budget.
The history must be linearizable in all cases. Since the stores share one engine (see `fleet`), only the client can be
wrong: a write reported as NOT_APPLIED although it was sent, a response that belongs to another request, or a hedged
write.
"""

import dataclasses
import random
from collections.abc import Sequence
from typing import Any, Final

from pytikv.testing.sim import SimRuntime
from tests.simulation.capacity import Capacity
from tests.simulation.fleet import PD, Fleet, store_name
from tests.simulation.nemesis import Action, Nemesis
from tests.simulation.raw_simulation import RawOptions, RawOutcome, RawRun
from tests.simulation.simulated import FaultInjector

_CHOICES: Final[dict[str, Sequence[Any]]] = {
    "hedge_after_ms": (None, 1.0, 20.0, "p95"),
    "replica_read": ("leader", "leader", "mixed", "prefer_leader"),
    "breaker": (None, True),
    "bulkhead": (None, True),
    "adaptive_limit": (None, True),
    "retry_budget": (None, True),
}


@dataclasses.dataclass(frozen=True, slots=True)
class FleetOptions(RawOptions):
    """The options of one run. `guards`: client options as pairs. `capacity`: that of each store."""

    guards: tuple[tuple[str, Any], ...] = ()
    capacity: Capacity | None = None

    @classmethod
    def draw(cls, seed: int, **fixed: Any) -> FleetOptions:
        rng = random.Random(f"fleet options {seed}")
        drawn = cls.drawn(rng)
        guards = {name: rng.choice(choices) for name, choices in _CHOICES.items()}
        drawn["guards"] = tuple((name, value) for name, value in guards.items() if value is not None)
        drawn["capacity"] = rng.choice((None, None, Capacity(workers=1, service_seconds=0.02)))
        return cls(**(drawn | fixed))


def run_fleet(seed: int, options: FleetOptions | None = None) -> RawOutcome:
    """Run one simulation. Errors of the simulated code are in the outcome."""
    return _FleetRun(seed, options or FleetOptions.draw(seed)).outcome()


class _FleetRun(RawRun):
    options: FleetOptions  # pyright: ignore[reportIncompatibleVariableOverride] (it is set only by the constructor)
    pd_address = f"{PD}:2379"

    def start_servers(self) -> None:
        self.fleet.start()

    async def finish(self, here: SimRuntime) -> None:
        """Read every key once more, after the stores have processed their queues."""
        while self.fleet.queued:
            await here.sleep(0.1)
        await super().finish(here)

    def make_nemesis(self) -> FaultInjector:
        borders, api_version = self.names_of_keys()[1:], self.options.api_version
        self.fleet = Fleet(self.world, borders=borders, capacity=self.options.capacity, api_version=api_version)
        return _FleetNemesis(self)

    def client_options(self) -> dict[str, Any]:
        return super().client_options() | dict(self.options.guards)


class _FleetNemesis(Nemesis):
    """Injects faults into one of the stores or PD."""

    def __init__(self, run: _FleetRun) -> None:
        super().__init__(run)
        self._keys = run.names_of_keys()
        self._fleet = run.fleet

    def actions(self) -> list[tuple[Action, int]]:
        return [
            (self._crash_store, 3),
            (self._pause, 1),
            (self._slow_store, 3),
            (self._silence_store, 3),
            (self._cut_off, 2),
            (self._break_connections, 2),
            (self._move_leader, 3),
            (self._split_region, 1),
            (self._brown_out_pd, 2),
            (self._kill_client, 1),
        ]

    def heal(self) -> None:
        self.world.network.heal()
        self._fleet.heal()

    def _store(self) -> int:
        return self.rng.choice(self._fleet.numbers)

    def _any_store(self) -> str:
        return store_name(self._store())

    def _crash_store(self, here: SimRuntime) -> str:
        number = self._store()
        return self.crash(here, store_name(number), lambda: self._fleet.revive(number))

    def _slow_store(self, here: SimRuntime) -> str:
        trouble = self._fleet.trouble(self._store())
        trouble.delay_seconds = self.rng.choice((0.05, 0.5, 2.0))
        self.later(here, trouble.heal)
        return "slow store"

    def _silence_store(self, here: SimRuntime) -> str:
        trouble = self._fleet.trouble(self._store())
        trouble.is_silent = True
        self.later(here, trouble.heal)
        return "silent store"

    def _move_leader(self, here: SimRuntime) -> str:
        self._fleet.lead(self.rng.choice(self._keys), self._store())
        return "leader moved"

    def _split_region(self, here: SimRuntime) -> str:
        return "split" if self._fleet.split(self.rng.choice(self._keys) + b"+") else ""

    def _brown_out_pd(self, here: SimRuntime) -> str:
        kind = self.rng.choice(("slow", "silent", "refusing"))
        if kind == "slow":
            self._fleet.pd_trouble.delay_seconds = 0.5
        elif kind == "silent":
            self._fleet.pd_trouble.is_silent = True
        else:
            self._fleet.pd_refuses = True
        self.later(here, self._fleet.heal_pd)
        return "PD brown-out"
