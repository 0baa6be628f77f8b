"""Admission control: when very many calls contend for a key, their first attempts must not starve the key's holder.

Only an attempt shows which rows a call needs. If 30,000 tasks made theirs at once, the event loop would do nothing else
until their time is over. So beyond `BURST` first attempts, further calls wait in a backlog, and start in batches.

A first attempt is *wasted* if its call must then wait for a turn, and `LONG_QUEUE` calls do so already. A new call is a
*suspect* if it has the function of such attempts, and the arguments that they all had in common. Suspects leave the
backlog last, with pauses that grow with the wasted time. A batch never waits long for the previous one, because the
functions may be waiting for each other.

A suspect need not want the contended key, because all calls of an application may go through one wrapper. So a suspect
enters the backlog only while wasted attempts keep arriving, and only until a suspect has committed without meeting a
queue. If the backlog turns out to have such calls, its batches follow each other without pauses for a while.
"""

import dataclasses
import functools
import heapq
import itertools
from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.client.txn.retries.scheduler import Scheduler
from pytikv.client.txn.state.lifecycle import COMMITTED, Lifecycle
from pytikv.rt.interface import Future
from pytikv.rt.timers import LazyTimer

BURST: Final = 1024
LONG_QUEUE: Final = 512
SUSPECT_BATCH: Final = 64
MAX_BACKLOG: Final = 1_000_000
"""Further calls start at once."""
_PAUSE_FACTOR: Final = 9
"""Wasted attempts get a tenth of the time."""
_POLL_S: Final = 0.002
_PAUSED_POLL_S: Final = 0.01
_POLLS: Final = 25
"""The wait for a batch is counted in polls, so that it is short on an idle loop and long on a busy one."""
_LONGEST_PAUSE_S: Final = 0.5
_ARRIVING_S: Final = 0.25
"""Wasted attempts keep arriving if there were `SUSPECT_BATCH` of them within this time."""
_KEY_PARTS: Final = 4
_KEY_TYPES: Final = frozenset(["str", "bytes", "int", "UUID", "date", "datetime"])
"""These are names, because most applications need not import `uuid`."""


@dataclasses.dataclass(slots=True, eq=False)
class Arrival:
    """A call until the end of its first attempt."""

    fn: object
    args: Sequence[Any]
    at: float
    lifecycle: Lifecycle | None = None
    """The state of that attempt, once it has begun."""
    has_met_queue: bool = False
    was_wasted: bool = False

    @property
    def has_passed(self) -> bool:
        """Whether the first attempt has committed without meeting a wait queue."""
        return self.lifecycle is not None and self.lifecycle.state is COMMITTED and not self.has_met_queue

    def traits(self) -> tuple[str, frozenset[tuple[int, object]]]:
        """Return a name that all closures of the function share, and the numbered arguments that may name a row."""
        fn, args = self.fn, self.args
        if isinstance(fn, functools.partial):
            args = (*args, *fn.args, *fn.keywords.values())
            fn = fn.func
        parts = [id(getattr(fn, "__self__", None))]
        for argument in args:
            parts += argument[:_KEY_PARTS] if type(argument) is tuple else [argument]
        plain = frozenset(pair for pair in enumerate(parts) if type(pair[1]).__name__ in _KEY_TYPES)
        return str(getattr(fn, "__qualname__", type(fn))), plain


class Admission:
    """The backlog of one asyncio client."""

    def __init__(self, backend: TxnBackend) -> None:
        self._rt = backend.rt
        self._queued = shared_service(backend, Scheduler, Scheduler).queued
        self._running: set[Arrival] = set()
        """The first attempts that have begun lately. Those that wait for something slow are dropped."""
        self._last_start = 0.0
        self._wasteful: dict[str, frozenset[tuple[int, object]]] = {}
        """The common arguments of wasted attempts, by their function."""
        self._mixed: set[str] = set()
        """The functions of which some calls were suspects, but met no contention."""
        self._wasted_arrivals: deque[float] = deque(maxlen=SUSPECT_BATCH)
        """When the latest calls have arrived whose attempts were wasted."""
        self._others: OrderedDict[Arrival, Future[None]] = OrderedDict()
        self._suspects: OrderedDict[Arrival, Future[None]] = OrderedDict()
        self._is_pacing = False
        self._hurries_until = 0.0
        # A timer for each call would make 30,000 of them block the loop for seconds.
        self._deadlines: list[tuple[float, int, Future[None]]] = []
        self._numbers = itertools.count()
        self._timer = LazyTimer(backend.rt, self._expire)

    def try_start(self, arrival: Arrival) -> bool:
        """Return whether a call may make its first attempt now. If not, it must `wait`. Either way it must `leave`."""
        if (len(self._running) >= BURST or self._wasteful) and self._must_wait(arrival):
            return False
        self._running.add(arrival)
        self._last_start = arrival.at
        return True

    def has_several(self) -> bool:
        """Return True if more than one first attempt is running."""
        return len(self._running) > 1

    async def wait(self, arrival: Arrival, until: float) -> bool:
        """Wait for a call's batch. Return False if the time is over, and its attempt would only add contention."""
        backlog = self._suspects if self._is_suspect(arrival) else self._others
        backlog[arrival] = start = self._rt.create_future()
        heapq.heappush(self._deadlines, (until, next(self._numbers), start))
        self._timer.want(until)
        try:
            # An eager task runs at once, so it is spawned last.
            if not self._is_pacing:
                self._is_pacing = True
                self._rt.spawn(self._pace(), name="admission")
            await start
            return arrival not in self._suspects
        finally:
            self._others.pop(arrival, None)
            self._suspects.pop(arrival, None)

    def leave(self, arrival: Arrival, must_queue: bool = False) -> None:
        """Note the end of a first attempt, and whether its call now queues for a turn."""
        self._running.discard(arrival)
        if must_queue and len(self._queued) >= LONG_QUEUE:
            arrival.was_wasted = True
            name, arguments = arrival.traits()
            self._wasteful[name] = self._wasteful.get(name, arguments) & arguments
            if not self._wasted_arrivals or arrival.at >= self._wasted_arrivals[0]:
                self._wasted_arrivals.append(arrival.at)
        elif self._wasteful and arrival.has_passed and self._is_suspect(arrival):
            self._mixed.add(arrival.traits()[0])

    def _must_wait(self, arrival: Arrival) -> bool:
        if len(self._others) + len(self._suspects) >= MAX_BACKLOG:
            return False
        if not self._others and arrival.at - self._last_start > _POLLS * _POLL_S:
            self._running.clear()
        if len(self._running) >= BURST:
            return True
        if not self._is_suspect(arrival) or arrival.traits()[0] in self._mixed:
            return False
        latest = self._wasted_arrivals
        return len(latest) == SUSPECT_BATCH and arrival.at - latest[0] < _ARRIVING_S

    def _is_suspect(self, arrival: Arrival) -> bool:
        if len(self._queued) < LONG_QUEUE:
            self._wasteful.clear()
            self._mixed.clear()
            return False
        name, arguments = arrival.traits()
        return name in self._wasteful and self._wasteful[name] <= arguments

    def _expire(self, now: float) -> float | None:
        """End the waits whose time is over, and return the next deadline."""
        while self._deadlines and self._deadlines[0][0] <= now:
            _, _, start = heapq.heappop(self._deadlines)
            if not start.done():
                start.set_result(None)
        return self._deadlines[0][0] if self._deadlines else None

    # --- the task that empties the backlog ----------------------------------------------------------------------------

    async def _pace(self) -> None:
        now = self._rt.now
        resume_at = 0.0
        try:
            await self._wait_for_room()
            while self._others or self._suspects or now() < resume_at:
                if self._others:
                    self._start_others()
                    await self._wait_for_room()
                if self._suspects and now() >= resume_at:
                    resume_at = await self._run_suspect_batch()
                else:
                    await self._rt.sleep(_POLL_S if now() >= resume_at else _PAUSED_POLL_S)
        finally:
            # After the client's close, each call gets that error from its own attempt.
            self._is_pacing = False
            self._deadlines.clear()
            self._timer.cancel()
            for backlog in (self._others, self._suspects):
                while backlog:
                    self._start(*backlog.popitem())

    async def _wait_for_room(self) -> None:
        for _ in range(_POLLS):
            if len(self._running) <= BURST // 4:
                return
            await self._rt.sleep(_POLL_S)
        self._running.clear()

    def _start_others(self) -> None:
        started = 0
        while self._others and started < BURST:
            arrival, start = self._others.popitem(last=False)
            if self._is_suspect(arrival):
                self._suspects[arrival] = start
            else:
                self._start(arrival, start)
                started += 1

    async def _run_suspect_batch(self) -> float:
        """Let some suspects make their first attempts. Return when the next batch may start."""
        began = self._rt.now()
        # Half of the batch is the newest calls, which may want other keys.
        size = min(SUSPECT_BATCH, len(self._suspects))
        batch = dict(self._suspects.popitem(last=number % 2 == 1) for number in range(size))
        for arrival, start in batch.items():
            self._start(arrival, start)
        for _ in range(_POLLS):
            if not self._running.isdisjoint(batch):
                await self._rt.sleep(_POLL_S)
        ended = self._rt.now()
        if any(arrival.has_passed for arrival in batch):
            self._hurries_until = ended + _LONGEST_PAUSE_S
        if ended < self._hurries_until:
            return ended
        wasted_s = (ended - began) * sum(arrival.was_wasted for arrival in batch) / SUSPECT_BATCH
        return ended + min(_PAUSE_FACTOR * wasted_s, _LONGEST_PAUSE_S)

    def _start(self, arrival: Arrival, start: Future[None]) -> None:
        if not start.done():
            self._running.add(arrival)
            self._last_start = self._rt.now()
            start.set_result(None)
