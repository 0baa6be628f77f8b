"""Workers that run transactions without a pause, and what they count."""

import dataclasses
import time
from collections.abc import Callable
from typing import Protocol

from pytikv.rt.interface import Runtime
from shop.calls import MIX, Call, Delivery, NewOrder, Payment, Terminal, UnknownItem
from shop.conditions import Totals
from shop.rows import Rows


class GaveUp(Exception):
    """A transaction was retried until its time ran out. It has changed nothing."""


class Shop(Protocol):
    """The tables in one store."""

    async def run(self, worker: int, call: Call, note_attempt: Callable[[], None]) -> int:
        """Retry a transaction until it commits, and return its result. Raises UnknownItem, GaveUp."""

    async def rows(self) -> Rows:
        """Return the rows that the conditions need."""


@dataclasses.dataclass
class Tally:
    """The counts of one kind of transaction."""

    calls: int = 0
    attempts: int = 0

    def note_attempt(self) -> None:
        self.attempts += 1


class Race:
    """One run of some workers. Calls that have begun when the time is over are finished, but not in the rate."""

    def __init__(self, rt: Runtime, shop: Shop, terminal: Terminal, seconds: float) -> None:
        self.tallies = {kind: Tally() for kind in MIX}
        self.gave_up = 0
        self.latencies: list[float] = []
        """The seconds of each call, with its retries."""
        self.cpu_s = 0.0
        """The CPU time of this process during the run."""
        self.added = Totals()
        """What the acknowledged commits have added to the shop."""
        self._rt = rt
        self._shop = shop
        self._terminal = terminal
        self._seconds = seconds
        self._commits_in_time = 0

    @property
    def commits_a_second(self) -> float:
        return self._commits_in_time / self._seconds

    async def run(self, workers: int) -> None:
        until, cpu_before = self._rt.now() + self._seconds, time.process_time()
        await self._rt.gather(*(self._work(worker, until) for worker in range(workers)))
        self.cpu_s = time.process_time() - cpu_before

    async def _work(self, worker: int, until: float) -> None:
        while (began := self._rt.now()) < until:
            has_committed = await self._call(worker, self._terminal.next_call())
            ended = self._rt.now()
            self.latencies.append(ended - began)
            if has_committed and ended <= until:
                self._commits_in_time += 1

    async def _call(self, worker: int, call: Call) -> bool:
        tally = self.tallies[type(call)]
        tally.calls += 1
        try:
            result = await self._shop.run(worker, call, tally.note_attempt)
        except UnknownItem:
            return False
        except GaveUp:
            self.gave_up += 1
            return False
        if isinstance(call, NewOrder):
            self.added.orders += 1
        elif isinstance(call, Payment):
            self.added.paid += call.amount
        elif isinstance(call, Delivery):
            self.added.delivered += result
        return True
