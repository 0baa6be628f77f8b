"""`pytikv tikv-server` as a process: its disk fails, or its PD is missing or belongs to another cluster."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pytikv import RawClient
from pytikv.errors import TikvError
from pytikv.testing import ServerProcess
from tests.support.waiting import until

PD = """
import sys
from pytikv.server.pd.config import PdProcessConfig
from pytikv.server.pd_process import main_pd
sys.exit(main_pd(PdProcessConfig(data_dir=sys.argv[1], client_urls=("http://127.0.0.1:0",))))
"""
STORE = """
import resource, sys
from pytikv.server.store_server import StoreServerConfig, main_store_server
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
sys.exit(main_store_server(StoreServerConfig(
    path=sys.argv[1], pd=(sys.argv[2],), addr="127.0.0.1:0", status_addr="127.0.0.1:0")))
"""


@contextmanager
def program(text: str, *arguments: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Run a server, and yield its process and address."""
    command = [sys.executable, "-c", text, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process, process.stdout.readline().split()[1].removeprefix("http://")
        finally:
            process.kill()


def fill(client: RawClient) -> None:
    for number in range(100):
        client.put(b"%d" % number, bytes(60_000))


@pytest.mark.long
def test_a_store_whose_disk_fails_ends_with_an_error(tmp_path: Path) -> None:
    with program(PD, str(tmp_path / "pd")) as (_, pd), program(STORE, str(tmp_path / "store"), pd) as (store, _):

        def has_ended_after_a_failure() -> bool:
            with pytest.raises(TikvError):
                fill(client.with_options(timeout=2))
            return store.poll() is not None

        with RawClient.connect(f"tikv://{pd}") as client:
            # On a busy machine, a write may time out before the disk is full.
            until(has_ended_after_a_failure)
        assert store.returncode == 1
        assert store.stderr is not None
        errors = store.stderr.read()
    assert "File too large" in errors
    assert "Traceback" not in errors


def tikv_server(pd: str) -> subprocess.Popen[str]:
    addresses = ["--pd", pd, "--addr", "127.0.0.1:0", "--status-addr", "127.0.0.1:0"]
    command = [sys.executable, "-m", "pytikv", "tikv-server", *addresses]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.long
def test_a_signal_ends_the_wait_for_pd() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        pd = f"127.0.0.1:{closed.getsockname()[1]}"
        with tikv_server(pd) as store:
            assert store.stderr is not None
            assert f"waiting for PD at {pd}" in store.stderr.readline()
            store.terminate()
            # The store ends at once, although it would wait 30 s for PD.
            assert store.wait(100) == 0


@pytest.mark.long
def test_a_pd_that_takes_no_stores() -> None:
    with ServerProcess() as server, tikv_server(server.pd_address) as store:
        _, errors = store.communicate(timeout=100)
        assert store.returncode == 1
        assert errors.endswith("accepts no stores: start one with `pytikv pd-server`\n")
