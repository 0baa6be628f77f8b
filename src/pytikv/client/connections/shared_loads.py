"""Sends identical requests at the same time only once, with a separate deadline and error for each caller.

This extends `rt.shared.SingleFlight`. If a request fails because of its caller, who had less time or made a mistake,
the other callers repeat the request. Each caller gets its own error object, because later layers change its `outcome`.
A caller whose time ends while it waits gets `DeadlineExceeded`.
"""

from collections import deque
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.errors import DeadlineExceeded, InvalidArgument, TikvError
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SingleFlight
from pytikv.rt.tracebacks import bare_copy, to_raise

_GRACE_S: Final = 0.05  # normally `load` itself ends at the deadline, with a better error


class _Failed(Exception):
    """The error of a request, and its deadline."""

    def __init__(self, error: TikvError, deadline: float) -> None:
        super().__init__(error, deadline)
        self.error = error
        self.deadline = deadline


class SharedLoads:
    """The running requests by key. Safe across threads and event loops.

    `activity` completes the error message "timed out while ...".
    """

    def __init__(self, rt: Runtime, activity: str) -> None:
        self._rt = rt
        self._activity = activity
        self._loads = SingleFlight(rt)
        self._callers: deque[None] = deque()  # `append` and `pop` are atomic, unlike `+=`

    @property
    def waiting(self) -> int:
        """The number of callers of `run`."""
        return len(self._callers)

    async def run[T](self, key: Hashable, load: Callable[[], Coroutine[Any, Any, T]], deadline: float) -> T:
        """Return the result of `load`, or that of a running load with the same `key`. `load` must end at `deadline`."""
        self._callers.append(None)
        try:
            return await self._run(key, load, deadline)
        finally:
            self._callers.pop()

    async def _run[T](self, key: Hashable, load: Callable[[], Coroutine[Any, Any, T]], deadline: float) -> T:
        while True:
            leads = False

            async def lead() -> T:
                nonlocal leads
                leads = True
                try:
                    return await load()
                except TikvError as error:
                    raise _Failed(error, deadline) from error

            try:
                return await self._loads.run(key, lead, deadline + _GRACE_S)
            except _Failed as failed:
                if leads:
                    raise to_raise(failed.error) from failed.error.__cause__
                had_less_time = failed.deadline < deadline and failed.error.retryable
                # The other caller may have made a mistake, such as using another event loop.
                was_wrong = isinstance(failed.error, InvalidArgument)
                if not (had_less_time or was_wrong) or self._rt.now() >= deadline:
                    raise bare_copy(failed.error) from failed.error
            except TimeoutError:
                pass_interrupt()
                raise DeadlineExceeded(f"timed out while {self._activity}") from None
