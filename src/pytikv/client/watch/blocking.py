# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   Watch from client/watch/watch.py:AsyncWatch
"""The watch of a blocking client. A change that is ready is returned without entering the runtime."""

import contextlib
from collections.abc import Iterator
from types import TracebackType

from pytikv.client.watch.changes import ChangeSet, Committed, Lag
from pytikv.client.watch.watch import AsyncWatch, Handled
from pytikv.errors import ClientClosed, InvalidArgument
from pytikv.rt.caller import CallerRuntime
from pytikv.types import Timestamp


class Watch[C: Committed]:
    """The changes of a range, returned by `watch`. It has one reader; any thread or signal handler may close it.

    The loop ends only with `close`, with Ctrl-C, or with an error: SnapshotTooOld if garbage collection removed changes
    that were not delivered yet, WatchBroken, UnsupportedByServer, ClientClosed, or DeadlineExceeded inside
    `pytikv.deadline`. The watch recovers from all other failures by itself, and `lag` shows what it waits for.
    """

    __slots__ = ("_core", "_rt")

    def __init__(self, core: AsyncWatch[C], rt: CallerRuntime) -> None:
        """For internal use: call `watch` instead."""
        self._core = core
        self._rt = rt

    def __enter__(self) -> Watch[C]:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def __iter__(self) -> Watch[C]:
        return self

    def __next__(self) -> C:
        core = self._core
        if core._has_ready() or core._block() or self._wait(None):
            return core._pop()
        raise StopIteration

    def _wait(self, timeout: float | None) -> bool:
        core = self._core
        return core._has_ready() or (not core._is_closed and self._rt.run(core._fill(timeout)))

    def _next_transaction(self) -> ChangeSet[C] | None:
        core = self._core
        self._wait(core._plan.progress)
        return None if core._is_closed else core._pop_transaction()

    def _next_changes(self, timeout: float) -> list[C]:
        """Return the changes of the next batch, or none if none comes within `timeout` seconds."""
        core = self._core
        return [core._pop() for _ in range(len(core._ready))] if self._wait(timeout) else []

    @property
    def start_ts(self) -> Timestamp:
        """The timestamp after which the changes begin."""
        return self._core.start_ts

    @property
    def resume_ts(self) -> Timestamp:
        """The position after all changes that were returned so far. It also advances while no changes arrive."""
        return self._core.resume_ts

    @property
    def lag(self) -> Lag:
        """How far the watch is behind, and why. Reading this property sends no request."""
        return self._core.lag

    def poll(self, timeout: float = 0.0) -> C | None:
        """Return the next change, or None if none comes within `timeout` seconds or the watch is closed."""
        return self._rt.run(self._core.poll(timeout))

    def transactions(self) -> Iterator[ChangeSet[C]]:
        """Return the changes grouped by transaction, in commit order.

        With the option `progress`, the watch yields an empty set whenever nothing has changed for that many seconds.
        Raises InvalidArgument for a watch with `ordered=False`.
        """
        # By hand: the loop is a plain iterator.
        self._core._check_ordered()
        return iter(self._next_transaction, None)

    def done(self, handled: Handled | None = None) -> None:
        """Confirm a change, a transaction or a progress mark, and all before it. None: all that were returned.

        Call this after you have stored its `resume_ts`. The GC barrier of `keep` then advances to that timestamp: at
        once, or after a second if the barrier has just moved. Without `keep`, nothing happens.
        """
        self._rt.run(self._core.done(handled))

    def close(self) -> None:
        """End the watch. A loop that waits for a change ends at once. The barrier of `keep` stays until it expires."""
        # By hand: the client may be closed, and a signal handler cannot begin a call while the loop waits in another.
        if self._core._stop() is not None:
            with contextlib.suppress(ClientClosed, InvalidArgument):
                self._rt.run(self._core.close())
