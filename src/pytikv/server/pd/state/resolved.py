"""The minimum resolved timestamp of each store and of the cluster.

Clients choose the time of stale reads by this timestamp.
No transaction will commit at or below a store's value. Stores without a leader do not count. The values never fall
while PD runs. They are not stored, so after a restart they are 0 until the stores have reported again.

Source: PD server/cluster/cluster.go `CheckAndUpdateMinResolvedTS`.
"""

from collections.abc import Callable

from pytikv.rt.locks import mutex
from pytikv.server.pd.state.region_map import RegionMap
from pytikv.server.pd.state.stores import StoreTable


class ResolvedTimestamps:
    """The reports of the stores. Thread-safe."""

    def __init__(self, stores: StoreTable, regions: RegionMap) -> None:
        self._stores, self._regions = stores, regions
        self._mutex = mutex()
        self._reported: dict[int, int] = {}
        self._lowest = 0
        self.ask_store: Callable[[], None] = lambda: None
        """Lets a store in PD's own process report.

        The function is called for each `read`, so an idle server does no work.
        """

    def report(self, store_id: int, resolved_ts: int) -> None:
        """Record the value of a store. Raises PdError if the store is unknown."""
        self._stores.get(store_id)
        with self._mutex:
            self._reported[store_id] = max(resolved_ts, self._reported.get(store_id, 0))

    def read(self) -> tuple[int, dict[int, int]]:
        """Return the value of the cluster, and the value of each store that counts. May block."""
        self.ask_store()
        leading = {region.leader.store_id for region in self._regions if region.leader is not None}
        ids = [store.meta.id for store in self._stores.all(exclude_tombstones=True) if store.meta.id in leading]
        with self._mutex:
            by_store = {store_id: self._reported.get(store_id, 0) for store_id in ids}
            self._lowest = max(self._lowest, min(by_store.values(), default=0))
            return self._lowest, by_store
