"""Interrupted runs continue, garbage collection waits, and half-done work never passes for whole."""

import dataclasses
import errno
import os
import threading
import time

import pytest

import pytikv
from pytikv.backup import BackupError, VerifyFailed, backup, copy, restore, unfinished, verify
from pytikv.client.txn.for_tables.barrier import HeldBarrier
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.model import Table
from pytikv.model.export import export
from tests.backup.running import collect

pytestmark = pytest.mark.usefixtures("small_parts")


def interrupt(function, *args, on_progress, **options):
    with pytest.raises(KeyboardInterrupt):
        function(*args, on_progress=on_progress, **options)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("pairs", [1, 100, 262])
def test_a_backup_continues_at_its_timestamp(data, folder, pairs):
    source, target = data.filled(), data.new()
    before = data.both(source)
    interrupt(backup, source, folder, on_progress=data.stop_after(pairs))
    for use in (lambda: verify(folder), lambda: restore(folder, target)):
        with pytest.raises(BackupError, match="is unfinished"):
            use()
    kept = {path: path.stat().st_ino for path in folder.glob("*.zst")}
    data.put(source, {b"key_0199": b"later"})
    assert "pytikv-backup" in collect(source).blocker
    report = backup(source, folder)
    assert (report.continued, report.pairs) == (True, 262)
    assert {path: path.stat().st_ino for path in kept} == kept
    assert collect(source).blocker == ""
    restore(folder, target)
    assert data.both(target) == before


def test_a_continued_backup_replaces_torn_and_temporary_files(data, folder):
    source = data.filled()
    interrupt(backup, source, folder, on_progress=data.stop_after(200), jobs=1)
    torn = sorted(folder.glob("txn-*"))[1]
    torn.write_bytes(torn.read_bytes()[:20])
    # In a container, the next run has the same process id.
    (folder / f".manifest.json.{os.getpid()}.part").write_text("{")
    backup(source, folder)
    verify(folder, source)
    assert not list(folder.glob(".*"))


def test_a_full_disk_stops_a_backup_until_there_is_room(data, folder, monkeypatch):
    source, syncs = data.filled(), iter(range(6))

    def fsync(_):
        if next(syncs, None) is None:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fsync)
        with pytest.raises(BackupError, match=r"cannot write .*\.zst: No space left on device"):
            backup(source, folder)
    assert not (folder / "manifest.json").exists()
    assert backup(source, folder).continued
    verify(folder, source)


@pytest.mark.parametrize("pairs", [50, 202], ids=["half-way", "after the last read"])
@pytest.mark.parametrize("operation", [backup, copy])
def test_a_run_that_was_overtaken_fails_and_must_start_over(data, folder, operation, pairs):
    source = data.filled(raw=0)
    target = folder if operation is backup else data.new()

    def overtake(report):
        if report.pairs >= pairs:
            collect(source, ignoring=f"pytikv-{operation.__name__}-{report.ts}")

    for on_progress in (overtake, None):
        with pytest.raises(pytikv.SnapshotTooOld, match="must start over"):
            operation(source, target, kind="txn", on_progress=on_progress)
    assert unfinished(target) if operation is copy else not (folder / "manifest.json").exists()
    data.put(source, {b"key_0000": None})
    assert not operation(source, target, kind="txn", start_over=True).continued
    if operation is backup:
        verify(folder, source)
    else:
        assert data.txn(target) == data.txn(source)


def test_a_barrier_is_renewed_until_its_block_ends(data, monkeypatch):
    url = data.filled(txn=1, raw=0)
    with pytikv.TransactionClient.connect(url) as db:
        monkeypatch.setattr("pytikv.client.txn.for_tables.barrier.BARRIER_TTL_S", 2)
        with HeldBarrier(db, "test") as ts:
            db.delete_gc_barrier(StoredName(f"pytikv-test-{ts}"))
            renewed = threading.Event()
            original = pytikv.AsyncTransactionClient.set_gc_barrier

            async def tell(*args):
                await original(*args)
                renewed.set()

            monkeypatch.setattr(pytikv.AsyncTransactionClient, "set_gc_barrier", tell)
            assert renewed.wait(30)
            assert collect(url).safe_point == ts
        assert collect(url).safe_point > ts


@pytest.mark.own_server("moves PD's clock")
def test_the_barrier_of_a_dead_backup_expires(data, folder, monkeypatch):
    now, ahead = time.time, [0]
    monkeypatch.setattr(time, "time", lambda: now() + ahead[0])
    source = data.filled(txn=20, raw=5)
    interrupt(backup, source, folder, on_progress=data.stop_after(1))
    assert collect(source).blocker
    ahead[0] = 610
    assert not collect(source).blocker


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("operation", "pairs"), [(restore, 1), (restore, 262), (copy, 100), (copy, 262)])
def test_a_half_done_target_is_recognized_and_continued(data, tmp_path, operation, pairs):
    store, target, folder = data.filled(), data.new(), tmp_path / "backup"
    before = data.both(store)
    backup(store, folder)
    source = folder if operation is restore else store
    interrupt(operation, source, target, on_progress=data.stop_after(pairs))
    data.put(store, {b"key_0199": b"later"})

    [marker] = unfinished(target)
    assert (marker.operation, marker.source) == (operation.__name__, str(source))
    with pytest.raises(VerifyFailed, match="holds an unfinished"):
        verify(folder, target)
    with pytest.raises(BackupError, match="holds an unfinished"):
        backup(target, tmp_path / "of a half")
    with pytest.raises(BackupError, match="holds an unfinished"):
        copy(data.filled(txn=1, raw=1), target)

    first = []
    report = operation(source, target, jobs=2, on_progress=lambda now: first.append(now.pairs))
    assert (report.continued, report.pairs) == (True, 262)
    assert pairs == 262 or first[0] >= pairs
    assert data.both(target) == before


def test_a_store_without_transactions_has_a_marker_too(data, folder):
    source, target = data.filled(txn=0), data.new("?api_version=1&ttl=on")
    backup(source, folder)
    interrupt(restore, folder, target, on_progress=data.stop_after(20))
    assert len(unfinished(target, kind="raw")) == 1
    assert restore(folder, target).continued
    assert data.raw(target) == data.raw(source)


def test_a_marker_of_another_range_is_neither_in_the_way_nor_copied(data):
    source, middle, target = data.filled(txn=20, raw=5), data.new(), data.new()
    interrupt(copy, source, middle, prefix=b"key_", on_progress=data.stop_after(5))
    copy(source, middle, start=b"l")
    copy(middle, target, start=b"l")
    assert data.txn(target) == {b"\xff" * 3: b"\0"}


def test_an_earlier_run_that_is_still_alive_stops(data, folder):
    source, target = data.filled(txn=20, raw=5), data.new()
    backup(source, folder)
    with pytest.raises(BackupError, match="has taken over") as caught:
        restore(folder, target, jobs=1, on_progress=lambda _: restore(folder, target))
    assert caught.value.outcome is pytikv.Outcome.UNDETERMINED
    assert data.both(target) == data.both(source)


@pytest.mark.long(on_tikv=True)
def test_a_commit_with_an_unknown_outcome_is_repeated(data, folder, monkeypatch):
    source, target = data.filled(), data.new()
    backup(source, folder)
    run, calls = pytikv.TransactionClient.run, iter(range(10_000))

    def lose_every_third_response(*args, **options):
        result = run(*args, **options)
        if next(calls) % 3 == 0:
            raise pytikv.CommitUndetermined("lost")
        return result

    monkeypatch.setattr(pytikv.TransactionClient, "run", lose_every_third_response)
    restore(folder, target, jobs=1)
    assert data.both(target) == data.both(source)


@dataclasses.dataclass
class Row:
    id: int


def test_a_raw_write_that_may_still_arrive_fails_the_run(data, monkeypatch):
    def hang(*args):
        calls.append(args)
        error = pytikv.ConnectionFailed("no response")
        error.outcome, error.retryable = pytikv.Outcome.UNDETERMINED, False
        raise error

    source, calls = data.filled(txn=0, raw=1), []
    monkeypatch.setattr(pytikv.RawClient, "batch_put", hang)
    with pytest.raises(pytikv.ConnectionFailed, match="run it again to continue"):
        copy(source, data.new())
    assert len(calls) == 1


@pytest.mark.parametrize("target", ["-", "rows.jsonl"])
def test_an_export_of_a_table_holds_the_same_barrier(data, tmp_path, monkeypatch, capsysbinary, target):
    monkeypatch.chdir(tmp_path)
    url, rows, blockers = data.new(), Table("row", Row, key="id"), []
    with pytikv.TransactionClient.connect(url) as db:
        db.run(rows.put_many, [Row(number) for number in range(600)])
        report = export(db, rows, target, on_progress=lambda _: blockers.append(collect(url).blocker))
        assert report.rows == 600
        assert all(f"pytikv-export-{report.ts}" in blocker for blocker in blockers)
        assert collect(url).blocker == ""
        with pytest.raises(pytikv.SnapshotTooOld):
            export(
                db,
                rows,
                target,
                on_progress=lambda now: now.rows == 600 and collect(url, ignoring=f"pytikv-export-{now.ts}"),
            )


@pytest.mark.parametrize(
    "step", ["marking.Markers.change", "marking.Markers.remove", "reader.HeldBarrier.__exit__", "writer.Writer.write"]
)
def test_an_error_after_the_first_change_never_says_that_nothing_was_written(data, monkeypatch, step):
    def fail(*args, **options):
        raise pytikv.InvalidArgument("refused")

    monkeypatch.setattr(f"pytikv.backup.store.{step}", fail)
    with pytest.raises(pytikv.InvalidArgument, match="is unfinished") as caught:
        copy(data.filled(txn=20, raw=5), data.new())
    assert caught.value.outcome is pytikv.Outcome.UNDETERMINED
