"""One member's state, and the functions that reset it or make the member a follower.

`Raft` is plain data, which the functions of `replication`, `election` and `step` change. They put
outgoing messages into `messages`, or into `after_save` if entries, term and vote must be on disk first: a member that
forgot a vote in a crash could vote twice. A member's messages to itself take the same way.

Source: etcd-io/raft raft.go.
"""

import dataclasses
import enum
from collections.abc import Callable

from pytikv.server.raft.errors import RaftError
from pytikv.server.raft.log import MemoryLog, RaftLog
from pytikv.server.raft.members import Members
from pytikv.server.raft.messages import NO_ID, NO_LIMIT, HardState, Message, MessageKind, ReadState

_ELECTION = frozenset(
    (MessageKind.VOTE, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE)
)
_AFTER_SAVE = frozenset((MessageKind.APPEND_RESPONSE, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE))
_WITHOUT_TERM = frozenset((MessageKind.PROPOSE, MessageKind.READ_INDEX))


class Role(enum.Enum):
    """The current role of a member."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclasses.dataclass(frozen=True, slots=True)
class Settings:
    """How a member behaves. Times are counted in ticks, sizes in bytes."""

    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    """Ask for a pre-vote first. A member that was disconnected then starts no needless elections."""
    check_quorum: bool = True
    """A leader steps down unless a majority responds, and members refuse to vote while there is a leader."""
    lease_reads: bool = False
    """Respond to `read_index` without asking a majority, which relies on the clocks. Needs `check_quorum`."""
    steps_down_on_removal: bool = True
    checks_conf_changes: bool = True
    """Refuse a configuration change while an earlier change is not applied yet."""
    max_message_size: int = 1 << 20
    max_applied_size: int = NO_LIMIT
    max_inflight_messages: int = 256

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError("election_ticks must be greater than heartbeat_ticks, and both greater than 0")
        if self.lease_reads and not self.check_quorum:
            raise ValueError("lease_reads needs check_quorum")


@dataclasses.dataclass(slots=True)
class PendingReads:
    """Read requests that wait for a majority to confirm the leader, each with its commit index.

    A heartbeat carries the number of requests so far, and its response confirms all of them.
    """

    waiting: list[tuple[Message, int]] = dataclasses.field(default_factory=list)
    confirmed: int = 0
    acks: dict[int, int] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(slots=True)
class Raft:
    """One member's state. Create it with `new_raft`."""

    id: int
    settings: Settings
    log: RaftLog
    members: Members
    randbelow: Callable[[int], int]
    term: int = 0
    vote: int = NO_ID
    role: Role = Role.FOLLOWER
    leader: int = NO_ID
    votes: dict[int, bool] = dataclasses.field(default_factory=dict)
    transferee: int = NO_ID
    """The member that the leader is transferring leadership to."""
    pending_conf_index: int = 0
    """No configuration change is proposed until the entry at this index is applied."""
    ticks_since_heard: int = 0
    """In a leader: ticks since it last checked its quorum."""
    ticks_since_heartbeat: int = 0
    election_timeout: int = 0
    reads: PendingReads = dataclasses.field(default_factory=PendingReads)
    early_reads: list[Message] = dataclasses.field(default_factory=list)
    """Read requests to a leader that has not committed an entry in its term yet."""
    read_states: list[ReadState] = dataclasses.field(default_factory=list)
    messages: list[Message] = dataclasses.field(default_factory=list)
    after_save: list[Message] = dataclasses.field(default_factory=list)

    @property
    def hard_state(self) -> HardState:
        """The state to keep on disk."""
        return HardState(self.term, self.vote, self.log.committed)


def new_raft(
    id: int, storage: MemoryLog, settings: Settings, randbelow: Callable[[int], int], *, applied: int = 0
) -> Raft:
    """Return a follower with the state in `storage`. Entries up to `applied` are not applied again."""
    if id == NO_ID:
        raise ValueError(f"{NO_ID} is not a valid member id")
    hard_state, conf = storage.initial_state()
    log = RaftLog(storage, settings.max_applied_size)
    members = Members(settings.max_inflight_messages)
    members.restore(conf, log.last_index())
    raft = Raft(id, settings, log, members, randbelow)
    if hard_state != HardState():
        _load(raft, hard_state)
    if applied:
        log.applied_to(applied)
    become_follower(raft, raft.term, NO_ID)
    return raft


def _load(raft: Raft, state: HardState) -> None:
    if not raft.log.committed <= state.commit <= raft.log.last_index():
        raise RaftError(
            f"entry {state.commit} was committed, but the log goes from {raft.log.committed} to {raft.log.last_index()}"
        )
    raft.log.committed = state.commit
    raft.term, raft.vote = state.term, state.vote


def send(raft: Raft, message: Message) -> None:
    """Send `message` with the next `Ready`. Fills in its sender and term."""
    kind = message.kind
    if message.sender == NO_ID:
        message.sender = raft.id
    if kind not in _ELECTION and kind not in _WITHOUT_TERM:
        message.term = raft.term
    (raft.after_save if kind in _AFTER_SAVE else raft.messages).append(message)


def reset(raft: Raft, term: int) -> None:
    """Start `term`, or restart the current term, and forget the leader and the progress of the other members."""
    if raft.term != term:
        raft.term, raft.vote = term, NO_ID
    raft.leader = raft.transferee = NO_ID
    raft.ticks_since_heard = raft.ticks_since_heartbeat = 0
    raft.election_timeout = raft.settings.election_ticks + raft.randbelow(raft.settings.election_ticks)
    raft.votes = {}
    raft.members.reset(raft.id, raft.log.last_index())
    raft.pending_conf_index = 0
    raft.reads = PendingReads()


def become_follower(raft: Raft, term: int, leader: int) -> None:
    """Follow `leader`, or wait for a leader if none is known."""
    reset(raft, term)
    raft.leader = leader
    raft.role = Role.FOLLOWER
