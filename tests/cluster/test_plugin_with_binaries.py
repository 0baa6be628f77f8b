"""The pytest plugin's option for real servers, in a separate project. Without real ones, stand-ins take their place."""

import os
import signal
import subprocess
import sys

import pytest

import pytikv
from pytikv.cluster import ClusterError
from pytikv.testing.real_stores import RealStores
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

PROJECT = """
import asyncio
import pytest

@pytest.mark.parametrize("again", [False, True])
def test_stores_are_empty_and_apart(tikv, tikv_db, again):
    assert (list(tikv.scan()), list(tikv_db.snapshot().scan())) == ([], [])
    tikv.put(b"k", b"raw")
    with tikv_db.begin() as txn:
        txn.insert(b"k", b"txn")
    assert list(tikv.scan()) == [(b"k", b"raw")]

def test_asyncio(async_tikv_db):
    async def body():
        async with async_tikv_db as db:
            assert await db.snapshot().get(b"k") is None
            assert await db.split([b"k"]), "an embedded store has no regions"
    asyncio.run(body())
"""

SERVER = """
import pytest, pytikv

def test_faults(clean_tikv_server):
    server = clean_tikv_server
    with server.client() as client:
        client.put(b"k", b"v")
        server.pause()
        with pytest.raises((pytikv.DeadlineExceeded, pytikv.ConnectionFailed)):
            client.with_options(timeout=0.2).get(b"k")
        server.resume()
        pid = server.pid
        server.restart(kill=True)
        assert server.pid != pid and server.log_tail()
        assert client.get(b"k") == b"v"
        server.clear()
        assert client.get(b"k") is None
"""


@pytest.fixture
def folder(real_binaries, binaries):
    return real_binaries or str(binaries)


def run_pytest(directory, tests, *arguments):
    (directory / "test_project.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "error", *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=300, check=False)
    return done.stdout + done.stderr


@pytest.mark.parametrize("version", ["2", pytest.param("1", marks=pytest.mark.long)])
def test_each_test_gets_empty_stores(tmp_path, folder, version):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npytikv_api_version = {version}\npytikv_binaries = {folder}\n")
    output = run_pytest(tmp_path, PROJECT)
    assert "3 passed" in output, output


@pytest.mark.long
def test_the_server_keeps_its_methods(tmp_path, folder):
    output = run_pytest(tmp_path, SERVER, f"--pytikv-binaries={folder}")
    assert "1 passed" in output, output


@pytest.mark.long
@pytest.mark.parametrize(("value", "said"), [("nowhere", "`tiup install pd tikv`"), ("", "is empty")])
def test_no_test_runs_without_the_binaries(tmp_path, value, said):
    output = run_pytest(tmp_path, PROJECT, f"--pytikv-binaries={value}")
    assert said in output
    assert "passed" not in output


@pytest.mark.long
def test_a_cluster_is_reused_until_a_test_changes_it_for_good(folder, monkeypatch):
    monkeypatch.setattr("pytikv.client.txn.gc.visibility.Visibility.notice_s", 0.0)

    def use(work):
        with stores.empty("1") as url, pytikv.TransactionClient.connect(url) as db:
            assert list(db.snapshot().scan()) == []
            db.run(lambda txn: txn.put(b"k", b"v"))
            work(db)
            return stores._pool[0].cluster

    def split(db):
        with stores._pool[0].cluster.client() as kv:
            (made,) = kv.split([b"k"])
        stores._pool[0].cluster.launcher.region(made)

    stores = RealStores(folder)
    try:
        first = use(lambda db: None)
        assert use(lambda db: db.set_gc_barrier("left", db.current_timestamp(), 600)) is first
        assert use(split) is first
        second = use(lambda db: db.gc(0))
        assert second is not first
        with pytest.raises(ClusterError, match="store-1 exited"), stores.empty("1"):  # noqa: PT012  # raised at its end
            third = stores._pool[0].cluster
            assert third is not second
            os.kill(third.stores[0].pid, signal.SIGKILL)
            until(lambda: third.launcher.processes.exit_code("store-1") is not None)
    finally:
        stores.close()
