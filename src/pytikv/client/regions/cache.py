"""The cache of regions, ordered by start key. A look-up takes about a microsecond.

Keys are in *region form* (`codec.api`), as PD stores borders. So one cache serves raw and transactional keys of every
API version.

**Structure.** A two-level sorted list: chunks of at most 64 regions, and separators between them. A published chunk
never changes. A writer builds a new chunk and replaces the old chunk with a single assignment, so any number of threads
can read without a lock while one thread writes. An insert copies one chunk (a few microseconds), and now and then also
the separators.

**Epochs.** A region is only inserted if it is not older than what it replaces: its version must not be lower than that
of any region it overlaps, and neither its version nor its conf_ver lower than that of the same region. Overlapped
regions are removed.

**Expiry.** `locate` finds only valid regions. A region expires 600 s (and up to 60 s of jitter) after its last use. A
region with a down peer expires that long after loading, so that the peer's return is noticed. `invalidate` disables a
region at once but keeps it for 10 s as a guard, so that an outdated response from PD cannot replace the region. Later
inserts remove expired regions, one chunk for every 16 inserts; an idle client does nothing.

**Reloads.** A region that is used more than 60 s after it was loaded is passed to `on_old`. This is checked at one use
in up to 60 s, together with the expiry.

**Limit.** `max_regions` (2^20; a region takes about a kilobyte). Above this limit, the chunk that is checked next is
emptied.

Callers pass the time (`now`, a value of `rt.now()`). Ranges are `[start_key, end_key)`; `b""` means no limit.

Source: client-go internal/locate/region_cache.go for the times and the rules of insertion.
"""

import dataclasses
import random
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from pytikv.client.regions.stores import CachedStore
from pytikv.rt.locks import mutex
from pytikv.types import Peer, Region

TTL_S: Final = 600.0
JITTER_S: Final = 60.0
RELOAD_S: Final = 60.0
GUARD_S: Final = 10.0
MOVED_S: Final = 1.0
MAX_REGIONS: Final = 1 << 20
_CHUNK: Final = 64
# The sweep must be faster than a growing cache, which splits a chunk every 32 inserts.
_SWEEP_EVERY: Final = 16
_MAX_SECONDS: Final = 4096
_NEVER: Final = float("-inf")


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Route:
    """One replica of a region: the peer, its store, and the encoded request contexts, by their options."""

    peer: Peer
    store: CachedStore
    contexts: dict[Any, bytes] = dataclasses.field(default_factory=dict)

    def __repr__(self) -> str:
        return f"Route(peer {self.peer.id} on store {self.store.id} at {self.store.address!r})"


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class CachedRegion:
    """A region in the cache. Its borders and peers do not change; a new epoch is a new object."""

    id: int
    start_key: bytes
    end_key: bytes
    meta: Region
    """The region as PD or a store described it, with the leader of that time."""
    routes: tuple[Route, ...]
    """A route for each peer, in the order of `meta.peers`."""
    leader: Route
    """The route to the last known leader."""
    valid: bool = True
    loaded_at: float = _NEVER
    expires_at: float = _NEVER
    renew_at: float = _NEVER
    guard_until: float = _NEVER
    checked_at: float = _NEVER
    """When PD was last asked for the leader (`RegionLoader.check_leader_soon`)."""
    named: tuple[float, int] | None = None
    """The time of the last such question that PD answered with a leader, and that leader's store."""

    def contains(self, key: bytes) -> bool:
        """Return whether `key` (region form) is in the region."""
        return self.start_key <= key and (not self.end_key or key < self.end_key)

    def contains_end(self, key: bytes) -> bool:
        """Return whether the keys just below `key` (`b""`: the last keys) are in the region."""
        if not key:
            return not self.end_key
        return self.start_key < key and (not self.end_key or key <= self.end_key)

    def route_to(self, store_id: int) -> Route | None:
        """Return the route to the replica on a store."""
        for route in self.routes:
            if route.peer.store_id == store_id:
                return route
        return None

    @property
    def epoch(self) -> tuple[int, int]:
        """`(version, conf_ver)`."""
        return self.meta.version, self.meta.conf_ver

    def __repr__(self) -> str:
        return (
            f"CachedRegion({self.id}, version={self.meta.version}, conf_ver={self.meta.conf_ver}, valid={self.valid})"
        )


_Chunk = tuple[tuple[bytes, ...], tuple[CachedRegion, ...]]
_Index = tuple[list[bytes], list[_Chunk]]


class RegionCache:
    """The regions that the client knows, ordered by start key. Thread-safe."""

    def __init__(
        self, store_of: Callable[[int], CachedStore], rng: random.Random, *, max_regions: int = MAX_REGIONS
    ) -> None:
        self.on_old: Callable[[CachedRegion, float], None] | None = None
        """Gets a region in use that is due for a reload, and the time. It must not wait."""
        self._store_of = store_of
        self._rng = rng
        self._max_regions = max_regions
        self._lock = mutex()
        self._by_id: dict[int, CachedRegion] = {}
        # Separator i is above all start keys of chunk i - 1, and not above any of chunk i; the first is b"".
        self._index: _Index = ([b""], [((), ())])
        self._hand = 0
        self._inserts = 0
        self._seconds: dict[int, float] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[CachedRegion]:
        """Iterate over all entries in key order, also invalid and expired entries. Safe while others write."""
        for _, regions in self._index[1]:
            yield from regions

    # --- reading ------------------------------------------------------------------------------------------------------

    def locate(self, key: bytes, now: float) -> CachedRegion | None:
        """Return the valid region that holds `key`, or None if the region must be loaded. This counts as a use."""
        separators, chunks = self._index
        at = bisect_right(separators, key) - 1
        starts, regions = chunks[at]
        position = bisect_right(starts, key) - 1
        region = regions[position] if position >= 0 else self._last_before(chunks, at)
        if region is None or (region.end_key and key >= region.end_key):
            return None
        if now >= region.renew_at and not self._renew(region, now):
            return None
        return region

    def locate_end(self, key: bytes, now: float) -> CachedRegion | None:
        """Return the valid region that holds the keys just below `key` (`b""`: the last keys), for reverse scans."""
        region = self._entry_before(key)
        if region is None or not region.contains_end(key):
            return None
        if now >= region.renew_at and not self._renew(region, now):
            return None
        return region

    def get(self, region_id: int) -> CachedRegion | None:
        """Return the entry with this id, valid or not."""
        return self._by_id.get(region_id)

    def replicas_of(self, region_id: int) -> int:
        """Return the number of a region's peers, or 1 if the region is not known."""
        region = self.get(region_id)
        return 1 if region is None else len(region.meta.peers)

    def hint(self, key: bytes) -> CachedRegion | None:
        """Return the entry that covers `key`, even if it is outdated. Callers with the same entry share one request to
        PD."""
        region = self._entry_before(key + b"\x00")
        return region if region is not None and region.contains(key) else None

    def _entry_before(self, key: bytes) -> CachedRegion | None:
        """Return the entry with the largest start key below `key`; `b""` is above all keys."""
        separators, chunks = self._index
        if not key:
            return self._last_before(chunks, len(chunks))
        at = max(bisect_left(separators, key) - 1, 0)
        starts, regions = chunks[at]
        position = bisect_left(starts, key) - 1
        return regions[position] if position >= 0 else self._last_before(chunks, at)

    @staticmethod
    def _last_before(chunks: list[_Chunk], at: int) -> CachedRegion | None:
        for i in range(at - 1, -1, -1):
            regions = chunks[i][1]
            if regions:
                return regions[-1]
        return None

    def _renew(self, region: CachedRegion, now: float) -> bool:
        """Return whether the region is still valid, and if so, postpone its expiry."""
        if not region.valid or now >= region.expires_at:
            return False
        self._set_expiry(region, now)
        # Another thread may have just invalidated the region.
        if not region.valid:
            region.renew_at = region.expires_at = _NEVER
            return False
        if self.on_old is not None and now - region.loaded_at >= RELOAD_S:
            self.on_old(region, now)
        return True

    def _set_expiry(self, region: CachedRegion, now: float) -> None:
        # Not at each use, to save time.
        jitter_s = self._rng.random() * JITTER_S
        since = region.loaded_at if region.meta.down_peer_ids else now
        region.expires_at = self._shared(since + TTL_S + jitter_s)
        region.renew_at = min(self._shared(now + jitter_s), region.expires_at)

    def _shared(self, when: float) -> float:
        """Round a time to seconds and return one shared object for it, which makes look-ups faster (CPU cache)."""
        second = int(when)
        shared = self._seconds.get(second)
        if shared is None:
            if len(self._seconds) > _MAX_SECONDS:
                self._seconds = {}
            shared = self._seconds[second] = float(second)
        return shared

    # --- writing ------------------------------------------------------------------------------------------------------

    def insert(self, meta: Region, now: float, *, leader_store_id: int | None = None) -> CachedRegion | None:
        """Insert a region and remove overlapping entries. Return None if the region is outdated or has no peers.

        `leader_store_id` is the leader's store if `meta.leader` is None.
        """
        region = self.build(meta, leader_store_id)
        if region is None:
            return None
        with self._lock:
            low, high = self._overlapping(meta.start_key, meta.end_key)
            old = list(self._between(low, high))
            same = self._by_id.get(meta.id)
            if any(_is_newer(entry, meta, now) for entry in old) or (same is not None and _is_newer(same, meta, now)):
                return None
            for entry in old:
                self._drop(entry)
            region.loaded_at = now
            self._set_expiry(region, now)
            self._splice(low, high, region)
            if same is not None and self._by_id.get(meta.id) is same:
                # The cache still has the same region with an old range elsewhere.
                self._remove(same)
            self._by_id[meta.id] = region
            self._inserts += 1
            if self._inserts % _SWEEP_EVERY == 0 or len(self._by_id) > self._max_regions:
                self._sweep(now, keep=region)
        return region

    def invalidate(self, region: CachedRegion, now: float) -> None:
        """Disable a region. The next look-up loads the region again."""
        region.guard_until = now + GUARD_S
        region.valid = False
        region.renew_at = region.expires_at = _NEVER

    def switch_leader(self, region: CachedRegion, peer: Peer, now: float) -> bool:
        """Change the leader after a NotLeader error.

        False: PD had not named this peer, so its data is outdated. The cache now has a copy of the region with this
        leader, for `MOVED_S`. Locate the keys again.
        """
        for route in region.routes:
            if route.peer.id == peer.id and route.peer.store_id == peer.store_id:
                region.leader = route
                return True
        self.invalidate(region, now)
        self._insert_moved(region, peer, now)
        return False

    def confirm_leader(self, region: CachedRegion, peer: Peer, now: float) -> None:
        """Note that `peer` has responded as the leader.

        If the region was disabled meanwhile, and PD has not named a leader since, the region is used again for
        `MOVED_S`.
        """
        current = region if region.valid else self.get(region.id)
        if current is None or not current.valid:
            self._insert_moved(region, peer, now)
        elif current.epoch == region.epoch:
            current.leader = current.route_to(peer.store_id) or current.leader

    def _insert_moved(self, region: CachedRegion, leader: Peer, now: float) -> None:
        others = tuple(peer for peer in region.meta.peers if peer.store_id != leader.store_id)
        moved = self.insert(dataclasses.replace(region.meta, peers=(*others, leader), leader=leader), now)
        if moved is not None:
            moved.renew_at = moved.expires_at = now + MOVED_S

    def apply_epoch_not_match(self, region: CachedRegion, current: Sequence[Region], store_id: int, now: float) -> bool:
        """Insert the regions from an EpochNotMatch error of the store `store_id`.

        True: the cached region is newer than the store's. Wait and ask again. False: the cache was updated and `region`
        is disabled. Locate the keys again.
        """
        if any(meta.id == region.id and _older(meta, region.meta) for meta in current):
            return True
        for meta in current:
            self.insert(meta, now, leader_store_id=store_id)
        if region.valid:
            self.invalidate(region, now)
        return False

    def build(self, meta: Region, leader_store_id: int | None = None) -> CachedRegion | None:
        """Return a region that is not in the cache, or None if it has no peers."""
        routes = tuple(Route(peer, self._store_of(peer.store_id)) for peer in meta.peers)
        if not routes:
            return None
        wanted = meta.leader.store_id if meta.leader is not None else leader_store_id
        leader = next((route for route in routes if route.peer.store_id == wanted), None)
        leader = leader or min(routes, key=lambda route: _unfitness(route, meta))
        return CachedRegion(meta.id, meta.start_key, meta.end_key, meta, routes, leader)

    # --- positions: (chunk, place in it); all with the lock held ------------------------------------------------------

    def _overlapping(self, start_key: bytes, end_key: bytes) -> tuple[tuple[int, int], tuple[int, int]]:
        """Return the positions of the first entry that overlaps the range, and after the last such entry."""
        separators, chunks = self._index
        at = bisect_right(separators, start_key) - 1
        place = bisect_right(chunks[at][0], start_key) - 1
        while place < 0 and at > 0:
            at -= 1
            place = len(chunks[at][1]) - 1
        low = (at, max(place, 0))
        if place >= 0:
            end = chunks[at][1][place].end_key
            if end and end <= start_key:
                low = (at, place + 1)
        if not end_key:
            return low, (len(chunks) - 1, len(chunks[-1][1]))
        at = max(bisect_left(separators, end_key) - 1, 0)
        return low, max(low, (at, bisect_left(chunks[at][0], end_key)))

    def _between(self, low: tuple[int, int], high: tuple[int, int]) -> Iterator[CachedRegion]:
        chunks = self._index[1]
        for at in range(low[0], high[0] + 1):
            regions = chunks[at][1]
            yield from regions[low[1] if at == low[0] else 0 : high[1] if at == high[0] else len(regions)]

    def _splice(self, low: tuple[int, int], high: tuple[int, int], region: CachedRegion | None) -> None:
        """Replace the entries between two positions by `region`."""
        separators, chunks = self._index
        first_starts, first_regions = chunks[low[0]]
        last_starts, last_regions = chunks[high[0]]
        regions, starts = last_regions[high[1] :], last_starts[high[1] :]
        if region is not None:
            regions, starts = (region, *regions), (region.start_key, *starts)
        regions, starts = first_regions[: low[1]] + regions, first_starts[: low[1]] + starts
        stays_sorted = not regions or low[0] + 1 == len(separators) or starts[-1] < separators[low[0] + 1]
        if low[0] == high[0] and len(regions) <= _CHUNK and stays_sorted and (regions or len(chunks) == 1):
            # This is a single assignment, so readers see either the old chunk or the new chunk.
            chunks[low[0]] = (starts, regions)
            return
        size = len(regions) if len(regions) <= _CHUNK else _CHUNK // 2
        made = [_packed(regions[i : i + size]) for i in range(0, len(regions), size or 1)]
        marks = [separators[low[0]], *(chunk[0][0] for chunk in made[1:])][: len(made)]
        separators = [*separators[: low[0]], *marks, *separators[high[0] + 1 :]]
        chunks = [*chunks[: low[0]], *made, *chunks[high[0] + 1 :]]
        separators[0] = b""
        self._index = (separators, chunks)

    def _drop(self, entry: CachedRegion) -> None:
        entry.valid = False
        entry.renew_at = entry.expires_at = _NEVER
        if self._by_id.get(entry.id) is entry:
            del self._by_id[entry.id]

    def _remove(self, entry: CachedRegion) -> None:
        separators, chunks = self._index
        self._drop(entry)
        at = bisect_right(separators, entry.start_key) - 1
        place = bisect_left(chunks[at][0], entry.start_key)
        if place < len(chunks[at][1]) and chunks[at][1][place] is entry:
            self._splice((at, place), (at, place + 1), None)

    def _sweep(self, now: float, *, keep: CachedRegion) -> None:
        """Remove expired entries from the next chunk, or all of them if the cache is too large."""
        chunks = self._index[1]
        self._hand = (self._hand + 1) % len(chunks)
        regions = chunks[self._hand][1]
        evict = len(self._by_id) > self._max_regions
        kept: list[CachedRegion] = []
        for entry in regions:
            if entry is keep or (not evict and (now < entry.expires_at or now < entry.guard_until)):
                kept.append(entry)
            else:
                self._drop(entry)
        if kept or len(chunks) == 1:
            chunks[self._hand] = _packed(kept)
        else:
            self._splice((self._hand, 0), (self._hand, len(regions)), None)


def _packed(regions: Sequence[CachedRegion]) -> _Chunk:
    """Return a chunk with copies of the keys, which are then adjacent in memory. This makes look-ups in large caches
    faster."""
    return tuple([bytes(bytearray(region.start_key)) for region in regions]), tuple(regions)


def _older(meta: Region, than: Region) -> bool:
    return meta.version < than.version or meta.conf_ver < than.conf_ver


def _is_newer(entry: CachedRegion, meta: Region, now: float) -> bool:
    """Return whether `entry` prevents the insertion of `meta`: the entry is valid or a guard, and has a later epoch."""
    if now >= entry.expires_at and now >= entry.guard_until:
        return False
    if entry.id == meta.id:
        return _older(meta, entry.meta)
    return meta.version < entry.meta.version


def _unfitness(route: Route, meta: Region) -> int:
    """Rank a peer by how unlikely it is to be the leader."""
    peer = route.peer
    return (
        8 * peer.is_witness
        + 4 * (peer.role == 1)  # a learner
        + 2 * (peer.id in meta.down_peer_ids or route.store.is_tombstone)
        + (peer.id in meta.pending_peer_ids)
    )
