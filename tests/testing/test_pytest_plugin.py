"""The pytest plugin in a separate project, which finds it by its entry point."""

import subprocess
import sys
from pathlib import Path

import pytest

import pytikv
from pytikv.testing.server import ServerProcess
from tests.support.windows import posix_only

PROJECT = """
import asyncio
import pytest
import pytikv
import threading

def test_embedded(tikv):
    assert list(tikv.scan()) == []
    tikv.put(b"k", b"v")
    assert tikv.get(b"k") == b"v"

def test_embedded_is_fresh(tikv):
    assert tikv.get(b"k") is None

def test_server(tikv_server):
    assert tikv_server.url.startswith("tikv://127.0.0.1:")
    with pytikv.RawClient.connect(tikv_server.url) as client:
        client.put(b"k", b"v")
        assert client.get(b"k") == b"v"
    tikv_server.clear()
    with tikv_server.client() as client:
        assert client.get(b"k") is None

def test_transactions(tikv_db):
    with tikv_db.begin() as txn:
        assert txn.get(b"k") is None
        txn.put(b"k", b"v")

def test_transactions_are_fresh(tikv_db):
    assert tikv_db.snapshot().get(b"k") is None

def test_asyncio(async_tikv, async_tikv_db):
    async def body():
        async with async_tikv as kv, async_tikv_db as db:
            await kv.put(b"k", b"v")
            assert await db.snapshot().get(b"k") is None
    asyncio.run(body())

@pytest.mark.parametrize("again", [False, True])
def test_clean_server(clean_tikv_server, again):
    with pytikv.TransactionClient.connect(clean_tikv_server.url) as db, db.begin() as txn:
        txn.insert(b"k", b"v")

def test_raw_client_beside_the_fixture(tikv_db):
    with pytikv.RawClient.connect(tikv_db) as kv:
        kv.put(b"k", b"v")

def test_names():
    from pytikv import testing
    assert all(getattr(testing, name) for name in testing.__all__)

def test_leak(monkeypatch, pytikv_leak_guard):
    monkeypatch.setattr("pytikv.testing.leaks._PATIENCE_SECONDS", 0.04)
    threading.Thread(target=threading.Event().wait, daemon=True, name="forgotten").start()
"""


@pytest.mark.long
@pytest.mark.process
def test_fixtures_in_a_separate_project(tmp_path: Path) -> None:
    (tmp_path / "test_project.py").write_text(PROJECT)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "-W",
        "error",
        "--rootdir",
        str(tmp_path),
    ]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert "11 passed, 1 error" in done.stdout, done.stdout + done.stderr
    assert "the test left behind: thread 'forgotten'" in done.stdout


WITH_API_VERSION = """
import json, urllib.request
import pytest

def storage(address):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/config", timeout=10) as response:
        shown = json.load(response)["storage"]
    return shown["api-version"], shown["enable-ttl"]

def test_embedded(tikv):
    assert (tikv.config.api_version, tikv.config.ttl) == (1, True)

def test_server(tikv_server):
    with tikv_server.client() as client:
        client.put(b"k", b"v", ttl=60)
        assert client.config.api_version == 1

def test_cluster(tikv_cluster):
    assert storage(tikv_cluster.stores[0].status_address) == (1, True)
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(
    ("version", "said"),
    [pytest.param("1ttl", "3 passed", marks=posix_only("it starts a cluster")), ("3", "must be 1, 1ttl or 2, not '3'")],
)
def test_fixtures_take_the_api_version_from_the_ini_file(tmp_path, monkeypatch, version, said):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npytikv_api_version = {version}\n")
    (tmp_path / "test_project.py").write_text(WITH_API_VERSION)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert said in done.stdout, done.stdout + done.stderr


WITH_STRICT = """
def test_options(tikv, tikv_db):
    for config in (tikv.config, tikv_db.config):
        print("options:", config.strict, config.isolation, config.atomic, config.retry_lost_writes)
"""


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(
    ("ini", "variable", "strict"),
    [(None, None, True), ("false", None, False), (None, "false", False), ("true", "false", True)],
)
def test_fixtures_take_strict_from_the_ini_file_or_the_environment(tmp_path, monkeypatch, ini, variable, strict):
    if variable:
        monkeypatch.setenv("PYTIKV_STRICT", variable)
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npytikv_strict = {ini}\n" if ini else "[pytest]\n")
    (tmp_path / "test_project.py").write_text(WITH_STRICT)
    command = [sys.executable, "-m", "pytest", "-qs", "-p", "no:cacheprovider", "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert done.stdout.count(f"options: {strict} serializable True False") == 2, done.stdout + done.stderr


def test_plugin_imports_nothing_early() -> None:
    code = (
        "import sys; before = set(sys.modules); import pytest; pytest_modules = set(sys.modules);"
        "import pytikv.testing.pytest_plugin;"
        "print(*sorted(m for m in set(sys.modules) - pytest_modules if m.partition('.')[0] != 'pytest'))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    loaded = done.stdout.split()
    heavy = (
        "google",
        "asyncio",
        "pytikv.client.raw.client",
        "pytikv.client.raw.blocking",
        "pytikv.server",
        "pytikv.proto",
    )
    assert [module for module in loaded if module.startswith(heavy)] == []
    assert "rocksdict" not in done.stdout


@pytest.mark.long
@pytest.mark.process
def test_server_process_keeps_its_data_and_its_address(tmp_path: Path) -> None:
    with ServerProcess(str(tmp_path / "data")) as server:
        url = server.url
        with server.client() as client:
            client.put(b"k", b"v")
        server.restart(kill=True)
        assert server.url == url
        with server.client() as client:
            assert client.get(b"k") == b"v"
        assert server.stop() == 0


@pytest.mark.long
@pytest.mark.process
def test_server_that_does_not_start_reports_why(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(RuntimeError, match=r"its log ends with: .*pytikv serve: "):
        ServerProcess(str(tmp_path / "file" / "data")).start()


@pytest.mark.long
@pytest.mark.process
def test_calls_to_a_paused_server_end_by_their_deadline() -> None:
    with ServerProcess() as server, server.client() as client:
        client.put(b"k", b"v")
        server.pause()
        with pytest.raises((pytikv.DeadlineExceeded, pytikv.ConnectionFailed)):
            client.with_options(timeout=0.3).get(b"k")
        server.resume()
        assert client.with_options(timeout=10.0).get(b"k") == b"v"
        server.pause()
        assert server.stop() == 0
