"""Both followers run under bank transfers and garbage collection, while they, the stores and PD are killed.

The servers are processes: pytikv's own in `make test-long`, and real PD and TiKV in `make test-tikv`.
"""

import concurrent.futures
import contextlib
import random
import threading
import time

import pytest

import pytikv
from pytikv.backup import list_backups, unfinished, verify
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.cluster import LocalCluster
from tests.backup.following import Process, restored
from tests.backup.running import command
from tests.support.older_tikv import KEYSPACES
from tests.support.waiting import until

pytestmark = [pytest.mark.long(on_tikv=True), pytest.mark.process, pytest.mark.timeout(900)]

ACCOUNTS = [b"account_%02d" % number for number in range(40)]
TOTAL = 100 * len(ACCOUNTS)
PATIENCE_S = 180
QUICK_FEEDS = {"cdc": {"min-ts-interval": "200ms"}, "causal-ts": {"alloc-ahead-buffer": "100ms"}}


class Bank:
    """The work beside the faults. Each public method is one step of a thread."""

    def __init__(self, db, copy):
        self._db, self._copy, self._rng = db, copy, random.Random(0)
        self.snapshots, self.sums, self.safe_points = {}, [], set()
        self.is_over = threading.Event()

    def _move_money(self, txn):
        payer, payee = self._rng.sample(ACCOUNTS, 2)
        read = txn.batch_get_for_update if txn.is_pessimistic else txn.batch_get
        balances, amount = read([payer, payee]), self._rng.randint(1, 20)
        txn.put(payer, b"%d" % (int(balances[payer]) - amount))
        txn.put(payee, b"%d" % (int(balances[payee]) + amount))
        txn.put(b"receipt_%02d" % self._rng.randrange(30), self._rng.randbytes(300))
        txn.delete(b"receipt_%02d" % self._rng.randrange(30))

    def transfer(self):
        quick = self._rng.random() < 0.5
        self._db.run(self._move_money, pessimistic=self._rng.random() < 0.3, async_commit=quick, one_pc=quick)

    def note_snapshot(self):
        """Garbage collection removes the moments, so they are read while they exist."""
        ts = self._db.current_timestamp() - self._rng.randrange(50 << 18)
        self.snapshots[ts] = dict(self._db.snapshot(ts).scan())

    def add_up_copy(self):
        self.sums.append(sum(int(value) for _, value in self._copy.snapshot().scan_prefix(b"account_")))

    def collect(self):
        self.safe_points.add(self._db.gc(life_time=3).safe_point)

    def repeat(self, step, pause_s):
        while not self.is_over.wait(pause_s):
            with contextlib.suppress(pytikv.TikvError):
                step()


@pytest.mark.needs(KEYSPACES)
def test_all_moments_and_sums_are_exact_despite_kills_and_gc(
    real_binaries, folder, tmp_path, monkeypatch, record_property
):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    moments = 100 if real_binaries else 12
    with contextlib.ExitStack() as stack:
        config = QUICK_FEEDS if real_binaries else {"cdc": QUICK_FEEDS["cdc"]}
        cluster = stack.enter_context(
            LocalCluster(3, 2, real_binaries or False, store_config=config, timeout=PATIENCE_S)
        )
        source, target = f"{cluster.url}/bank", f"{cluster.url}/copy"
        for name in ("bank", "copy"):
            command("keyspace", "create", name, "--url", f"{cluster.url}?timeout={PATIENCE_S}")
        db, copy = (stack.enter_context(pytikv.TransactionClient.connect(url, timeout=60)) for url in (source, target))
        db.run(lambda txn: txn.batch_put(dict.fromkeys(ACCOUNTS, b"100")))
        regions = db.split(ACCOUNTS[10::15])
        followers = [
            stack.enter_context(Process(tmp_path / "backup", "backup", folder, "--url", source)),
            stack.enter_context(Process(tmp_path / "copy", "copy", source, target)),
        ]
        for follower in followers:
            follower.wait_for()

        def position():
            assert all(follower.is_running() for follower in followers)
            with contextlib.suppress(pytikv.TikvError):
                return min(list_backups(folder)[0].until_ts, unfinished(copy)[0].position)
            return 0

        def catch_up():
            began, ts, count = time.monotonic(), db.current_timestamp(), len(bank.snapshots)
            until(lambda: len(bank.snapshots) >= count + moments / len(faults) + 1, PATIENCE_S)
            # Each look at the position takes requests, so they are some time apart.
            until(lambda: position() >= ts or bank.is_over.wait(0.3), PATIENCE_S)
            return round(time.monotonic() - began, 1)

        def kill_followers():
            for follower in followers:
                follower.kill()
                follower.start()

        def kill_store():
            cluster.leader(regions[0]).kill()
            db.split(ACCOUNTS[5::15])

        def kill_pd():
            cluster.pd.kill()
            cluster.heal()

        faults = [kill_followers, kill_store, kill_pd] + ([kill_followers] if real_binaries else [])
        bank = Bank(db, copy)
        write_s, read_s = (0.01, 0.1) if real_binaries else (0.15, 0.3)
        work = [*[(bank.transfer, write_s)] * 2, (bank.note_snapshot, read_s), (bank.add_up_copy, read_s)]
        with concurrent.futures.ThreadPoolExecutor(5) as pool:
            threads = [pool.submit(bank.repeat, *each) for each in [*work, (bank.collect, 1)]]
            try:
                for number, fault in enumerate(faults):
                    fault()
                    record_property(f"seconds to catch up after {number}, {fault.__name__}", catch_up())
                until(lambda: len(bank.safe_points) > 2, PATIENCE_S)
            finally:
                bank.is_over.set()
        assert [thread.result() for thread in threads] == [None] * 5
        for follower in followers:
            follower.stop()
        verify(source, target)
        assert not unfinished(target)

    assert {sum(int(pairs[key]) for key in ACCOUNTS) for pairs in bank.snapshots.values()} == {TOTAL}
    assert set(bank.sums) == {TOTAL}
    assert len(bank.safe_points) > 2
    [info] = list_backups(folder)
    chosen = random.Random(0).sample([ts for ts in bank.snapshots if ts >= info.ts], moments)
    for ts in chosen:
        assert restored(folder, ts) == bank.snapshots[ts]
    assert len({tuple(bank.snapshots[ts].values()) for ts in chosen}) > moments / 4
    record_property("changes, reads of the copy", (verify(folder).changes, len(bank.sums)))
