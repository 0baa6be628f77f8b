"""A store: its engine, its identity, its regions and its commands.

`open_store` checks the API version of the directory, then loads the store's identity or creates a new one: ids from PD,
and one region with all keys. They are written before PD is told (`bootstrap` is repeated after a crash in between). The
store reports its regions to PD at every start and after every split.

`SplitChecker` splits large regions. Writes are counted for each region. After a sixteenth of the limit was written to
one, its keys in ``default`` and ``write`` are measured, in steps. Versions of one key stay together: a split never
separates entries that look like an encoded key with different timestamps, even if they are raw.

Source: TiKV components/server node.rs (bootstrap), raftstore coprocessor/split_check.
"""

from __future__ import annotations

import dataclasses
import heapq
from collections.abc import Callable
from typing import Final, Protocol

from pytikv.errors import StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE, Engine
from pytikv.server.engine.meta import STORE_ID_KEY, EngineMeta, check_alone, check_format
from pytikv.server.regions import PdHandle, RegionEntry, RegionError, RegionTable, without_timestamp
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.causal_ts import CausalTs
from pytikv.server.storage.raw import open_raw
from pytikv.server.storage.raw_commands import RawStorage
from pytikv.server.storage.txn_storage import TxnStorage

__all__ = ["WATCH_SHARE", "SplitChecker", "SplitLimits", "Store", "StorePd", "open_store"]

_CAUSAL_BLOCK: Final = 256
WATCH_SHARE: Final = 16
_STEP_KEYS: Final = 4096


class StorePd(PdHandle, Protocol):
    """The part of PD that is needed to open a store, in addition to `PdHandle`."""

    @property
    def cluster_id(self) -> int:
        """The cluster's id."""
        ...

    @property
    def is_bootstrapped(self) -> bool:
        """Whether the cluster has its first store."""
        ...

    @property
    def gc_safe_point(self) -> int:
        """Older versions may be removed."""
        ...

    def alloc_id(self) -> int:
        """Allocate an id."""
        ...

    def bootstrap(self, store: metapb.Store, region: metapb.Region) -> None:
        """Register the first store and region."""
        ...

    def put_store(self, store: metapb.Store) -> None:
        """Register a store, or update its address."""
        ...

    def get_ts(self, count: int) -> int:
        """Allocate `count` timestamps and return the last."""
        ...


@dataclasses.dataclass(frozen=True, slots=True)
class SplitLimits:
    """A region is split if its keys and values exceed this size, or if it has more keys."""

    size_bytes: int = 256 << 20
    keys: int = 2_560_000


@dataclasses.dataclass(frozen=True, slots=True)
class Store:
    """An open store. To close it, close the engine."""

    id: int
    cluster_id: int
    engine: Engine
    api_version: ApiVersion
    raw: RawStorage
    txn: TxnStorage
    regions: RegionTable
    pd: StorePd
    split_limits: SplitLimits

    def split(self, region: RegionEntry, keys: list[bytes]) -> list[metapb.Region]:
        """Split a region at region keys. Writes to disk. Raises RegionError."""
        return self.regions.split(region, keys, self.pd)


def open_store(
    engine: Engine,
    pd: StorePd,
    api_version: ApiVersion,
    *,
    meta: Callable[[int], metapb.Store],
    now_s: Callable[[], float],
    split_limits: SplitLimits | None = None,
) -> Store:
    """Open or create the store in `engine`, and register it with PD. Writes to disk.

    `meta(store_id)` returns the store's description for PD; `now_s` is the wall clock for TTLs. Raises ConfigError
    (another API version, or a store of a cluster) and StorageError.
    """
    check_format(engine, api_version.value)
    check_alone(engine)
    ident = EngineMeta(engine)
    stored = ident.get(STORE_ID_KEY)
    if stored is not None:
        store_id = int(stored)
    elif pd.is_bootstrapped:
        raise StorageError(f"{engine.path or 'the store'} is empty, but PD already has another store")
    else:
        store_id = pd.alloc_id()
        key, record = RegionTable.record(_first_region(store_id, pd.alloc_id(), pd.alloc_id()))
        ident.write({key: record, STORE_ID_KEY: b"%d" % store_id}, sync=True)
    regions = RegionTable.load(engine, store_id)
    if pd.is_bootstrapped:
        pd.put_store(meta(store_id))
    else:
        first = metapb.Region()
        first.CopyFrom(regions.entries[0].meta)
        pd.bootstrap(meta(store_id), first)
    regions.report_all(pd)
    raw = open_raw(engine, api_version, now_s=now_s, causal_ts=CausalTs(pd.get_ts, _CAUSAL_BLOCK))
    txn = TxnStorage(engine, api_version, now_s=now_s, current_ts=lambda: pd.get_ts(1))
    return Store(store_id, pd.cluster_id, engine, api_version, raw, txn, regions, pd, split_limits or SplitLimits())


def _first_region(store_id: int, region_id: int, peer_id: int) -> metapb.Region:
    return metapb.Region(
        id=region_id,
        region_epoch=metapb.RegionEpoch(conf_ver=1, version=1),
        peers=[metapb.Peer(id=peer_id, store_id=store_id)],
    )


class SplitChecker:
    """Finds and splits large regions, in steps. Call `step` in a background task, outside the event loop."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._region: RegionEntry | None = None
        self._position = b""
        self._bytes = self._keys = 0
        self._cuts: list[bytes] = []

    def due(self) -> bool:
        """Return whether a region must be measured, because enough was written to it."""
        return self._region is not None or self._grown() is not None

    def _grown(self) -> RegionEntry | None:
        limits = self._store.split_limits
        for entry in self._store.regions.entries:
            if (
                entry.written_bytes * WATCH_SHARE >= limits.size_bytes
                or entry.written_keys * WATCH_SHARE >= limits.keys
            ):
                return entry
        return None

    def step(self) -> list[metapb.Region]:
        """Measure some thousand keys. At the end of a region, split it if necessary and return the new parts."""
        region = self._region
        if region is None:
            region = self._grown()
            if region is None:
                return []
            self._begin(region)
        if self._measure(region):
            return []
        self._region = None
        cuts = self._cuts
        # If the last part is below half of both limits, it stays with the one before.
        limits = self._store.split_limits
        if cuts and self._bytes * 2 < limits.size_bytes and self._keys * 2 < limits.keys:
            cuts.pop()
        try:
            return self._store.split(region, cuts) if cuts else []
        except RegionError:
            return []  # a client has split it meanwhile

    def _begin(self, region: RegionEntry) -> None:
        region.written_bytes = region.written_keys = 0
        self._region = region
        self._position = region.start_key
        self._bytes = self._keys = 0
        self._cuts = []

    def _measure(self, region: RegionEntry) -> bool:
        """Measure one step. Return False at the end of the region."""
        limits = self._store.split_limits
        left = _STEP_KEYS
        families = [self._store.engine.scan(cf, self._position, region.end_key) for cf in (CF_DEFAULT, CF_WRITE)]
        for key, value in heapq.merge(*families, key=lambda pair: pair[0]):
            if left == 0:
                self._position = key
                return True
            left -= 1
            if self._bytes >= limits.size_bytes or self._keys >= limits.keys:
                border = without_timestamp(key)
                if border > (self._cuts[-1] if self._cuts else region.start_key):
                    self._cuts.append(border)
                    self._bytes = self._keys = 0
            self._bytes += len(key) + len(value)
            self._keys += 1
        return False
