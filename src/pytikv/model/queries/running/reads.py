"""How the steps of one query send their requests.

All reads see the writes that the transaction had made when the query began. Otherwise a loop that updates its rows
would meet them again in a later range.

Several queries (`in_lockstep`) or steps (`PausedCall`) can run side by side. Each runs until it needs a request. Then
all scans are sent together, or, if there is none, one batch get has all keys. Twenty queries by an index thus take two
round trips. One task resumes them in turn, because a transaction runs one operation at a time.
"""

import functools
import math
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.for_tables.access import (
    ParallelReads,
    Reader,
    ReadsAhead,
    Unused,
    ValuePart,
    batch_get_as_of,
    reads_single_keys,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.storage.stored_rows import Read

Job = Callable[[], Coroutine[Any, Any, object]]
Run = Callable[[Sequence[Job]], Awaitable[None]]

REQUEST_BYTES: Final = 2048
"""The cost of one request, as the bytes of rows that take the client as long to process."""
FREE_REQUESTS: Final = 32
"""The number of a candidate's first requests that cost nothing, since holding them back would add round trips."""


Clock = Callable[[], float]

_REQUESTS_FOR_A_QUERY: Final = 4
"""The cost of planning and running a small query, as a number of requests."""


class CostMeter:
    """The cost of one candidate of a plan race, and whether the result depends on its reads (`counts`).

    `outer` is the meter of the enclosing candidate, if the race is nested in another one.
    """

    __slots__ = ("_expected", "_free", "_outer", "_received", "counts", "is_preferred", "requests")

    def __init__(self, outer: CostMeter | None, free_requests: int = 0) -> None:
        self._outer = outer
        self._free = max(FREE_REQUESTS, free_requests)
        self._received = 0
        self._expected = 0
        self.requests = 0
        self.counts = False
        self.is_preferred = False
        """Whether the candidate wins if it is short, whatever the others find."""

    def spend(self, size: int) -> None:
        """Add `size` bytes of responses to the cost of this candidate and of the enclosing ones."""
        self._received += size
        if self._outer is not None:
            self._outer.spend(size)

    def expect(self, requests: int) -> bool:
        """Charge in advance for further `requests`. Return True if their total now exceeds `FREE_REQUESTS`."""
        self._expected = max(self._expected, self.requests) + requests
        return self._expected > FREE_REQUESTS

    def cost_with(self, requests: int) -> int:
        """Return the candidate's cost in bytes, including further `requests` that it is about to send."""
        charged = max(self._expected, self.requests + requests) - self._free
        return self._received + REQUEST_BYTES * max(0, charged)

    def is_void(self) -> bool:
        """Return True if the result depends on none of the candidate's reads, so they need no check at commit."""
        return not self.counts or (self._outer is not None and self._outer.is_void())


class Reads:
    """The reader that all steps of one query share: a transaction or snapshot, with a fixed view of its own writes."""

    __slots__ = ("_bind", "along", "has_points", "meter", "own", "parallel", "read", "rows_read", "run", "txn")

    def __init__(self, txn: Reader) -> None:
        self.txn = txn
        self.parallel = ParallelReads(txn)
        self.own = self.parallel.own
        """The transaction's writes before the query. None for a snapshot."""
        self.along: dict[bytes, bytes | None] = {}
        """The field groups that the last batch of point lookups has read with its rows. None is a missing key."""
        # A snapshot of the latest values must refuse every query, so its points are read as scans, which it rejects.
        self.has_points = not reads_single_keys(txn)
        self.meter: CostMeter | None = None
        """The cost meter of the current candidate within a plan race, and otherwise None."""
        self.rows_read: dict[str, int] | None = None
        """Set by `explain`: the rows or index entries that were looked at, by the names of their tables."""
        self.run: Run = self.parallel.run
        """Runs jobs that use `parallel`."""
        self._bind: Callable[[ParallelReads], Read] | None = functools.partial(_direct_read, txn)
        """Creates the function that reads keys for a copy with its own read set. None if other queries share it."""
        self.read: Read = _direct_read(txn, self.parallel)
        """Reads keys. It must be called outside the jobs of `run`."""

    @property
    def is_explained(self) -> bool:
        """Whether the query runs for `explain`."""
        return self.rows_read is not None

    def _copy(self) -> Reads:
        # `copy.copy` takes ten times as long for a class with slots.
        other = object.__new__(Reads)
        other.txn, other.own, other.has_points, other.meter = self.txn, self.own, self.has_points, self.meter
        other.parallel, other.along, other.run, other.read = self.parallel, self.along, self.run, self.read
        other.rows_read = self.rows_read
        other._bind = self._bind
        return other

    def apart(self, unused: Callable[[], Unused]) -> Reads:
        """Return a copy whose reads a serializable transaction tracks separately.

        At commit, `unused()` returns the keys and ranges that the result did not depend on. They are not checked.
        """
        is_void = None if self.meter is None else self.meter.is_void
        other = self._copy()
        other.parallel = self.parallel.apart(unused, is_void)
        if self._bind is not None:
            other.read = self._bind(other.parallel)
        return other

    def for_part(self, part: ValuePart, *, scans_rows: bool) -> Reads:
        """Return a copy for which a serializable commit checks only `part` of each row's value.

        `scans_rows` says that the query's ranges hold rows. Index entries are always checked whole.
        """
        other, parallel = self._copy(), self.parallel.for_part(part)
        # Another query must not take values from here, since it may use more of them.
        other.along = {}
        if scans_rows:
            other.parallel = parallel
        if self._bind is not None:
            other.read = self._bind(parallel)
        return other

    def through(self, run: Run, read: Read) -> Reads:
        """Return a copy for another query, which sees the same writes but sends through `run` and `read`."""
        other = self._copy()
        other.run, other.read, other.along, other._bind = run, read, {}, None  # noqa: SLF001 (it is a copy of this one)
        return other

    def collected_by(self, ahead: ReadsAhead) -> Reads:
        """Return a copy whose requests are collected in `ahead` instead of being sent. Pass it to `paused_reads`."""
        other = self._copy()
        other.parallel = ahead
        return other

    def as_jobs(self, run: Run, meter: CostMeter | None) -> Reads:
        """Return a copy that sends all requests, including point reads, as jobs through `run`.

        The point reads are charged to `meter`, if there is one.
        """
        bind = functools.partial(_read_by_job, run, meter)
        other = self.through(run, bind(self.parallel))
        other.meter, other._bind = meter, bind  # noqa: SLF001 (it is a copy of this one)
        if meter is not None and self.own is not None and self.own.reads is not None:
            return other.apart(Unused)
        return other


def _direct_read(txn: Reader, parallel: ParallelReads) -> Read:
    if parallel.own is not None and isinstance(txn, AsyncTransaction):
        return functools.partial(batch_get_as_of, txn, parallel.own)
    return txn.batch_get


def _read_by_job(run: Run, meter: CostMeter | None, parallel: ParallelReads) -> Read:
    async def read(keys: Sequence[bytes]) -> dict[bytes, bytes]:
        found: dict[bytes, bytes] = {}

        async def job() -> None:
            found.update(await parallel.get(list(dict.fromkeys(keys))))

        if keys:
            await run([job])
        if meter is not None:
            meter.spend(_size_of(found))
        return found

    return read


def _size_of(pairs: Mapping[bytes, bytes]) -> int:
    return sum(map(len, pairs)) + sum(map(len, pairs.values()))


# --- many queries side by side ----------------------------------------------------------------------------------------


class _Jobs(NamedTuple):
    jobs: Sequence[Job]


class _Keys(NamedTuple):
    keys: Sequence[bytes]


class _Result(NamedTuple):
    value: Any


_Stop = _Jobs | _Keys | _Result
"""The reason why a paused query has stopped: it waits for scans or for keys, or it has its result."""


async def in_lockstep[T](reads: Reads, queries: Sequence[Callable[[Reads], Coroutine[Any, Any, T]]]) -> list[T]:
    """Run `queries` side by side with shared round trips, and return their results.

    Each function must read through the `Reads` that it is called with.
    """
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
    """Charge the current candidate of a plan race for `requests` that it is about to plan.

    If its total is high, pause it, so that a cheaper candidate can finish before that work begins.
    """
    if reads.meter is not None and reads.meter.expect(requests):
        await reads.run([])


async def _next_answers(reads: Reads, stops: Sequence[_Stop]) -> Mapping[int, object]:
    """Send the requests that `stops` wait for, and return the responses by the index of each query."""
    # Scans go first, because the keys of their rows can then join the keys that are waiting.
    if scanning := {at: stop.jobs for at, stop in enumerate(stops) if isinstance(stop, _Jobs)}:
        await reads.run([job for jobs in scanning.values() for job in jobs])
        return dict.fromkeys(scanning)
    asking = {at: stop.keys for at, stop in enumerate(stops) if isinstance(stop, _Keys)}
    if not asking:
        return {}
    found = await reads.read([key for keys in asking.values() for key in keys])
    return {at: {key: found[key] for key in keys if key in found} for at, keys in asking.items()}


def paused_reads(reads: Reads, meter: CostMeter | None) -> Reads:
    """Return `Reads` that pause their caller at each request, for a step that a `PausedCall` runs."""
    return reads.as_jobs(_run, meter)


class PausedCall[T]:
    """Runs `function` as a coroutine that pauses at each request, so that its owner can batch or delay requests.

    The function must read through `paused_reads`. After `take`, it is called again for the next result.
    """

    def __init__(self, function: Callable[[], Coroutine[Any, Any, T]], meter: CostMeter | None = None) -> None:
        self.took_s: float | None = None
        """The duration of the quickest timed request. It is None before any is timed, and infinite until a response."""
        self._meter = meter or CostMeter(None)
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
        """The cost of all calls so far in bytes, including the requests that wait to be sent."""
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
        """Return the result of the finished call, and reset this object so that the function can run again."""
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
        """Record that the requests of the paused call have been answered, so that it can be resumed."""
        self._meter.requests += len(self.jobs or ())
        self._stop = None

    async def timed(self, job: Job, clock: Clock) -> None:
        """Run `job`, and record its duration by `clock` in `took_s`."""
        began = clock()
        if self.took_s is None:
            self.took_s = math.inf
        await job()
        self.took_s = min(self.took_s, clock() - began)

    def close(self) -> None:
        """Cancel the call that is under way, if any."""
        if self._call is not None:
            self._call.close()


async def send_together(reads: Reads, calls: Sequence[PausedCall[Any]], clock: Clock | None = None) -> None:
    """Send the requests for which `calls` have paused, in one round trip. With a `clock`, they are timed."""
    waiting = {call: call.jobs for call in calls if call.jobs is not None}
    if clock is not None:
        for call, jobs in waiting.items():
            waiting[call] = [functools.partial(call.timed, job, clock) for job in jobs]
    if waiting:
        await reads.run([job for jobs in waiting.values() for job in jobs])
    for call in waiting:
        call.note_sent()


async def send_cheapest(reads: Reads, calls: Sequence[PausedCall[Any]], clock: Clock | None = None) -> None:
    """Send the pending requests of the cheapest competing `calls` in one round trip. The other calls wait.

    A call waits if it has cost much more than the cheapest one. A request at most doubles the cost of its call, so k
    calls cost at most 2k times as much as the best. With a `clock`, the requests are timed.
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
            # The query waits for something else, such as the catalog, so that wait is passed on to the event loop.
            try:
                reply = yield awaited
            except BaseException as error:
                awaited = query.throw(error)
            else:
                awaited = query.send(reply)
    except StopIteration as end:
        return _Result(end.value)
    return awaited
