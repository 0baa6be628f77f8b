"""A program that exits without `close` finishes its background work, within a limit."""

import subprocess
import sys
import warnings
from types import SimpleNamespace

import pytest

import pytikv
from pytikv.client.txn.backend import background
from pytikv.rt.caller import CallerRuntime
from pytikv.settings.url import Target

PROGRAM = """
import sys
import pytikv
from pytikv.client.txn.backend import background

# The job begins so late that an exit which does not wait always drops it.
background.GATHER_S = {delay_s}
background.EXIT_S = {limit_s}
db = pytikv.TransactionClient.connect(sys.argv[1], timeout=3600)
with db.begin(pessimistic=True) as txn:
    txn.get_for_update(b"k")
    sys.exit(7)
"""


def exit_with_a_lock(url: str, *, delay_s: float, limit_s: float) -> None:
    command = [sys.executable, "-c", PROGRAM.format(delay_s=delay_s, limit_s=limit_s), url]
    program = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert program.returncode == 7
    assert "Traceback" not in program.stderr


def lock_at_once(url: str) -> None:
    with pytikv.TransactionClient.connect(url) as db, db.begin(pessimistic=True) as txn:
        txn.lock_keys([b"k"], wait=0)


@pytest.mark.long(on_tikv=True)
def test_the_exit_releases_the_locks_of_a_block_that_it_ended(clean_tikv_server) -> None:
    exit_with_a_lock(clean_tikv_server.url, delay_s=0.2, limit_s=60)
    lock_at_once(clean_tikv_server.url)


@pytest.mark.long(on_tikv=True)
def test_the_exit_does_not_wait_for_work_that_hangs(clean_tikv_server) -> None:
    exit_with_a_lock(clean_tikv_server.url, delay_s=3600, limit_s=0.1)


def test_the_exit_waits_only_for_blocking_clients_of_a_cluster(monkeypatch):
    def connection(rt, scheme, shared):
        return SimpleNamespace(rt=rt, place=Target(scheme), backend=SimpleNamespace(shared=shared))

    def unanswered(name):
        async def job():
            done.append(name)

        work = background.Background(db._rt, 1)
        work.unanswered[name] = job, name
        return {background.Background: work}

    done = []
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        connections = [
            connection(db._rt, "tikv", {}),
            connection(db._rt, "embedded", unanswered("embedded")),
            connection(object(), "tikv", unanswered("asyncio")),
            connection(db._rt, "tikv", unanswered("blocking")),
        ]
        monkeypatch.setattr(background, "open_connections", lambda: connections)
        background._drain_at_exit()
        assert done == ["blocking"]


def test_a_second_exit_hook_leaves_closed_runtimes_alone(monkeypatch):
    # A worker that imports pytikv after its fork runs the exit handler first, and then multiprocessing's finalizer.
    rt = CallerRuntime()
    shared = {background.Background: background.Background(rt, 1)}
    connection = SimpleNamespace(rt=rt, place=Target("tikv"), backend=SimpleNamespace(shared=shared))
    monkeypatch.setattr(background, "open_connections", lambda: [connection])
    rt.close()
    with warnings.catch_warnings(record=True, action="always") as caught:
        background._drain_at_exit()
    assert caught == []
