"""Which replicas take part in the next turn of their store, and which are awake.

An awake replica has ticks and heartbeats. A group *hibernates* when all members are up to date. The group then sends no
heartbeats; only the stores send heartbeats to each other (`Neighbours`). If a store is silent for an election timeout,
the groups that it leads wake up and elect new leaders. When the store returns, the groups with a member there wake up
and update that member.
"""

import dataclasses
from collections.abc import Iterable
from typing import Final

from pytikv.errors import ConfigError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Future, Runtime
from pytikv.server.raft.members import ProgressState
from pytikv.server.raftstore.peer import Peer


class Activity:
    """One per store; runs on the store's event loop."""

    def __init__(self, rt: Runtime, neighbours: Neighbours, timing: Timing) -> None:
        self._rt, self._neighbours, self._timing = rt, neighbours, timing
        self._with_work: dict[int, Peer] = {}
        self._awake: dict[int, Peer] = {}
        self._bell: Future[None] | None = None

    def wake(self, peer: Peer) -> None:
        """Let a replica take part in the next turn, and keep it awake for a while."""
        peer.last_busy = self._rt.now()
        self.add(peer)

    def check_leader(self, peer: Peer) -> None:
        """Wake a replica because a member or client has found no leader.

        A follower asks the leader that it knows, and does not hibernate again before it hears from a leader: the
        leader's replica may be gone although its store is alive.
        """
        if not peer.is_leader and not peer.doubts_leader:
            peer.doubts_leader = True
            # This request makes the leader send heartbeats.
            peer.node.read_index(b"")
        self.wake(peer)

    def add(self, peer: Peer) -> None:
        """Let a replica take part in the next turn."""
        # A request may still use a closed replica.
        if peer.is_closed:
            return
        self._awake[peer.region_id] = peer
        self._with_work[peer.region_id] = peer
        self.ring()

    def forget(self, peer: Peer) -> None:
        """Forget a deleted replica."""
        self._awake.pop(peer.region_id, None)
        self._with_work.pop(peer.region_id, None)

    # --- turns --------------------------------------------------------------------------------------------------------

    async def next(self) -> list[Peer]:
        """Wait until replicas have work, and return them. After `ring` there may be none."""
        if not self._with_work:
            self._bell = self._rt.create_future()
            await self._rt.wait(self._bell, None)
        peers, self._with_work = self._with_work, {}
        return list(peers.values())

    def ring(self) -> None:
        """End the present wait of `next`."""
        if self._bell is not None and not self._bell.done():
            self._bell.set_result(None)

    # --- hibernation --------------------------------------------------------------------------------------------------

    def awake(self) -> list[Peer]:
        """Return the replicas that are awake."""
        return list(self._awake.values())

    def rests(self, peer: Peer, now: float) -> bool:
        """Return whether an awake replica hibernates from now on."""
        if now - peer.last_busy <= self._timing.rest_after_s or not self._may_rest(peer, now):
            return False
        del self._awake[peer.region_id]
        return True

    def _may_rest(self, peer: Peer, now: float) -> bool:
        if peer.is_leader:
            return peer.is_settled() and not self._must_reach_someone(peer, now)
        log = peer.node.raft.log
        # The follower stays awake, so that its pre-vote wakes the leader if the news of the commit is lost.
        if log.committed < log.last_index():
            return False
        leader = peer.leader()
        return leader is not None and not peer.doubts_leader and self._neighbours.is_alive(leader.store_id, now)

    def _must_reach_someone(self, leader: Peer, now: float) -> bool:
        """Return whether a member is behind and the leader must keep trying to update that member.

        A silent voter on a dead store can wait for `wake_for_returned`. That would not notice a store that is alive and
        only misses messages, or that of a learner, which may have no replica yet.
        """
        raft = leader.node.raft
        for member in leader.region.peers:
            progress = raft.members.progress[member.id]
            is_behind = progress.match < raft.log.last_index() or progress.state is not ProgressState.REPLICATE
            is_reachable = progress.is_active or self._neighbours.is_alive(member.store_id, now)
            if is_behind and (is_reachable or member.id in raft.members.learners):
                return True
        return False

    def wake_for_returned(self, peers: Iterable[Peer], now: float) -> None:
        """Wake the leaders that have members in stores that were away: these may have missed something."""
        returned = self._neighbours.returned(now)
        for peer in peers if returned else ():
            if peer.is_leader and any(member.store_id in returned for member in peer.region.peers):
                self.wake(peer)

    def wake_orphans(self, peers: Iterable[Peer], now: float) -> None:
        """Wake replicas whose leader's store is silent. Those that know no leader never hibernate."""
        if not self._neighbours.silent(now):
            return
        for peer in peers:
            if peer.region_id not in self._awake and not peer.is_leader:
                leader = peer.leader()
                if leader is None or not self._neighbours.is_alive(leader.store_id, now):
                    peer.node.raft.ticks_since_heard = self._timing.election_ticks
                    self.wake(peer)


# --- timing -----------------------------------------------------------------------------------------------------------
# The pace of a store's Raft groups. The defaults are TiKV's, with a tick that is ten times as fast.

_MIN_TICK_S: Final = 0.01
_MAX_TICK_S: Final = 5.0
"""A store that stops waits for its next tick."""


@dataclasses.dataclass(frozen=True, slots=True)
class Timing:
    """TiKV's `raft-base-tick-interval`, `raft-election-timeout-ticks` and `raft-heartbeat-ticks`."""

    tick_s: float = 0.1
    election_ticks: int = 10
    heartbeat_ticks: int = 2

    @property
    def election_s(self) -> float:
        """A follower that hears no leader starts an election after one to two times this duration."""
        return self.tick_s * self.election_ticks

    @property
    def lease_s(self) -> float:
        """How long no other leader can be elected after a majority has heard from the present leader.

        This allows for a follower whose first tick comes at once, and for clocks that differ by a tenth. The lease is
        never longer than the default lease, because other stores may still run with the defaults.
        """
        return min(timing.election_s - timing.tick_s for timing in (self, _DEFAULT)) * 0.9

    @property
    def rest_after_s(self) -> float:
        """How long a group stays awake after its last work: long enough for a heartbeat."""
        return self.tick_s * (self.heartbeat_ticks + 1)

    @property
    def greeting_ticks(self) -> int:
        """How often a store tells the others that it is alive: three times in an election timeout."""
        return max(1, self.election_ticks // 3)

    def check(self) -> None:
        """Raise ConfigError if groups cannot work at this pace."""
        if not _MIN_TICK_S <= self.tick_s <= _MAX_TICK_S:
            raise ConfigError(
                f"raftstore.raft-base-tick-interval must be from {_MIN_TICK_S:g}s to {_MAX_TICK_S:g}s, "
                f"not {self.tick_s:g}s"
            )
        if self.election_ticks <= self.heartbeat_ticks:
            raise ConfigError(
                f"raftstore.raft-election-timeout-ticks ({self.election_ticks}) must be greater than "
                f"raftstore.raft-heartbeat-ticks ({self.heartbeat_ticks})"
            )


_DEFAULT: Final = Timing()


# --- neighbours -------------------------------------------------------------------------------------------------------
# Tracks which stores are alive.
#
# Stores that share a region send each other heartbeats, even while it is hibernating.

_MET_S: Final = 10.0


class Neighbours:
    """The other stores as one store sees them."""

    def __init__(self, own_id: int, now: float, election_s: float) -> None:
        self._election_s = election_s
        self._own_id = own_id
        self._started_s = now
        self._heard: dict[int, float] = {}
        self._starts: dict[int, int] = {}
        self._away: set[int] = set()
        self._ids: list[int] = []
        self._met_s = float("-inf")

    def heard(self, store_id: int, now: float) -> None:
        """Record a message from a store."""
        self._heard[store_id] = now

    def greeted(self, store_id: int, start: int) -> None:
        """Record a store's heartbeat. `start` differs after each start of the store."""
        if self._starts.get(store_id) != start:
            self._starts[store_id] = start
            self._away.add(store_id)

    def returned(self, now: float) -> set[int]:
        """Return the stores that have restarted, or were silent for an election timeout, and are alive again.

        Each return is reported once. This must be called more often than once in an election timeout.
        """
        self._away |= self.silent(now)
        returned = {store_id for store_id in self._away if self.is_alive(store_id, now)}
        self._away -= returned
        return returned

    def last_heard(self, store_id: int) -> float:
        """Return the time of a store's last message, or of this store's start if there was none."""
        return self._heard.get(store_id, self._started_s)

    def is_alive(self, store_id: int, now: float) -> bool:
        """Return whether a store has sent a message within the election timeout."""
        return store_id == self._own_id or now - self.last_heard(store_id) < self._election_s

    def silent(self, now: float) -> set[int]:
        """Return the stores that are not alive."""
        return {store_id for store_id in self._ids if not self.is_alive(store_id, now)}

    def has(self, store_id: int) -> bool:
        """Return whether a store was in the last result of `ids`."""
        return store_id in self._ids

    def members_changed(self) -> None:
        """Let the next `ids` look at the regions again."""
        self._met_s = float("-inf")

    def ids(self, regions: Iterable[metapb.Region], now: float) -> list[int]:
        """Return the stores with replicas of `regions`."""
        if now - self._met_s > _MET_S:
            self._met_s = now
            self._ids = sorted({peer.store_id for region in regions for peer in region.peers} - {self._own_id})
        return self._ids
