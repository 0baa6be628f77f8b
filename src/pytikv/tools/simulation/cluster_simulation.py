"""Simulate raw data and transactions on a replicated cluster with faults.

These are `simulated.SimulatedRun`s with the workloads and checks of `raw_simulation` and `txn_simulation`, on a
`RaftCluster` with the faults of `cluster_nemesis`. Raw histories must be linearizable, and transactions must have
snapshot isolation.
"""

from __future__ import annotations

import contextlib
import dataclasses
from typing import Any, Final

from pytikv.client.raw.client import AsyncRawClient
from pytikv.errors import TikvError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.feed.hub import FeedHub
from pytikv.server.mvcc.consistency import check_consistency
from pytikv.server.raftstore.snapshots import DATA_CFS
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.cluster_nemesis import ClusterNemesis
from pytikv.tools.simulation.nemesis import Nemesis
from pytikv.tools.simulation.raft_cluster import PD, RaftCluster
from pytikv.tools.simulation.raft_judge import BrokenPromise
from pytikv.tools.simulation.raw_simulation import RawOptions, RawOutcome, RawRun
from pytikv.tools.simulation.simulated import SimulatedRun
from pytikv.tools.simulation.store_records import RecordingEngine
from pytikv.tools.simulation.txn_options import TxnRunOptions
from pytikv.tools.simulation.txn_simulation import TxnOutcome, TxnRun, judge
from pytikv.tools.simulation.watch_judge import versions_of

_MAX_DELAY_S: Final = 0.05
_MAX_DISK_S: Final = 0.02
_PATIENCE_S: Final = 10.0
"""For the last reads: some connections still break."""
_COMPLETE_AT_START: Final = 0.75
_REPLICA_READS: Final = ("leader", "mixed", "leader", "prefer_leader")
_MARK_EVERY_S: Final = 0.05
_MARK_BORDERS: Final = (b"a", b"b", b"c")
"""The keys of marks begin with these bytes, below the range that clients scan."""


def milder(options: Any) -> Any:
    """Return options that allow a group to elect a leader: several messages and flushes must fit into its timeout."""
    return dataclasses.replace(
        options,
        max_delay_seconds=min(options.max_delay_seconds, _MAX_DELAY_S),
        disk_seconds=min(options.disk_seconds, _MAX_DISK_S),
    )


class ClusterRun(SimulatedRun):
    """Replaces the server of a run by a cluster."""

    pd_address = f"{PD}:2379"
    nemesis_type = ClusterNemesis

    def make_machines(self) -> RaftCluster:
        self.cluster = RaftCluster(self)
        return self.cluster

    def make_nemesis(self) -> Nemesis:
        return self.nemesis_type(self, self.cluster)

    def client_options(self) -> dict[str, Any]:
        return super().client_options() | {"replica_read": _REPLICA_READS[self.seed % len(_REPLICA_READS)]}


class ClusterRawRun(ClusterRun, RawRun):
    last_read_s = _PATIENCE_S

    def names_of_keys(self) -> list[bytes]:
        """Return keys at which regions may be split."""
        return [*super().names_of_keys(), *_MARK_BORDERS]

    async def prepare(self, here: SimRuntime) -> None:
        """Wait for all replicas, but not in every run: some have faults from the start. Then start to write marks."""
        if self.nemesis.rng.random() < _COMPLETE_AT_START:
            await self.cluster.settle(here)
        self._marks: list[bytes] = []
        self.start_background("marks", self._write_marks)

    async def _write_marks(self, rt: SimRuntime, client: AsyncRawClient) -> None:
        """Write a new key each time, so that a lost write cannot be hidden by a later write."""
        while self.running:
            mark = _MARK_BORDERS[len(self._marks) % len(_MARK_BORDERS)] + b" %d" % len(self._marks)
            with contextlib.suppress(TikvError):
                await client.put(mark, b"1")
                self._marks.append(mark)
            await rt.sleep(_MARK_EVERY_S)

    async def finish(self, here: SimRuntime) -> None:
        await self.cluster.settle(here)
        await super().finish(here)
        client = await self.connect(here)
        # The last write may still be on its way.
        marks = list(self._marks)
        found = await client.with_options(timeout=_PATIENCE_S).batch_get(marks)
        await client.close()
        if lost := [mark for mark in marks if mark not in found]:
            raise BrokenPromise(f"confirmed writes are lost: {lost}")
        # PD may have moved replicas meanwhile.
        await self.cluster.settle(here)
        self.cluster.judge.compare_replicas(_pairs)


def _pairs(engine: MemoryEngine, region: metapb.Region) -> list[tuple[str, bytes, bytes]]:
    """Return a region's data."""
    return [(cf, *pair) for cf in DATA_CFS for pair in engine.scan(cf, region.start_key, region.end_key)]


def run_cluster_raw(seed: int, options: RawOptions | None = None) -> RawOutcome:
    """Run one simulation of raw data. Errors of the simulated code are in the outcome."""
    return ClusterRawRun(seed, milder(options or RawOptions.draw(seed))).outcome()


class _ReplicaEngine(RecordingEngine):
    """The disk of one replica."""

    is_replica = True


def _newest_versions(engine: MemoryEngine, region: metapb.Region) -> dict[bytes, tuple[int, bytes]]:
    """Return start_ts and value of each key's newest version.

    Stores collect older versions and deletions at different times.
    """
    versions = versions_of(engine.scan(CF_WRITE, region.start_key, region.end_key), dict(engine.scan(CF_DEFAULT)))
    newest = {key: version for (key, _), version in sorted(versions.items())}
    return {key: (start_ts, value) for key, (start_ts, value, _) in newest.items() if value is not None}


class ClusterTxnRun(ClusterRun, TxnRun):
    engine_type = _ReplicaEngine

    def last_issued_ts(self) -> int | None:
        coordinator = self.cluster.coordinator
        return None if coordinator is None else coordinator.pd.oracle.last

    def feed_hubs(self) -> list[FeedHub]:
        return [server.feeds for _, server, _ in self.cluster.running()]

    async def prepare(self, here: SimRuntime) -> None:
        """Create the accounts when the cluster is up, and start garbage collection."""
        await self.cluster.settle(here)
        await super().prepare(here)

    async def finish(self, here: SimRuntime) -> None:
        await self.cluster.settle(here)
        await super().finish(here)
        await self.cluster.settle(here)
        self.cluster.judge.compare_replicas(_newest_versions)

    def check_store(self) -> None:
        """Check the column families of every replica."""
        for name in self.cluster.stores:
            check_consistency(self.cluster.engines[name]).raise_for_damage()


def run_cluster_txn(seed: int, options: TxnRunOptions | None = None) -> TxnOutcome:
    """Run one simulation of transactions. Errors of the simulated code are in the outcome."""
    return judge(ClusterTxnRun(seed, milder(options or TxnRunOptions.draw(seed))))
