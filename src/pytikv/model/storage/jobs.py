"""Run the steps of a walk over a table in several jobs at once, and limit their rate.

The jobs take neighboring ranges of one batch each, whose borders come from a scan of the keys ahead. So they share the
work evenly, however the keys are distributed over regions and shards. And one key describes how far they are: all rows
up to it are done. A walk can therefore continue with any number of jobs. It then repeats the finished ranges behind
that key, about one for each job.
"""

from __future__ import annotations

import bisect
import collections
import dataclasses
import math
import operator
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.client.arguments import check_count
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import InvalidArgument, WrongType
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

BATCH: Final = 256
_MAX_JOBS: Final = 64
_KEYS_AHEAD: Final = 4096
_LOOP_TURNS: Final = 4
"""Enough turns of the event loop for a request to reach its socket."""

Spans = Sequence[tuple[bytes, bytes]]
"""Half-open ranges of stored keys, in ascending order."""
StepSpans = Iterable[tuple[bytes, bytes]]
"""The same for a step, which may pass over them several times."""


@dataclasses.dataclass(frozen=True, slots=True)
class Pace:
    """Rows in a step, steps at once, and rows per second of all jobs together. Raises WrongType, InvalidArgument."""

    batch: int = BATCH
    jobs: int = 1
    rate: float | None = None

    def __post_init__(self) -> None:
        check_count("batch", self.batch, low=1, high=10_240)
        check_count("jobs", self.jobs, low=1, high=_MAX_JOBS)
        rate: object = self.rate
        if rate is None:
            return
        if isinstance(rate, bool) or not isinstance(rate, int | float):
            raise WrongType(f"rate must be a number of rows per second, not {type(rate).__name__}")
        if not 1 <= rate < math.inf:
            raise InvalidArgument(f"rate must be at least 1 row per second, not {rate}")

    @property
    def step_rows(self) -> int:
        """The rows of a step. With a low rate they are fewer than `batch`, so that the load is even."""
        return self.batch if self.rate is None else max(1, min(self.batch, int(self.rate // self.jobs)))


class Stepped(NamedTuple):
    """The rows that a step took, and the key of the last one. None: its spans have no more rows."""

    rows: int
    position: bytes | None


def behind(spans: StepSpans, after: bytes | None) -> Spans:
    """Return the parts of spans behind a key. None is before all keys."""
    start = b"" if after is None else after + b"\0"
    return [(max(low, start), high) for low, high in spans if start < high]


def up_to(spans: Spans, last: bytes | None) -> Spans:
    """Return the parts of spans up to and including a key. None is behind all keys."""
    return spans if last is None else [(low, min(high, last + b"\0")) for low, high in spans if low <= last]


class SpansBetween:
    """Like `behind(up_to(spans, last), after)`, but without a pass over all spans, of which a step needs few."""

    def __init__(self, spans: Spans, after: bytes | None, last: bytes | None) -> None:
        self._spans = spans
        self._start = b"" if after is None else after + b"\0"
        self._last = last

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        spans, start, last = self._spans, self._start, self._last
        for at in range(bisect.bisect_right(spans, start, key=operator.itemgetter(1)), len(spans)):
            low, high = spans[at]
            if last is not None:
                if max(low, start) > last:
                    return
                high = min(high, last + b"\0")
            yield max(low, start), high


class Turns:
    """Lets each job send its request before the next one processes its rows.

    Jobs get their responses at about the same time. Without this, all would compute first, and then all would wait.
    """

    def __init__(self, rt: Runtime, pace: Pace) -> None:
        self._rt = rt
        self._is_alone = pace.jobs == 1
        self._last: SharedFuture[None] | None = None

    async def take(self) -> None:
        """Wait for the jobs that came earlier. They wait for no response meanwhile."""
        if self._is_alone:
            return
        ahead = self._last
        self._last = own = SharedFuture[None]()
        try:
            if ahead is not None:
                await self._rt.wait(ahead, None)
            for _ in range(_LOOP_TURNS):
                await self._rt.sleep(0)
        finally:
            own.set_result(None)


@dataclasses.dataclass(slots=True, eq=False)
class _Range:
    """The keys behind `after`, up to and including `last`. None leaves that side open."""

    after: bytes | None
    last: bytes | None


class Jobs:
    """One pass over some spans. `step` processes the first rows of the spans that it gets."""

    def __init__(
        self,
        db: AsyncTransactionClient,
        spans: Spans,
        after: bytes | None,
        pace: Pace,
        step: Callable[[StepSpans], Awaitable[Stepped]],
    ) -> None:
        self._db = db
        self._rt = backend_of(db).rt
        self._spans = spans
        self._pace = pace
        self._step = step
        self._rest: _Range | None = _Range(after, None)
        """The keys that are not divided into ranges yet."""
        self._waiting: collections.deque[_Range] = collections.deque()
        self._open: list[_Range] = []
        self._dividing: SharedFuture[None] | None = None
        self._failure: BaseException | None = None
        self._free_at = self._rt.now()

    @property
    def position(self) -> bytes | None:
        """The key up to which all rows are done. It is empty if there is no such key yet, and None at the end."""
        first = next(iter(self._open or self._waiting), self._rest)
        return None if first is None else first.after or b""

    async def run(self, after_step: Callable[[], Awaitable[None]]) -> None:
        """Process all rows. If a job fails, the others finish their steps, so that no commit is cut off."""
        if self._pace.jobs == 1:
            await self._work(after_step)
            return
        await gather_parts(self._rt, *(self._work_or_fail(after_step) for _ in range(self._pace.jobs)))
        failure, self._failure = self._failure, None
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # the error references this frame, so the name would form a reference cycle

    async def _work_or_fail(self, after_step: Callable[[], Awaitable[None]]) -> None:
        try:
            await self._work(after_step)
        except (Exception, KeyboardInterrupt, SystemExit) as error:
            self._failure = self._failure or error

    async def _work(self, after_step: Callable[[], Awaitable[None]]) -> None:
        while (taken := await self._take()) is not None:
            while taken in self._open and await self._wait_for_turn():
                rows, position = await self._step(SpansBetween(self._spans, taken.after, taken.last))
                self._charge(rows - self._pace.step_rows)
                taken.after = position
                if position in (None, taken.last):
                    self._open.remove(taken)
                if self._failure is None:
                    await after_step()

    async def _wait_for_turn(self) -> bool:
        """Wait until the rate allows another step. Return False if a job has failed."""
        if self._pace.rate is not None:
            now = self._rt.now()
            start = self._free_at = max(self._free_at, now)
            self._charge(self._pace.step_rows)
            await self._rt.sleep(start - now)
        return self._failure is None

    def _charge(self, rows: int) -> None:
        if self._pace.rate is not None:
            self._free_at += rows / self._pace.rate

    async def _take(self) -> _Range | None:
        """Return the next range, or None if there is none or a job has failed."""
        while self._failure is None:
            # One job divides the rest while the others still have ranges, so that they need not wait for it.
            if self._rest is not None and self._dividing is None and len(self._waiting) < self._pace.jobs:
                self._dividing = done = SharedFuture[None]()
                try:
                    await self._divide(self._rest)
                finally:
                    self._dividing = None
                    done.set_result(None)
            if self._waiting:
                self._open.append(self._waiting.popleft())
                return self._open[-1]
            if self._dividing is None:
                break
            await self._rt.wait(self._dividing, None)  # the scan has a deadline
        return None

    async def _divide(self, rest: _Range) -> None:
        """Cut the next ranges off the rest. A single job takes it whole."""
        size, jobs = self._pace.step_rows, self._pace.jobs
        count = max(1, min(2 * jobs, _KEYS_AHEAD // size))
        keys = await self._keys(rest.after, count * size) if jobs > 1 else []
        for last in keys[size - 1 :: size]:
            self._waiting.append(_Range(rest.after, last))
            rest.after = last
        if len(keys) < count * size:
            self._waiting.append(rest)
            self._rest = None

    async def _keys(self, after: bytes | None, count: int) -> list[bytes]:
        snapshot = await self._db.snapshot()
        keys: list[bytes] = []
        for low, high in SpansBetween(self._spans, after, None):
            left = count - len(keys)
            if not left:
                break
            keys += [key async for key, _ in snapshot.scan(low, high, limit=left, keys_only=True, batch_size=left)]
        return keys
