"""Simulate raw data on one server with faults, with clients that use the same few keys.

This is a `simulated.SimulatedRun`. Clients run random operations (`raw_workload`). At the end every key is read once
more, and the history is checked for linearizability, with `retry_lost_writes` off and `atomic` on.
"""

from __future__ import annotations

import contextlib
import dataclasses
import random
from collections.abc import Iterator
from typing import Any, Final

from pytikv.client.raw.client import AsyncRawClient
from pytikv.codec import memcomparable
from pytikv.errors import TikvError
from pytikv.testing.history import History, Status
from pytikv.testing.linearizability import Report, Verdict, check
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.nemesis import Nemesis
from pytikv.tools.simulation.raw_workload import RawProcess, key_names
from pytikv.tools.simulation.simulated import FaultInjector, Outcome, SimulatedRun, SimulationOptions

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

    @property
    def passed(self) -> bool:
        return self.report is not None and self.report.verdict is Verdict.LINEARIZABLE

    def counts(self) -> dict[str, int]:
        found = dict.fromkeys((status.value for status in Status), 0)
        for operation in self.history:
            found[operation.status.value] += 1
        return found

    def judgement(self) -> str:
        return "" if self.report is None else self.report.describe()

    def history_lines(self) -> Iterator[str]:
        return self.history.to_json_lines()


def run_raw(seed: int, options: RawOptions | None = None) -> RawOutcome:
    """Run one simulation. Errors of the simulated code are in the outcome."""
    return RawRun(seed, options or RawOptions.draw(seed)).outcome()


class RawRun(SimulatedRun):
    options: RawOptions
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
        client = await self.open(rt)
        await RawProcess(number, client, rt, self.history, self.options, rng).run()
        with contextlib.suppress(TikvError):
            await client.close()

    async def finish(self, here: SimRuntime) -> None:
        client = await self.open(here)
        patient = client.with_options(timeout=self.last_read_s)
        await RawProcess(-1, patient, here, self.history, self.options, self.world.rng.child("last")).read_all()
        await client.close()

    def borders(self) -> list[bytes]:
        names = self.names_of_keys()
        return [memcomparable.encode(_KEYSPACE_PREFIX + k) for k in names] if self.options.api_version == "2" else names

    def names_of_keys(self) -> list[bytes]:
        return key_names(self.options.keys)

    def client_options(self) -> dict[str, Any]:
        return {"retry_lost_writes": self.options.retry_lost_writes, "atomic": True}

    async def open(self, rt: SimRuntime) -> Any:
        return await self.connect(rt, AsyncRawClient, **self.client_options())
