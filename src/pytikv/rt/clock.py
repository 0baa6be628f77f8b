"""The clock for deadlines that are set outside a runtime, for example by `with pytikv.deadline(0.05):`.

A deadline is a value of the runtime's `now()`. Code that sets one this way does not know the runtime, so a context
variable holds the clock: monotonic time, or the virtual time of a simulation.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

ambient_clock: Final[ContextVar[Callable[[], float]]] = ContextVar("pytikv_clock", default=time.monotonic)
"""Returns the current time. Only simulations set this variable, in the context of their tasks."""
