"""Converts pdpb and metapb messages to the classes of `pytikv.types`."""

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.types import Peer, Region, Store

HasRegion = pdpb.GetRegionResponse | pdpb.Region | pdpb.RegionResponse
"""The messages with a region, its leader, and the peers that are down or behind."""


def peer_from(peer: metapb.Peer) -> Peer:
    """Convert a peer."""
    return Peer(peer.id, peer.store_id, peer.role, peer.is_witness)


def region_of(
    meta: metapb.Region,
    leader: metapb.Peer | None = None,
    down: frozenset[int] = frozenset(),
    pending: frozenset[int] = frozenset(),
) -> Region:
    """Convert a region."""
    peers = tuple(peer_from(peer) for peer in meta.peers)
    # An empty peer means "no leader".
    led_by = peer_from(leader) if leader is not None and leader.id else None
    epoch = meta.region_epoch
    return Region(meta.id, meta.start_key, meta.end_key, epoch.conf_ver, epoch.version, peers, led_by, down, pending)


def region_from(found: HasRegion) -> Region | None:
    """Convert PD's response about one region, or return None if there is no such region."""
    if not found.region.id:
        return None
    down = frozenset(stats.peer.id for stats in found.down_peers)
    pending = frozenset(peer.id for peer in found.pending_peers)
    return region_of(found.region, found.leader, down, pending)


def regions_from_scan(response: pdpb.ScanRegionsResponse) -> list[Region]:
    """Convert the response to ScanRegions, also that of an old PD with two separate lists."""
    if response.regions:
        return [region for found in response.regions if (region := region_from(found)) is not None]
    leaders: list[metapb.Peer | None] = list(response.leaders)
    leaders.extend([None] * (len(response.region_metas) - len(leaders)))
    return [region_of(meta, leader) for meta, leader in zip(response.region_metas, leaders, strict=False)]


def store_from(store: metapb.Store) -> Store:
    """Convert a store."""
    labels = tuple((label.key, label.value) for label in store.labels)
    return Store(store.id, store.address, store.status_address, labels, store.state, store.version, store.git_hash)
