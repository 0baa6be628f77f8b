"""One timer for many deadlines.

A timer for each call would cost as much as the call itself. Instead, the owner keeps its deadlines, and `LazyTimer` is
set to the earliest deadline. When the timer fires, the owner checks its deadlines and returns the next.
"""

import math
from collections.abc import Callable

from pytikv.rt.interface import Runtime, Timer


class LazyTimer:
    """Calls `fire(now)` at the earliest requested time. `fire` returns the next time, or None."""

    __slots__ = ("_fire", "_rt", "_timer", "when")

    def __init__(self, rt: Runtime, fire: Callable[[float], float | None]) -> None:
        self._rt = rt
        self._fire = fire
        self._timer: Timer | None = None
        self.when = math.inf

    def want(self, when: float) -> None:
        """Fire at `when` at the latest."""
        if when < self.when:
            if self._timer is not None:
                self._timer.cancel()
            self.when = when
            self._timer = self._rt.call_at(when, self._run)

    def cancel(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self.when = math.inf

    def close(self) -> None:
        """Stop the timer for good, and drop its reference to `fire`, whose owner references the timer."""
        self.cancel()
        self._fire = lambda now: None

    def _run(self) -> None:
        # A loop may run a timer slightly early. The owner must find the deadline passed, otherwise it would ask again
        # and again until the time has come.
        now = max(self._rt.now(), self.when)
        self._timer = None
        self.when = math.inf
        following = self._fire(now)
        if following is not None:
            self.want(following)
