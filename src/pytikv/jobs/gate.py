"""Keep the program's code from suspending requests that other threads wait for.

With a blocking client, the lanes of a job are coroutines in one thread. While one of them runs the program's function,
the others stand still. One of those may lead the request for everybody's timestamps, or have locks in the middle of a
commit. So the program's code runs only while all other lanes are between their requests, or only read. A lane
that reads leaves the requests that it shares with other threads to the background.

No wait here needs a deadline of its own: it ends with the requests of another lane, which have one.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable

from pytikv._support.context_vars import reset_variable
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture, may_stall


class Gate:
    """A readers-writer lock for the lanes of one call, which prefers the writers."""

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._active = 0
        self._reading = 0
        """Those of the active lanes that are in `among_readers`."""
        self._exclusive = 0
        """The lanes that are in `alone` or `among_readers`, or wait for it."""
        self._changed = SharedFuture[None]()

    @contextlib.asynccontextmanager
    async def shared(self) -> AsyncIterator[None]:
        """Make requests in the block."""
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
        """Within `shared`, run the program's code in the block.

        The lane then lets the others run theirs, so that all send their next requests together. With `takes_locks` it
        goes on at once, because somebody may wait for its locks.
        """
        async with self._ahead_of_others(lambda: not self._active):
            yield
        if not takes_locks:
            await self._pause_until(lambda: not self._exclusive)

    @contextlib.asynccontextmanager
    async def among_readers(self) -> AsyncIterator[None]:
        """Like `alone`, for a block that also reads, but takes no locks. Several lanes can be in such blocks."""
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
