"""The commands with `--follow` as processes: signals, output, metrics, and what the guides tell an operator to do."""

import json
import re
import signal
import socket
import sys
import threading
import urllib.request

import pytest

import pytikv
from pytikv.backup import backup, copy, list_backups, unfinished
from pytikv.backup.job import Job
from tests.backup.following import Process, restored, running
from tests.backup.running import command, follower_container, probe
from tests.support.places import _leave_locks
from tests.support.waiting import until

pytestmark = pytest.mark.process


@pytest.mark.long(on_tikv=True)
def test_the_switch_over(data, keyspaces, tmp_path):
    source, target = data.filled(keyspaces(), txn=20, raw=3), keyspaces()
    with Process(tmp_path / "copy", "copy", source, target, "--kind", "txn") as follower:
        follower.wait_for("s behind")
        command("verify", source, "--against", target)
        data.put(source, {b"key_0001": None, b"last": b"write"})
        follower.stop(signal.SIGINT)
    assert "followed 2 changes up to" in follower.stdout
    command("copy", source, target, "--kind", "raw")
    command("verify", source, "--against", target)
    assert (data.both(target), unfinished(target)) == (data.both(source), [])
    data.put(source, {b"too": b"late"})
    assert "b'too' is missing in the copy" in command("verify", source, "--against", target, code=1).stdout


@pytest.mark.long
def test_a_second_signal_pauses_a_copy(data, keyspaces, tmp_path):
    source, target = data.filled(keyspaces(), txn=20, raw=0), keyspaces()
    with pytikv.TransactionClient.connect(source) as db, Process(tmp_path / "copy", "copy", source, target) as follower:
        follower.wait_for()
        # The lock keeps the follower from catching up.
        _leave_locks(db, [b"locked"])
        follower.send(signal.SIGINT)
        follower.wait_for("a second signal exits at once")
        reports = follower.stderr.count("following,")
        until(lambda: follower.stderr.count("following,") > reports + 1, 60)
        follower.stop(signal.SIGINT, code=130)
        assert unfinished(target)
        db.resolve_locks()
        follower.start()
        follower.wait_for()
        follower.stop()
    assert data.txn(target) == data.txn(source)


@pytest.mark.long(on_tikv=True)
def test_sigterm_pauses_a_copy_and_finish_ends_it(data, keyspaces, tmp_path):
    source, target = data.filled(keyspaces(), txn=20, raw=0), keyspaces()
    with Process(tmp_path / "copy", "copy", source, target) as follower:
        for value in (b"1", b"2"):
            follower.wait_for()
            follower.stop(signal.SIGTERM, code=143)
            assert "the copy is paused" in follower.stderr
            assert unfinished(target)
            data.put(source, {b"stock": value})
            if value == b"1":
                follower.start()
    assert "cannot see a program that writes less often" in command("copy", source, target, "--finish").stderr
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGTERM")
@pytest.mark.usefixtures("no_waits")
def test_sigterm_during_the_initial_copy_pauses_it_too(data, monkeypatch):
    source, target = data.filled(txn=20, raw=0), data.new()
    with monkeypatch.context() as patch:
        count = Job.count
        patch.setattr(Job, "count", lambda *args: terminate_once() or count(*args))
        signalled = threading.Event()

        def terminate_once():
            if not signalled.is_set():
                signalled.set()
                signal.getsignal(signal.SIGTERM)(signal.SIGTERM, None)

        command("copy", source, target, "--follow", code=143)
    assert [marker.position for marker in unfinished(target)] == [None]
    command("copy", source, target, "--finish")
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])


@pytest.mark.usefixtures("no_waits")
def test_the_target_can_be_used_after_its_source_is_lost(data):
    source, target = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, target):
        pass
    [marker] = unfinished(target)
    data.put(target, {marker.key: None})
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@pytest.mark.usefixtures("no_waits")
def test_the_deployment_starts_on_an_empty_keyspace(data, folder):
    probe(folder, code=1)
    with running(backup, data.new(), folder):
        probe(folder, code=0)
        assert "add --allow-empty" in command("backups", folder, "--max-age", "2m", code=1).stderr
    command("backups", folder, "--allow-empty", code=2)


@pytest.mark.long
def test_the_deployment_begins_a_new_backup_without_a_gap(data, keyspaces, tmp_path):
    container, source = follower_container(), data.filled(keyspaces(), txn=20)

    def start(folder, port):
        words = [word.replace("$(FOLDER)", str(folder)) for word in container["command"][1:] if word != "--follow"]
        words = [word.replace("0.0.0.0:9464", f"127.0.0.1:{port}") for word in words]
        return Process(tmp_path / f"pod-{folder.name}", *words, "--url", source, "--json")

    root, port = tmp_path / "backups", free_port()
    with start(root / "first", port) as old:
        old.wait_for('"lag": ')
        probe(root / "second", code=1)
        with start(root / "second", 0) as new:
            until(lambda: new.is_running() and any(info.until for info in list_backups(root / "second")), 120)
            probe(root / "second", code=0)
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
                assert re.search(rb'tikv_follower_lag_seconds\{operation="backup".*\} \d', response.read())
            old.stop()
            data.put(source, {b"key": b"value"})
            new.stop()
    first, second = list_backups(root)
    assert second.ts < first.until_ts == json.loads(old.stdout)["position"]
    assert all(json.loads(line) for line in old.stderr.splitlines())
    command("backups", root, "--prune", "--keep", "1", "--yes")
    assert [info.folder for info in list_backups(root)] == [second.folder]
    assert restored(root / "second", "latest") == data.txn(source)
