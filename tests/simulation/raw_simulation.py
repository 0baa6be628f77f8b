"""Simulate raw data on one server with faults, with clients that use the same few keys.

This is a `simulated.SimulatedRun`. Clients run random operations (`raw_workload`). At the end every key is read once
more, and the history is checked for linearizability, which the default options promise.
"""

import dataclasses
import random
from collections.abc import Iterator
from typing import Any, Final

from pytikv.client.raw.client import AsyncRawClient
from pytikv.codec import memcomparable
from pytikv.testing.history import History, Status
from pytikv.testing.linearizability import Report, Verdict, check
from pytikv.testing.sim import SimRuntime
from tests.simulation.nemesis import Nemesis
from tests.simulation.raw_workload import RawProcess, key_names
from tests.simulation.simulated import (
    FaultInjector,
    Outcome,
    SimulatedRun,
    SimulationOptions,
    attempt,
)

_STEPS: Final = 300_000
_KEYSPACE_PREFIX: Final = b"r\x00\x00\x00"  # raw data of the default keyspace


@dataclasses.dataclass(frozen=True, slots=True)
class RawOptions(SimulationOptions):
    retry_lost_writes: bool = False

    @classmethod
    def draw(cls, seed: int, **fixed: Any) -> RawOptions:
        return cls(**(cls.drawn(random.Random(f"options {seed}")) | fixed))


@dataclasses.dataclass(frozen=True, slots=True)
class RawOutcome(Outcome):
    """The result of a run. `report` is None if the run ended early."""

    history: History
    report: Report | None

    def counts(self) -> dict[str, int]:
        return {status.value: sum(operation.status is status for operation in self.history) for status in Status}

    def judgement(self) -> str:
        return "" if self.report is None or self.report.verdict is Verdict.LINEARIZABLE else self.report.describe()

    def history_lines(self) -> Iterator[str]:
        return self.history.to_json_lines()


def run_raw(seed: int, options: RawOptions | None = None) -> RawOutcome:
    """Run one simulation. Errors of the simulated code are in the outcome."""
    return RawRun(seed, options or RawOptions.draw(seed)).outcome()


class RawRun(SimulatedRun):
    options: RawOptions
    client_type = AsyncRawClient
    last_read_s = 2.0
    """The time for each read at the end."""

    def __init__(self, seed: int, options: RawOptions) -> None:
        self.history = History()
        super().__init__(seed, options)

    def outcome(self) -> RawOutcome:
        error = self.play()
        report = check(self.history, steps=_STEPS) if error is None else None
        world, faults = self.world, self.nemesis.faults
        return RawOutcome(self.seed, self.options, world.digest, world.now, faults, error, self.history, report)

    def make_nemesis(self) -> FaultInjector:
        return Nemesis(self)

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        client = await self.connect(rt)
        await RawProcess(number, client, rt, self.history, self.options, rng).run()
        await attempt(client.close())

    async def finish(self, here: SimRuntime) -> None:
        client = await self.connect(here)
        patient = client.with_options(timeout=self.last_read_s)
        await RawProcess(-1, patient, here, self.history, self.options, self.world.rng.child("last")).read_all()
        await client.close()

    def borders(self) -> list[bytes]:
        names = self.names_of_keys()
        return [memcomparable.encode(_KEYSPACE_PREFIX + k) for k in names] if self.options.api_version == "2" else names

    def names_of_keys(self) -> list[bytes]:
        return key_names(self.options.keys)

    def client_options(self) -> dict[str, Any]:
        return super().client_options() | {"retry_lost_writes": self.options.retry_lost_writes}
