"""Simulate one Raft group with faults, and check Raft's guarantees after every step.

There is no clock and no network. Each step chooses a member at random and lets it tick, receive a message (in any
order, or twice), process one stage of its `Ready`, or crash and lose unsynced data. Messages are lost, and partitions
separate members in one direction. Clocks therefore run at any speed, and a member may pause for long.

`raft_judge` checks that a term has one leader and each member votes once per term; that every committed entry is on a
majority of disks and never changes; that a leader has all committed entries and commits only by entries of its own
term; and that a read sees everything committed before the read. After the last fault, the group must be able to commit.
"""

import dataclasses
import hashlib
import random
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

from pytikv.server.raft.log import MemoryLog
from pytikv.server.raft.messages import (
    ConfChange,
    ConfChangeKind,
    ConfState,
    EntryKind,
    Message,
    MessageKind,
    Snapshot,
)
from pytikv.server.raft.node import RaftNode, Ready
from pytikv.server.raft.state import Role, Settings
from pytikv.server.raft.step import ProposalDropped
from tests.simulation.raft_judge import BrokenPromise, RaftJudge
from tests.simulation.simulated import Outcome

_CALM_ROUNDS: Final = 400
_MAX_MEMBERS: Final = 5


@dataclasses.dataclass(frozen=True, slots=True)
class RaftOptions:
    """The options of one run. Chances are per step."""

    members: int = 3
    steps: int = 1500
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    """Unsafe here, because clocks are not reliable. For tests of the judge."""
    crash_chance: float = 0.004
    pause_chance: float = 0.002
    cut_chance: float = 0.01
    loss_chance: float = 0.05
    repeat_chance: float = 0.05
    change_chance: float = 0.004
    compact_chance: float = 0.01
    max_message_size: int = 64

    @classmethod
    def drawn(cls, rng: random.Random) -> RaftOptions:
        """Draw options."""
        return cls(
            members=rng.choice([1, 2, 3, 3, 3, 4, 5]),
            pre_vote=rng.random() < 0.7,
            check_quorum=rng.random() < 0.7,
            crash_chance=rng.choice([0.0, 0.004, 0.02]),
            pause_chance=rng.choice([0.0, 0.002, 0.005]),
            cut_chance=rng.choice([0.0, 0.01, 0.03]),
            loss_chance=rng.choice([0.0, 0.05, 0.3]),
            change_chance=rng.choice([0.0, 0.004, 0.02]),
            compact_chance=rng.choice([0.0, 0.01, 0.05]),
            max_message_size=rng.choice([1, 64, 1 << 20]),
        )


@dataclasses.dataclass(frozen=True, slots=True)
class RaftOutcome(Outcome):
    """The result of a run. A violation is in `error`."""

    options: Any
    done: dict[str, int] = dataclasses.field(default_factory=dict)

    def counts(self) -> dict[str, int]:
        """Return the number of events by kind."""
        return self.done


class _Disk(MemoryLog):
    """A log that remembers which entries were synced."""

    def __init__(self, snapshot: Snapshot) -> None:
        super().__init__(snapshot)
        self.sync()

    def sync(self) -> None:
        self.durable = self.hard_state, self.saved_snapshot, self.base, list(self.log)

    def crash(self, rng: random.Random) -> None:
        """Return to the synced state, with some of the later writes."""
        written = self.log, self.base
        self.hard_state, self.saved_snapshot, self.base, self.log = self.durable
        if written[1] == self.base and written[0][: len(self.log)] == self.log:
            self.log = written[0][: rng.randint(len(self.log), len(written[0]))]
        self.sync()


class _Member:
    """A member of the group. Its disk survives crashes."""

    def __init__(self, id: int, conf: ConfState, run: _Run) -> None:
        self.id = id
        self.run = run
        self.disk = _Disk(Snapshot(1, 1, conf) if conf.voters else Snapshot())
        self.start()

    def start(self) -> None:
        self.applied, self.conf = self.disk.base[0], self.disk.saved_snapshot.conf
        self.stages: Iterator[bool] | None = None
        self.node = RaftNode(self.id, self.disk, self.run.settings, self.run.rng.randrange, applied=self.applied)

    def has_durably(self, index: int, term: int) -> bool:
        _, _, (base, _), log = self.disk.durable
        return index <= base or (index - base <= len(log) and log[index - base - 1].term == term)

    def crash(self) -> None:
        """Lose unsynced data, and apply entries again from the last snapshot."""
        self.disk.crash(self.run.rng)
        self.start()

    def work(self) -> None:
        """Process the next stage of the current `Ready`."""
        if self.stages is None and self.node.has_ready():
            self.stages = self._process(self.node.ready())
        if self.stages is not None and not next(self.stages, False):
            self.stages = None

    def _process(self, ready: Ready) -> Iterator[bool]:
        """Write, sync, send, apply and advance. Anything can happen between these stages, so each is one step."""
        self.run.send(ready.messages)
        if ready.snapshot is not None:
            self.disk.restore(ready.snapshot)
            self.applied, self.conf = ready.snapshot.index, ready.snapshot.conf
        self.disk.append(ready.entries)
        if ready.hard_state is not None:
            self.disk.hard_state = ready.hard_state
        yield True
        self.disk.sync()
        yield True
        self.run.judge.votes(ready.after_save)
        self.run.send(ready.after_save)
        for state in ready.read_states:
            self.run.judge.read(state.context, state.index)
        yield True
        self._apply(ready)
        yield True
        self.node.advance()

    def _apply(self, ready: Ready) -> None:
        for entry in ready.committed:
            self.run.judge.applied(entry)
            if entry.kind is EntryKind.CONF_CHANGE:
                kind, member = entry.data
                self.conf = self.node.apply_conf_change(ConfChange(ConfChangeKind(kind), member))
            self.applied = entry.index

    def compact(self) -> None:
        """Create a snapshot of the applied state and truncate the log, if no other work is pending."""
        if self.stages is None and self.applied > self.disk.base[0]:
            term = self.disk.term(self.applied)
            self.disk.saved_snapshot = Snapshot(self.applied, term, self.conf)
            self.disk.compact(self.applied)
            self.disk.sync()


class _Run:
    def __init__(self, options: RaftOptions, rng: random.Random) -> None:
        self.options, self.rng = options, rng
        self.settings = Settings(
            election_ticks=10,
            heartbeat_ticks=2,
            pre_vote=options.pre_vote,
            check_quorum=options.check_quorum or options.lease_reads,
            lease_reads=options.lease_reads,
            max_message_size=options.max_message_size,
            max_applied_size=options.max_message_size,
            max_inflight_messages=4,
        )
        self.wire: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        self.asleep: dict[int, int] = {}  # remaining steps of paused members
        self.done: Counter[str] = Counter()
        self.members: dict[int, _Member] = {}
        self.judge = RaftJudge(self.members)
        conf = ConfState(tuple(range(1, options.members + 1)))
        for id in conf.voters:
            self.members[id] = _Member(id, conf, self)

    def send(self, messages: Any) -> None:
        for message in messages:
            if (message.sender, message.to) in self.cut or self.rng.random() < self.options.loss_chance:
                self.done["lost"] += 1
                self._report(message, has_failed=True)
            else:
                self.wire.append(message)

    def step(self) -> None:
        rng, options = self.rng, self.options
        self._wake()
        awake = [member for member in self.members.values() if member.id not in self.asleep]
        if not awake:
            return
        member = rng.choice(awake)
        draw = rng.random()
        if draw < 0.45:
            member.work()
        elif draw < 0.80:
            member = self._deliver() or member
        elif draw < 0.93:
            member.node.tick()
        else:
            self._ask(member)
        if rng.random() < options.crash_chance:
            self.done["crash"] += 1
            member.crash()
        if rng.random() < options.pause_chance:
            self.done["pause"] += 1
            self.asleep[member.id] = rng.randint(100, 500)
        if rng.random() < options.cut_chance:
            self._cut()
        if rng.random() < options.compact_chance:
            member.compact()
        self.judge.look(member)

    def _wake(self) -> None:
        """Let time pass for paused members. A member that resumes gets a read before any message."""
        for id in [id for id, steps in self.asleep.items() if not steps]:
            del self.asleep[id]
            self._read(self.members[id])
        self.asleep = {id: steps - 1 for id, steps in self.asleep.items()}

    def _read(self, member: _Member) -> None:
        member.node.read_index(self.judge.last.to_bytes(8, "big"))

    def _deliver(self) -> _Member | None:
        """Deliver one of the oldest messages, sometimes twice."""
        places = [place for place, message in enumerate(self.wire) if message.to not in self.asleep]
        if not places:
            return None
        place = self.rng.choice(places[:8])
        message = self.wire[place] if self.rng.random() < self.options.repeat_chance else self.wire.pop(place)
        # A new member of the group starts with an empty disk.
        if message.to not in self.members:
            self.members[message.to] = _Member(message.to, ConfState(), self)
        member = self.members[message.to]
        # Copy it, because the receiver may change the message and it may be delivered again.
        self._quietly(lambda: member.node.step(dataclasses.replace(message)))
        self._report(message, has_failed=False)
        return member

    def _report(self, message: Message, *, has_failed: bool) -> None:
        """Report to the sender whether its snapshot arrived, as applications must do."""
        if message.kind is MessageKind.SNAPSHOT and message.sender in self.members:
            self.members[message.sender].node.report_snapshot(message.to, has_failed=has_failed)

    def _quietly(self, action: Callable[[], object]) -> None:
        try:
            action()
            self.done["asked"] += 1
        except ProposalDropped:
            self.done["dropped"] += 1

    def _ask(self, member: _Member) -> None:
        node, rng = member.node, self.rng
        draw = rng.random()
        if draw < 0.6:
            self._quietly(lambda: node.propose(rng.randbytes(4)))
        elif draw < 0.9:
            self._read(member)
        elif draw < 0.95:
            node.transfer_leader(rng.choice(list(self.members)))
        elif rng.random() < self.options.change_chance * 20:
            kind = rng.choice([ConfChangeKind.ADD_VOTER, ConfChangeKind.ADD_LEARNER, ConfChangeKind.REMOVE])
            who = rng.randint(1, _MAX_MEMBERS)
            if len(set(node.raft.members.voters) - {who}) > 1:
                self._quietly(lambda: node.propose_conf_change(bytes([kind, who])))

    def _cut(self) -> None:
        """Partition one member, in one or both directions, or end all partitions."""
        self.done["cut"] += 1
        if self.cut:
            self.cut.clear()
            return
        alone, ways = self.rng.choice(list(self.members)), self.rng.randint(1, 3)
        for other in self.members:
            self.cut |= {(alone, other)} if ways & 1 else set()
            self.cut |= {(other, alone)} if ways & 2 else set()

    def recover(self) -> None:
        """Check that the group commits again without faults."""
        self.cut.clear()
        self.asleep.clear()
        self.options = dataclasses.replace(self.options, loss_chance=0.0, repeat_chance=0.0)
        start = self.judge.last
        for _ in range(_CALM_ROUNDS):
            latest = max(self.members.values(), key=lambda member: member.applied).conf
            for member in list(self.members.values()):
                # A removed member does not learn of it, and would start elections without pre-vote. It keeps its disk,
                # because a pending change may add it again.
                if member.id in (*latest.voters, *latest.learners):
                    member.node.tick()
                for _ in range(30):
                    member.work()
                    self.judge.look(member)
            while reached := self._deliver():
                self.judge.look(reached)
            for member in self.members.values():
                if member.node.raft.role is Role.LEADER:
                    self._quietly(lambda node=member.node: node.propose(b"last"))  # type: ignore[misc]  # mypy cannot infer a lambda with a default
            if self.judge.last > start + 2:
                return
        raise BrokenPromise(f"nothing was committed in {_CALM_ROUNDS} rounds without faults")


def run_raft(seed: int, options: RaftOptions | None = None) -> RaftOutcome:
    """Run one seed, with options drawn from the seed unless they are given."""
    rng = random.Random(seed)
    options = options or RaftOptions.drawn(rng)
    run = _Run(options, rng)
    error: Exception | None = None
    try:
        for _ in range(options.steps):
            run.step()
        run.recover()
    except Exception as failure:
        error = failure
    digest = hashlib.sha256(repr(sorted(run.judge.committed.items())).encode()).hexdigest()
    faults = {name: run.done.pop(name, 0) for name in ("crash", "pause", "cut", "lost")}
    done = {**run.done, "committed": run.judge.last}
    return RaftOutcome(seed, options, digest, 0.0, faults, error, done)
