"""The regions of a store: which keys they contain, whether a request may access them, and how to split them.

`RegionTable` is ordered by start key. With a single store, it covers all keys. A region's `metapb.Region` never
changes: a split replaces the message. All tables are replaced together, so that readers need no lock.

*Checking a request's context*, in TiKV's order, with the region errors: missing or other store (store_not_match),
unknown region (region_not_found), another peer (mismatch_peer_id), an old term (stale_command; term 0 is unknown, and a
term one behind is accepted), another version in the epoch (epoch_not_match, with the current regions; conf_ver is not
compared). For a write that reads nothing first, call `find` before `check`, so that a missing region is reported before
a wrong store. Valid contexts are cached by their bytes until the table changes, because clients send the same contexts
repeatedly. Without replicas, the store is always the leader.

*Splitting* uses only the region's id and epoch of the context. The keys are sorted, timestamps after encoded keys are
removed, and repeated keys and the region's own start are ignored. As in TiKV, the part on the right keeps the region's
id. New regions get ids from PD, and all parts get the same new version. The new metadata is durable before it is
visible. Then PD is told.

Sources: TiKV components/raftstore/src: store/{util,peer,fsm/peer,fsm/apply,worker/read}.rs,
coprocessor/split_observer.rs.
"""

import dataclasses
import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.server import PdServer
from pytikv.server.traffic import IDLE, Traffic
from pytikv.types import KeyRange

TERM: Final = 6
"""The term of every region without replicas: TiKV's first one after its initial 5."""

_REGION_PREFIX: Final = b"store/region/"
_MAX_CLAIMS: Final = 4096
MAX_NEIGHBOURS: Final = 10
"""The most regions in an epoch_not_match besides the current region, as in TiKV."""


class RegionError(Exception):
    """A region error, to return to the client in `error`."""

    _quotes_values = False

    def __init__(self, error: errorpb.Error) -> None:
        super().__init__(error.message)
        self.error = error


class RegionEntry:
    """A region of the store: its metadata, and how much was written and read since it got its borders."""

    def __init__(self, meta: metapb.Region, store_id: int) -> None:
        self.meta = meta
        self.id: int = meta.id
        self.start_key: bytes = meta.start_key
        self.end_key: bytes = meta.end_key
        self.bounds = KeyRange(meta.start_key, meta.end_key)
        self.version: int = meta.region_epoch.version
        self.peer = next(peer for peer in meta.peers if peer.store_id == store_id)
        self.written_bytes = self.written_keys = self.read_bytes = self.read_keys = 0
        self.checked = self.reported = IDLE
        """The totals at the last check of the size, and at the last report to PD."""

    def totals(self) -> Traffic:
        """Return all that was written and read."""
        return Traffic(self.written_bytes, self.read_bytes, self.written_keys, self.read_keys)

    def take_traffic(self, elapsed_s: float) -> Traffic:
        """Return the traffic to report to PD, `elapsed_s` after the last call."""
        before, self.reported = self.reported, self.totals()
        return IDLE if self.reported == before else self.reported.since(before, elapsed_s)

    def contains(self, key: bytes) -> bool:
        """Return whether a region key is in the region."""
        return self.start_key <= key and (not self.end_key or key < self.end_key)


@dataclasses.dataclass(slots=True, eq=False)
class Claim:
    """The result of checking a request's context."""

    region: RegionEntry
    api_version: int
    limit_s: float = 0.0
    """The request may start until this many seconds after its arrival. 0: no limit."""


def first_region(region_id: int, peer_id: int, store_id: int) -> metapb.Region:
    """Return the first region of a new cluster."""
    return metapb.Region(
        id=region_id,
        region_epoch=metapb.RegionEpoch(conf_ver=1, version=1),
        peers=[metapb.Peer(id=peer_id, store_id=store_id)],
    )


def overlaps(region: metapb.Region, other: metapb.Region | kvrpcpb.KeyRange) -> bool:
    """Return whether a region has keys in another region, or in a range of region keys."""
    ends_before = region.end_key and region.end_key <= other.start_key
    begins_after = other.end_key and other.end_key <= region.start_key
    return not ends_before and not begins_after


def check_key_in_region(region: RegionEntry, key: bytes) -> None:
    """Raise RegionError key_not_in_region for a region key outside the region."""
    if not region.contains(key):
        why = errorpb.KeyNotInRegion(key=key, region_id=region.id, start_key=region.start_key, end_key=region.end_key)
        raise RegionError(errorpb.Error(message=f"key is not in region {region.id}", key_not_in_region=why))


def check_store(context: kvrpcpb.Context, store_id: int) -> None:
    """Raise RegionError store_not_match if a request is for another store."""
    if context.peer.store_id != store_id:
        why = errorpb.StoreNotMatch(request_store_id=context.peer.store_id, actual_store_id=store_id)
        raise RegionError(errorpb.Error(message="store not match", store_not_match=why))


def check_peer(context: kvrpcpb.Context, peer_id: int) -> None:
    """Raise RegionError mismatch_peer_id if a request is for another peer of the region."""
    if context.peer.id != peer_id:
        why = errorpb.MismatchPeerId(request_peer_id=context.peer.id, store_peer_id=peer_id)
        raise RegionError(errorpb.Error(message="mismatch peer id", mismatch_peer_id=why))


def split_since(region: metapb.Region, version: int, neighbours: Iterable[metapb.Region]) -> list[metapb.Region]:
    """Return those of `neighbours` that were split from `region` since `version`, and perhaps some more.

    Each split raises the version by the number of new regions. These are to the left of `region`.
    """
    found: list[metapb.Region] = []
    newest = region.region_epoch.version
    missing = newest - version
    for other in itertools.islice(neighbours, MAX_NEIGHBOURS):
        if missing <= 0:
            break
        found.append(other)
        # A new region may have been split too, which takes more regions.
        missing += max(other.region_epoch.version - newest, 0) - 1
        newest = max(other.region_epoch.version, newest)
    return found


class RegionTable:
    """The regions of one store. Reading is thread-safe. Only one `split` runs at a time."""

    def __init__(
        self,
        engine: Engine,
        store_id: int,
        regions: Iterable[metapb.Region],
        *,
        term: int = TERM,
        neighbours: Callable[[bytes], Iterable[metapb.Region]] | None = None,
    ) -> None:
        """`neighbours(key)` returns the store's regions that begin below `key`, the nearest first.

        A table with all regions of the store does not need this.
        """
        self._term = term
        self._neighbours = neighbours or self._before
        self._meta = EngineMeta(engine)
        self._store_id = store_id
        self._splitting = mutex()
        self.splits_tried = self.splits_done = 0
        self.on_split: Callable[[Sequence[metapb.Region]], None] = lambda parts: None
        """Called with the parts of each split, in the thread that splits."""
        self._install(RegionEntry(region, store_id) for region in regions)

    @classmethod
    def load(cls, engine: Engine, store_id: int) -> RegionTable:
        """Load the regions from disk."""
        stored = EngineMeta(engine).scan(_REGION_PREFIX)
        return cls(engine, store_id, (metapb.Region.FromString(data) for _, data in stored))

    @staticmethod
    def record(region: metapb.Region) -> tuple[bytes, bytes]:
        """Return the key and value for a region in the column family ``meta``."""
        return _REGION_PREFIX + region.id.to_bytes(8, "big"), region.SerializeToString()

    def _install(self, entries: Iterable[RegionEntry]) -> None:
        self.entries = sorted(entries, key=lambda entry: entry.start_key)
        self._starts = [entry.start_key for entry in self.entries]
        self._by_id = {entry.id: entry for entry in self.entries}
        self._claims: dict[bytes, Claim] = {}

    def __len__(self) -> int:
        return len(self.entries)

    def search(self, key: bytes) -> RegionEntry | None:
        """Return the region that contains a region key, or None."""
        at = bisect_right(self._starts, key) - 1
        return self.entries[at] if at >= 0 and self.entries[at].contains(key) else None

    # --- checking contexts --------------------------------------------------------------------------------------------

    def remembered(self, context: bytes) -> Claim | None:
        """Return the cached result for a serialized context, or None."""
        return self._claims.get(context)

    def remember(self, context: bytes, claim: Claim) -> None:
        """Cache the result for a serialized context."""
        claims = self._claims
        # Another thread may have split the region meanwhile.
        if self._by_id.get(claim.region.id) is claim.region:
            if len(claims) >= _MAX_CLAIMS:
                claims.clear()
            claims[context] = claim

    def find(self, region_id: int) -> RegionEntry:
        """Return a region by id. Raises RegionError region_not_found."""
        region = self._by_id.get(region_id)
        if region is None:
            why = errorpb.RegionNotFound(region_id=region_id)
            raise RegionError(errorpb.Error(message=f"region {region_id} is missing", region_not_found=why))
        return region

    def check(self, context: kvrpcpb.Context) -> Claim:
        """Check a context. Raises RegionError."""
        check_store(context, self._store_id)
        region = self.find(context.region_id)
        check_peer(context, region.peer.id)
        if context.term and context.term + 1 < self._term:
            raise RegionError(errorpb.Error(message="stale command", stale_command=errorpb.StaleCommand()))
        self.check_epoch(region, context)
        return Claim(region, context.api_version, context.max_execution_duration_ms / 1000)

    def check_epoch(self, region: RegionEntry, context: kvrpcpb.Context) -> None:
        """Raise RegionError epoch_not_match if the context has another version of `region`."""
        if context.region_epoch.version != region.version:
            raise RegionError(self._epoch_not_match(region, context.region_epoch.version))

    def _epoch_not_match(self, region: RegionEntry, known_version: int) -> errorpb.Error:
        """Return the error with the current region and the regions that were split from it since `known_version`."""
        error = errorpb.Error(message=f"epoch of region {region.id} does not match")
        split = split_since(region.meta, known_version, self._neighbours(region.start_key))
        error.epoch_not_match.current_regions.extend([region.meta, *split])
        return error

    def _before(self, key: bytes) -> Iterator[metapb.Region]:
        """Iterate over the regions that begin below `key`, from right to left."""
        entries = self.entries
        return (entries[at].meta for at in range(bisect_left(self._starts, key) - 1, -1, -1))

    # --- splitting ----------------------------------------------------------------------------------------------------

    def split(self, region: RegionEntry, keys: Sequence[bytes], pd: PdServer) -> list[metapb.Region]:
        """Split `region` at region keys (in any order). Return the parts from left to right. Writes to disk.

        Raises RegionError: key_not_in_region for a key outside, epoch_not_match if the region has changed, and an error
        with only a message if no valid key is left.
        """
        with self._splitting:
            self.splits_tried += 1
            current = self._by_id.get(region.id)
            if current is not region:
                raise RegionError(self._epoch_not_match(current or region, region.version))
            keys = split_borders(region, keys)
            parts = split_parts(region.meta, keys, pd.ask_batch_split(region.meta, len(keys)))
            self._meta.write(dict(map(self.record, parts)), sync=True)
            others = (entry for entry in self.entries if entry.id != region.id)
            self._install([*others, *(RegionEntry(part, self._store_id) for part in parts)])
            self.splits_done += 1
            self.on_split(parts)
        for part in parts:
            pd.region_heartbeat(part, self._by_id[part.id].peer)
        return parts


def without_timestamp(key: bytes) -> bytes:
    """Convert a stored key to a region key: if it starts with an encoded key, remove the rest."""
    try:
        _, rest = memcomparable.decode(key)
    except ValueError:
        return key
    return key[: len(key) - len(rest)]


def split_borders(region: RegionEntry, keys: Sequence[bytes]) -> list[bytes]:
    """Return the borders at which to split a region, sorted and without repetitions. Raises RegionError."""
    if not keys:
        raise RegionError(errorpb.Error(message=f"[region {region.id}] no split key is specified."))
    for key in keys:
        if not key:
            raise RegionError(errorpb.Error(message=f"[region {region.id}] split key should not be empty"))
        check_key_in_region(region, key)
    borders = sorted({border for key in keys if (border := without_timestamp(key)) > region.start_key})
    if not borders:
        raise RegionError(errorpb.Error(message=f"[region {region.id}] no valid key found for split."))
    return borders


def split_parts(
    region: metapb.Region, borders: Sequence[bytes], ids: Sequence[tuple[int, Sequence[int]]]
) -> list[metapb.Region]:
    """Return the parts of a region from left to right. The last one keeps its id, the others get `ids`."""
    edges = [region.start_key, *borders, region.end_key]
    parts = []
    for i in range(len(borders) + 1):
        part = metapb.Region()
        part.CopyFrom(region)
        part.start_key, part.end_key = edges[i], edges[i + 1]
        part.region_epoch.version = region.region_epoch.version + len(borders)
        if i < len(borders):
            part.id, peer_ids = ids[i]
            for peer, peer_id in zip(part.peers, peer_ids, strict=True):
                peer.id = peer_id
        parts.append(part)
    return parts
