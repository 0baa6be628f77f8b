"""Backups, restores and copies end with the same data on any executor, however they are interrupted."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest

import pytikv
from pytikv.backup import BackupError, PartsLost, RangeChanged, TakenOver, backup, copy, restore, unfinished
from pytikv.backup.format import parts
from pytikv.backup.store import marking, writer
from pytikv.client.handover import connect_for_admin
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs import dispatch, engine
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.stored import cancel_job, limit_job
from tests.backup.following import at_once
from tests.backup.running import command, interrupted_backup
from tests.backup.workers import process_pool
from tests.jobs.counting import call, stored_jobs
from tests.support.executors import Elsewhere

pytestmark = pytest.mark.usefixtures("small_parts")

PAIRS = 82


def once_marked(url, act):
    """Return an executor that calls `act` before the first task at which the store has a marker."""
    waiting = [act]
    return Elsewhere(before=lambda _: waiting and unfinished(url) and waiting.pop()())


@pytest.fixture(autouse=True)
def no_wait_for_raw_writes(monkeypatch):
    """A successor waits for the raw writes of workers. Those of these tests have ended by then."""
    monkeypatch.setattr(writer, "marking", type("Marking", (), {"RAW_LEASE_S": 0}))


@pytest.fixture
def short_turns(monkeypatch):
    monkeypatch.setattr(engine, "SLICE_S", 0)


@pytest.fixture
def source(data, keyspaces):
    url = data.filled(keyspaces(), txn=70, raw=10)
    split(url, b"key_0040")
    return url


def split(url, *keys):
    with connect_for_admin(pytikv.TransactionClient, url) as db:
        db.split(keys)


def interrupt(function, *args, **options):
    with pytest.raises(KeyboardInterrupt):
        function(*args, **options)


@pytest.mark.long(on_tikv=True)
@pytest.mark.usefixtures("short_turns")
def test_turns_that_run_twice_amid_splits_and_writes(data, keyspaces, source, folder):
    def disturb(number):
        if number == 4:
            for url in (source, restored, copied):
                split(url, next(borders))
            data.put(source, {b"key_0199": b"later"})

    borders = (b"key_%04d" % number for number in range(68, 0, -7))
    before, restored, copied = data.both(source), keyspaces(), keyspaces()
    assert backup(source, folder, executor=Elsewhere(2, disturb)).pairs == PAIRS
    assert restore(folder, restored, executor=Elsewhere(2, disturb)).pairs == PAIRS
    assert copy(restored, copied, executor=Elsewhere(2, disturb)).pairs == PAIRS
    assert data.both(restored) == data.both(copied) == before


@pytest.mark.long(on_tikv=True)
@pytest.mark.usefixtures("short_turns")
@pytest.mark.parametrize("first", ["threads", "workers"])
def test_a_run_continues_with_another_executor(data, keyspaces, source, folder, first):
    before, restored, copied = data.both(source), keyspaces(), keyspaces()
    with ThreadPoolExecutor(3) as threads:
        one, other = (None, Elsewhere()) if first == "threads" else (Elsewhere(), threads)
        for function, *ends in ((backup, source, folder), (restore, folder, restored), (copy, restored, copied)):
            interrupt(function, *ends, executor=one, on_progress=data.stop_after(55))
            kept = {path: path.stat().st_ino for path in folder.glob("*.zst")}
            report = function(*ends, executor=other)
            assert (report.continued, report.pairs) == (True, PAIRS)
            assert {path: path.stat().st_ino for path in kept} == kept
    assert data.both(restored) == data.both(copied) == before


@pytest.mark.process
@pytest.mark.long
def test_a_process_pool_and_the_option_of_the_commands(data, keyspaces, source, folder):
    restored, copied = keyspaces(), keyspaces()
    with process_pool() as pool:
        backup(source, folder, executor=pool)
        data.put(restored, {b"in the way": b""})
        restore(folder, restored, replace=True, executor=pool)
    command("copy", restored, copied, "--processes", 1)
    assert data.both(copied) == data.both(source)


@pytest.mark.long(on_tikv=True)
def test_workers_encrypt_decrypt_and_read_the_log_and_tasks_show_no_secret(data, keyspaces, source, folder):
    identity = pytest.importorskip("pyrage").x25519.Identity.generate()
    workers, target = Elsewhere(), keyspaces()
    options = {"kind": "txn", "encrypt_to": str(identity.to_public()), "executor": workers}
    backup(source, folder, follow=at_once(), **options)
    data.put(source, {b"key_0001": None, b"key_0150": b"later", b"new": b""})
    backup(source, folder, follow=at_once(), **options)
    restore(folder, target, identity=str(identity), to="latest", executor=workers)
    assert data.txn(target) == data.txn(source)
    assert not any("AGE" in task or "key_" in task or str(folder) in task for task in workers.shown)


@pytest.mark.long(on_tikv=True)
@pytest.mark.usefixtures("short_turns")
def test_the_caller_learns_which_parts_the_workers_have_skipped(data, keyspaces, source, folder):
    backup(source, folder)
    damaged = sorted(folder.glob("txn-*"))[1]
    damaged.write_bytes(damaged.read_bytes()[::-1])
    losses = []
    for executor in (None, Elsewhere()):
        with pytest.raises(PartsLost) as caught:
            restore(folder, target := keyspaces(), skip_damaged=True, executor=executor)
        losses.append((caught.value.lost, caught.value.problems, caught.value.pairs, data.both(target)))
    assert losses[0] == losses[1]


@pytest.mark.long(on_tikv=True)
def test_a_worker_overwrites_nothing_and_stops_when_another_run_has_taken_over(data, keyspaces, source, folder):
    backup(source, folder)
    changed, taken = keyspaces(), keyspaces()
    with pytest.raises(RangeChanged, match="key_0199"):
        restore(folder, changed, executor=once_marked(changed, lambda: data.put(changed, {b"key_0199": b"x"})))
    assert data.txn(changed)[b"key_0199"] == b"x"

    def take_over():
        restore(folder, taken)
        data.put(taken, dict.fromkeys(data.txn(taken)))

    with pytest.raises(TakenOver):
        restore(folder, taken, executor=once_marked(taken, take_over))
    assert data.txn(taken) == {}


@pytest.mark.long
@pytest.mark.own_server("needs an embedded store")
def test_what_workers_cannot_reach_is_refused_before_anything_is_written(data, keyspaces, source, tmp_path):
    embedded, served, folder = data.filled(), keyspaces(), tmp_path / "backup"
    with pytest.raises(InvalidArgument, match="embedded store belongs to one process"):
        backup(embedded, folder, executor=Elsewhere())
    assert not folder.exists()
    with pytest.raises(InvalidArgument, match="embedded store belongs to one process"):
        copy(embedded, served, executor=Elsewhere())
    with pytest.raises(WrongType, match="executor must be"):
        backup(source, folder, executor=4)
    backup(source, folder)
    with pytest.raises(BackupError, match="there is no backup in"):
        restore(folder, served, executor=Elsewhere(before=lambda _: shutil.rmtree(folder)))
    assert data.both(served) == ({}, {})


def test_a_worker_with_a_folder_of_its_own_writes_no_part(source):
    memory, url = fsspec.filesystem("memory"), "memory://of-each-process"
    with pytest.raises(BackupError, match="use a shared folder"):
        backup(source, url, executor=Elsewhere(before=lambda number: number and memory.rm(url, recursive=True)))
    assert not memory.exists(url)


@pytest.mark.long(on_tikv=True)
def test_the_temporary_file_of_a_killed_worker_is_removed(source, folder):
    draft = folder / ".txn-000000-000000-0123456789abcdef.zst.1.part"
    backup(source, folder, executor=Elsewhere(before=lambda number: number == 2 and draft.touch()))
    assert not list(folder.glob(".*"))


@pytest.mark.long(on_tikv=True)
def test_a_backup_leaves_no_key_in_its_source(data, source, folder):
    def reserved():
        with pytikv.TransactionClient.connect(source) as db:
            return list(db.snapshot().scan_prefix(marking.MARKER_PREFIX))

    interrupted_backup(source, folder, executor=Elsewhere())
    assert reserved() == []


@pytest.mark.parametrize("operation", [backup, restore, copy])
def test_the_rate_limits_all_threads_together(data, folder, monkeypatch, operation):
    """The test's budget adds up the waits, and lets every turn begin at once."""
    source, paid = data.filled(raw=0), []
    if operation is restore:
        backup(source, folder)
    monkeypatch.setattr(parts, "PART_BYTES", 1 << 20)
    monkeypatch.setattr(dispatch.TokenBucket, "grant", lambda budget, now: budget._rate and int(budget._rate / 8))
    monkeypatch.setattr(
        dispatch.TokenBucket, "settle", lambda budget, allowance, units: allowance and paid.append(units)
    )
    ends = {backup: (source, folder), restore: (folder, data.new()), copy: (source, data.new())}[operation]
    report = operation(*ends, rate=800)
    assert sum(paid) == report.bytes
    assert max(paid) < 500
    assert operation is not backup or report.parts == 2, "short turns must not make small files"


@pytest.mark.long(on_tikv=True)
def test_a_restore_is_listed_limited_and_cancelled_and_then_continues(data, folder, monkeypatch):
    def steer(report):
        if len(seen) == 4:
            return
        (status,) = stored_jobs(db)
        seen.append(status)
        if len(seen) == 2:
            call(db, limit_job, status.label.name, 1e9)
        if len(seen) == 4:
            call(db, cancel_job, status.label.name)

    source, target, seen = data.filled(), data.new(), []
    size = backup(source, folder).bytes
    admit = dispatch.Dispatcher._admit

    def poll_before_each_turn(one):
        one._poll_at = 0
        return admit(one)

    monkeypatch.setattr(dispatch.Dispatcher, "_admit", poll_before_each_turn)
    with pytikv.TransactionClient.connect(target) as db:
        with pytest.raises(JobCancelled, match="run it again to continue"):
            restore(folder, target, on_progress=steer)
        assert [status.rate for status in seen] == [None, None, 1e9, 1e9]
        assert (seen[-1].label.kind, seen[-1].units + seen[-1].units_left) == ("restore", size)
        assert 0 == seen[0].units < seen[-1].units
        assert restore(folder, target).continued
        assert stored_jobs(db) == []
    assert data.both(target) == data.both(source)


def test_starting_over_removes_the_job_of_another_range(data):
    source, target = data.filled(), data.new()
    interrupt(copy, source, target, prefix=b"key_", on_progress=data.stop_after(5))
    with pytikv.TransactionClient.connect(target) as db:
        assert [status.label.kind for status in stored_jobs(db)] == ["copy"]
        copy(source, target, start_over=True)
        assert stored_jobs(db) == []
