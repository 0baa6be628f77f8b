"""The stores of a cluster: their metadata, and when they last reported.

A store is Up, then Offline while it is being removed, and finally a tombstone. A silent store that is Up is shown as
Disconnected after 20 s, and as Down after `max-store-down-time`.

The table is replaced, never changed, so that readers need no lock. Metadata is durable when `put` returns; heartbeats
are only in memory. Source: PD server/cluster/cluster.go `PutMetaStore`.
"""

import copy
import dataclasses
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.state.storage import STORE_PREFIX, MetaStorage, u64_key

_DISCONNECTED_S: Final = 20


@dataclasses.dataclass(frozen=True, slots=True)
class StoreInfo:
    """A store's metadata, its last statistics, and when they arrived (Unix ns; 0: not since the start of this PD)."""

    meta: metapb.Store
    stats: pdpb.StoreStats | None = None
    last_heartbeat_ns: int = 0

    def state(self, now_s: float, *, since_s: float, max_down_s: float) -> str:
        """Return the state with PD's name. `since_s`: when this PD was started."""
        if self.meta.state != metapb.Up:
            return str(metapb.StoreState.Name(self.meta.state))
        silent_s = now_s - max(self.last_heartbeat_ns / 1e9, since_s)
        if silent_s >= max_down_s:
            return "Down"
        return "Up" if self.last_heartbeat_ns and silent_s < _DISCONNECTED_S else "Disconnected"


class StoreTable:
    """Stores by id. Loads the stores in `storage`. `time`: Unix seconds."""

    def __init__(self, storage: MetaStorage, writer: AbstractContextManager[object], time: Callable[[], float]) -> None:
        self._storage = storage
        self._writer = writer
        self._time = time
        found = (metapb.Store.FromString(data) for _, data in storage.scan(STORE_PREFIX))
        self._stores = {store.id: StoreInfo(store) for store in found}

    def put(self, store: metapb.Store) -> None:
        """Register a store, or update its addresses, labels and version. Writes to disk.

        Labels that only PD knows are kept, because users can also set them there.

        Raises PdError if the store is a tombstone, or if another living store has its address.
        """
        with self._writer:
            known = self._stores.get(store.id)
            if known is not None and known.meta.state == metapb.Tombstone:
                raise PdError("store is tombstone", type=pdpb.STORE_TOMBSTONE)
            for other in self._stores.values():
                living = other.meta.id != store.id and other.meta.state != metapb.Tombstone
                if living and other.meta.address == store.address:
                    text = f"duplicated store address: {store.address} belongs to store {other.meta.id}"
                    raise PdError(text, type=pdpb.UNKNOWN)
            merged = copy.deepcopy(store)
            if known is None:
                merged.state, merged.node_state = metapb.Up, metapb.Serving
            else:
                merged.state, merged.node_state = known.meta.state, known.meta.node_state
                _set_labels(merged, merge_labels(_labels(known.meta), _labels(store)))
            self._save(merged)

    def heartbeat(self, stats: pdpb.StoreStats) -> None:
        """Record a store's statistics. Raises PdError if the store is unknown or a tombstone."""
        with self._writer:
            known = self.get(stats.store_id)
            if known.meta.state == metapb.Tombstone:
                raise PdError("store is tombstone", type=pdpb.STORE_TOMBSTONE)
            if 0 < stats.start_time < known.meta.start_timestamp:
                text = f"store {stats.store_id} was started again at {known.meta.address}: two processes have its id"
                raise PdError(text, type=pdpb.INVALID_VALUE)
            seen = dataclasses.replace(known, stats=stats, last_heartbeat_ns=int(self._time() * 1e9))
            self._stores = {**self._stores, stats.store_id: seen}

    def set_states(self, store_ids: Iterable[int], state: int, node_state: int) -> None:
        """Change the state of stores. Writes to disk."""
        with self._writer:
            changed = [copy.deepcopy(self.get(store_id).meta) for store_id in store_ids]
            for meta in changed:
                meta.state, meta.node_state = state, node_state  # type: ignore[assignment]  # enums are numbers here
            if changed:
                self._save(*changed)

    def set_labels(self, store_id: int, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
        """Replace a store's labels by the result of `change`. Writes to disk. Raises PdError."""
        with self._writer:
            meta = copy.deepcopy(self.get(store_id).meta)
            _set_labels(meta, change(_labels(meta)))
            self._save(meta)

    def _save(self, *metas: metapb.Store) -> None:
        """Write new metadata to disk, and then show it. The statistics stay."""
        self._storage.write({u64_key(STORE_PREFIX, meta.id): meta.SerializeToString() for meta in metas}, sync=True)
        stores = dict(self._stores)
        for meta in metas:
            stores[meta.id] = dataclasses.replace(stores.get(meta.id, StoreInfo(meta)), meta=meta)
        self._stores = stores

    def forget_tombstones(self) -> None:
        """Forget the stores that were removed. Writes to disk."""
        with self._writer:
            gone = {store_id for store_id, store in self._stores.items() if store.meta.state == metapb.Tombstone}
            if gone:
                self._storage.write({u64_key(STORE_PREFIX, store_id): None for store_id in gone}, sync=True)
                self._stores = {store_id: one for store_id, one in self._stores.items() if store_id not in gone}

    def get(self, store_id: int) -> StoreInfo:
        """Return a store by id. Raises PdError with a text that clients recognise."""
        store = self._stores.get(store_id)
        if store is None:
            raise PdError(f"invalid store ID {store_id}, not found", type=pdpb.UNKNOWN)
        return store

    def all(self, *, exclude_tombstones: bool = False) -> list[StoreInfo]:
        """Return all stores, ordered by id."""
        stores = [self._stores[store_id] for store_id in sorted(self._stores)]
        return [s for s in stores if not exclude_tombstones or s.meta.state != metapb.Tombstone]

    def add_first(self, store: metapb.Store) -> None:
        """Add the store of the bootstrap, which is already on disk."""
        self._stores = {**self._stores, store.id: StoreInfo(store)}


def merge_labels(old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """Return labels with changes: an empty value removes a label. The case of names does not matter.

    >>> merge_labels({"zone": "a", "host": "h1"}, {"Zone": "b", "host": ""})
    {'zone': 'b'}
    """
    names = {name.lower(): name for name in old}
    merged = {**old, **{names.get(name.lower(), name): value for name, value in new.items()}}
    return {name: value for name, value in merged.items() if value}


def _labels(store: metapb.Store) -> dict[str, str]:
    return {label.key: label.value for label in store.labels}


def _set_labels(store: metapb.Store, labels: Mapping[str, str]) -> None:
    del store.labels[:]
    store.labels.extend(metapb.StoreLabel(key=name, value=value) for name, value in labels.items())
