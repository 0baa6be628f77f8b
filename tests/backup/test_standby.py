"""A copy that follows for good: what its readers see, and what protects it after a failover."""

import pytest

import pytikv
from pytikv.backup import BackupError, TakenOver, backup, copy, restore, unfinished
from pytikv.backup.store import writer
from pytikv.client.handover import connect_for_admin
from tests.backup.following import at_once, now, restored, running, unwitnessed

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")


def fail_over(data, standby):
    [marker] = unfinished(standby)
    # A running follower writes the marker too, so the deletion may conflict.
    with pytikv.TransactionClient.connect(standby) as db:
        db.run(lambda txn: txn.delete(marker.key))


def interrupt_restore(data, folder, store, **options):
    with pytest.raises(KeyboardInterrupt):
        restore(folder, store, replace=True, on_progress=data.stop_after(1), **options)


def is_refused(store, prefix, position):
    """Return whether a position has ended. An open watch asks the same before it delivers a change of a run."""
    with connect_for_admin(pytikv.TransactionClient, store) as db:
        try:
            unwitnessed(db.watch(prefix=prefix, start_ts=position)).close()
        except pytikv.SnapshotTooOld:
            return True
    return False


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("earlier", ["standby", "restore"])
def test_starting_over_ends_positions_before_it_deletes(data, folder, monkeypatch, earlier):
    source, target = data.filled(txn=40, raw=0), data.new()
    if earlier == "standby":
        with running(copy, source, target):
            pass
    else:
        backup(source, folder)
        interrupt_restore(data, folder, target)
    position, refused, clear = now(target), [], writer.clear

    def look_and_clear(*arguments):
        refused.append(is_refused(target, b"key_", position))
        clear(*arguments)

    monkeypatch.setattr(writer, "clear", look_and_clear)
    copy(source, target, start_over=True)
    assert refused == [True]
    assert data.txn(target) == data.txn(source)


def test_a_follower_says_that_its_marker_was_deleted(data):
    source, standby = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, standby) as follower:
        fail_over(data, standby)
        with pytest.raises(TakenOver, match=r"marker .* was deleted"):
            follower.result()


@pytest.mark.long(on_tikv=True)
def test_after_a_failover_only_starting_over_replaces_the_standby(data):
    source, standby = data.filled(txn=5, raw=0), data.filled(txn=1, raw=0)
    with running(copy, source, standby, replace=True):
        pass
    fail_over(data, standby)
    data.put(standby, {b"booking": b"1"})
    before, rebuilt = data.txn(standby), data.new()
    for origin, replace in [(source, False), (source, True), (rebuilt, True)]:
        with pytest.raises(BackupError, match=r"failover.*--replace --start-over"):
            copy(origin, standby, follow=at_once(), replace=replace)
    assert data.txn(standby) == before
    # A copy that has finished is no failover.
    for start_over in (True, False):
        copy(source, standby, follow=at_once(), replace=True, start_over=start_over)
        assert data.txn(standby) == data.txn(source)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("prefix", "is_late"), [(None, False), (b"key_", True)])
def test_a_restore_into_the_source_ends_the_positions_of_its_range_on_the_standby(data, folder, prefix, is_late):
    source, standby = data.filled(txn=20, raw=0), data.new()
    backup(source, folder)
    with running(copy, source, standby, prefix=prefix) as follower:
        position = now(standby)
        if is_late:
            follower.kill()
        restore(folder, source, prefix=b"key_000", replace=True)
        if not is_late:
            follower.catch_up()
            assert is_refused(standby, b"key_000", position)
    with running(copy, source, standby, prefix=prefix):
        assert is_refused(standby, b"key_000", position)
        assert not is_refused(standby, b"key_001", position)
        position = now(standby)
    with running(copy, source, standby, prefix=prefix):
        assert not is_refused(standby, b"key_000", position)


@pytest.mark.long(on_tikv=True)
def test_an_open_watch_of_the_standby_gets_no_change_of_a_restore(data, folder):
    source, standby = data.filled(txn=20, raw=0), data.new()
    backup(source, folder)
    with (
        running(copy, source, standby),
        pytikv.TransactionClient.connect(standby) as db,
        unwitnessed(db.watch(prefix=b"key_")) as changes,
    ):
        interrupt_restore(data, folder, source)
        with pytest.raises(pytikv.SnapshotTooOld):
            changes.poll(30)


@pytest.mark.long(on_tikv=True)
def test_a_standby_says_while_it_has_half_of_a_restore(data, folder):
    source, standby = data.filled(txn=40, raw=0), data.new()
    backup(source, folder)
    with running(copy, source, standby, prefix=b"key_") as follower:
        interrupt_restore(data, folder, source)
        follower.catch_up()
        [marker], [half] = unfinished(standby), unfinished(source)
        assert marker.source_holds == str(half)
        assert str(half) in str(marker)
        restore(folder, source, replace=True)
        follower.catch_up()
        assert not unfinished(standby)[0].source_holds


@pytest.mark.long(on_tikv=True)
def test_a_log_that_ends_in_a_restore_names_a_moment_before_it(data, folder, tmp_path, caplog):
    source, log = data.filled(txn=40, raw=0), tmp_path / "log"
    backup(source, folder)
    before = data.txn(source)
    backup(source, log, follow=at_once())
    interrupt_restore(data, folder, source)
    for _ in range(2):
        backup(source, log, follow=at_once())
        caplog.clear()
        assert restored(log, "latest") != before
        assert "in the middle of a restore" in caplog.text
        assert restored(log, int(caplog.text.partition("--to ")[2].split()[0])) == before
    restore(folder, source, replace=True)
    backup(source, log, follow=at_once())
    caplog.clear()
    assert restored(log, "latest") == before
    assert not caplog.text


def test_a_backup_of_a_standby_is_sent_to_the_source(data, folder):
    source, standby = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, standby), pytest.raises(BackupError, match="read its source instead"):
        backup(standby, folder)


def test_a_copy_finishes_if_the_response_to_the_deletion_of_its_marker_is_lost(data, monkeypatch):
    source, target, lost = data.filled(txn=5, raw=0), data.new(), []
    run = pytikv.TransactionClient.run

    def losing(db, function, *arguments, **options):
        result = run(db, function, *arguments, **options)
        if function.__qualname__.startswith("Markers.remove") and not lost:
            lost.append(function)
            raise pytikv.CommitUndetermined("the response was lost")
        return result

    monkeypatch.setattr(pytikv.TransactionClient, "run", losing)
    copy(source, target)
    assert (len(lost), unfinished(target), data.txn(target)) == (1, [], data.txn(source))


def test_the_lag_of_a_follower_is_the_age_of_its_position(data):
    source, lags = data.filled(txn=5, raw=0), []
    began = now(source)
    copy(source, data.new(), follow=at_once(), on_progress=lambda report: lags.append(report.lag or 0))
    assert 0 < max(lags) <= (now(source).physical_ms - began.physical_ms) / 1000 + 1
