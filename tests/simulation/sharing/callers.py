"""The tasks of the busy client, and the rules that each of their calls must keep.

The tasks begin their calls in waves, so that many are ready together. Some calls have a deadline, and some are
cancelled. Whatever happens to the others, a call

* ends by its own deadline, and does not time out long before it;
* is cancelled only if its own task is;
* gets no error about a key of another call;
* succeeds quickly in a calm run, unless somebody else uses its key.
"""

import contextlib
import dataclasses
import random
import re
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import Any, Final

import pytikv
from pytikv.errors import (
    ClientClosed,
    CommitUndetermined,
    DeadlineExceeded,
    KeyExists,
    LockTimeout,
    Outcome,
    TikvError,
    TransactionError,
)
from pytikv.testing.sim import SimRuntime
from tests.simulation.sharing.options import SharingOptions

TIMEOUT_S: Final = 2.0
RPC_TIMEOUT_S: Final = 1.0
_TOKEN: Final = re.compile(rb"@(\d+)@")
_WAVE_S: Final = 0.25
_QUICK_S: Final = 0.15
"""In a calm run, this is enough for dozens of round trips. A competitor often holds its locks for longer."""
_GRACE_S: Final = 0.05
"""A call waits this much longer for a region or a catalog row that another call is loading."""
_EARLY_S: Final = 0.15
"""A call gives up if less time is left than its shortest backoff, or than another attempt needs."""
_ROUNDING_S: Final = 1e-6
_ROUND_TRIPS: Final = (0.0, 0.5, 1, 2, 3, 5, 20)
_LONG_DEADLINES_S: Final = (0.3, 1.0, 1.9)


def token(number: int) -> str:
    return f"@{number}@"


def numbers_in(value: bytes) -> list[int]:
    """Return the numbers of the calls whose tokens are in `value`."""
    return [int(number) for number in _TOKEN.findall(value)]


@dataclasses.dataclass(eq=False)
class Call:
    """One call and how it ended. `began` and `ended` are moments of the run's history."""

    number: int
    name: str
    key: bytes
    send: Callable[[], Awaitable[Any]]
    is_write: bool = False
    is_contended: bool = True
    """Whether others may write or lock its keys."""
    may_use: Callable[[bytes], bool] | None = None
    """Tells whether an error may name a key other than `key`."""
    given: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The arguments that a judge needs."""
    priority: str = "normal"
    limit_s: float | None = None
    began: int | None = None
    issued_ts: int = 0
    """PD's newest timestamp when the call began, if it is known."""
    ended: int | None = None
    """None unless the outcome is known."""
    outcome: Outcome = Outcome.UNDETERMINED
    result: Any = None
    error: BaseException | None = None
    is_cancelled: bool = False

    @property
    def has_succeeded(self) -> bool:
        return self.outcome is Outcome.APPLIED and self.error is None

    def __str__(self) -> str:
        end = f"raised {self.error!r}" if self.error else f"returned {self.result!r}" if self.ended else "did not end"
        limit = "" if self.limit_s is None else f" with a deadline of {self.limit_s:.4f} s"
        return f"call {self.number} [{self.began} .. {self.ended}], {self.name} of {self.key!r}{limit}, {end}"


class Calls:
    """All calls of a run, by number. `moments` and `numbers` are the counters that the competitors use too."""

    def __init__(self, moments: Iterator[int], numbers: Iterator[int]) -> None:
        self.by_number: dict[int, Call] = {}
        self.numbers = numbers
        self.last_issued_ts: Callable[[], int | None] = lambda: None
        self._moments = moments

    def __iter__(self) -> Iterator[Call]:
        return iter(self.by_number.values())

    def moment(self) -> int:
        return next(self._moments)

    async def make(self, rt: SimRuntime, call: Call) -> None:
        """Make a call and record its end. Only errors that are not a TikvError are raised."""
        self.by_number[call.number] = call
        call.began, call.issued_ts = self.moment(), self.last_issued_ts() or 0
        try:
            call.result = await call.send()
            call.outcome = Outcome.APPLIED
        except TikvError as error:
            # The clean-up in a crashing process raises errors that no application would see.
            if rt.dead:
                raise
            call.error, call.outcome = error.with_traceback(None), error.outcome
        if call.outcome is not Outcome.UNDETERMINED:
            call.ended = self.moment()


def broken_rules(call: Call, seconds: float, options: SharingOptions, *, is_closed: bool) -> Iterator[str]:
    """Yield the rules that a call has broken, which returned or raised a TikvError after `seconds`."""
    error, limit_s = call.error, TIMEOUT_S if call.limit_s is None else call.limit_s
    is_late = seconds > limit_s + _GRACE_S + options.turn_s + _ROUNDING_S
    if call.limit_s is not None and is_late:
        yield "ended after its deadline"
    # `timeout` limits each step of a call, and the start of its last attempt.
    if seconds > 5 * TIMEOUT_S:
        yield "ended long after its timeout"
    # A raw write is not repeated after its request has timed out.
    patience_s = min(limit_s, RPC_TIMEOUT_S) if options.workload == "raw" and call.is_write else limit_s
    is_timeout = isinstance(error, DeadlineExceeded | LockTimeout | CommitUndetermined)
    is_early = seconds < patience_s - _EARLY_S - 3 * options.turn_s
    # A write stops waiting for a pessimistic lock if checking that lock once more would take too long.
    has_met_lock = call.is_contended and "a write met" in str(error)
    if is_timeout and is_early and not is_closed and not has_met_lock:
        yield "timed out before its deadline"
    if isinstance(error, ClientClosed) and not is_closed:
        yield "found an open client closed"
    if isinstance(error, TransactionError) and error.key is not None and not _is_own(call, error.key):
        yield f"got an error about {error.key!r}"
    if options.is_calm and not call.is_contended:
        if seconds > _QUICK_S:
            yield "was delayed, although nobody else uses its key"
        if error is not None and not isinstance(error, KeyExists) and limit_s > _QUICK_S:
            yield "failed, although nobody else uses its key"


def _is_own(call: Call, key: bytes) -> bool:
    return key == call.key or (call.may_use is not None and call.may_use(key))


class Callers:
    """The tasks of one process of the busy client. `draw` returns the next call, and `problems` gets broken rules."""

    def __init__(
        self,
        rt: SimRuntime,
        client: Any,
        rng: random.Random,
        options: SharingOptions,
        calls: Calls,
        draw: Callable[[Any, random.Random], Call],
        problems: list[str],
    ) -> None:
        self._rt = rt
        self._client = client
        self._rng = rng
        self._options = options
        self._calls = calls
        self._draw = draw
        self._problems = problems
        self._at_next_end: list[Callable[[], None]] = []
        self._is_closed = False
        self._origin = rt.now()

    async def run(self, *others: Awaitable[None]) -> None:
        """Run the tasks beside `others`, and close the client."""
        closing = [self._close_early()] if self._options.closes_early else []
        await self._rt.gather(*(self._task() for _ in range(self._options.tasks)), *others, *closing)
        await self._close()

    async def _close_early(self) -> None:
        wave = self._rng.randrange(self._options.calls // 2, self._options.calls)
        await self._rt.sleep(wave * _WAVE_S + self._some_round_trips())
        if self._rng.random() < 0.5:
            await self._next_wave()
            await self._next_timestamp()
        await self._close()

    async def _close(self) -> None:
        self._is_closed = True
        with contextlib.suppress(TikvError):
            await self._client.close()

    async def _task(self) -> None:
        rt = self._rt
        for _ in range(self._options.calls):
            # The other calls follow at once, so that they meet calls that are further on.
            if self._rng.random() < 0.7:
                await self._next_wave()
            if self._is_closed:
                return
            call, over = self._draw(self._client, self._rng), rt.create_future()
            task = rt.task(self._call(call), name="call")
            task.on_done = lambda _, over=over: over.set_result(None)
            if self._rng.random() < self._options.cancelled_share:
                await self._plan_cancellation(call, task)
            await over
            self._judge_exception(call, task.take_error())

    async def _next_wave(self) -> None:
        rt, begun = self._rt, self._rt.create_future()
        wave = int((rt.now() - self._origin) / _WAVE_S + _ROUNDING_S) + 1
        # Unlike `sleep`, this gives all tasks exactly the same time.
        rt.call_at(self._origin + wave * _WAVE_S, lambda: begun.set_result(None))
        await begun

    async def _call(self, call: Call) -> None:
        rng, options, began_s = self._rng, self._options, self._rt.now()
        with contextlib.ExitStack() as settings:
            if rng.random() < options.deadline_share:
                call.limit_s = self._some_round_trips() if rng.random() < 0.6 else rng.choice(_LONG_DEADLINES_S)
                settings.enter_context(pytikv.deadline(call.limit_s))
            if rng.random() < options.context_share:
                call.priority = "high"
                settings.enter_context(pytikv.context(priority=call.priority))
            await self._calls.make(self._rt, call)
        seconds = self._rt.now() - began_s
        for rule in broken_rules(call, seconds, options, is_closed=self._is_closed):
            self._problems.append(f"{call} after {seconds:.4f} s: it {rule}")
        while self._at_next_end:
            self._at_next_end.pop()()

    def _judge_exception(self, call: Call, error: BaseException | None) -> None:
        if error is None:
            return
        if not isinstance(error, self._rt.Cancelled):
            raise error
        if not call.is_cancelled:
            self._problems.append(f"{call}: it was cancelled, although its task was not")

    def _some_round_trips(self) -> float:
        return self._rng.choice(_ROUND_TRIPS) * self._rng.random() * 2 * self._options.max_delay_seconds

    async def _plan_cancellation(self, call: Call, task: Any) -> None:
        """Cancel a call after some time, or among the steps that follow its start or a response."""
        rt, how = self._rt, self._rng.choice(["start", "time", "timestamp", "end of another call"])

        def cancel(steps_left: int = self._rng.randrange(4)) -> None:
            if steps_left:
                rt.call_soon(lambda: cancel(steps_left - 1))
            else:
                call.is_cancelled = task.cancel()

        if how == "time":
            rt.call_at(rt.now() + self._some_round_trips(), cancel)
        elif how == "end of another call":
            self._at_next_end.append(cancel)
        else:
            if how == "timestamp":
                await self._next_timestamp()
            cancel()

    async def _next_timestamp(self) -> None:
        """Wait for the response of PD that gives their timestamps to the calls that begin now."""
        if self._options.workload != "raw":
            with contextlib.suppress(TikvError):
                await self._client.current_timestamp()


def counts_of(calls: Collection[Call]) -> dict[str, int]:
    return {
        "ok": sum(call.has_succeeded for call in calls),
        "failed": sum(call.error is not None and call.outcome is Outcome.NOT_APPLIED for call in calls),
        "undetermined": sum(call.outcome is Outcome.UNDETERMINED and not call.is_cancelled for call in calls),
        "cancelled": sum(call.outcome is Outcome.UNDETERMINED and call.is_cancelled for call in calls),
    }
