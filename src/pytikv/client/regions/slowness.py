"""Decides from the times of small reads whether a store is slow. Pure: callers pass the time.

A store's *latency* is the median of its last `_SAMPLES` reads. The store is slow if its latency is more than `_FACTOR`
times that of the region's fastest other replica, and more than `_NOTICEABLE_S` above it. The comparison needs no
threshold from the user, and a client that is overloaded itself blames no store.

A slow store gets no reads, and neither does a replica that `replica_read` does not prefer. So such replicas are
measured with copies of reads (`needs_copy`), which no call waits for. Only its own reads end a store's slowness, or
`_FORGOTTEN_S` without any.

Threads share a `Pace` without a lock; a race loses a sample or sends a copy too many.

client-go scores a store by the trend of its latency instead (internal/locate/slow_score.go).
"""

import dataclasses
import math
from collections.abc import Sequence
from typing import Final

_NOTICEABLE_S: Final = 0.01
_FACTOR: Final = 3.0
_SAMPLES: Final = 5
_MIN_SAMPLES: Final = 3
_FRESH_S: Final = 5.0
_FORGOTTEN_S: Final = 15.0
_COPY_EVERY_S: Final = 0.5


@dataclasses.dataclass(slots=True, eq=False)
class Pace:
    """The last read times of one store."""

    times: tuple[float, ...] = ()
    latency_s: float = 0.0
    is_slow: bool = False
    measured_at: float = -math.inf
    copied_at: float = -math.inf
    """When the last copy of a read ended. Infinite while one is under way."""

    def add(self, took_s: float, now: float) -> None:
        """Add the time of a read. It is infinite if the client stopped waiting."""
        times = self.times = (*self.times[1 - _SAMPLES :], took_s)
        self.latency_s = sorted(times)[(len(times) - 1) // 2]
        self.measured_at = now

    def is_avoided(self, now: float) -> bool:
        """Return whether reads should prefer other replicas."""
        return self.is_slow and now - self.measured_at < _FORGOTTEN_S

    def skip(self, now: float) -> None:
        """Note a read whose time says nothing about the store. A copy would say no more."""
        if not self.is_slow:
            self.copied_at = max(self.copied_at, now)

    def begin_copy(self) -> None:
        """Note that a copy of a read is under way."""
        self.copied_at = math.inf
        # A store that is not slow gets a copy only if its times are old.
        if not self.is_slow:
            self.times = ()


def is_suspicious(pace: Pace) -> bool:
    """Return whether a store is slow, or would be beside a fast replica."""
    return pace.is_slow or (pace.latency_s > _NOTICEABLE_S and len(pace.times) >= _MIN_SAMPLES)


def judge(paces: Sequence[Pace], measured: Pace, now: float) -> None:
    """Set `is_slow` for the replicas of a region, after a read at `measured`."""
    for pace in paces:
        if pace is measured or not pace.is_slow:
            pace.is_slow = is_suspicious(pace) and pace.latency_s > _limit_s(paces, pace, now)


def _limit_s(paces: Sequence[Pace], pace: Pace, now: float) -> float:
    fresh = (other.latency_s for other in paces if other is not pace and now - other.measured_at < _FRESH_S)
    best_s = min(fresh, default=math.inf)
    return max(_FACTOR * best_s, best_s + _NOTICEABLE_S)


def needs_copy(pace: Pace, now: float) -> bool:
    """Return whether to measure a replica with a copy of a read, given that its region has a suspicious replica."""
    if pace.is_slow:
        return now - pace.copied_at >= _COPY_EVERY_S
    return now - max(pace.measured_at, pace.copied_at) >= _FRESH_S


def blames_follower(took_s: float, leader: Pace) -> bool:
    """Return whether the time of a replica read says something about the follower, which had to ask the leader."""
    if took_s <= _NOTICEABLE_S or not is_suspicious(leader):
        return True
    return not leader.latency_s / _FACTOR <= took_s <= leader.latency_s * _FACTOR
