"""Keep slow user code in one lane of a job from stalling requests that other threads wait for.

With a blocking client, the lanes of a job (see `dispatch`) are coroutines in one thread. While one lane runs the user's
function, the others are suspended. A suspended lane might be fetching timestamps for all threads, or hold locks in the
middle of a commit. So user code runs only while every other lane is between requests, or only reads. A lane that reads
sets `may_stall`, so that the requests it shares with other threads are sent in the background.

No wait here needs a deadline of its own: it ends with the requests of another lane, which have one.
"""

import contextlib
from collections.abc import AsyncIterator, Callable

from pytikv._support.context_vars import reset_variable
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture, may_stall


class Gate:
    """A readers-writer lock that prefers writers. Lanes share it to send requests, and take it to run user code."""

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._active = 0
        self._reading = 0
        """How many of the active lanes are in `among_readers`."""
        self._exclusive = 0
        """How many lanes are in `alone` or `among_readers`, or are waiting to enter them."""
        self._changed = SharedFuture[None]()

    @contextlib.asynccontextmanager
    async def shared(self) -> AsyncIterator[None]:
        """Hold the gate while the block sends requests. No other lane runs user code during those requests."""
        while self._exclusive:
            await self._rt.wait(self._changed, None)
        self._active += 1
        try:
            yield
        finally:
            self._active -= 1
            self._wake()

    @contextlib.asynccontextmanager
    async def alone(self, *, takes_locks: bool = False) -> AsyncIterator[None]:
        """Wait until no other lane has a request in flight, so that the block can run user code. Use inside `shared`.

        Afterwards the lane waits until the others have run their user code, so that all send their next requests
        together. With `takes_locks` it continues at once, because another transaction may be waiting for its locks.
        """
        async with self._ahead_of_others(lambda: not self._active):
            yield
        if not takes_locks:
            await self._pause_until(lambda: not self._exclusive)

    @contextlib.asynccontextmanager
    async def among_readers(self) -> AsyncIterator[None]:
        """Like `alone`, for user code that may read but takes no locks. Several lanes can be in such blocks at once."""
        async with self._ahead_of_others(lambda: self._active == self._reading):
            self._reading += 1
            token = may_stall.set(True)
            try:
                yield
            finally:
                reset_variable(token)
                self._reading -= 1
        await self._pause_until(lambda: not self._exclusive)

    @contextlib.asynccontextmanager
    async def _ahead_of_others(self, may_enter: Callable[[], bool]) -> AsyncIterator[None]:
        self._exclusive += 1
        try:
            await self._pause_until(may_enter)
            yield
        finally:
            self._exclusive -= 1
            self._wake()

    async def _pause_until(self, may_go_on: Callable[[], bool]) -> None:
        self._active -= 1
        self._wake()
        try:
            while not may_go_on():
                await self._rt.wait(self._changed, None)
        finally:
            self._active += 1

    def _wake(self) -> None:
        if self._active == self._reading or not self._exclusive:
            changed, self._changed = self._changed, SharedFuture[None]()
            changed.set_result(None)
