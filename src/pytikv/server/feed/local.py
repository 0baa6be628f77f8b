"""The feeds of a store without replicas: `pytikv serve` and the embedded store.

All regions share one tap, at the place where transactional commands write (`TxnRunner.write`).
"""

from collections.abc import Sequence

from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.feed import errors
from pytikv.server.feed.hub import FeedHub
from pytikv.server.feed.subscription import Subscription
from pytikv.server.pd.server import PdServer
from pytikv.server.regions import RegionError, RegionTable
from pytikv.server.storage.txn_storage import TxnStorage


class LocalSource:
    """A `FeedSource`. Thread-safe."""

    def __init__(
        self, hub: FeedHub, engine: Engine, txn: TxnStorage, regions: RegionTable, pd: PdServer, *, sync: bool
    ) -> None:
        """`sync`: whether rows must be on disk before they leave."""
        self.hub = hub
        self.api_version = txn.api_version
        self.cluster_id = pd.cluster_id
        self._engine, self._txn, self._regions = engine, txn, regions
        self._pd = pd
        self._sync = sync
        regions.on_split = self._on_split

    def subscribe(self, subscription: Subscription) -> None:
        try:
            region = self._regions.find(subscription.region_id)
        except RegionError:
            subscription.queue.end()
            return
        subscription.begin(self._engine, region.meta, self._txn.runner)
        # Another thread may have split the region before the subscription had its tap.
        current = self._regions.find(region.id)
        if current is not region:
            subscription.queue.end(errors.epoch_not_match([current.meta]))

    def _on_split(self, parts: Sequence[metapb.Region]) -> None:
        with self.hub.mutex:
            for queue in [queue for queue in self.hub.queues if queue.region_id == parts[-1].id]:
                queue.end(errors.epoch_not_match(parts))

    async def resolve(self, rt: Runtime, subscriptions: Sequence[Subscription]) -> None:
        # PD may have to write to its disk.
        ts = await rt.run_blocking(lambda: self._txn.concurrency.close_up_to(self._pd.get_ts()))
        for subscription in subscriptions:
            subscription.queue.add(ts)

    async def flush(self, rt: Runtime) -> None:
        ticket = self._engine.ticket
        if self._sync and self._engine.durable_ticket < ticket:
            await rt.run_blocking(self._engine.flush, ticket)
