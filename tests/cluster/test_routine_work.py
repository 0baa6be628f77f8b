"""Raw writes on real TiKV, while PD merges regions and moves leaders, and while a leader freezes."""

import collections
import contextlib
import http.client
import itertools
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import Outcome
from pytikv.cluster import ClusterError, LocalCluster, LocalStore
from tests.support.waiting import until

pytestmark = [pytest.mark.real_server, pytest.mark.breaks_connections]

WRITERS = 4
NO_BALANCING = {"schedule": {"leader-schedule-limit": 0}}


class Writers:
    """Threads that put new keys, and increment a counter each. They note what became of every call."""

    def __init__(self, kv: pytikv.RawClient) -> None:
        self._kv = kv
        self.stop = threading.Event()
        self.puts: dict[bytes, Outcome] = {}
        self.increments = [collections.Counter[Outcome]() for _ in range(WRITERS)]
        self.errors: list[str] = []

    def write(self, number: int) -> None:
        for serial in itertools.count():
            if self.stop.is_set():
                return
            key = b"k/%d/%d" % (number, serial)
            self.puts[key] = self._outcome(self._kv.put, key, b"v")
            self.increments[number][self._outcome(self._kv.increment, b"k/%d" % number)] += 1

    def _outcome(self, call, *arguments) -> Outcome:
        try:
            call(*arguments)
        except pytikv.TikvError as error:
            self.errors.append(f"{error.outcome.name}: {error}")
            return error.outcome
        return Outcome.APPLIED

    def wait_for_progress(self) -> None:
        def count() -> list[int]:
            return [counts[Outcome.APPLIED] for counts in self.increments]

        before = count()
        until(lambda: all(now > then for now, then in zip(count(), before, strict=True)), 90)

    def check_data(self) -> None:
        stored = dict(self._kv.scan(b"k/", b"k0"))
        for key, outcome in self.puts.items():
            assert outcome is Outcome.UNDETERMINED or (key in stored) == (outcome is Outcome.APPLIED), key
        for number, counts in enumerate(self.increments):
            assert 0 <= int(stored[b"k/%d" % number]) - counts[Outcome.APPLIED] <= counts[Outcome.UNDETERMINED]


@contextlib.contextmanager
def writing(url: str, **options) -> Iterator[Writers]:
    with pytikv.RawClient.connect(url, timeout=120, **options) as kv, ThreadPoolExecutor(WRITERS) as pool:
        writers = Writers(kv)
        running = [pool.submit(writers.write, number) for number in range(WRITERS)]
        try:
            writers.wait_for_progress()
            yield writers
            writers.wait_for_progress()
        finally:
            writers.stop.set()
        for one in running:
            one.result()
        writers.check_data()


def regions_of(cluster: LocalCluster) -> list[dict]:
    """Return the regions with the keys of these tests. PD makes further ones for keyspaces, from `r` on."""
    regions = [one for one in cluster.launcher.pd("regions")["regions"] if one["start_key"] < b"r".hex()]
    return sorted(regions, key=lambda region: region["start_key"])


def merge_last_region(cluster: LocalCluster) -> None:
    def is_merged() -> bool:
        regions = regions_of(cluster)
        if len(regions) == 2:
            merge = {"source_region_id": regions[1]["id"], "target_region_id": regions[0]["id"]}
            # PD refuses this while the merge runs, and before it knows that both regions are healthy.
            with contextlib.suppress(ClusterError):
                cluster.launcher.pd("operators", "POST", {"name": "merge-region", **merge})
        return len(regions) == 1

    until(is_merged, 60)


@pytest.fixture
def cluster(real_binaries) -> Iterator[LocalCluster]:
    """Every supported version has API v1."""
    with LocalCluster(3, 1, real_binaries, pd_config=NO_BALANCING) as cluster:
        yield cluster


def test_merges_and_moves_of_the_leader_fail_no_write(cluster: LocalCluster) -> None:
    with writing(cluster.url, rpc_timeout=30) as writers, cluster.client() as idle:
        for store in cluster.stores * 4:
            cluster.transfer_leader(regions_of(cluster)[0]["id"], store)
            writers.wait_for_progress()
        for _ in range(3):
            idle.split([b"c"])
            until(lambda: len(regions_of(cluster)) == 2, 60)
            idle.put(b"m", b"before")
            merge_last_region(cluster)
            writers.wait_for_progress()
            idle.put(b"m", b"after")
    assert writers.errors == []


@pytest.mark.parametrize("fault", ["frozen", "cut off"])
def test_the_outcomes_are_true_if_a_former_leader_returns(real_binaries, monkeypatch, fault: str) -> None:
    # The proxies then cut a store off from its peers too. What it sends still arrives, so its last writes are applied.
    monkeypatch.setattr("pytikv.cluster.launcher._ports_of_servers", lambda members, target: set())
    # With so short a log, the former leader needs a snapshot, and never learns what became of these writes.
    config = {
        "raftstore": {"raft-log-gc-size-limit": "1KiB", "raft-log-gc-threshold": 1, "raft-log-gc-tick-interval": "1s"}
    }
    with LocalCluster(3, 1, real_binaries, pd_config=NO_BALANCING, store_config=config, proxies=True) as cluster:
        addresses = {store.address: store.direct for store in cluster.launcher.description.stores}
        # With this `rpc_timeout`, the running writes get the response of the former leader.
        with writing(cluster.url, rpc_timeout=80, addresses=addresses), cluster.client() as other:
            leader = cluster.leader()
            leader_id = leader.id
            if fault == "frozen":
                leader.pause()
            else:
                leader.cut_off()
            until(lambda: regions_of(cluster)[0]["leader"]["store_id"] != leader_id, 90)
            other.with_options(timeout=60).put(b"a", b"after the election")
            region = f"/region/{regions_of(cluster)[0]['id']}"
            successor = cluster.leader()
            first = truncated_index(successor, region)
            until(lambda: other.put(b"a", b"more") or truncated_index(successor, region) > first + 20, 60)
            cluster.heal()


def truncated_index(store: LocalStore, path: str) -> int:
    """Return the last index that a store has removed from the log of a region."""
    with contextlib.closing(http.client.HTTPConnection(store.status_address, timeout=30)) as connection:
        connection.request("GET", path)
        return json.load(connection.getresponse())["raft_apply"]["truncated_state"]["index"]
