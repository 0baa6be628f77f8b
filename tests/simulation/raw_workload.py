"""The operations of simulated raw clients: random, on few keys, and recorded in a history.

Few keys and short pauses make conflicts likely. Every written value is new, so that a read identifies its writer. The
operations are get, put, delete, compare-and-swap and add; batches and scans are recorded key by key. After an
error a client continues, and the outcome that the error reports is in the history.
"""

import dataclasses
import random
from collections.abc import Awaitable
from typing import Any, Final

from pytikv import AsyncRawClient
from pytikv.client.pages import Paging, drain
from pytikv.errors import BatchError, Outcome, TikvError
from pytikv.rt.interface import Runtime
from pytikv.testing.history import History, Kind, Operation
from tests.simulation.simulated import SimulationOptions, attempt

_WEIGHTS: Final = (30, 20, 8, 25, 7, 5, 5, 5)
"""For get, put, delete, compare-and-swap, add, batch_put, batch_get, scan."""


def key_names(count: int) -> list[bytes]:
    """Return the keys that the clients use."""
    return [b"key-%d" % number for number in range(count)]


@dataclasses.dataclass
class RawProcess:
    """One client, which runs one operation after the other."""

    number: int
    client: AsyncRawClient
    rt: Runtime
    history: History
    options: SimulationOptions
    rng: random.Random

    def __post_init__(self) -> None:
        self._names = key_names(self.options.keys)
        self._last_seen: dict[bytes, bytes | None] = {}
        self._written = 0

    async def run(self) -> None:
        """Run all operations. Errors with a known meaning are recorded, others end the simulation."""
        steps = (
            *(self._get, self._put, self._delete, self._cas, self._add),
            *(self._batch_put, self._batch_get, self._scan),
        )
        for _ in range(self.options.operations):
            step = self.rng.choices(steps, _WEIGHTS)[0]
            # The history has recorded the error, so the next operation can follow.
            await attempt(step())
            await self.rt.sleep(self.rng.expovariate(1 / self.options.pause_seconds))

    async def read_all(self) -> None:
        """Read every key once. This must succeed, because all faults have ended."""
        for key in self._names:
            await self.history.call(self._invoke(Kind.GET, key), self.client.get(key))

    def _key(self) -> bytes:
        return self.rng.choice(self._names)

    def _value(self) -> bytes:
        self._written += 1
        return b"%d.%d" % (self.number, self._written)

    def _invoke(self, kind: Kind, key: bytes, value: bytes | None = None, expected: bytes | None = None) -> Operation:
        return self.history.invoke(self.number, kind, key, value=value, expected=expected)

    async def _read(self, operations: list[Operation], answer: Awaitable[Any]) -> Any:
        """Return the response to a read of many keys. After an error, all its operations are recorded as failed."""
        try:
            return await answer
        except TikvError:
            for operation in operations:
                self.history.failed(operation)
            raise

    # --- operations ---------------------------------------------------------------------------------------------------

    async def _get(self) -> None:
        key = self._key()
        self._last_seen[key] = await self.history.call(self._invoke(Kind.GET, key), self.client.get(key))

    async def _put(self) -> None:
        key, value = self._key(), self._value()
        await self.history.call(self._invoke(Kind.PUT, key, value), self.client.put(key, value))

    async def _delete(self) -> None:
        key = self._key()
        await self.history.call(self._invoke(Kind.DELETE, key), self.client.delete(key))

    async def _cas(self) -> None:
        key, value = self._key(), self._value()
        expected = self._last_seen.get(key)
        operation = self._invoke(Kind.CAS, key, value, expected)
        answer = await self.history.call(operation, self.client.compare_and_swap(key, expected, value))
        self._last_seen[key] = value if answer.swapped else answer.previous

    async def _add(self) -> None:
        key, value = self._key(), self._value()
        # This sends the request of `add`, and also returns the existing value for the checker.
        await self.history.call(self._invoke(Kind.CAS, key, value), self.client.compare_and_swap(key, None, value))

    async def _batch_put(self) -> None:
        pairs = {key: self._value() for key in self._names}
        operations = {key: self._invoke(Kind.PUT, key, value) for key, value in pairs.items()}
        failed: dict[bytes, TikvError] = {}
        try:
            await self.client.batch_put(pairs)
        except BatchError as error:
            failed = error.failed
        except TikvError as error:
            failed = dict.fromkeys(pairs, error)
        for key, operation in operations.items():
            if key not in failed:
                self.history.ok(operation)
            elif failed[key].outcome is Outcome.NOT_APPLIED:
                self.history.failed(operation)
            # otherwise it stays undetermined

    async def _batch_get(self) -> None:
        operations = [self._invoke(Kind.GET, key) for key in self._names]
        found = await self._read(operations, self.client.batch_get(self._names))
        for operation in operations:
            self.history.ok(operation, found.get(operation.key))

    async def _scan(self) -> None:
        """Scan from a random key to the end, or in reverse. Each key is recorded as read when its page is."""
        rng, names = self.rng, sorted(self._names)
        names = names[rng.randrange(len(names)) :]
        reverse, limit = rng.random() < 0.5, rng.choice([None, None, 1, 2])
        operations = [self._invoke(Kind.GET, key) for key in (reversed(names) if reverse else names)]
        size = rng.randint(1, 3)
        # The few keys of a simulation make a long scan only with such pages.
        batch_size = Paging(1, long_after=1, most=2) if size == 1 else size - 1
        found = await self._read(
            operations, drain(self.client._scan(names[0], None, limit, reverse, False, batch_size))
        )
        left, is_cut = dict(found), len(found) == limit
        if list(left) != [operation.key for operation in operations if operation.key in left] or len(left) < len(found):
            raise AssertionError(f"a scan returned unordered, duplicate or unknown keys: {found}")
        for operation in operations:
            if is_cut and not left:
                # The key was not read, because the limit was reached before it.
                self.history.failed(operation)
            else:
                self.history.ok(operation, left.pop(operation.key, None))
