"""The members of a group, the progress of each, and what a majority of the voters has stored or voted for.

A configuration change adds, promotes, demotes or removes one member. Any majority of the old voters then shares a
member with any majority of the new voters, so no joint configuration is needed.

Source: etcd-io/raft tracker/tracker.go, confchange/confchange.go, quorum/majority.go.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pytikv.server.raft.errors import RaftError
from pytikv.server.raft.messages import NO_ID, ConfChange, ConfChangeKind, ConfState
from pytikv.server.raft.progress import Progress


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
