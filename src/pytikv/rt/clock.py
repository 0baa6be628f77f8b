"""The clocks of the library.

*Waits and deadlines* use `monotonic`, which always runs, also while a test freezes the time. Otherwise a pause would
never end, and a jump would end every running call. *Dates* use `wall_time`, which follows such a test, so that the test
can let the data of an embedded store expire.

Code that sets a deadline outside a runtime, as `with pytikv.deadline(0.05):` does, takes its clock from a context
variable: `monotonic`, or the virtual time of a simulation.
"""

import sys
import time
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from types import BuiltinFunctionType
from typing import Final


def is_frozen() -> bool:
    """Return whether `time.monotonic` was replaced, as freezegun does. Then asyncio's timers may never fire."""
    return not isinstance(time.monotonic, BuiltinFunctionType)


if sys.platform == "win32":
    import importlib.util

    def _original(name: str) -> Callable[[], float]:
        """Return a clock from a new copy of the module `time`, because a test may have replaced it in the first."""
        assert time.__spec__ is not None
        return partial(getattr(importlib.util.module_from_spec(time.__spec__), name))

    def _running_clock() -> Callable[[], float]:
        return _original("monotonic")

    def _system_clock() -> Callable[[], float]:
        return _original("time")

else:

    def _running_clock() -> Callable[[], float]:
        if is_frozen():
            # This module is imported during a freeze. Ask the system for the clock behind `time.monotonic`.
            return partial(time.clock_gettime, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC))
        # freezegun replaces the function in the variables of all modules, but does not look inside other objects.
        return partial(time.monotonic)

    def _system_clock() -> Callable[[], float]:
        # This module may be imported while `time.time` is a mock.
        return partial(time.clock_gettime, time.CLOCK_REALTIME)


def wall_time() -> float:
    """Return the Unix time. `time.time` is looked up at each call, because a freeze may begin or end at any moment."""
    return time.time()


system_time: Final = _system_clock()
"""Returns the Unix time, even while a test mocks `time.time`. Unlike `monotonic`, it runs during a suspension."""

monotonic: Final = _running_clock()
"""Returns the seconds of the real `time.monotonic`."""

ambient_clock: Final[ContextVar[Callable[[], float]]] = ContextVar("pytikv_clock", default=monotonic)
"""Returns the current time. Only simulations set this variable, in the context of their tasks."""
