"""What becomes of a leader's writes that Raft does not accept."""

import dataclasses
import functools
import random

import pytest

from pytikv.errors import StorageError
from pytikv.server.raft.messages import Entry
from pytikv.server.raft.step import ProposalDropped
from pytikv.server.raftstore.peer import _MAX_ENTRY_BYTES, Proposal, Proposals
from pytikv.server.raftstore.service import CommitGate
from pytikv.server.raftstore.serving import ProposalLost
from pytikv.server.services.errors import Durable
from pytikv.server.services.on_loop import Tell
from tests.server.raftstore.driving import leaders_of
from tests.simulation.disk import Disk
from tests.support.wired_stores import REGION, Wire, run


def test_the_writes_behind_a_refused_proposal_get_a_response() -> None:
    """Each write fills an entry. Raft accepts the first and refuses the second."""

    async def test(wire: Wire) -> None:
        disk = Disk()
        wire.create(1, disk, REGION)
        store = wire.start(1, disk)
        leader = store.peers[1]
        await wire.until(leader.can_serve)
        serving = await leaders_of(wire, 1).serving(leader, wire.rt.now() + 1.0)
        assert serving is not None
        propose = leader.node.propose

        def refuse(data: bytes) -> None:
            raise ProposalDropped

        def accept_once(data: bytes) -> None:
            leader.node.propose = refuse
            propose(data)

        leader.node.propose = accept_once
        told: dict[bytes, StorageError | None] = {}
        for key in (b"a", b"b", b"c"):
            ticket = serving.engine.put("default", key, bytes(_MAX_ENTRY_BYTES))
            serving.when_durable(ticket, functools.partial(told.__setitem__, key))
        store.wake(leader)
        await wire.rt.sleep(5.0)
        assert [type(told[key]) for key in (b"b", b"c")] == [ProposalLost] * 2
        # A client repeats a lost write, so one that is applied must not be called lost.
        assert told[b"a"] is None
        assert disk.get("default", b"a") is not None
        assert disk.get("default", b"b") is disk.get("default", b"c") is None

    run(test)


@dataclasses.dataclass(eq=False)
class Region:
    """A gate whose writes up to `applied` are applied. The others are lost."""

    applied: int

    def when_durable(self, ticket: int, tell: Tell) -> None:
        tell(None if ticket <= self.applied else ProposalLost())


@pytest.mark.parametrize("seed", range(30))
def test_the_writes_of_a_message_are_lost_only_if_each_of_them_is(seed: int) -> None:
    rng, gate = random.Random(seed), CommitGate()
    regions = [Region(rng.randint(0, 4)) for _ in range(rng.randint(1, 2))]
    writes = [(rng.choice(regions), rng.randint(1, 4)) for _ in range(rng.randint(1, 4))]
    for region, ticket in writes:
        gate.note(region, Durable(b"", ticket))
    told: list[StorageError | None] = []
    gate.when_durable(0, told.append)
    are_applied = [ticket <= region.applied for region, ticket in writes]
    (outcome,) = told
    assert (outcome is None, isinstance(outcome, ProposalLost)) == (all(are_applied), not any(are_applied))


@pytest.mark.parametrize("seed", range(20))
def test_a_proposal_is_lost_exactly_if_the_log_lacks_it_although_later_terms_use_its_index(seed: int) -> None:
    rng, proposals = random.Random(seed), Proposals()
    log: list[tuple[int, int]] = []
    told: dict[tuple[int, int], bool] = {}
    proposed = []
    for term in range(1, 8):
        entries = [(term, len(log) + at) for at in range(1, rng.randint(3, 9))]
        # The first entry of a term is the leader's empty one. In some terms another replica leads.
        if rng.random() < 0.7:
            proposed += entries[1:]
            proposals += [Proposal(*one, None, tell=functools.partial(told.__setitem__, one)) for one in entries[1:]]
        log += entries[: rng.randint(0, len(entries))]
    log.append((8, len(log) + 1))
    for term, index in log:
        proposals.settle(Entry(term=term, index=index))
    assert told == {one: one in log for one in proposed}
