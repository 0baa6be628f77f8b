"""Real processes fail while clients write. Nothing that was acknowledged is lost, and transactions stay whole."""

import contextlib
import itertools
import random
import resource
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.errors import Outcome

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

ACCOUNTS = [b"account %d" % number for number in range(6)]
PATIENCE_S = 90


class Load:
    """Clients that write new keys, count by compare-and-swap, and move money between accounts."""

    def __init__(self, raw, db):
        self._raw, self._db = raw, db
        self._rng, self._numbers = random.Random(0), itertools.count()
        self._changed = threading.Condition()
        self._done, self._failed = Counter(), Counter()
        self._marks = []
        self._counted = self._perhaps_counted = 0
        self.steps = self.mark, self.count, self.transfer
        self.is_over = False

    def mark(self):
        key = b"mark %d" % next(self._numbers)
        self._raw.put(key, key)
        self._marks.append(key)

    def count(self):
        before = self._raw.get(b"counter")
        assert self._counted <= int(before or 0) <= self._counted + self._perhaps_counted
        try:
            self._counted += self._raw.compare_and_swap(b"counter", before, b"%d" % (int(before or 0) + 1)).swapped
        except pytikv.TikvError as error:
            self._perhaps_counted += error.outcome is not Outcome.NOT_APPLIED
            raise

    def transfer(self):
        with self._db.begin() as txn:
            balances = {key: int(value) for key, value in txn.batch_get(ACCOUNTS).items()}
            assert sum(balances.values()) == 0
            for key, amount in zip(self._rng.sample(ACCOUNTS, 2), (-7, 7), strict=True):
                txn.put(key, b"%d" % (balances.get(key, 0) + amount))

    def repeat(self, step):
        while not self.is_over:
            try:
                step()
                counts = self._done
            except pytikv.TikvError:
                counts = self._failed
            with self._changed:
                counts[step.__name__] += 1
                self._changed.notify_all()
            # At full speed, the clients would take the CPU from the servers that start.
            time.sleep(0.02)

    def _wait(self, counts, steps, more):
        with self._changed:
            goal = Counter({step.__name__: counts[step.__name__] + more for step in steps})
            assert self._changed.wait_for(lambda: counts >= goal, PATIENCE_S), f"no progress: {goal - counts}"

    def goes_on(self):
        """Wait until every client has succeeded some more times."""
        self._wait(self._done, self.steps, 8)

    def fails(self, step):
        self._wait(self._failed, [step], 1)

    def check_marks(self):
        assert self._raw.with_options(timeout=PATIENCE_S).batch_get(self._marks) == {key: key for key in self._marks}


@contextlib.contextmanager
def under_load(**options):
    """Yield a cluster with TLS and its load. At the end, check the data."""
    with (
        LocalCluster(3, api_version=2, tls=True, **options) as cluster,
        cluster.client(atomic=True) as raw,
        pytikv.TransactionClient.connect(cluster.url) as db,
        ThreadPoolExecutor(3) as threads,
    ):
        cluster.split([ACCOUNTS[3]])
        load = Load(raw.with_options(timeout=2), db.with_options(timeout=2))
        clients = [threads.submit(load.repeat, step) for step in load.steps]
        try:
            load.goes_on()
            yield cluster, load
            load.goes_on()
        finally:
            load.is_over = True
            for client in clients:
                client.result(PATIENCE_S)
        load.check_marks()


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_each_role_fails(real_binaries, fault):
    with under_load(binaries=real_binaries) as (cluster, load):
        for leads in (True, False):
            leader = cluster.leader()
            getattr(next(store for store in cluster.stores if (store.name == leader.name) == leads), fault)()
            load.goes_on()
            cluster.heal()
        getattr(cluster.pd, fault)()
        load.fails(load.transfer)
        cluster.heal()


@pytest.mark.long
def test_a_partition_and_then_a_crash_of_everything_with_torn_logs():
    with under_load() as (cluster, load):
        cluster.leader().isolate()
        load.goes_on()
        for server in (cluster.pd, *cluster.stores):
            server.kill()
        for store in cluster.stores:
            newest = max(Path(store.log).parent.rglob("[0-9]*.log"))
            with newest.open("ab") as log:
                log.write(b"\x12\x34\x56\x78\x00\x01\x01half")  # checksum, 256 bytes, a whole record; 4 bytes follow
        cluster.heal()


@pytest.mark.long
@pytest.mark.breaks_connections  # a store stops by itself if the system refuses its writes
def test_full_disks():
    with under_load() as (cluster, load):
        for store in cluster.stores:
            store.fill_disk()
        load.fails(load.mark)
        cluster.heal()
        load.goes_on()
        # On Linux, the system itself can refuse the writes of another process.
        if hasattr(resource, "prlimit"):
            leader = cluster.leader()
            resource.prlimit(leader.pid, resource.RLIMIT_FSIZE, (0, 0))
            cluster.launcher.wait(lambda: None if leader.state == "exited" else "the store still runs")
            load.goes_on()
            cluster.heal()


@pytest.mark.long
def test_all_stores_are_replaced():
    """PD replaces the replicas of a dead store by itself. The other stores are removed."""
    with under_load(pd_config={"schedule": {"max-store-down-time": "8s"}}) as (cluster, load):
        dead, *others = cluster.stores
        dead.kill()
        cluster.add_store()

        def unrepaired():
            peers = [peer for region in cluster.launcher.pd("regions")["regions"] for peer in region["peers"]]
            return "the dead store has replicas" if any(peer["store_id"] == dead.id for peer in peers) else None

        cluster.launcher.wait(unrepaired)
        for store in others:
            cluster.add_store()
            cluster.remove_store(store)
            load.goes_on()
