"""Check Raft's guarantees while the members of a group run.

`RaftJudge` checks that a term has one leader and each member votes once per term; that every committed entry is on a
majority of disks and never changes; that a leader has all committed entries and commits only by entries of its own
term; and that a read sees everything committed before the read.
"""

from collections.abc import Iterable, Mapping
from typing import Protocol

from pytikv.server.raft.messages import Entry, Message, MessageKind
from pytikv.server.raft.node import RaftNode
from pytikv.server.raft.state import Role


class BrokenPromise(AssertionError):
    """A guarantee was violated."""


class Member(Protocol):
    """A member of the group."""

    id: int
    node: RaftNode

    def has_durably(self, index: int, term: int) -> bool:
        """Return whether an entry would survive a crash."""
        ...


class RaftJudge:
    """Sees the state of all members, and raises BrokenPromise."""

    def __init__(self, members: Mapping[int, Member], *, first: int = 1) -> None:
        """`first`: everything up to this index is known to be committed."""
        self._members = members
        self._leaders: dict[int, int] = {}
        self._votes: dict[tuple[int, int], int] = {}
        self.committed: dict[int, tuple[int, bytes]] = {}
        self._committed_in: dict[int, int] = {}
        """The term of the leader that committed an entry. Leaders of earlier terms need not have it."""
        self.last = first
        self._commits: dict[int, int] = {}

    def votes(self, messages: Iterable[Message]) -> None:
        """Check votes before they are sent."""
        for message in messages:
            if message.kind is MessageKind.VOTE_RESPONSE and not message.rejected:
                self._check_vote(message.term, message.sender, message.to)

    def _check_vote(self, term: int, voter: int, candidate: int) -> None:
        first = self._votes.setdefault((term, voter), candidate)
        if first != candidate:
            raise BrokenPromise(f"{voter} voted for {first} and {candidate} in term {term}")

    def look(self, member: Member) -> None:
        """Check a member after its step."""
        raft = member.node.raft
        commit, known = raft.log.committed, self._commits.get(member.id, 0)
        # A candidate's vote for itself counts only when it is on disk.
        if raft.role is Role.CANDIDATE and raft.votes.get(raft.id):
            self._check_vote(raft.term, raft.id, raft.id)
        if raft.role is Role.LEADER:
            first = self._leaders.get(raft.term)
            if first is None:
                self._leaders[raft.term] = member.id
                self._check_new_leader(member)
            elif first != member.id:
                raise BrokenPromise(f"{first} and {member.id} both lead in term {raft.term}")
            if commit > known and raft.log.term(commit) != raft.term and commit > self.last:
                raise BrokenPromise(f"leader {member.id} committed entry {commit} of an older term by counting")
        if commit != known:
            self._commits[member.id] = commit
            self._check_commits(member, commit)

    def _check_new_leader(self, member: Member) -> None:
        log = member.node.raft.log
        for index, (term, _) in self.committed.items():
            is_known = self._committed_in[index] <= member.node.raft.term
            if is_known and index >= log.first_index() and log.term(index) != term:
                raise BrokenPromise(f"{member.id} leads without the committed entry {index}")

    def _check_commits(self, member: Member, commit: int) -> None:
        raft = member.node.raft
        if commit <= self.last:
            is_in_both = commit >= raft.log.first_index() and commit in self.committed
            if is_in_both and raft.log.term(commit) != self.committed[commit][0]:
                raise BrokenPromise(f"{member.id} has another committed entry {commit}")
            return
        last_term = raft.log.term(commit)
        assert last_term is not None
        holders = [other for other in raft.members.voters if self._has_durably(other, commit, last_term)]
        if len(holders) * 2 <= len(raft.members.voters):
            raise BrokenPromise(f"{member.id} committed entry {commit}, which only {holders} have")
        for entry in raft.log.entries(self.last + 1, commit + 1, 1 << 62):
            self.committed[entry.index] = entry.term, entry.data
            self._committed_in[entry.index] = raft.term
        self.last = commit

    def _has_durably(self, id: int, index: int, term: int) -> bool:
        return id in self._members and self._members[id].has_durably(index, term)

    def applied(self, entry: Entry) -> None:
        """Check an entry that is applied."""
        if self.committed.get(entry.index) != (entry.term, entry.data):
            raise BrokenPromise(f"{entry} was applied, but {self.committed.get(entry.index)} was committed")

    def read(self, context: bytes, index: int) -> None:
        """Check the index of a read. `context` contains the commit index at the time of the request."""
        committed = int.from_bytes(context, "big")
        if index < committed:
            raise BrokenPromise(f"a read saw entry {index}, but {committed} was committed before it")
