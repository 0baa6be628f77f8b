"""What becomes of a leader's writes that Raft does not accept."""

from __future__ import annotations

from pytikv.errors import StorageError
from pytikv.server.raft.step import ProposalDropped
from pytikv.server.raftstore.peer import _MAX_ENTRY_BYTES
from pytikv.server.raftstore.serving import ProposalLost
from pytikv.tools.simulation.disk import Disk
from tests.server.raftstore.driving import leaders_of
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
        told: list[StorageError | None] = []
        for key in (b"a", b"b", b"c"):
            serving.when_durable(serving.engine.put("default", key, bytes(_MAX_ENTRY_BYTES)), told.append)
        store.wake(leader)
        await wire.rt.sleep(5.0)
        assert [type(error) for error in told[1:]] == [ProposalLost] * 2
        assert disk.get("default", b"b") is disk.get("default", b"c") is None

    run(test)
