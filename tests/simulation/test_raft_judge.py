"""The judge of Raft's guarantees accepts what Raft allows."""

from pytikv.server.raft.log import MemoryLog
from pytikv.server.raft.messages import ConfState, Message, MessageKind, Snapshot
from pytikv.server.raft.node import RaftNode
from pytikv.server.raft.state import Role, Settings
from tests.simulation.raft_judge import RaftJudge

IDS = (1, 2, 3)


class Member:
    """A member that saves everything at once."""

    def __init__(self, id: int) -> None:
        self.id = id
        self.disk = MemoryLog(Snapshot(1, 1, ConfState(IDS)))
        self.node = RaftNode(id, self.disk, Settings(election_ticks=10, heartbeat_ticks=2), lambda n: 0, applied=1)

    def has_durably(self, index: int, term: int) -> bool:
        return index <= self.disk.last_index() and self.disk.term(index) == term

    def work(self) -> list[Message]:
        """Save and apply everything. Return the messages to send."""
        messages: list[Message] = []
        while self.node.has_ready():
            ready = self.node.ready()
            self.disk.append(ready.entries)
            self.disk.hard_state = ready.hard_state or self.disk.hard_state
            messages += [*ready.messages, *ready.after_save]
            self.node.advance()
        return messages


def test_a_leader_of_an_earlier_term_may_lack_entries() -> None:
    """A paused candidate counts its votes after another member has become leader and committed an entry."""
    members = {id: Member(id) for id in IDS}
    judge = RaftJudge(members)

    def deliver(messages: list[Message], *, cut: int = 0) -> list[Message]:
        """Deliver all messages and the responses, except those to `cut`, which are returned."""
        held: list[Message] = []
        while messages:
            message = messages.pop(0)
            if message.to == cut:
                held.append(message)
                continue
            members[message.to].node.step(message)
            messages += members[message.to].work()
            judge.look(members[message.to])
        return held

    members[1].node.take_over()
    votes = deliver(members[1].work(), cut=1)
    assert [vote.kind for vote in votes] == [MessageKind.VOTE_RESPONSE] * 2
    members[2].node.take_over()
    deliver(members[2].work(), cut=1)
    assert judge.last == 2
    members[1].node.step(votes[0])
    assert members[1].node.raft.role is Role.LEADER
    judge.look(members[1])
