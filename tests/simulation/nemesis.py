"""Inject faults into a simulated run: crashes, pauses, partitions, broken connections, region splits, clock changes.

Each fault ends after some time, and `heal` ends all. The run's seed determines which faults happen and when. `faults`
counts them.
"""

from collections.abc import Callable

from pytikv.testing.sim import SimRuntime
from tests.simulation.simulated import SERVER, SimulatedRun

Action = Callable[[SimRuntime], str]
"""Injects a fault and returns its name, or an empty text if it is not possible now."""


class Nemesis:
    """Injects faults into one run. Subclasses extend `actions`."""

    def __init__(self, run: SimulatedRun) -> None:
        self.run = run
        self.world = run.world
        self.rng = run.world.rng.child("nemesis")
        self.faults: dict[str, int] = {}
        self.extra: list[tuple[Action, int]] = []
        """Faults that the run adds to `actions`, with their weights."""
        self._deaths = run.options.client_deaths

    def actions(self) -> list[tuple[Action, int]]:
        return [
            (self._crash_server, 3),
            (self._cut_off, 3),
            (self._break_connections, 3),
            (self._pause, 1),
            (self._kill_client, 1),
            (self._split, 1),
        ]

    def strike(self, here: SimRuntime) -> None:
        """Inject a random fault, which ends after some time."""
        actions, weights = zip(*self.actions(), *self.extra, strict=True)
        self.count(self.rng.choices(actions, weights)[0](here))

    def count(self, name: str) -> None:
        """Count the result of an `Action`."""
        if name:
            self.faults[name] = self.faults.get(name, 0) + 1

    def heal(self) -> None:
        self.world.network.heal()
        for name in self.run.machines.engines:
            self.run.machines.heal(name)

    def later(self, here: SimRuntime, act: Callable[[], None]) -> None:
        """Call `act` after some time, to end a fault."""
        here.call_at(here.now() + self.rng.expovariate(1 / self.run.options.fault_lasts_seconds), act)

    def crash(self, here: SimRuntime, name: str, revive: Callable[[], None]) -> str:
        """Crash a process, if it is running, and call `revive` after some time."""
        if self.world.process(name).dead:
            return ""
        self.world.crash(name, silent=self.rng.random() < 0.3)
        self.later(here, revive)
        return "crash"

    def _any_store(self) -> str:
        """Choose the process of a store."""
        return SERVER

    def _pause(self, here: SimRuntime) -> str:
        """Pause a store for some time, if it is running."""
        name = self._any_store()
        if self.world.process(name).dead or self.world.process(name).paused:
            return ""
        self.world.pause(name)
        self.later(here, lambda: self.world.resume(name))
        return "pause"

    def partition(self, here: SimRuntime, one: list[str], other: list[str]) -> None:
        """Drop the packets between two sides for some time, in either direction or in both."""
        sides = (one, other) if self.rng.random() < 0.5 else (other, one)
        self.world.network.partition(*sides, one_way=self.rng.random() < 0.5)
        self.later(here, self.world.network.heal)

    def _crash_server(self, here: SimRuntime) -> str:
        return self.crash(here, SERVER, lambda: self.run.server.revive(SERVER))

    def _cut_off(self, here: SimRuntime) -> str:
        names = sorted(self.run.names)
        clients = self.rng.sample(names, self.rng.randint(1, len(names)))
        self.partition(here, clients, [self._any_store()])
        return "partition"

    def _break_connections(self, here: SimRuntime) -> str:
        self.world.network.break_connections(self.rng.choice(sorted(self.run.names)))
        return "break"

    def _kill_client(self, here: SimRuntime) -> str:
        if not self._deaths or not self.run.running:
            return ""
        self._deaths -= 1
        # This restarts the client as a new process.
        self.run.start_client(self.rng.choice(sorted(self.run.running)))
        return "client death"

    def _split(self, here: SimRuntime) -> str:
        """Split a region. Clients learn of the split by EpochNotMatch."""
        if self.run.server.rt.dead or self.run.server.server.store is None:
            return ""
        return "split" if self.run.server.split(self.rng.choice(self.run.borders())) else ""
