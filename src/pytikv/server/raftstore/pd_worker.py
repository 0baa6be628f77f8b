"""Reports a store and its leaders' regions to PD, and executes PD's orders.

A region is reported when its leader, members or borders change, every `REPORT_S` while it has traffic, and
otherwise every `_ALL_S`. PD responds with one order at a time: add, promote or remove a member, transfer the
leadership, or split.

Source: TiKV components/raftstore/src/store/worker/pd.rs.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd_client import CALL_ERRORS, PdClient, PdRefusal
from pytikv.server.raft.members import ProgressState
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import RegionError, overlaps
from pytikv.server.requests import decode, encode
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.server.traffic import IDLE, REPORT_S, Traffic
from pytikv.types import KeyRange
from pytikv.wire.calls import ClientStream
from pytikv.wire.errors import RpcError

_STORE_S: Final = 3.0
_ALL_S: Final = 10.0
_LOOK_S: Final = 0.1
_QUICK_S: Final = 1.0
_PARTS_S: Final = 1.0
_RETRY_S: Final = 0.5
_FINAL: Final = (pdpb.STORE_TOMBSTONE, pdpb.INVALID_VALUE)
"""The store was removed, or another process uses its id."""
_CHANGED: Final = {
    eraftpb.AddLearnerNode: "added a learner",
    eraftpb.AddNode: "added a voter",
    eraftpb.RemoveNode: "removed the replica",
}
_log = logging.getLogger("pytikv.server")


class PdWorker:
    """One per store; runs on the store's event loop."""

    def __init__(self, rt: Runtime, pd: PdClient, admin: Admin, stats: Callable[[], pdpb.StoreStats]) -> None:
        """`stats()` returns the store's statistics. It may read the disk and runs in another thread."""
        self._rt, self._pd, self._admin, self._stats = rt, pd, admin, stats
        self._raft = admin.raft
        self._told: dict[int, tuple[metapb.Region, int, frozenset[int]]] = {}
        self._all_at = self._store_at = 0.0
        self._traffic: dict[int, Traffic] = {}
        """The last measurement of each region that had traffic."""
        self._traffic_at = rt.now()
        self._is_stopping = False

    def stop(self) -> None:
        """Stop the reports."""
        self._is_stopping = True

    async def run(self) -> None:
        """Report until `stop`."""
        while not self._is_stopping:
            try:
                stream = await self._pd.region_heartbeats()
                quick_until = 0.0
                self._told.clear()
                self._raft.changed.update(self._raft.peers)
                self._rt.spawn(self._obey(stream), name="pd orders")
                while not self._is_stopping and not stream.done:
                    # One change often follows another, for example while a region gets its replicas.
                    has_news = await self._report(stream)
                    quick_until = self._rt.now() + _QUICK_S if has_news else quick_until
                    await self._rt.sleep(_LOOK_S if self._rt.now() > quick_until else _LOOK_S / 4)
                stream.cancel()
            except PdRefusal as refusal:
                if refusal.type not in _FINAL:
                    await self._rt.sleep(_RETRY_S)
                    continue
                _log.error("the store leaves the cluster: %s", refusal)
                self._raft.on_failure()
                return
            except CALL_ERRORS as error:
                _log.debug("could not report the regions to PD: %s", error)
                await self._rt.sleep(_RETRY_S)

    async def _report(self, stream: ClientStream) -> bool:
        """Report what is due. Return whether a region had changed."""
        now = self._rt.now()
        if now - self._store_at >= _STORE_S:
            self._store_at = now
            await self._pd.store_heartbeat(await self._rt.run_blocking(self._stats))
        if now - self._all_at >= _ALL_S:
            self._all_at = now
            self._told.clear()
            self._raft.changed.update(self._raft.peers)
        busy = self._measure(now) if now - self._traffic_at >= REPORT_S else set()
        changed, self._raft.changed, has_news = self._raft.changed, {}, False
        for peer in changed.values():
            if self._waits_for_parts(peer, now):
                self._raft.changed[peer.region_id] = peer
                has_news = True
                continue
            if not peer.is_leader:
                continue
            state = peer.region, peer.node.raft.term, _pending(peer)
            is_new = self._told.get(peer.region_id) != state
            if is_new or peer.region_id in busy:
                self._told[peer.region_id] = state
                self._pd.region_heartbeat(stream, self._describe(peer, now))
                has_news |= is_new
        return has_news

    def _measure(self, now: float) -> set[int]:
        """Measure the traffic of all leaders. Return the regions to report: they have traffic, or just had some."""
        elapsed_s, self._traffic_at = now - self._traffic_at, now
        before, self._traffic = self._traffic, {}
        for peer in self._raft.peers.values():
            if peer.serving is not None:
                traffic = peer.serving.service.store.regions.entries[0].take_traffic(elapsed_s)
                if traffic != IDLE:
                    self._traffic[peer.region_id] = traffic
            if peer.region_id in self._traffic or peer.region_id in before:
                self._raft.changed[peer.region_id] = peer
        return before.keys() | self._traffic.keys()

    @staticmethod
    def _waits_for_parts(peer: Peer, now: float) -> bool:
        """Return whether another part of a split region has no leader yet. Alone, this one would leave a gap in PD."""
        if any(not part.is_leader for part in peer.split_from) and now - peer.split_at < _PARTS_S:
            return True
        peer.split_from = []
        return False

    def _describe(self, peer: Peer, now: float) -> pdpb.RegionHeartbeatRequest:
        size, traffic, time_s = peer.log.size, self._traffic.get(peer.region_id, IDLE), int(self._rt.time())
        request = pdpb.RegionHeartbeatRequest(
            region=peer.region,
            leader=peer.own,
            term=peer.node.raft.term,
            approximate_size=max(1, size.size_bytes),
            approximate_keys=size.keys,
            bytes_written=traffic.written_bytes,
            bytes_read=traffic.read_bytes,
            keys_written=traffic.written_keys,
            keys_read=traffic.read_keys,
            interval=pdpb.TimeInterval(start_timestamp=max(0, time_s - REPORT_S), end_timestamp=time_s),
        )
        pending = _pending(peer)
        request.pending_peers.extend(other for other in peer.region.peers if other.id in pending)
        neighbours = self._raft.neighbours
        for other in peer.region.peers:
            if not neighbours.is_alive(other.store_id, now):
                down_seconds = int(now - neighbours.last_heard(other.store_id))
                request.down_peers.add(peer=other, down_seconds=down_seconds)
        return request

    # --- PD's orders --------------------------------------------------------------------------------------------------

    async def _obey(self, stream: ClientStream) -> None:
        try:
            while (data := await stream.recv(None)) is not None:
                order = pdpb.RegionHeartbeatResponse.FromString(data)
                peer = self._raft.peers.get(order.region_id)
                if peer is not None and peer.is_leader and peer.region.region_epoch == order.region_epoch:
                    self._rt.spawn(self._carry_out(peer, order), name="pd order")
        except RpcError:
            # The reports are then restarted too.
            return

    async def _carry_out(self, peer: Peer, order: pdpb.RegionHeartbeatResponse) -> None:
        try:
            for change in _changes(order):
                if await self._admin.change_peer(peer, change):
                    what = _CHANGED[change.change_type]
                    _log.info("region %d: %s on store %d", peer.region_id, what, change.peer.store_id)
            if order.HasField("transfer_leader"):
                self._admin.transfer_leader(peer, order.transfer_leader.peer.id)
            elif order.HasField("split_region"):
                await self._admin.split(peer, order.split_region.keys, self._rt.now() + _ALL_S)
        except (RegionError, *CALL_ERRORS) as error:
            _log.info("region %d: could not execute PD's order: %s", peer.region_id, error)


def _changes(order: pdpb.RegionHeartbeatResponse) -> Sequence[pdpb.ChangePeer]:
    """Return the members to change. PD 5 and later may order several changes together, for joint consensus.

    One after the other has the same result.
    """
    return [order.change_peer] if order.HasField("change_peer") else order.change_peer_v2.changes


def _pending(peer: Peer) -> frozenset[int]:
    """Return the members that need entries removed from the log, or have not responded yet."""
    members = peer.node.raft.members.progress
    return frozenset(
        [id for id, progress in members.items() if id != peer.meta.id and progress.state is not ProgressState.REPLICATE]
    )


# --- resolved ---------------------------------------------------------------------------------------------------------
# Reports a store's minimum resolved timestamp to PD: no transaction will commit at or below it in the led regions.
#
# The value is the store's last timestamp from PD, or the start of the oldest transaction with a lock. A store that was
# cut off may still believe that it leads, so its value can be too high. That does no harm, because each stale read
# checks its region again. Source: TiKV components/raftstore/src/store/worker/pd.rs.
#
# Clients ask for the safe timestamp instead, which also covers followers, and stops at a store that is cut off.

_REPORT_EVERY_S: Final = 1.0
_LONGEST_S: Final = 20.0
_REST: Final = 20
"""Reading many locks takes long. The pause before the next report is this many times as long, up to `_LONGEST_S`."""


async def report_resolved_ts(rt: Runtime, pd: PdClient, raft: RaftStore, local: TxnStorage) -> None:
    """Report about once a second until the store stops. `local` reads the regions that have no `Serving`."""
    pause_s = _REPORT_EVERY_S
    while True:
        await rt.sleep(pause_s)
        if raft.is_stopping:
            return
        # A `Serving` also knows the async commits that are not applied yet.
        led = [
            (
                local if peer.serving is None else peer.serving.service.store.txn,
                KeyRange(peer.region.start_key, peer.region.end_key),
            )
            for peer in raft.peers.values()
            if peer.is_leader
        ]
        try:
            if led:
                began = rt.now()
                resolved_ts = await rt.run_blocking(_lowest, led)
                pause_s = min(max(_REPORT_EVERY_S, _REST * (rt.now() - began)), _LONGEST_S)
                if not raft.is_stopping:
                    await pd.report_min_resolved_ts(raft.store_id, resolved_ts)
        except CALL_ERRORS as error:
            _log.debug("could not report the resolved timestamp to PD: %s", error)


async def store_safe_ts(rt: Runtime, raft: RaftStore, leaders: Leaders, request: bytes) -> bytes:
    """GetStoreSafeTS: the lowest safe timestamp of the replicas in a range. As in TiKV, 0 counts only if all have 0."""
    within = decode(kvrpcpb.StoreSafeTSRequest, request).key_range
    peers = [peer for peer in raft.peers.values() if peer.region.peers and overlaps(peer.region, within)]
    found = await rt.gather(*map(leaders.advance_safe_ts, peers))
    return encode(kvrpcpb.StoreSafeTSResponse(safe_ts=min(filter(None, found), default=0)))


def _lowest(regions: Sequence[tuple[TxnStorage, KeyRange]]) -> int:
    return min(txn.ranges.safe_ts(bounds) for txn, bounds in regions)


# --- stale replicas ---------------------------------------------------------------------------------------------------
# Deletes replicas that missed their own removal. PD tells which replicas these are.
#
# Usually a replica applies its own removal, or a member responds to its vote request with the news. Neither
# happens if all members that the replica knows are gone too, or if the replica is a learner or hibernates. Such a
# replica would keep its data for ever, and block the snapshots of other regions in its range.
#
# Source of the idea: TiKV components/raftstore/src/store/worker/pd.rs (`handle_validate_peer`).

_QUERY_EVERY_S: Final = 20.0
_QUERY_RETRY_S: Final = 1.0
_PAGE: Final = 256


def is_stale(peer: Peer, region: metapb.Region) -> bool:
    """Return whether PD's version of a region shows that a replica was removed. PD may also be behind the replica."""
    return region.region_epoch.conf_ver > peer.conf_ver and all(member.id != peer.meta.id for member in region.peers)


async def remove_stale_replicas(rt: Runtime, pd: PdClient, raft: RaftStore) -> None:
    """Compare a store's replicas with PD's regions, at once and then regularly, until the store stops."""
    due = rt.now()
    while not raft.is_stopping:
        if rt.now() >= due:
            try:
                await _compare(pd, raft)
                due = rt.now() + _QUERY_EVERY_S
            except CALL_ERRORS as error:
                _log.debug("could not compare the replicas with PD's regions: %s", error)
        await rt.sleep(_QUERY_RETRY_S)


async def _compare(pd: PdClient, raft: RaftStore) -> None:
    start_key = b""
    while raft.peers and (regions := await pd.scan_regions(start_key, _PAGE)) and not raft.is_stopping:
        for region in regions:
            peer = raft.peers.get(region.id)
            if peer is not None and is_stale(peer, region):
                _log.info("region %d: deleting the replica, which its group has removed", region.id)
                raft.delete(peer, region.region_epoch)
        start_key = regions[-1].end_key
        if not start_key:
            return
