"""Run many queries side by side, so that together they wait for as few round trips as one of them.

Each query runs until it needs the store. Then the scans of all queries leave together, or, if none has a scan, one
batch get has the keys of all. Twenty queries by an index thus take two trips: their entries, and their rows.

The queries are coroutines that one task resumes in turn. Tasks of their own would not do, because a transaction runs
one operation at a time.

`in_lockstep` runs queries to their ends. `PausedCall` is for the steps of one query, which go on page by page.
"""

from __future__ import annotations

import functools
import math
import types
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from pytikv.model.queries.running.reads import FREE_REQUESTS, Job, Meter, Reads

T = TypeVar("T")
Clock = Callable[[], float]

_REQUESTS_FOR_A_QUERY: Final = 4
"""Planning and running a small query takes about as long as so many requests of a single query."""


class _Jobs(NamedTuple):
    jobs: Sequence[Job]


class _Keys(NamedTuple):
    keys: Sequence[bytes]


class _Result(NamedTuple):
    value: Any


_Stop = _Jobs | _Keys | _Result
"""Where a query stands: at a request, or at its end."""


async def in_lockstep(reads: Reads, queries: Sequence[Callable[[Reads], Coroutine[Any, Any, T]]]) -> list[T]:
    """Return the results of some queries. Each must read through the `Reads` that it gets."""
    if len(queries) == 1:
        return [await queries[0](reads.through(reads.run, reads.read))]
    if len(queries) > FREE_REQUESTS:
        await charge_in_advance(reads, _REQUESTS_FOR_A_QUERY * len(queries))
    running = [query(reads.through(_run, _read)) for query in queries]
    try:
        stops = [await _resume(one, None) for one in running]
        while answers := await _next_answers(reads, stops):
            for at, answer in answers.items():
                stops[at] = await _resume(running[at], answer)
        return [stop.value for stop in stops if isinstance(stop, _Result)]
    finally:
        for one in running:
            one.close()


async def charge_in_advance(reads: Reads, requests: int) -> None:
    """Charge the current option of a trial for work that it is about to plan.

    If the option's total is high, pause it, so that a cheaper option can finish before that work begins.
    """
    if reads.meter is not None and reads.meter.expect(requests):
        await reads.run([])


async def _next_answers(reads: Reads, stops: Sequence[_Stop]) -> Mapping[int, object]:
    """Send the next requests, and return their answers by the places of their queries."""
    # Scans go first, because the keys of their rows can then join the keys that are waiting.
    if scanning := {at: stop.jobs for at, stop in enumerate(stops) if isinstance(stop, _Jobs)}:
        await reads.run([job for jobs in scanning.values() for job in jobs])
        return dict.fromkeys(scanning)
    asking = {at: stop.keys for at, stop in enumerate(stops) if isinstance(stop, _Keys)}
    if not asking:
        return {}
    found = await reads.read([key for keys in asking.values() for key in keys])
    return {at: {key: found[key] for key in keys if key in found} for at, keys in asking.items()}


def paused_reads(reads: Reads, meter: Meter | None) -> Reads:
    """Return the reads for a step that `PausedCall` will run."""
    return reads.as_jobs(_run, meter)


class PausedCall(Generic[T]):
    """Calls a function again and again, and pauses it at each request. It must read through `paused_reads`."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, T]], meter: Meter | None = None) -> None:
        self.took_s: float | None = None
        """The time of its quickest request, among those that were timed. It is infinite until one is answered."""
        self._meter = meter or Meter(None)
        self._function = function
        self._call: Coroutine[Any, Any, T] | None = None
        self._stop: _Stop | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no call is under way, and no result waits."""
        return self._call is None

    @property
    def is_paused(self) -> bool:
        """Whether the call stands at a request or at its result."""
        return self._stop is not None

    @property
    def cost(self) -> int:
        """What the calls have cost in bytes, with the requests that wait."""
        return self._meter.cost_with(len(self.jobs or ()))

    @property
    def has_result(self) -> bool:
        """Whether the call has ended."""
        return isinstance(self._stop, _Result)

    @property
    def result(self) -> T:
        """What the call has returned."""
        assert isinstance(self._stop, _Result)
        value: T = self._stop.value
        return value

    def take(self) -> T:
        """Return the result, and let `advance` begin another call."""
        value = self.result
        self._call = self._stop = None
        return value

    async def advance(self) -> None:
        """Run up to the next request or to the result, unless the call is already paused there."""
        if self._stop is None:
            self._call = self._call or self._function()
            self._stop = await _resume(self._call, None)

    @property
    def jobs(self) -> Sequence[Job] | None:
        """The requests for which the call has paused, or None if it waits for none."""
        return self._stop.jobs if isinstance(self._stop, _Jobs) else None

    def note_sent(self) -> None:
        """Let `advance` resume the call, now that its requests have their responses."""
        self._meter.requests += len(self.jobs or ())
        self._stop = None

    async def timed(self, job: Job, clock: Clock) -> None:
        """Run one of `jobs`, and note its time."""
        began = clock()
        if self.took_s is None:
            self.took_s = math.inf
        await job()
        self.took_s = min(self.took_s, clock() - began)

    def close(self) -> None:
        """Give up the call that is under way."""
        if self._call is not None:
            self._call.close()


async def send_together(reads: Reads, calls: Sequence[PausedCall[Any]], clock: Clock | None = None) -> None:
    """Send the requests for which some calls have paused. With a clock, they are timed."""
    waiting = {call: call.jobs for call in calls if call.jobs is not None}
    if clock is not None:
        for call, jobs in waiting.items():
            waiting[call] = [functools.partial(call.timed, job, clock) for job in jobs]
    if waiting:
        await reads.run([job for jobs in waiting.values() for job in jobs])
    for call in waiting:
        call.note_sent()


async def send_cheapest(reads: Reads, calls: Sequence[PausedCall[Any]], clock: Clock | None = None) -> None:
    """Like `send_together` for calls that compete, of which those wait that have cost more than the others.

    A request at most doubles the cost of its call. With this lead, k calls cost at most 2k times as much as the best.
    """
    if len(calls) > 1:
        lead = (2 * len(calls) - 1) / (2 * len(calls) - 2)
        most = lead * min(call.cost for call in calls)
        calls = [call for call in calls if call.cost <= most]
    await send_together(reads, calls, clock)


async def _run(jobs: Sequence[Job]) -> None:
    await _stop_at(_Jobs(jobs))


async def _read(keys: Sequence[bytes]) -> dict[bytes, bytes]:
    found: dict[bytes, bytes] = await _stop_at(_Keys(keys))
    return found


@types.coroutine
def _stop_at(request: _Jobs | _Keys) -> Generator[Any, Any, Any]:
    return (yield request)


@types.coroutine
def _resume(query: Coroutine[Any, Any, object], answer: object) -> Generator[Any, Any, _Stop]:
    """Run a query up to its next request or its end."""
    try:
        awaited = query.send(answer)
        while not isinstance(awaited, (_Jobs, _Keys)):
            # The query waits for something else, such as the catalog. That is between it and the runtime.
            try:
                reply = yield awaited
            except BaseException as error:
                awaited = query.throw(error)
            else:
                awaited = query.send(reply)
    except StopIteration as end:
        return _Result(end.value)
    return awaited
