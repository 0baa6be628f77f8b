"""Decide when operations begin: immediately after the last one (closed loop), or at a fixed rate (open loop).

In a closed loop, a worker asks for the next ticket when it is free. In an open loop, ticket n is intended for the time
n / rate, whichever worker takes it. A worker that is early waits, and a worker that is late does not. Latency is
measured from the intended time, as a user would experience it, so a slow store also pays for the operations that it
delays (no coordinated omission). Late timers count too: about 0.1 ms for a thread and up to 1 ms for an asyncio loop.

A run consists of a warm-up, which is not measured, and then `duration_s` or `operations` tickets, whichever ends first.
If an open loop falls behind, tickets not taken before the end are dropped and counted in `missed`.

No I/O: `take` receives the time since the start. It is thread-safe, because `next` of `itertools.count` is atomic.
"""

import dataclasses
import itertools
import math

from pytikv.errors import ConfigError


@dataclasses.dataclass(frozen=True, slots=True)
class Pace:
    """The pace and length of a run. `duration_s` or `operations` is required. `rate` is per second, for all workers."""

    duration_s: float | None = None
    operations: int | None = None
    warmup_s: float = 0.0
    rate: float | None = None

    def __post_init__(self) -> None:
        if self.duration_s is None and self.operations is None:
            raise ConfigError("the run has no end: set a duration or a number of operations")
        for name in ("duration_s", "operations", "rate"):
            value = getattr(self, name)
            if value is not None and not 0 < value < math.inf:
                raise ConfigError(f"{name} must be positive, not {value}")
        if not 0 <= self.warmup_s < math.inf:
            raise ConfigError(f"warmup_s must not be negative, not {self.warmup_s}")

    @property
    def end_s(self) -> float:
        """The latest end of the run, in seconds from its start."""
        return math.inf if self.duration_s is None else self.warmup_s + self.duration_s

    @property
    def warmup_tickets(self) -> int:
        """Number of tickets of an open loop before the measurement begins."""
        return math.ceil(self.warmup_s * self.rate) if self.rate is not None else 0


@dataclasses.dataclass(frozen=True, slots=True)
class Ticket:
    """Permission to start an operation at `intended_s`, in seconds from the start of the run. None: now."""

    intended_s: float | None
    is_measured: bool


_NOW: Ticket = Ticket(None, True)
_WARM: Ticket = Ticket(None, False)


class Pacer:
    def __init__(self, pace: Pace) -> None:
        self.pace = pace
        self._numbers = itertools.count()
        self._last = pace.warmup_tickets + (pace.operations or math.inf)

    def take(self, elapsed_s: float) -> Ticket | None:
        """Return the next ticket, or None if the run is over."""
        pace = self.pace
        if elapsed_s >= pace.end_s:
            return None
        if pace.rate is None and elapsed_s < pace.warmup_s:
            return _WARM
        number = next(self._numbers)
        if number >= self._last:
            return None
        if pace.rate is None:
            return _NOW
        intended_s = number / pace.rate
        if intended_s >= pace.end_s:
            return None
        return Ticket(intended_s, number >= pace.warmup_tickets)

    def missed(self, begun: int) -> int:
        """Return how many operations should have been measured but did not begin. Always 0 in a closed loop."""
        if self.pace.rate is None:
            return 0
        intended = math.ceil(min(self.pace.end_s * self.pace.rate, self._last))
        return max(0, intended - self.pace.warmup_tickets - begun)
