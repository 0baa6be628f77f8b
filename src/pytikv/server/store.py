"""A store: its engine, its identity, its regions and its commands.

`open_store` opens a store without replicas. It checks the API version of the directory, then loads the store's identity
or creates a new identity: ids from PD, and one region with all keys. They are written before PD is told (`bootstrap` is
repeated after a crash in between). The store reports its regions to PD at every start and after every split.

Source: TiKV components/server node.rs (bootstrap).
"""

import copy
import dataclasses
import functools
from collections.abc import Callable
from typing import Final, Protocol

from pytikv.errors import StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import STORE_ID_KEY, EngineMeta, check_alone, check_format
from pytikv.server.pd.server import PdServer
from pytikv.server.regions import RegionEntry, RegionTable, first_region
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


def open_store(
    engine: Engine,
    pd: PdServer,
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
    raw = open_raw(engine, api_version, now_s=now_s, causal_ts=CausalTs(pd.get_ts, _CAUSAL_BLOCK))
    txn = TxnStorage(engine, api_version, now_s=now_s, current_ts=pd.get_ts)
    split = functools.partial(regions.split, pd=pd)
    return Store(store_id, pd.cluster_id, engine, api_version, raw, txn, regions, pd, split)
