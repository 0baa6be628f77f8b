"""Chooses the replica of a region to ask next. Pure: it decides from the given facts and its own attempts.

A `ReplicaSelector` serves one request to one region. The selector gets the region, the known leader, each store's
health and the policy for reads. `next()` returns a `Choice`, or None if no replica is left and the region must be
looked up again.

Rules, in order of precedence:

1. Witnesses never serve. Peers that PD reports as down serve no reads. No peer is asked more than `MAX_ATTEMPTS` times.
2. Writes, and reads with the policy `leader`, go to the leader. If the leader cannot be reached, does not respond or is
   not the leader any more, the other voters are asked in turn, once each, as if they were the leader. The real leader
   responds; the others name the leader (`on_not_leader`).
3. Replica reads prefer healthy stores, then untried peers, the fastest of slow stores, and the peers of the policy
   and with matching labels (`follower`: followers; `learner`: learners; `prefer_leader`: the leader; `mixed`: any;
   `closest`: a replica with matching labels, else the leader). The caller passes a random `rotation` for ties.
   Learners count as followers. If nobody else is left, the leader serves. A stale read is a replica read that allows
   old data. If a replica cannot serve the read, it becomes a normal read at the leader.
4. Stores that have left the cluster or are unknown are never asked, nor are those of TiFlash. Its peers look like other
   learners; only the store's label `engine` identifies TiFlash.
5. If the leader is busy twice in a row, it may have lost its role without knowing. Another voter is asked once and
   names the leader (client-go#2028: a half-dead store that only responded with "busy" blocked its callers).

Sources of the facts: client-go internal/locate/replica_selector.go, and tikvrpc/endpoint.go for TiFlash's labels.
"""

import dataclasses
import enum
from collections import defaultdict
from collections.abc import Callable
from typing import Final, NamedTuple

from pytikv.settings.client_config import ReplicaRead
from pytikv.settings.kinds import Labels
from pytikv.types import Peer, Region

MAX_ATTEMPTS: Final = 10
_MAX_BUSY: Final = 2
_LEARNER: Final = 1
_TIFLASH: Final = frozenset({("engine", "tiflash"), ("engine", "tiflash_compute")})


class Health(enum.IntEnum):
    """Health of a store, best first."""

    GOOD = 0
    SLOW = 1
    UNREACHABLE = 2
    GONE = 3


class StoreView(NamedTuple):
    """The facts about a store that the selector uses."""

    health: Health = Health.GOOD
    labels: Labels = ()
    latency_s: float = 0.0
    """The time of a read, if the store is slow for that reason."""


def is_tiflash(labels: Labels) -> bool:
    """Return whether the labels are those of a TiFlash store, which serves none of this client's requests."""
    return not _TIFLASH.isdisjoint(labels)


class ReadAs(enum.Enum):
    """The role in which a replica is asked. The value is the field of `kvrpcpb.Context` that says so."""

    LEADER = b""
    REPLICA = b"\x60\x01"  # field 12, replica_read: true
    STALE = b"\x88\x01\x01"  # field 17, stale_read: true


class Choice(NamedTuple):
    """The replica to ask, and in which role."""

    peer: Peer
    read_as: ReadAs = ReadAs.LEADER


@dataclasses.dataclass(slots=True)
class _Tried:
    """The attempts at one peer during this request."""

    attempts: int = 0
    is_passed_over: bool = False  # unreachable, without a response, not the leader, or refused
    is_busy: bool = False


class ReplicaSelector:
    """Chooses the replica for each attempt of one request to one region."""

    def __init__(
        self,
        region: Region,
        leader: Peer | None,
        store: Callable[[int], StoreView],
        *,
        policy: ReplicaRead = "leader",
        labels: Labels = (),
        rotation: int = 0,
        is_stale_read: bool = False,
    ) -> None:
        self.region = region
        self.leader = leader
        self._store = store
        self._policy: ReplicaRead = policy
        self._labels = labels
        self._rotation = rotation
        self._is_stale_read = is_stale_read
        self._places = {peer.id: index for index, peer in enumerate(region.peers)}
        self._tried: dict[int, _Tried] = defaultdict(_Tried)

    def next(self) -> Choice | None:
        """Return the replica to ask next, or None if none is left. Counts the attempt."""
        choice = self._next_for_leader() if self._policy == "leader" else self._next_for_replica()
        if choice is not None:
            self._tried[choice.peer.id].attempts += 1
        return choice

    def other(self, peer: Peer) -> Choice | None:
        """Return another healthy replica than `peer` for a hedged read, or None. Counts the attempt."""
        peers = [one for one in self._readable() if one.id != peer.id and self._health(one) is Health.GOOD]
        if self._policy == "leader" or not peers:
            return None
        choice = self._best(peers)
        self._tried[choice.peer.id].attempts += 1
        return choice

    def avoided(self, choice: Choice) -> Peer | None:
        """Return the peer that a replica read would have chosen instead of `choice` if all stores were healthy."""
        peers = [choice.peer, *self._readable()]
        wanted = min(peers, key=lambda one: (self._preference(one), self._turn(one)))
        return wanted if self._health(wanted) > self._health(choice.peer) else None

    @property
    def has_more(self) -> bool:
        """Whether another replica can be asked."""
        return any(self._can_serve(peer) for peer in self.region.peers)

    def has_other(self, peer: Peer) -> bool:
        """Return whether a replica other than `peer` can be asked without a wait, to serve the request or name the
        leader."""
        others = self._untried_voters() if self._policy == "leader" else self._readable()
        return any(one.id != peer.id and self._health(one) < Health.UNREACHABLE for one in others)

    def asked(self, peer: Peer) -> None:
        """Count an attempt at `peer` as the leader that was made without `next`."""
        self._tried[peer.id].attempts += 1

    def on_leader(self, leader: Peer) -> bool:
        """Note the leader that a store named.

        False: the region has no such peer, so the region must be looked up again.
        """
        known = next((p for p in self.region.peers if p.id == leader.id and p.store_id == leader.store_id), None)
        if known is None:
            return False
        self.leader = known
        # The named leader may be asked again, but its earlier attempts still count.
        self._tried[known.id].is_passed_over = False
        return True

    def on_not_leader(self, peer: Peer) -> None:
        """Note that `peer` is not the leader and does not know the leader."""
        if self.leader is not None and self.leader.id == peer.id:
            self.leader = None
        self._tried[peer.id].is_passed_over = True

    def on_refused(self, peer: Peer) -> None:
        """Note that `peer` did not respond, or that asking it again is useless."""
        self._tried[peer.id].is_passed_over = True

    def on_busy(self, peer: Peer) -> bool:
        """Note that `peer` is busy, and return whether another replica could serve the request."""
        self._tried[peer.id].is_busy = True
        if self._policy == "leader":
            if self._tried[peer.id].attempts == _MAX_BUSY and self._untried_voters():
                self.leader = None
            # The other replicas could only name the leader.
            return False
        return any(not self._tried[other.id].is_busy and self._can_serve(other) for other in self.region.peers)

    def on_postponed(self, peer: Peer) -> None:
        """Note that `peer` must wait for something else. The attempt does not count."""
        tried = self._tried[peer.id]
        tried.attempts = max(0, tried.attempts - 1)

    def on_waited(self) -> None:
        """Note that the caller has waited, so that busy peers may be asked again."""
        for tried in self._tried.values():
            tried.is_busy = False

    def read_at_leader(self) -> None:
        """Continue at the leader, because a replica cannot serve this read."""
        self._policy = "leader"

    def attempts(self, peer: Peer) -> int:
        """Return how often `peer` was chosen."""
        return self._tried[peer.id].attempts

    def _next_for_leader(self) -> Choice | None:
        leader = self.leader
        if leader is not None and self._can_serve(leader) and self._health(leader) < Health.UNREACHABLE:
            return Choice(leader)
        # A voter that is not the leader names it. Each is asked once, healthy replicas first.
        others = self._untried_voters()
        if others:
            return Choice(min(others, key=self._health))
        # All were asked or seem unreachable; the leader may be back.
        if leader is not None and self._can_serve(leader):
            return Choice(leader)
        return None

    def _untried_voters(self) -> list[Peer]:
        return [
            peer
            for peer in self.region.peers
            if peer.role != _LEARNER and self._can_serve(peer) and self._tried[peer.id].attempts == 0
        ]

    def _next_for_replica(self) -> Choice | None:
        peers = self._readable()
        return self._best(peers) if peers else self._next_for_leader()

    def _readable(self) -> list[Peer]:
        """Return the peers that can serve a replica read now."""
        return [
            peer
            for peer in self.region.peers
            if self._can_serve(peer) and peer.id not in self.region.down_peer_ids and not self._tried[peer.id].is_busy
        ]

    def _best(self, peers: list[Peer]) -> Choice:
        peer = min(peers, key=self._rank)
        if self._is_stale_read:
            return Choice(peer, ReadAs.STALE)
        is_leader = self.leader is not None and peer.id == self.leader.id
        return Choice(peer) if is_leader else Choice(peer, ReadAs.REPLICA)

    def _rank(self, peer: Peer) -> tuple[float, ...]:
        """Return the sort key of a peer; the smallest is asked first."""
        store = self._store(peer.store_id)
        return (store.health, self._tried[peer.id].attempts, store.latency_s, *self._preference(peer), self._turn(peer))

    def _turn(self, peer: Peer) -> int:
        return (self._places[peer.id] + self._rotation) % len(self._places)

    def _preference(self, peer: Peer) -> tuple[int, ...]:
        """Return the sort key of a peer by policy and labels alone."""
        is_leader = self.leader is not None and peer.id == self.leader.id
        foreign = not self._labels_match(peer)
        if self._policy == "follower":
            return (is_leader, foreign)
        if self._policy == "learner":
            return (peer.role != _LEARNER, foreign)
        if self._policy == "prefer_leader":
            return (not is_leader, foreign)
        if self._policy == "closest":
            return (foreign, foreign and not is_leader)
        return (foreign,)

    def _labels_match(self, peer: Peer) -> bool:
        if not self._labels:
            return True
        labels = self._store(peer.store_id).labels
        return all(label in labels for label in self._labels)

    def _can_serve(self, peer: Peer) -> bool:
        tried = self._tried[peer.id]
        if peer.is_witness or tried.is_passed_over or tried.attempts >= MAX_ATTEMPTS:
            return False
        store = self._store(peer.store_id)
        return store.health is not Health.GONE and not is_tiflash(store.labels)

    def _health(self, peer: Peer) -> Health:
        return self._store(peer.store_id).health
