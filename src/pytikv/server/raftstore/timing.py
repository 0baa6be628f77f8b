"""The pace of a store's Raft groups. The defaults are TiKV's, with a tick that is ten times as fast."""

from __future__ import annotations

import dataclasses
from typing import Final

from pytikv.errors import ConfigError

_MIN_TICK_S: Final = 0.01
_MAX_TICK_S: Final = 5.0
"""A store that stops waits for its next tick."""


@dataclasses.dataclass(frozen=True, slots=True)
class Timing:
    """TiKV's `raft-base-tick-interval`, `raft-election-timeout-ticks` and `raft-heartbeat-ticks`."""

    tick_s: float = 0.1
    election_ticks: int = 10
    heartbeat_ticks: int = 2

    @property
    def election_s(self) -> float:
        """A follower that hears no leader starts an election after one to two times this duration."""
        return self.tick_s * self.election_ticks

    @property
    def lease_s(self) -> float:
        """How long no other leader can be elected after a majority has heard from the present leader.

        This allows for a follower whose first tick comes at once, and for clocks that differ by a tenth. The lease is
        never longer than the default lease, because other stores may still run with the defaults.
        """
        return min(timing.election_s - timing.tick_s for timing in (self, _DEFAULT)) * 0.9

    @property
    def rest_after_s(self) -> float:
        """How long a group stays awake after its last work: long enough for a heartbeat."""
        return self.tick_s * (self.heartbeat_ticks + 1)

    @property
    def greeting_ticks(self) -> int:
        """How often a store tells the others that it is alive: three times in an election timeout."""
        return max(1, self.election_ticks // 3)

    def check(self) -> None:
        """Raise ConfigError if groups cannot work at this pace."""
        if not _MIN_TICK_S <= self.tick_s <= _MAX_TICK_S:
            raise ConfigError(
                f"raftstore.raft-base-tick-interval must be from {_MIN_TICK_S:g}s to {_MAX_TICK_S:g}s, "
                f"not {self.tick_s:g}s"
            )
        if self.election_ticks <= self.heartbeat_ticks:
            raise ConfigError(
                f"raftstore.raft-election-timeout-ticks ({self.election_ticks}) must be greater than "
                f"raftstore.raft-heartbeat-ticks ({self.heartbeat_ticks})"
            )


_DEFAULT: Final = Timing()
