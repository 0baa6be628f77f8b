"""Admission control: the first attempts of a very large crowd must not take the event loop from the holder of its turn.

Only an attempt shows which rows a call needs. If 30,000 tasks made theirs at once, the loop would do nothing else until
their time is over. So beyond `BURST` first attempts, further calls wait in a backlog, and start in batches.

A first attempt is *wasted* if it ends in a queue of `LONG_QUEUE` calls. A call *resembles the crowd* if it has the
function of such attempts, and the arguments that they all had in common. Those calls start last, with pauses that grow
with the waste. A batch never waits long for the one before, because the functions may be waiting for each other.
"""

from __future__ import annotations

import dataclasses
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv._interrupts import ignore_timeout
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.client.txn.retries.turns.needs import Turn
from pytikv.client.txn.retries.turns.place import Turns
from pytikv.rt.shared import SharedFuture

BURST: Final = 1024
LONG_QUEUE: Final = 512
CROWD_BATCH: Final = 64
MAX_BACKLOG: Final = 1_000_000
"""Further calls start at once."""
_PAUSE_FACTOR: Final = 5
"""Wasted attempts get a sixth of the time."""
_POLL_S: Final = 0.002
_POLLS: Final = 25
"""The wait for a batch is counted in polls, so that it is short on an idle loop and long on a busy one."""
_LONGEST_PAUSE_S: Final = 0.5


@dataclasses.dataclass(slots=True, eq=False)
class Arrival:
    """A call until the end of its first attempt."""

    fn: object
    args: Sequence[object]
    is_running: bool = False
    was_wasted: bool = False

    def function_name(self) -> str:
        """Return a name that the closures of one function share."""
        return str(getattr(self.fn, "__qualname__", type(self.fn)))

    def plain_arguments(self) -> frozenset[tuple[int, object]]:
        """Return the arguments that may name a row, with their positions."""
        return frozenset(pair for pair in enumerate(self.args) if type(pair[1]) in (str, bytes, int))


class _Crowd(NamedTuple):
    turn: Turn
    common_arguments: frozenset[tuple[int, object]]


class Admission:
    """The backlog of one asyncio client."""

    def __init__(self, backend: TxnBackend) -> None:
        self._rt = backend.rt
        self._queues = shared_service(backend, Turns, Turns).queues
        self._running = 0
        self._crowds: dict[str, _Crowd] = {}
        self._others: OrderedDict[Arrival, SharedFuture[None]] = OrderedDict()
        self._of_crowds: OrderedDict[Arrival, SharedFuture[None]] = OrderedDict()
        self._is_pacing = False

    def try_start(self, arrival: Arrival) -> bool:
        """Return whether a call may make its first attempt now. If not, it must `wait`. Either way it must `leave`."""
        must_wait = self._running >= BURST or (self._crowds and self._resembles_crowd(arrival))
        if must_wait and len(self._others) + len(self._of_crowds) < MAX_BACKLOG:
            return False
        arrival.is_running = True
        self._running += 1
        return True

    async def wait(self, arrival: Arrival, until: float) -> bool:
        """Wait for a call's batch. Return False if the time is over, and its attempt would only add to a crowd."""
        if not self._is_pacing:
            self._rt.spawn(self._pace(), name="admission")
            self._is_pacing = True
        backlog = self._of_crowds if self._resembles_crowd(arrival) else self._others
        backlog[arrival] = start = SharedFuture[None]()
        try:
            with ignore_timeout():
                await self._rt.wait(start, until)
            return arrival not in self._of_crowds
        finally:
            self._others.pop(arrival, None)
            self._of_crowds.pop(arrival, None)

    def leave(self, arrival: Arrival, turn: Turn | None = None) -> None:
        """Note the end of a first attempt, and the turn for which its call now queues."""
        self._running -= arrival.is_running
        arrival.is_running = False
        if turn is not None and self._queues.length_at(turn) >= LONG_QUEUE:
            arrival.was_wasted = True
            name, common = arrival.function_name(), arrival.plain_arguments()
            if name in self._crowds:
                common &= self._crowds[name].common_arguments
            self._crowds[name] = _Crowd(turn, common)

    def _resembles_crowd(self, arrival: Arrival) -> bool:
        name = arrival.function_name()
        crowd = self._crowds.get(name)
        if crowd is None:
            return False
        if self._queues.length_at(crowd.turn) < LONG_QUEUE:
            del self._crowds[name]
            return False
        return crowd.common_arguments <= arrival.plain_arguments()

    # --- the task that empties the backlog ----------------------------------------------------------------------------

    async def _pace(self) -> None:
        now = self._rt.now
        resume_at = 0.0
        try:
            await self._wait_for_room()
            while self._others or self._of_crowds or now() < resume_at:
                if self._others:
                    self._start_others()
                    await self._wait_for_room()
                if self._of_crowds and now() >= resume_at:
                    resume_at = await self._run_crowd_batch()
                else:
                    await self._rt.sleep(_POLL_S)
        finally:
            # After the client's close, each call gets that error from its own attempt.
            self._is_pacing = False
            for backlog in (self._others, self._of_crowds):
                while backlog:
                    self._start(*backlog.popitem())

    async def _wait_for_room(self) -> None:
        for _ in range(_POLLS):
            if self._running <= BURST // 4:
                return
            await self._rt.sleep(_POLL_S)

    def _start_others(self) -> None:
        started = 0
        while self._others and started < BURST:
            arrival, start = self._others.popitem(last=False)
            if self._resembles_crowd(arrival):
                self._of_crowds[arrival] = start
            else:
                self._start(arrival, start)
                started += 1

    async def _run_crowd_batch(self) -> float:
        """Let some calls that resemble a crowd make their first attempts. Return when the next batch may start."""
        began = self._rt.now()
        # Half of the batch is the newest calls, because a resemblance is no proof: they may need other rows.
        size = min(CROWD_BATCH, len(self._of_crowds))
        batch = dict(self._of_crowds.popitem(last=number % 2 == 1) for number in range(size))
        for arrival, start in batch.items():
            self._start(arrival, start)
        for _ in range(_POLLS):
            if any(arrival.is_running for arrival in batch):
                await self._rt.sleep(_POLL_S)
        ended = self._rt.now()
        wasted_s = (ended - began) * sum(arrival.was_wasted for arrival in batch) / CROWD_BATCH
        return ended + min(_PAUSE_FACTOR * wasted_s, _LONGEST_PAUSE_S)

    def _start(self, arrival: Arrival, start: SharedFuture[None]) -> None:
        arrival.is_running = True
        self._running += 1
        start.set_result(None)
