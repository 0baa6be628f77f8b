"""The raw calls of the busy client, and their judge."""

import random
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from pytikv.errors import Outcome
from pytikv.server.engine.interface import CF_DEFAULT, PUT, Modify
from pytikv.testing.history import Kind, Operation, Status
from tests.simulation.disk import Disk
from tests.simulation.raw_workload import key_names
from tests.simulation.sharing.callers import Call, Calls, numbers_in, token
from tests.simulation.sharing.options import SharingOptions

_CONSTANTS: Final = {b"constant-0": b"zero", b"constant-1": b"", b"constant-2": b"." * 3000, b"constant-3": None}
_TTL_S: Final = 86_400
_KINDS: Final = {"get": Kind.GET, "put": Kind.PUT, "delete": Kind.DELETE}


class RawDisk(Disk):
    """A disk that remembers all its puts, even after a crash."""

    def __init__(self, *, keep_durable: bool = True) -> None:
        super().__init__(keep_durable=keep_durable)
        self.puts: list[bytes] = []

    def _append(self, modifies: Sequence[Modify]) -> None:
        super()._append(modifies)
        self.puts += [value for kind, cf, _, value in modifies if kind == PUT and cf == CF_DEFAULT]

    def after_crash(self, kept: int = 0) -> Disk:
        survivor = super().after_crash(kept)
        survivor.puts = self.puts
        return survivor


class RawCalls:
    """Draws gets, puts and deletes. The competitors use the hot keys too."""

    def __init__(self, options: SharingOptions, calls: Calls) -> None:
        self._options = options
        self._calls = calls
        self._hot = key_names(options.keys)
        self._fresh = [b"fresh-none"]

    def borders(self) -> list[bytes]:
        return [*self._hot, *_CONSTANTS, *(b"fresh-%d" % digit for digit in range(10))]

    async def prepare(self, client: Any) -> None:
        await client.batch_put({key: value for key, value in _CONSTANTS.items() if value is not None})

    def draw(self, client: Any, rng: random.Random) -> Call:
        number = next(self._calls.numbers)
        if rng.random() < self._options.hot_share:
            name, key = rng.choices(list(_KINDS), (5, 4, 1))[0], rng.choice(self._hot)
        elif rng.random() < 0.5:
            name, key = "put", b"fresh-%d-%d" % (number % 10, number)
            self._fresh.append(key)
        else:
            name, key = "get", rng.choice(list(_CONSTANTS) if rng.random() < 0.4 else self._fresh[-20:])
        if name != "put":
            return Call(number, name, key, partial(getattr(client, name), key), name != "get", is_contended=False)
        ttl = _TTL_S if self._options.api_version == "2" and rng.random() < 0.2 else 0
        put = partial(client.put, key, token(number).encode(), ttl or None)
        return Call(number, name, key, put, is_write=True, is_contended=False, given={"ttl": ttl, "atomic": True})

    async def read_all(self, client: Any) -> Iterable[Operation]:
        """Read the keys once more, after all other calls have ended."""
        keys = [*self._hot, *self._fresh]
        began, found = self._calls.moment(), await client.batch_get(keys)
        ended = self._calls.moment()
        return [
            Operation(-1, Kind.GET, key, began, None, None, found.get(key), False, ended, Status.OK) for key in keys
        ]

    def operations(self) -> Iterator[Operation]:
        """Yield the calls for the checker of linearizability."""
        for call in self._calls:
            if call.key not in _CONSTANTS and call.outcome is not Outcome.NOT_APPLIED:
                value = token(call.number).encode() if call.name == "put" else None
                status = Status.OK if call.has_succeeded else Status.UNDETERMINED
                times = {"invoked": call.began, "returned": call.ended, "status": status}
                yield Operation(call.number, _KINDS[call.name], call.key, value=value, read=call.result, **times)

    def problems(self, disks: Iterable[RawDisk]) -> Iterator[str]:
        """Compare the calls with the constants, and with what the disks were asked to write."""
        written = Counter(number for disk in disks for value in disk.puts for number in numbers_in(value))
        for call in self._calls:
            if call.key in _CONSTANTS and call.has_succeeded and call.result != _CONSTANTS[call.key]:
                yield f"{call}: the key has another value"
            if call.outcome is Outcome.NOT_APPLIED and written[call.number]:
                yield f"{call}: it was applied"
            # Replicas write a value again when they repeat their log or receive a snapshot.
            if written[call.number] > 1 and not self._options.is_cluster:
                yield f"{call}: it was applied {written[call.number]} times"
