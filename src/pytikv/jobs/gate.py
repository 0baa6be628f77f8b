"""Keep the program's code from suspending requests that other threads wait for.

With a blocking client, the lanes of a job are coroutines in one thread. While one of them runs the program's function,
the others stand still. One of those may lead the request for everybody's timestamps, or have locks in the middle of a
commit. So the program's code runs only while all other lanes are between their requests.

No wait here needs a deadline of its own: it ends with the requests of another lane, which have one.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture


class Gate:
    """A readers-writer lock for the lanes of one call, which prefers the writers."""

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._active = 0
        self._exclusive = 0
        """The lanes that are in `alone`, or wait for it."""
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
        self._exclusive += 1
        try:
            async with self._paused():
                while self._active:
                    await self._rt.wait(self._changed, None)
            yield
        finally:
            self._exclusive -= 1
            self._wake()
        async with self._paused():
            while self._exclusive and not takes_locks:
                await self._rt.wait(self._changed, None)

    @contextlib.asynccontextmanager
    async def _paused(self) -> AsyncIterator[None]:
        self._active -= 1
        self._wake()
        try:
            yield
        finally:
            self._active += 1

    def _wake(self) -> None:
        if not self._active or not self._exclusive:
            changed, self._changed = self._changed, SharedFuture[None]()
            changed.set_result(None)
