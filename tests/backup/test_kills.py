"""After kills of a worker and of the caller, amid splits and writes, each run ends with the data of a plain run."""

import contextlib
import itertools
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.backup import backup, copy, restore, unfinished, verify
from pytikv.backup.store import writer
from pytikv.jobs.errors import WorkerFailed
from tests.backup import workers

pytestmark = [pytest.mark.process, pytest.mark.long(on_tikv=True), pytest.mark.usefixtures("small_parts")]

PREFIX, TXN_PAIRS = b"key_", 400


@contextlib.contextmanager
def disturbing(source, target):
    """Change and split the source's range, and split the target's while writing beside it.

    Yields a function that returns after a further round of this.
    """

    def disturb():
        with pytikv.TransactionClient.connect(source) as old, pytikv.TransactionClient.connect(target) as new:
            for number in itertools.count():
                key = PREFIX + b"%04d" % (number * 67 % TXN_PAIRS)
                old.run(lambda txn, key=key, value=b"%d" % number: txn.batch_put({key: value, key + b"+": value}))
                old.run(lambda txn, key=key: txn.delete(key + b"+"))
                new.run(lambda txn, key=key: txn.put(b"beside", key))
                if number < 60 and number % 6 == 0:
                    old.split([key])
                    new.split([key])
                rounds.release()
                if stop.wait(0.1):
                    return

    def next_round():
        while rounds.acquire(blocking=False):
            pass
        assert rounds.acquire(timeout=120), running.result(0)

    stop, rounds = threading.Event(), threading.Semaphore(0)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(disturb)
        try:
            yield next_round
        finally:
            stop.set()
        running.result()


@pytest.mark.parametrize("operation", [backup, restore, copy])
def test_a_run_survives_kills_splits_and_writes(data, new_place, tmp_path, monkeypatch, operation):
    # The raw writes of the killed processes have ended when the last run begins.
    monkeypatch.setattr(writer, "marking", type("Marking", (), {"RAW_LEASE_S": 0}))
    place = new_place("served v2", stores=3)
    source = data.filled(place.url, txn=TXN_PAIRS, raw=20)
    target, plain = place.other_keyspace("target"), place.other_keyspace("plain")
    place.split(PREFIX + b"0200")
    fuse, folder = tmp_path / "fuse", tmp_path / "backup"
    if operation is restore:
        backup(source, folder)
    ends = {backup: (source, folder), restore: (folder, target), copy: (source, target)}[operation]

    fuse.touch()
    with disturbing(source, target) as next_round:
        with workers.process_pool(fuse) as pool, pytest.raises(WorkerFailed, match="a worker has died"):
            operation(*ends, prefix=PREFIX, executor=pool)
        assert not any(marker.is_stopped for marker in unfinished(target)), "a worker's raw write may still arrive"
        next_round()
        caller = [sys.executable, workers.__file__, operation.__name__, *ends, PREFIX, "300"]
        killed = subprocess.run(caller, capture_output=True, text=True)
        assert killed.returncode == -signal.SIGKILL, killed.stderr
        next_round()
        report = operation(*ends, prefix=PREFIX, jobs=2)
    assert report.continued

    if operation is backup:
        restore(folder, target)
    backup(source, tmp_path / "plain", prefix=PREFIX, at=report.ts)
    restore(tmp_path / "plain", plain)
    assert verify(target, plain, prefix=PREFIX, kind="txn").pairs == report.txn_pairs >= TXN_PAIRS
    assert (data.raw(target), unfinished(target)) == (data.raw(source), [])
