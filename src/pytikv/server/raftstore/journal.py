"""Logs what a user looks for after a fault: elections, and stores that have gone silent or come back."""

from __future__ import annotations

import logging

from pytikv.server.raft.state import Role
from pytikv.server.raftstore.neighbours import Neighbours
from pytikv.server.raftstore.peer import Peer

_log = logging.getLogger("pytikv.server")


class Journal:
    """Called at each tick of a store, so that requests do not pay for this work. Logs each change once."""

    def __init__(self, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self._silent: set[int] = set()

    def note_stores(self, now: float) -> None:
        """Log which stores with replicas of the same regions were lost or have returned."""
        silent = self._neighbours.silent(now)
        for store_id in sorted(silent - self._silent):
            _log.warning("lost store %d: no message for %.1f s", store_id, now - self._neighbours.last_heard(store_id))
        for store_id in sorted(self._silent - silent):
            if self._neighbours.is_alive(store_id, now):
                _log.info("store %d is back", store_id)
        self._silent = silent

    def note_leader(self, peer: Peer) -> None:
        """Log that a replica has a new leader, or has started an election."""
        raft = peer.node.raft
        state = raft.term, raft.leader
        if state == peer.logged:
            return
        leader = peer.leader()
        if peer.is_leader:
            _log.info("region %d: this store was elected leader in term %d", peer.region_id, raft.term)
        elif leader is not None:
            _log.info("region %d: store %d is the leader in term %d", peer.region_id, leader.store_id, raft.term)
        elif raft.role is not Role.FOLLOWER:
            _log.info("region %d: no leader in term %d, asking for votes", peer.region_id, raft.term)
        else:
            return
        peer.logged = state
