"""The times that a request takes in the store, and its time limit.

Times are values of the clock passed to the object. `arrived` is when the message arrived, `began` when the request
started; the difference is waiting time. Latches and the engine add their times. The embedded store measures nothing.

*The client's time limit*, `max_execution_duration_ms` of the request's context, counts from the arrival; 0: none. The
limit is checked when the request starts and again under its latches. A request that is too late is not executed,
because nobody waits for the response. A request that has started to write is completed.

Sources: TiKV components/tracker/src/lib.rs, components/tikv_util/src/deadline.rs, src/storage/txn/scheduler.rs.
"""

from collections.abc import Callable
from typing import Final

from pytikv.server.storage.errors import StorageRefusal

DEADLINE_REASON: Final = "deadline is exceeded"


class DeadlineExceeded(StorageRefusal):
    """The client's time limit passed before the request was executed."""

    def __init__(self) -> None:
        super().__init__("Deadline is exceeded", "DeadlineExceeded")


class RequestCost:
    """The times of one request, in seconds. Used by the thread that executes the request."""

    __slots__ = (
        "arrived",
        "began",
        "deadline",
        "latch_wait_s",
        "lock_wait_s",
        "now",
        "process_s",
        "scanned",
        "write_s",
    )

    def __init__(self, now: Callable[[], float], arrived: float, max_execution_ms: int = 0) -> None:
        self.now = now
        self.arrived = self.began = arrived
        self.deadline = arrived + max_execution_ms / 1000 if max_execution_ms else None
        self.latch_wait_s = self.lock_wait_s = self.process_s = self.write_s = 0.0
        self.scanned: tuple[int, int, int] | None = None
        """For reads: the versions checked and found, and the bytes of the found values with their encoded keys."""

    def begin(self) -> None:
        """Record the start of the request. Raises DeadlineExceeded."""
        self.began = now = self.now()
        if self.deadline is not None and now >= self.deadline:
            raise DeadlineExceeded

    def latched(self, since: float) -> None:
        """Add the time since `since` as waiting for latches. Raises DeadlineExceeded."""
        now = self.now()
        self.latch_wait_s += now - since
        if self.deadline is not None and now >= self.deadline:
            raise DeadlineExceeded

    def wrote(self, since: float) -> None:
        """Add the time since `since` as writing to the engine."""
        self.write_s += self.now() - since

    def end(self) -> None:
        """Record the end of the request. Waiting for latches and locks does not count as processing."""
        self.process_s = self.now() - self.began - self.latch_wait_s - self.lock_wait_s
