"""Backups and restores with real processes: a cluster that fails, and commands that are killed."""

import concurrent.futures
import dataclasses
import os
import random
import signal
import subprocess
import sys
import threading
import time

import pytest

import pytikv
from pytikv.backup import backup, copy, restore, unfinished, verify
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.cluster import LocalCluster
from pytikv.model import Table
from tests.support.waiting import error_at_timeout

pytestmark = pytest.mark.process

ACCOUNTS, BALANCE = 150, 100


@dataclasses.dataclass
class Account:
    id: int
    balance: int


accounts = Table("account", Account, key="id", index=["balance"])


def transfer(txn, rng):
    payer, payee = (accounts.get(txn, number) for number in rng.sample(range(ACCOUNTS), 2))
    amount = rng.randint(1, 20)
    accounts.put(txn, Account(payer.id, payer.balance - amount))
    accounts.put(txn, Account(payee.id, payee.balance + amount))


@pytest.mark.long
@pytest.mark.usefixtures("small_parts")
def test_the_sum_is_exact_despite_transfers_a_dead_leader_splits_and_gc(folder, tmp_path, monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    stop, committed = threading.Event(), threading.Semaphore(0)

    def keep_transferring(seed):
        rng = random.Random(seed)
        while not stop.is_set():
            try:
                db.run(transfer, rng)
            except pytikv.CommitUndetermined, pytikv.SnapshotTooOld:
                continue
            committed.release()

    def collect():
        report = db.gc(life_time=0)
        assert "pytikv-backup" in report.blocker
        assert report.safe_point == db.gc_state().gc_safe_point > 0

    def disturb(_):
        if faults:
            faults.pop(0)()
        # New transfers lie between any two reads of the backup.
        while committed.acquire(blocking=False):
            pass
        assert committed.acquire(timeout=60)

    with LocalCluster(stores=3) as cluster, pytikv.TransactionClient.connect(cluster.url) as db:
        with db.begin() as txn:
            for number in range(ACCOUNTS):
                accounts.insert(txn, Account(number, BALANCE))
        keys = [key for key, _ in db.snapshot().scan()]
        last, *_ = db.split(keys[100::100])
        faults = [
            lambda: db.split(keys[30::100]),
            collect,
            lambda: cluster.leader(last).kill(),
            lambda: db.split(keys[70::100]),
            collect,
        ]
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            transferring = [pool.submit(keep_transferring, seed) for seed in range(2)]
            try:
                for _ in range(10):
                    assert committed.acquire(timeout=60)
                backup(db, folder, jobs=2, on_progress=disturb)
            finally:
                stop.set()
        assert [future.result() for future in transferring] == [None, None]
        assert not faults
        latest = accounts.select().all(db.snapshot())

        # While the cluster is up anyway: a restore reports full disks.
        cluster.heal()
        backup(db, tmp_path / "none", prefix=b"unused")
        for store in cluster.stores:
            store.fill_disk()
        error_at_timeout(
            lambda timeout: restore(tmp_path / "none", f"{cluster.url}?timeout={timeout}"),
            0.3,
            match=r"(?i)disk.?(is )?full",
        )

    with pytikv.TransactionClient.connect("embedded://:memory:") as restored:
        restore(folder, restored)
        rows = accounts.select().all(restored.snapshot())
        assert sum(row.balance for row in rows) == ACCOUNTS * BALANCE
        assert rows != latest
        assert {row.balance for row in rows} != {BALANCE}
        assert accounts.check(restored).is_sound
        assert restored.check_consistency().is_sound


# The command with small parts. It reports each step, so that a test can kill it soon after any of them.
COMMAND = """
import os
from pytikv.backup import job
from pytikv.backup.format import parts
from pytikv.backup.store import reader
from pytikv.backup.store import writer
from pytikv.tools.cli import main
parts.PART_BYTES, parts.BLOCK_PAIRS, writer.SAVE_EVERY_S = 600, 8, 0.005
count = job.Job.count
job.Job.count = lambda self, kind, pairs, size: (pairs and os.write(1, b"."), count(self, kind, pairs, size))
main()
"""


def run_with_kills(words, rng, kills):
    """Kill a command at random moments, then let it finish."""
    command = [sys.executable, "-c", COMMAND, *map(str, words)]
    for _ in range(kills):
        # The rate keeps the command from finishing before it is killed.
        with subprocess.Popen([*command, "--rate", "2kB"], stdout=subprocess.PIPE, bufsize=0) as process:
            for _ in range(rng.randint(4, 12)):
                assert process.stdout.read(1) == b"."
            time.sleep(rng.random() / 100)
            os.kill(process.pid, signal.SIGKILL)
        assert process.returncode == -signal.SIGKILL
        yield
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    assert "continued an interrupted run" in done.stdout


@pytest.mark.long
@pytest.mark.parametrize("served", [False, True], ids=["embedded", "served"])
def test_killed_commands_end_with_an_equal_store(data, keyspaces, folder, tmp_path, served):
    rng, kills = random.Random(served), 2 if served else 1
    source, target = (keyspaces() if served else f"embedded://{tmp_path}/{name}" for name in ("source", "target"))
    data.filled(source, txn=600, raw=60)
    with pytikv.TransactionClient.connect(source) as db:
        db.split([b"key_0100", b"key_0200"])
    before = data.both(source)
    for _ in run_with_kills(["backup", folder, "--url", source], rng, kills):
        assert not (folder / "manifest.json").exists()
        data.put(source, {b"key_0599": b"later"})
    for _ in run_with_kills(["restore", folder, "--url", target], rng, kills):
        assert unfinished(target)
    assert data.both(target) == before
    verify(folder, target)


@pytest.mark.long
def test_the_workers_of_a_killed_command_end_and_a_plain_call_continues(data, keyspaces, folder):
    source, target = data.filled(keyspaces(), txn=600, raw=0), keyspaces()
    with pytikv.TransactionClient.connect(source) as db:
        db.split([b"key_0200", b"key_0400"])
    # The rate lets only the first turn begin.
    words = ["copy", source, target, "--kind", "txn", "--processes", "2", "--rate", "1"]
    with subprocess.Popen([sys.executable, "-c", COMMAND, *words], stdout=subprocess.PIPE, bufsize=0) as process:
        assert process.stdout.read(1) == b"."
        os.kill(process.pid, signal.SIGKILL)
        # The workers share the pipe, so it ends only with the last of them.
        process.stdout.read()
    assert copy(source, target, kind="txn").continued
    assert data.txn(target) == data.txn(source)
