"""Causes faults in a local cluster while a workload runs."""

import random

import pytikv
from pytikv.cluster import ClusterError

PATIENCE_S = 120


def holders(region):
    """Return the ids of the stores that have a replica of a region."""
    return {peer["store_id"] for peer in region["peers"]}


class Faults:
    """The faults of one run. Each method blocks until its fault has happened."""

    def __init__(self, cluster, keys, rounds=1):
        self._cluster, self._rounds = cluster, rounds
        self._rng = random.Random(0)
        self._borders = self._rng.sample(keys, len(keys))
        self._regions = []

    def in_order(self):
        for _ in range(self._rounds):
            yield from (self.split, self.move_leader, self.kill_leader, self._cluster.heal)
            yield from (self.split, self.move_replica, self.kill_pd_leader)
        yield from (self.pause_leader, self._cluster.heal, self.kill_everything)

    def split(self):
        # A new leader of PD lacks the regions of a recent split until their next report, for up to a minute.
        with pytikv.TransactionClient.connect(self._cluster.url, timeout=PATIENCE_S) as db:
            self._regions += db.split([self._borders.pop(), self._borders.pop()])

    def move_leader(self):
        region_id, launcher = self._rng.choice(self._regions), self._cluster.launcher
        source = self._cluster.leader(region_id)

        def missing():
            region = launcher.region(region_id)
            if launcher.leader(region) not in (source.id, None):
                return None
            return self._order("transfer-leader", region, to_store_id=min(holders(region) - {source.id}))

        launcher.wait(missing)

    def move_replica(self):
        region_id, launcher = self._rng.choice(self._regions), self._cluster.launcher
        source = self._cluster.leader(region_id)

        def missing():
            region = launcher.region(region_id)
            if source.id not in holders(region):
                return None
            # PD also moves replicas by itself, so the free store changes. During a move there is none.
            free = {store.id for store in self._cluster.stores} - holders(region)
            if not free:
                return f"a replica of {region} is still moving"
            return self._order("transfer-peer", region, from_store_id=source.id, to_store_id=min(free))

        launcher.wait(missing)

    def _order(self, name, region, **stores):
        """Give PD an order, and return what we now wait for."""
        try:
            self._cluster.launcher.pd("operators", "POST", {"name": name, "region_id": region["id"], **stores})
        except ClusterError as error:
            # PD refuses an order while it has one for this region, and drops one that is outdated.
            return f"PD refuses {name} for {region}: {error}"
        return f"PD has not finished {name} for {region}"

    def kill_leader(self):
        self._cluster.leader(self._rng.choice(self._regions)).kill()

    def pause_leader(self):
        self._cluster.leader(self._rng.choice(self._regions)).pause()

    def kill_pd_leader(self):
        self._cluster.server(self._cluster.launcher.pd("leader")["name"]).kill()
        self._cluster.heal()

    def kill_everything(self):
        for server in (*self._cluster.pds, *self._cluster.stores):
            server.kill()
        self._cluster.heal()
