"""Finds out when a store's replicas have everything that was committed before the store started.

Each replica asks its group for the commit index, and has caught up when it has applied this index. A rolling restart
waits for this before it stops the next store, so that no region loses its majority.
"""

from __future__ import annotations

from pytikv.rt.interface import Runtime
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore

_LOOK_S = 0.1
_REPEAT_S = 1.0


class CatchingUp:
    """Observes the replicas that the store had at its start. Runs on the store's event loop."""

    def __init__(self, rt: Runtime, raft: RaftStore, leaders: Leaders) -> None:
        self._rt, self._leaders = rt, leaders
        self._raft = raft
        self._behind: dict[int, Peer] = dict(raft.peers)
        self._wanted: dict[int, int] = {}
        self._asked: dict[int, float] = {}

    @property
    def is_over(self) -> bool:
        """Whether all of them have caught up."""
        return not self._behind

    async def run(self) -> None:
        """Wait until all replicas have caught up."""
        while self._behind and not self._raft.is_stopping:
            now = self._rt.now()
            for region_id, peer in list(self._behind.items()):
                if self._raft.peers.get(region_id) is not peer or self._is_there(peer):
                    del self._behind[region_id]
                elif peer.leader() is not None and now - self._asked.get(region_id, 0.0) > _REPEAT_S:
                    self._asked[region_id] = now
                    self._ask(peer)
            await self._rt.sleep(_LOOK_S)

    def _ask(self, peer: Peer) -> None:
        def tell(asked: float, index: int) -> None:
            self._wanted[peer.region_id] = index

        self._leaders.ask(peer, tell)

    def _is_there(self, peer: Peer) -> bool:
        return peer.log.applied >= self._wanted.get(peer.region_id, 1 << 63)
