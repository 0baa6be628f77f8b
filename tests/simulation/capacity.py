"""A simulated store with limited capacity: a number of workers, and a queue in front of them.

Simulated commands take no time, so a simulated store could never be overloaded. A `Station` adds the time:
`Capacity.workers` commands run at once, each for about `service_seconds`, and others wait in order. In an overload the
queue grows, responses come after their callers have given up, and the work is wasted.

The limits of a real store are kept:

* It does not check whether the caller still waits. TiKV executes a RawGet however old it is (only transactional reads
  and the scheduler check the deadline, src/storage/mod.rs), and BatchCommands cannot cancel a command. Only a unary
  call ends with its stream.
* It rejects nothing unless `queue_limit` is set. Further commands then get ServerIsBusy immediately, as from TiKV when
  its scheduler or read pool has too many tasks.

A station can also be slow or silent (`Trouble`). This happens before a command is executed, so a write can take effect
long after its caller gave up, which is the hardest case for reporting outcomes. Use a station in one process.
"""

import dataclasses
import random
from collections import deque
from typing import Final

from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Future
from pytikv.testing.sim import SimRuntime

_BUSY: Final = kvrpcpb.RawGetResponse(
    region_error=errorpb.Error(message="server is busy", server_is_busy=errorpb.ServerIsBusy(reason="queue is full"))
).SerializeToString()  # the region error has the same place in the responses of all commands


@dataclasses.dataclass(frozen=True, slots=True)
class Capacity:
    """The capacity of a store. A command takes between half and one and a half times `service_seconds`, uniformly."""

    workers: int = 4
    service_seconds: float = 0.02
    queue_limit: int | None = None
    """Maximum queue length. Further commands are refused with ServerIsBusy. None: no limit."""

    @property
    def per_second(self) -> float:
        """Number of commands that the store can execute per second."""
        return self.workers / self.service_seconds


@dataclasses.dataclass(slots=True)
class Trouble:
    """The faults of a process. They can be changed at any time and survive restarts.

    `delay_seconds` delays every response. `is_silent`: connections are accepted, but no response ever arrives.
    """

    delay_seconds: float = 0.0
    is_silent: bool = False

    def heal(self) -> None:
        self.delay_seconds = 0.0
        self.is_silent = False

    async def suffer(self, rt: SimRuntime) -> None:
        """Wait as long as the faults require. A silent process waits for ever."""
        if self.is_silent:
            await rt.wait(rt.create_future(), None)
        if self.delay_seconds:
            await rt.sleep(self.delay_seconds)


@dataclasses.dataclass(slots=True)
class Tally:
    """Counts the commands that a store received, executed and refused. `arrivals` contains the time of each command."""

    arrivals: list[float] = dataclasses.field(default_factory=list)
    served: int = 0
    refused: int = 0


class Station:
    """The workers of a process and their queue. `capacity` None: commands take no time."""

    def __init__(
        self, rt: SimRuntime, rng: random.Random, capacity: Capacity | None, trouble: Trouble, tally: Tally
    ) -> None:
        self._rt = rt
        self._rng = rng
        self._capacity = capacity
        self._workers = 0 if capacity is None else capacity.workers
        self._line: deque[Future[None]] = deque()
        """The turns of all commands in order of arrival. The first `_workers` run, and the others wait."""
        self.trouble = trouble
        self.tally = tally

    @property
    def queued(self) -> int:
        return max(0, len(self._line) - self._workers)

    async def pass_through(self) -> bytes | None:
        """Wait for a worker and for the duration of the command.

        Return the response if the command is refused, otherwise None.
        """
        self.tally.arrivals.append(self._rt.world.now)
        await self.trouble.suffer(self._rt)
        capacity = self._capacity
        if capacity is not None:
            if capacity.queue_limit is not None and len(self._line) >= self._workers + capacity.queue_limit:
                self.tally.refused += 1
                return _BUSY
            await self._work(capacity.service_seconds)
        self.tally.served += 1
        return None

    async def _work(self, seconds: float) -> None:
        turn: Future[None] = self._rt.create_future()
        self._line.append(turn)
        try:
            if self.queued:
                await self._rt.wait(turn, None)
            await self._rt.sleep(seconds * self._rng.uniform(0.5, 1.5))
        finally:
            # A unary call may be cancelled with its connection before it has a worker to pass on.
            if self.queued and self._line.index(turn) < self._workers:
                self._line[self._workers].set_result(None)
            self._line.remove(turn)
