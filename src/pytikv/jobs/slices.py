"""Time slices: the part that a job's work function gets, and how long it may work on that part."""

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import core_of
from pytikv.jobs.checkpoints import Checkpoint
from pytikv.jobs.fence import NO_FENCE, Fence
from pytikv.jobs.gate import Gate
from pytikv.jobs.parts import JobPart


class SliceRequest(NamedTuple):
    """The request to run one slice, which the caller sends to a worker. `TimeSlice` describes the fields."""

    part: JobPart
    checkpoint: Checkpoint | None
    ts: int | None
    allowance: int | None
    seconds: float
    rate: float | None = None
    fence: Fence = NO_FENCE
    warned: frozenset[str] = frozenset()
    """The workers' warnings that the caller has already logged."""


class SliceResult(NamedTuple):
    """The result of one slice, which a worker returns to the caller. `worker` identifies the process and thread."""

    part: JobPart
    units: int
    results: list[Any]
    error: BaseException | None = None
    worker: str = ""
    warnings: Sequence[str] = ()
    """Warnings that the caller must log before this worker takes a step. If there are any, the slice did no work."""


class TimeSlice:
    """A period of work on one part. The work function takes steps until `is_over`, and calls `advance` after each.

    Attributes:
        clients: The job's clients. A worker has blocking ones, with the same databases and options.
        part: The part as of the last step. An executor may run a slice twice, so prefer to read the `checkpoint`.
        checkpoint: Where each step stores the part, or None if the job is not saved in the database.
        ts: The timestamp at which all parts read, or None.
        allowance: The units that the rate limit allows for this slice, or None. No step should take many more.
        rate: The current rate limit of the whole job, or None.
        fence: The conditions that each step must check before it commits.
    """

    def __init__(
        self,
        request: SliceRequest,
        clients: Sequence[Any],
        now: Callable[[], float],
        on_step: Callable[[JobPart, Sequence[Any]], bool] | None = None,
        gate: Gate | None = None,
    ) -> None:
        self.clients = clients
        self.part = request.part
        self.checkpoint = request.checkpoint
        self.ts = request.ts
        self.allowance = request.allowance
        self.rate = request.rate
        self.fence = request.fence
        self._gate = gate
        self._now = now
        self._ends_at = now() + request.seconds
        self._on_step = on_step
        self._is_over = False
        self._units = 0
        self._results: list[Any] = []

    @property
    def db(self) -> AsyncTransactionClient:
        """The first client, for an asynchronous work function."""
        db: AsyncTransactionClient = core_of(self.clients[0])
        return db

    @property
    def is_over(self) -> bool:
        """Whether the work function must return. It may also return earlier, after at least one step."""
        return self._is_over or self.part.is_done

    def calling_program(self, *, takes_locks: bool) -> contextlib.AbstractAsyncContextManager[None]:
        """Return the context manager that a step must enter to call user code; see `Gate`."""
        if self._gate is None:
            return contextlib.nullcontext()
        return self._gate.alone(takes_locks=True) if takes_locks else self._gate.among_readers()

    def advance(self, part: JobPart, units: int, *results: Any) -> None:
        """Report a step once it is durable: the part after the step, and the units that count against the rate limit.

        The caller's `on_result` gets each of `results`. They must be picklable, and no ledger saves them.
        """
        self.part = part
        self._units += units
        is_spent = self.allowance is not None and self._units >= self.allowance
        self._is_over = is_spent or self._now() >= self._ends_at
        if self._on_step is None:
            self._results += results
        elif not self._on_step(part, results):
            self._is_over = True

    def ended(self, error: BaseException | None = None, worker: str = "") -> SliceResult:
        """Return the result of the slice for the caller. Work functions do not call this."""
        return SliceResult(self.part, self._units, self._results, error, worker)


Work = Callable[[TimeSlice], Awaitable[None] | None]
"""The work function of a job: a coroutine function or a blocking callable, such as a bound method.

For other processes it must be picklable, and must not hold a client. A worker unpickles it once, and the worker's
threads may share it. If it is a context manager, the worker keeps it entered for as long as its clients are open.
"""
