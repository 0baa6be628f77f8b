"""Whatever a test leaves in a store or does to the session's server, the next test can use it."""

import subprocess
import sys

import pytest

from pytikv.client.regions.features import Feature
from pytikv.testing.wiping import wipe
from tests.support.places import leave_locks
from tests.support.windows import posix_only

__all__ = ["leave_locks"]


# On an older TiKV, only the clusters that the plugin wipes keep their pessimistic locks where a wipe finds them.
@pytest.mark.parametrize("version", ["1", pytest.param("2", marks=pytest.mark.needs(Feature.LISTED_PESSIMISTIC_LOCKS))])
def test_a_wipe_removes_locks_and_the_largest_keys(new_place, leave_locks, version):
    place = new_place(f"served v{version}")
    with place.connect() as db:
        db.run(lambda txn: txn.put(b"\xff" * 1000, b"v"))
        leave_locks(db, [b"prewritten"])
        txn = db.begin(pessimistic=True)
        txn.get_for_update(b"held")
        wipe(place.url, version)
        assert (db.list_locks(), list(db.snapshot().scan()), db.mvcc(b"held").versions) == ([], [], ())
        txn.rollback()


def test_a_wipe_removes_raw_data_from_regions_that_transactions_cannot_use(new_place):
    place = new_place("served v1")
    with place.connect_raw() as kv:
        kv.batch_put({b"a": b"v", b"z": b"v"})
        kv.split([b"k"])
        wipe(place.url, "1")
        assert list(kv.scan()) == []


PROJECT = """
import os, signal
import pytest

def crash(server):
    os.kill(server.pid, signal.SIGKILL)
    os.waitid(os.P_PID, server.pid, os.WEXITED | os.WNOWAIT)

@pytest.mark.parametrize("fault", ["pause", "kill", "stop", "crash", "resume"])
def test_leaves_a_fault(clean_tikv_server, fault):
    with clean_tikv_server.client() as client:
        assert client.add(b"k", b"v") is True
    crash(clean_tikv_server) if fault == "crash" else getattr(clean_tikv_server, fault)()

def test_the_guard_comes_last(tikv_db, pytikv_leak_guard):
    tikv_db.run(lambda txn: txn.put(b"k", b"v"))
"""


@pytest.mark.long(on_tikv=True)
@pytest.mark.process
@pytest.mark.timeout(400)
@posix_only("it pauses a server")
def test_the_next_test_gets_a_running_server(tmp_path, real_binaries):
    (tmp_path / "test_project.py").write_text(PROJECT)
    command = [sys.executable, "-m", "pytest", "-xq", "-p", "no:cacheprovider", "-W", "error"]
    command += [f"--pytikv-binaries={real_binaries}"] if real_binaries else []
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, "6 passed" in done.stdout) == (0, True), done.stdout + done.stderr
