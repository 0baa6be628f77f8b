"""A store: its engine, its identity, its regions and its commands.

`make_store` builds the commands of every store. `open_store` calls `make_store` for a store without replicas. It checks
the API version of the directory, then loads the store's identity or creates a new identity: ids from PD, and one region
with all keys. They are written before PD is told (`bootstrap` is repeated after a crash in between). The store reports
its regions to PD at every start and after every split.

Source: TiKV components/server node.rs (bootstrap).
"""

from __future__ import annotations

import copy
import dataclasses
import functools
from collections.abc import Callable
from typing import Final, Protocol

from pytikv.errors import StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CommandEngine, Engine
from pytikv.server.engine.meta import STORE_ID_KEY, EngineMeta, check_alone, check_format
from pytikv.server.regions import PdHandle, RegionEntry, RegionTable, first_region
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.causal_ts import CausalTs
from pytikv.server.storage.raw import open_raw
from pytikv.server.storage.raw_commands import RawStorage
from pytikv.server.storage.txn_storage import TxnStorage

_CAUSAL_BLOCK: Final = 256


class KnowsSafePoint(Protocol):
    """PD, or what a store has last heard from PD."""

    @property
    def gc_safe_point(self) -> int:
        """Older versions may be removed."""
        ...


class StorePd(PdHandle, KnowsSafePoint, Protocol):
    """The part of PD that is needed to open a store, in addition to `PdHandle`."""

    @property
    def cluster_id(self) -> int:
        """The cluster's id."""
        ...

    @property
    def is_bootstrapped(self) -> bool:
        """Whether the cluster has its first store."""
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


Split = Callable[[RegionEntry, list[bytes]], list[metapb.Region]]
"""Splits a region at region keys and returns the parts. Writes to disk. Raises RegionError."""


@dataclasses.dataclass(frozen=True, slots=True)
class Store:
    """An open store. To close it, close the engine."""

    id: int
    cluster_id: int
    engine: Engine
    """The store's data. In a cluster, writing here bypasses the Raft log."""
    api_version: ApiVersion
    raw: RawStorage
    txn: TxnStorage
    regions: RegionTable
    pd: KnowsSafePoint
    split: Split


@dataclasses.dataclass(frozen=True, slots=True)
class Clocks:
    """Where the commands of a store get the time."""

    now_s: Callable[[], float]
    """The wall clock, for TTLs and lock waits."""
    causal_ts: Callable[[], int]
    """Returns an unused timestamp for a raw write in API v2."""
    current_ts: Callable[[], int]
    """Returns a timestamp that PD has reached."""
    latest_ts: Callable[[], int] | None = None
    """Returns a timestamp that PD has not passed. None: `current_ts` asks PD itself."""


def make_store(
    store_id: int,
    cluster_id: int,
    engine: Engine,
    api_version: ApiVersion,
    *,
    regions: RegionTable,
    clocks: Clocks,
    pd: KnowsSafePoint,
    split: Split,
    through: CommandEngine | None = None,
) -> Store:
    """Build the commands for `regions`. With `through`, they read and write through that engine instead of `engine`."""
    used = engine if through is None else through
    raw = open_raw(used, api_version, now_s=clocks.now_s, causal_ts=clocks.causal_ts)
    txn = TxnStorage(used, api_version, now_s=clocks.now_s, current_ts=clocks.current_ts, latest_ts=clocks.latest_ts)
    return Store(store_id, cluster_id, engine, api_version, raw, txn, regions, pd, split)


def open_store(
    engine: Engine,
    pd: StorePd,
    api_version: ApiVersion,
    *,
    meta: Callable[[int], metapb.Store],
    now_s: Callable[[], float],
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
        key, record = RegionTable.record(first_region(pd.alloc_id(), pd.alloc_id(), store_id))
        ident.write({key: record, STORE_ID_KEY: b"%d" % store_id}, sync=True)
    regions = RegionTable.load(engine, store_id)
    if pd.is_bootstrapped:
        pd.put_store(meta(store_id))
    else:
        pd.bootstrap(meta(store_id), copy.deepcopy(regions.entries[0].meta))
    for entry in regions.entries:
        pd.region_heartbeat(entry.meta, entry.peer)
    clocks = Clocks(now_s, CausalTs(pd.get_ts, _CAUSAL_BLOCK), lambda: pd.get_ts(1))
    split = functools.partial(regions.split, pd=pd)
    return make_store(store_id, pd.cluster_id, engine, api_version, regions=regions, clocks=clocks, pd=pd, split=split)
