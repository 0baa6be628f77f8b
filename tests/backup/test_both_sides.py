"""Nothing breaks a log or a copy in silence: not the source, not the target, and no other command."""

import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

import pytikv
from pytikv.backup import (
    BackupError,
    ChangesLost,
    Follow,
    TakenOver,
    VerifyFailed,
    backup,
    copy,
    list_backups,
    restore,
    unfinished,
    verify,
)
from pytikv.backup.folder.folders import Folder
from pytikv.client.handover import put_all
from pytikv.client.txn.admin.followers import NOTE_PREFIX
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.tools.bench.stores import TxnStore, drive
from tests.backup.following import IMPATIENT_COMMAND, at_once, restored, running
from tests.backup.running import command

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")


def everything(url):
    """Return all pairs, also the reserved ones."""
    with pytikv.TransactionClient.connect(url) as db:
        return dict(db.snapshot().scan()) | dict(db.snapshot().scan_prefix(NOTE_PREFIX))


def put_back(data, url, pairs):
    """Give a store earlier contents in a way that no watch sees, as restoring its disk does."""
    with pytikv.TransactionClient.connect(url) as db, db.begin(txn_source=256) as txn:
        txn.batch_delete(everything(url).keys() - pairs.keys())
        put_all(txn, pairs)


@pytest.mark.long
@pytest.mark.breaks_watches
@pytest.mark.parametrize("function", [backup, copy])
def test_a_directory_that_was_put_back_ends_the_follower(data, tmp_path, monkeypatch, function):
    """The restored store may reuse the timestamps of lost commits, so watches cannot be checked against it."""
    # A store that opens again begins ahead of the clock by this much, and a copy waits for it.
    monkeypatch.setattr("pytikv.server.pd.state.tso.WINDOW_MS", 200)
    source = data.filled(f"embedded://{tmp_path}/shop", txn=3, raw=0)
    target = tmp_path / "log" if function is backup else data.new()
    with running(function, source, target):
        pass
    shutil.copytree(tmp_path / "shop", tmp_path / "saved")
    with running(function, source, target) as follower:
        data.put(source, {b"lost": b"1"})
        follower.catch_up()
    last = data.txn(source)
    shutil.rmtree(tmp_path / "shop")
    shutil.copytree(tmp_path / "saved", tmp_path / "shop")
    with pytest.raises(ChangesLost, match="reset to an earlier state"):
        function(source, target, follow=at_once())
    if function is backup:
        assert "reset to" in list_backups(target)[0].ended
        assert restored(target, "latest") == last


@pytest.mark.parametrize("function", [backup, copy])
def test_a_source_that_is_put_back_under_a_running_follower_ends_it(data, folder, function):
    source = data.filled(txn=3, raw=0)
    with running(function, source, folder if function is backup else data.new()) as follower:
        earlier = everything(source)
        data.put(source, {b"lost": b"1"})
        follower.catch_up()
        put_back(data, source, earlier)
        with pytest.raises(ChangesLost, match="reset to an earlier state"):
            follower.result()


def test_a_target_that_is_put_back_under_a_running_follower_gets_the_changes_again(data, caplog):
    source, target = data.filled(txn=3, raw=0), data.new()

    def go_back():
        follower.on_report = lambda: None
        put_back(data, target, earlier)

    with running(copy, source, target) as follower:
        earlier = everything(target)
        data.put(source, {b"key": b"1"})
        follower.catch_up()
        follower.on_report = go_back
        follower.catch_up()
        follower.stop()
    assert data.txn(target) == data.txn(source)
    assert "has an older position than this follower wrote" in caplog.text


def test_a_watch_of_the_source_does_not_see_the_follower_work(data, folder):
    source = data.new()
    with (
        running(backup, source, folder) as follower,
        pytikv.TransactionClient.connect(source) as db,
        db.watch() as watch,
    ):
        for key in (b"first", b"second"):
            data.put(source, {key: b"1"})
            follower.catch_up()
        assert [next(watch).key for _ in range(2)] == [b"first", b"second"]


def test_cleaning_up_after_a_benchmark_leaves_the_note_of_a_follower(data, folder):
    source = data.filled(txn=300, raw=0)
    backup(source, folder, follow=at_once())
    with pytikv.TransactionClient.connect(source) as db:
        drive(TxnStore(db, list).clear(b"key_"))
    assert backup(source, folder, follow=at_once()).changes == 300
    assert len(data.txn(source)) == 2


@pytest.mark.long
def test_the_benchmark_does_not_end_a_log(data, folder):
    source = data.filled(txn=3, raw=0)
    before = data.txn(source)
    with running(backup, source, folder) as follower:
        words = ["--records", 20, "--operations", 5, "--threads", 1, "--url", source]
        command("bench", "ycsb", "a", "--api", "txn", *words)
        follower.stop()
    assert restored(folder, "latest") == data.txn(source) == before


@pytest.mark.parametrize(("flags", "hands_over"), [([], True), (["--hand-over"], True), (["--no-hand-over"], False)])
def test_the_command_hands_over_unless_it_is_told_not_to(data, folder, monkeypatch, flags, hands_over):
    given = []

    def stop_at_once(*arguments, follow, **options):
        given.append(follow)
        follow.stop()
        return backup(*arguments, follow=follow, **options)

    monkeypatch.setattr("pytikv.backup.backup", stop_at_once)
    command("backup", folder, "--url", data.new(), "--follow", *flags)
    assert [follow.hand_over for follow in given] == [hands_over]


@pytest.mark.parametrize("flag", ["--hand-over", "--no-hand-over"])
def test_the_choice_about_handing_over_needs_a_follower(data, folder, flag):
    assert f"error: {flag} needs --follow" in command("backup", folder, "--url", data.new(), flag, code=2).stderr
    assert not folder.exists()


@pytest.mark.parametrize("function", [backup, copy])
def test_a_follower_that_cannot_begin_does_not_hold_back_garbage_collection(data, folder, monkeypatch, function):
    def refuse(*arguments):
        raise BackupError("access denied")

    monkeypatch.setattr(Folder, "create", refuse)
    monkeypatch.setattr("pytikv.backup.store.writer.wait_for_clock", refuse)
    source = data.filled(txn=3, raw=0)
    with pytest.raises(BackupError, match="access denied"):
        function(source, folder if function is backup else data.new(), follow=True)
    with pytikv.TransactionClient.connect(source) as db:
        # The barrier of the snapshot lasts only for minutes.
        db.delete_gc_barrier(StoredName(re.search(r"pytikv-(backup|copy)-\d+", db.gc(life_time=0).blocker)[0]))
        assert not db.gc(life_time=0).blocker


def test_a_replaced_follower_that_wakes_up_with_an_error_leaves_the_head_of_its_successor(data, folder):
    source, heads = data.filled(txn=3, raw=0), {}

    def oversleep():
        first.on_report = lambda: None
        backup(source, folder, follow=at_once())
        heads.update({path: path.read_bytes() for path in folder.glob("log-*.json")})
        raise BackupError("cannot write")

    with running(backup, source, folder) as first:
        first.on_report = oversleep
        with pytest.raises(TakenOver):
            first.result()
    assert [path.read_bytes() for path in heads] == list(heads.values()) != []


def test_a_log_continues_without_the_plan_of_its_backup(data, folder):
    source = data.filled(txn=3, raw=0)
    backup(source, folder, follow=at_once())
    (folder / "backup-plan.json").unlink()
    data.put(source, {b"key": b"value"})
    backup(source, folder, follow=at_once())
    assert restored(folder, "latest") == data.txn(source)


def test_a_damaged_log_is_left_out_only_on_request(data, folder):
    source, target = data.filled(txn=3, raw=0), data.new()
    backup(source, folder, follow=at_once())
    next(folder.glob("log-*.json")).write_bytes(b"")
    with pytest.raises(VerifyFailed, match="damaged"):
        verify(folder, source)
    with pytest.raises(BackupError, match="--to backup"):
        restore(folder, target)
    restore(folder, target, to="backup")
    assert data.txn(target) == data.txn(source)


def test_a_store_is_not_compared_with_itself(data):
    source = data.filled(txn=3, raw=0)
    with pytest.raises(pytikv.InvalidArgument, match="the source and the copy are both"):
        verify(source, source)


def test_without_handing_over_the_older_of_two_logs_stays_open(data, tmp_path):
    source, follow = data.filled(txn=3, raw=0), Follow(hand_over=False)
    with running(backup, source, tmp_path / "older", follow) as older, running(backup, source, tmp_path / "newer"):
        older.stop()
        data.put(source, {b"key": b"value"})
        with pytikv.TransactionClient.connect(source) as db:
            db.gc(life_time=0)
        assert backup(source, tmp_path / "older", follow=at_once()).changes == 1


def test_to_takes_the_times_that_backups_prints(data, folder):
    source = data.filled(txn=3, raw=0)
    backup(source, folder, follow=at_once())
    for time in command("backups", folder).stdout.split("\t")[2].split(" to "):
        target = data.new()
        assert "is read as UTC" in command("restore", folder, "--url", target, "--to", time).stderr
        assert data.txn(target) == data.txn(source)
    assert "needs a zone" in command("verify", folder, "--to", time.replace(" ", "T"), code=2).stderr


@pytest.mark.long
@pytest.mark.process
def test_a_copy_finishes_with_code_0_although_ctrl_c_has_ended_the_reader_of_its_output(data, keyspaces):
    source, target = data.filled(keyspaces(), txn=3, raw=0), keyspaces()
    words = [sys.executable, "-c", IMPATIENT_COMMAND, "copy", source, target, "--follow"]
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment) as process:
        try:
            assert any(b"following" in line for line in process.stdout)
            process.stdout.close()
            process.send_signal(signal.SIGINT)
            assert process.wait(100) == 0
        finally:
            process.kill()
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])
