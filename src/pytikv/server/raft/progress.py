"""What a leader knows about one member's log, and how much it may send to the member.

* *PROBE*: the leader does not know where the logs match. It sends one append at a time and waits for the response.
* *REPLICATE*: the leader sends appends without waiting for responses, up to `max_inflight` of them.
* *SNAPSHOT*: the member needs entries that were compacted. Nothing is sent until the snapshot has arrived or failed.

`match` is the last entry known to be on the member's disk and `next` the next entry to send, so match < next.

Source: etcd-io/raft tracker/progress.go, tracker/inflights.go.
"""

from __future__ import annotations

import dataclasses
import enum
from collections import deque


class ProgressState(enum.Enum):
    """How a leader sends its log to one member."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@dataclasses.dataclass(slots=True, eq=False)
class Progress:
    """The progress of one member."""

    next: int
    max_inflight: int
    match: int = 0
    state: ProgressState = ProgressState.PROBE
    sent_commit: int = 0
    """The highest commit index sent to the member."""
    pending_snapshot: int = 0
    is_active: bool = False
    """Whether the member has responded since the leader last checked its quorum."""
    is_paused: bool = False
    """Whether to send nothing until the member responds to an append or a heartbeat."""
    inflights: deque[int] = dataclasses.field(default_factory=deque)
    """The last index of each append without a response yet."""

    def is_full(self) -> bool:
        """Return whether too many appends have no response yet."""
        return len(self.inflights) >= self.max_inflight

    def _enter(self, state: ProgressState) -> None:
        self.is_paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.clear()

    def become_probe(self) -> None:
        """Find out again where the logs match, starting after the snapshot if one was sent."""
        pending = self.pending_snapshot
        self._enter(ProgressState.PROBE)
        self.next = max(self.match, pending) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Send without waiting for responses."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Send nothing until the snapshot at `index` has arrived."""
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent(self, count: int, commit: int) -> None:
        """Record that an append with `count` entries was sent."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.append(self.next - 1)
            self.is_paused = self.is_full()
        elif count:
            self.is_paused = True
        self.sent_commit = commit

    def can_raise_commit(self, commit: int) -> bool:
        """Return whether `commit` would let the member commit more entries."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def acknowledge(self, index: int) -> bool:
        """Record that the member has everything up to `index`. Return False if that was known."""
        if index <= self.match:
            return False
        self.match = index
        while self.inflights and self.inflights[0] <= index:
            self.inflights.popleft()
        self.next = max(self.next, index + 1)
        self.is_paused = False
        return True

    def reject(self, rejected: int, hint: int) -> bool:
        """Go back after a rejected append that followed entry `rejected`. Return False if the response is outdated."""
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, hint + 1), self.match + 1)
            self.is_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True

    def is_blocked(self) -> bool:
        """Return whether nothing may be sent now."""
        return self.is_paused or self.state is ProgressState.SNAPSHOT
