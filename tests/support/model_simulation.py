"""Simulates tables and patterns under faults: a whole server, clients that collide and crash, and clocks that jump.

`run(seed, work)` runs one simulation. `work` is a `Work`: the initial data, the operations of each client, and the
final check. A client that crashes is replaced by another process. `Tally` counts its unfinished operation as possibly
done.
"""

import contextlib
import random
from collections.abc import AsyncIterator
from typing import Any

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec import api
from pytikv.codec.tuples import encode
from pytikv.errors import CommitUndetermined, TikvError
from pytikv.testing.sim import SimRuntime
from tests.simulation.simulated import SimulatedRun
from tests.simulation.txn_simulation import _LOCK_LIVES_S, _TxnNemesis
from tests.simulation.txn_workload import TxnRunOptions


class Tally:
    """Counts operations: `done` for certain, and `perhaps` if the response was lost or the client crashed."""

    def __init__(self) -> None:
        self.done = 0
        self.perhaps = 0
        self.failed = 0

    @contextlib.asynccontextmanager
    async def attempt(self, amount: int = 1) -> AsyncIterator[None]:
        """Count the operation in this block. Errors that mean "not done" or "perhaps done" are suppressed."""
        self.perhaps += amount
        try:
            yield
        except CommitUndetermined:
            return
        except TikvError:
            self.perhaps -= amount
            self.failed += 1
            return
        self.perhaps -= amount
        self.done += amount

    def allows(self, total: int) -> bool:
        """Return whether `total` is possible."""
        return self.done <= total <= self.done + self.perhaps


class Work:
    """The work of a run."""

    operations = 12
    achieved = 0
    borders = tuple(encode((name,)) for name in ("log", "person", "versioned", "~counter", "~lease", "~sequence"))

    async def prepare(self, db: AsyncTransactionClient) -> None:
        """Create the initial data."""

    async def client(self, db: AsyncTransactionClient, name: str, rt: SimRuntime, rng: random.Random) -> None:
        """Run one client."""

    async def finish(self, db: AsyncTransactionClient) -> None:
        """Check the data after all faults have ended."""


class _Run(SimulatedRun):
    client_type = AsyncTransactionClient

    def __init__(self, seed: int, options: TxnRunOptions, work: Work) -> None:
        self.work = work
        super().__init__(seed, options)
        self.codec = api.v2(api.DEFAULT_KEYSPACE_ID, is_raw=False) if options.api_version == "2" else api.txn_v1()

    def make_nemesis(self) -> Any:
        return _TxnNemesis(self)

    async def prepare(self, here: SimRuntime) -> None:
        async with await self.connect(here) as db:
            await self.work.prepare(db)

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        db = await self.connect(rt)
        await self.work.client(db, rt.name, rt, rng)
        with contextlib.suppress(TikvError):
            await db.close()

    async def finish(self, here: SimRuntime) -> None:
        async with await self.connect(here) as db:
            patient = db.with_options(timeout=_LOCK_LIVES_S)
            lead_s = (await patient.current_timestamp()).physical_ms / 1000 - self.server.rt.time()
            await self.work.finish(patient.with_options(timeout=_LOCK_LIVES_S + max(0.0, lead_s)))

    def borders(self) -> list[bytes]:
        return [self.codec.region_key(self.codec.encode_key(key)) for key in self.work.borders]


def run(seed: int, work: Work, **fixed: Any) -> dict[str, int]:
    """Run one simulation. Raises its error. Return the number of faults of each kind."""
    options = TxnRunOptions.draw(seed, **{"client_deaths": 3, **fixed})
    played = _Run(seed, options, work)
    error = played.play()
    if error is not None:
        error.add_note(f"simulation seed {seed}: {options}")
        raise error
    return played.nemesis.faults
