"""The members of a group, what a leader knows about the log of each, and what a majority has stored or voted for.

A configuration change adds, promotes, demotes or removes one member. Any majority of the old voters then shares a
member with any majority of the new voters, so no joint configuration is needed.

Source: etcd-io/raft tracker/tracker.go, confchange/confchange.go, quorum/majority.go.
"""

import dataclasses
import enum
from collections import deque
from collections.abc import Collection, Mapping

from pytikv.server.raft.errors import RaftError
from pytikv.server.raft.messages import NO_ID, ConfChange, ConfChangeKind, ConfState


def vote_result(voters: Collection[int], votes: Mapping[int, bool]) -> bool | None:
    """Return True if the election is won, False if it is lost, None if it is still open.

    An election without voters is won.
    """
    quorum = len(voters) // 2 + 1 if voters else 0
    cast = [votes[voter] for voter in voters if voter in votes]
    refused = cast.count(False)
    if cast.count(True) >= quorum:
        return True
    return None if len(voters) - refused >= quorum else False


def majority(indexes: list[int]) -> int:
    """Return the highest index that more than half of `indexes` have reached, or 0 if there are none."""
    return sorted(indexes)[(len(indexes) - 1) // 2] if indexes else 0


class Members:
    """The members of a group, as one of them knows them. `progress` is in ascending order of ids."""

    __slots__ = ("_max_inflight", "learners", "progress", "voters")

    def __init__(self, max_inflight: int) -> None:
        self._max_inflight = max_inflight
        self.voters: tuple[int, ...] = ()
        self.learners: tuple[int, ...] = ()
        self.progress: dict[int, Progress] = {}

    def conf_state(self) -> ConfState:
        """Return the configuration."""
        return ConfState(self.voters, self.learners)

    def restore(self, conf: ConfState, last_index: int) -> None:
        """Replace the whole configuration."""
        self.voters, self.learners, self.progress = (), (), {}
        for voter in conf.voters:
            self.change(ConfChange(ConfChangeKind.ADD_VOTER, voter), last_index)
        for learner in conf.learners:
            self.change(ConfChange(ConfChangeKind.ADD_LEARNER, learner), last_index)
        if self.conf_state() != ConfState(tuple(sorted(conf.voters)), tuple(sorted(conf.learners))):
            raise RaftError(f"members of {conf} are named twice")

    def change(self, change: ConfChange, last_index: int) -> None:
        """Add, promote, demote or remove one member. Raises RaftError if no voter would be left."""
        member, kind = change.member, change.kind
        voters, learners = set(self.voters) - {member}, set(self.learners) - {member}
        if member == NO_ID or kind is ConfChangeKind.UPDATE:
            return
        if kind is ConfChangeKind.REMOVE and member not in self.progress:
            return
        if kind is ConfChangeKind.ADD_VOTER:
            voters.add(member)
        elif kind is ConfChangeKind.ADD_LEARNER:
            learners.add(member)
        if not voters:
            raise RaftError(f"{kind.name} {member} would leave the group without a voter")
        self.voters, self.learners = tuple(sorted(voters)), tuple(sorted(learners))
        if kind is ConfChangeKind.REMOVE:
            del self.progress[member]
        elif member not in self.progress:
            # Where its log ends is a guess until it responds. It counts as active, so the leader does not step down
            # before then.
            self.progress[member] = Progress(max(last_index, 1), self._max_inflight, is_active=True)
            self.progress = dict(sorted(self.progress.items()))

    def reset(self, own_id: int, last_index: int) -> None:
        """Forget the progress of every member except `own_id`."""
        for member in self.progress:
            fresh = Progress(last_index + 1, self._max_inflight)
            if member == own_id:
                fresh.match = last_index
            self.progress[member] = fresh

    def committed(self) -> int:
        """Return the last index that a majority of the voters has stored."""
        progress = self.progress
        return majority([progress[voter].match for voter in self.voters])

    def is_quorum_active(self) -> bool:
        """Return whether a majority has responded since the last check."""
        return vote_result(self.voters, {voter: self.progress[voter].is_active for voter in self.voters}) is True


# --- progress ---------------------------------------------------------------------------------------------------------
# What a leader knows about one member's log, and how much it may send to the member.
#
# * *PROBE*: the leader does not know where the logs match. It sends one append at a time and waits for the response.
# * *REPLICATE*: the leader sends appends without waiting for responses, up to `max_inflight` of them.
# * *SNAPSHOT*: the member needs entries that were compacted. Nothing is sent until the snapshot has arrived or failed.
#
# `match` is the last entry known to be on the member's disk and `next` the next entry to send, so match < next.
#
# Source: etcd-io/raft tracker/progress.go, tracker/inflights.go.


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
