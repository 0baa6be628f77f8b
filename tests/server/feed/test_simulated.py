"""A resolved timestamp means that every version at or below it was sent, whatever clients and machines do.

The runs are those of the transaction simulation: all kinds of commits, dead clients, splits, crashes that lose
unflushed writes, cut networks and elections. A watcher subscribes wherever a store believes that it leads a region.
"""

import contextlib
import dataclasses

import pytest

from pytikv.types import KeyRange
from pytikv.wire.errors import RpcError
from tests.simulation.cluster_simulation import ClusterTxnRun, milder
from tests.simulation.txn_simulation import TxnRun
from tests.simulation.txn_workload import TxnRunOptions
from tests.support.feed_calls import FeedCall, registration
from tests.support.feed_witness import Witness, stored_versions

SUBSCRIPTION_S = 4.0


class Watching:
    """Adds a watcher to a run."""

    async def prepare(self, here):
        await super().prepare(here)
        self.witnesses, self._followed = [], set()
        rt = self.world.process("watcher")
        self.spawn(rt, self._watch(rt), name="watcher")

    async def _watch(self, rt):
        while True:
            for server, cluster_id, address, region in self.led_regions():
                server.feeds.settings = dataclasses.replace(server.feeds.settings, min_ts_interval_s=self.interval_s)
                if (address, region.id) not in self._followed:
                    self._followed.add((address, region.id))
                    self.spawn(rt, self._follow(rt, cluster_id, address, region), name="subscription")
            await rt.sleep(0.2)

    async def _follow(self, rt, cluster_id, address, region):
        checkpoint_ts = rt.rng.choice([0, *(witness.resolved_ts for witness in self.witnesses[-3:])])
        witness = Witness(KeyRange(region.start_key, region.end_key), checkpoint_ts)
        self.witnesses.append(witness)
        with contextlib.suppress(RpcError, OSError, TimeoutError):
            call = await FeedCall.open(rt, address)
            call.send(registration(cluster_id, region, checkpoint_ts))
            deadline = rt.now() + rt.rng.uniform(0, 2 * SUBSCRIPTION_S)
            while witness.error is None and (message := await call.next(deadline)) is not None:
                witness.take(message)
            await call.channel.close()
        self._followed.remove((address, region.id))

    def check(self):
        error = self.play()
        if error is not None:
            raise error
        for witness in self.witnesses:
            witness.check(self.stored)
        assert any(ts <= one.resolved_ts for one in self.witnesses for _, ts in one.versions)

    def check_store(self):
        super().check_store()
        self.stored = {name: found for engine in self.engines() for name, found in stored_versions(engine).items()}


class OneStore(Watching, TxnRun):
    interval_s = 0.03

    def led_regions(self):
        server = self.server.server
        regions = () if server.store is None else server.store.regions.entries
        return [(server, server.store.cluster_id, "server:20160", region.meta) for region in regions]


class RaftStores(Watching, ClusterTxnRun):
    interval_s = 0.1

    def led_regions(self):
        return [
            (server, server._pd.cluster_id, f"{server.rt.name}:20160", peer.region)
            for server, peer in self.cluster.leaders()
        ]


def options(seed, **fixed):
    mixed = {"async_commit_share": 0.5, "one_pc_share": 0.5, "pessimistic_share": 0.3}
    return TxnRunOptions.draw(seed, **{"gc": False, "operations": 8, "clients": 3, "keys": 2, **mixed, **fixed})


@pytest.mark.parametrize("seed", [1, 3, 9])
def test_one_store(seed):
    OneStore(seed, options(seed)).check()


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1])
def test_raft_stores(seed):
    RaftStores(seed, milder(options(seed))).check()
