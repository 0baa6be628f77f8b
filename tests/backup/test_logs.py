"""`backup --follow` and `restore --to`: every moment of the log is the source's snapshot."""

import contextlib
import dataclasses
import datetime
import json
import random
import re
import shutil
from pathlib import Path

import pyrage
import pytest

import pytikv
from pytikv.backup import (
    BackupDamaged,
    BackupError,
    VerifyFailed,
    backup,
    list_backups,
    prune_backups,
    restore,
    unfinished,
    verify,
)
from pytikv.backup.folder.claims import is_backup_file
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.folder.overlays import Overlay
from pytikv.backup.follow import following, log_writer
from pytikv.client.txn.for_tables.barrier import HeldBarrier
from pytikv.model import Table
from tests.backup.following import at_once, now, restored, running
from tests.backup.running import command, contents

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")

HERE = Path(__file__).parent
KEY = pyrage.x25519.Identity.generate()


@dataclasses.dataclass
class User:
    id: int
    email: str


@dataclasses.dataclass
class Session:
    id: int
    until: datetime.datetime


USERS = Table("user", User, key="id", unique=["email"])


def segments(folder):
    return sorted(folder.glob("log-*.zst*"), key=lambda path: int(path.name.split("-")[3]))


def logged(data, folder, rounds=3, **options):
    """Make a backup whose log has a segment for each round. Return its source, and its states by timestamp."""
    source, states = data.filled(txn=20, raw=0), {}
    with running(backup, source, folder, **options) as follower:
        for number in range(rounds):
            data.put(source, {b"round": b"secret %d" % number})
            states[follower.catch_up()] = data.txn(source)
        follower.stop()
    return source, states


@pytest.mark.parametrize("keys", [{}, {"prefix": b"key_00"}], ids=["all", "prefix"])
def test_each_moment_is_the_snapshot_of_the_source(data, folder, keys):
    rng, source, moments = random.Random(1), data.filled(txn=110, raw=0), []
    names = [b"key_%04d" % n for n in range(0, 150, 3)] + [b"\0", b"\xff" * 4, b"key_0015\0"]
    with pytikv.TransactionClient.connect(source) as db:
        for _ in range(2):
            with running(backup, source, folder, **keys) as follower:
                for _ in range(2):
                    data.put(source, {key: rng.choice([None, b"", rng.randbytes(40)]) for key in rng.sample(names, 20)})
                    moments.append(db.current_timestamp())
                follower.catch_up()
            with db.begin() as txn:
                txn.put(b"key_0001", b"while no follower runs %d" % len(moments))
            moments += [txn.commit_ts - 1, txn.commit_ts]
        report = backup(source, folder, follow=at_once(), **keys)
        assert report.continued
        for ts in [report.ts, *moments, report.position]:
            assert restored(folder, ts) == dict(db.snapshot(ts).scan_prefix(keys.get("prefix", b"")))
    assert verify(folder).position == report.position
    assert all(is_backup_file(path.name) for path in folder.iterdir())
    assert len(list(folder.glob("log-*.json"))) == 1
    verify(folder, source, to=moments[2], same_ts=True)
    verify(folder, source, to="latest")
    with pytest.raises(VerifyFailed, match="in the store"):
        verify(folder, source, to=moments[2])


@pytest.mark.long(on_tikv=True)
def test_a_moment_outside_the_log_is_refused_with_the_span(data, folder, tmp_path):
    source, states = logged(data, folder, rounds=1)
    [info], target = list_backups(folder), data.new()
    for ts in (info.ts - 1, info.until_ts + 1):
        error = command("restore", folder, "--url", target, "--to", ts, code=1).stderr
        assert re.search(rf"only the span from {info.ts} \(.*\) to {info.until_ts} \(", error)
    assert not data.txn(target)
    assert restored(folder, info.until) == data.txn(source)
    with pytest.raises(pytikv.InvalidArgument, match="'latest'"):
        restored(folder, "now")

    command("restore", folder, "--url", target, "--to", "backup")
    assert b"round" not in data.txn(target)
    command("restore", folder, "--url", target, "--to", "latest", "--replace", "--yes")
    assert [data.txn(target)] == list(states.values())

    backup(source, tmp_path / "plain", kind="txn")
    assert "leave out --to" in command("restore", tmp_path / "plain", "--url", target, "--to", "latest", code=1).stderr
    with pytest.raises(BackupError, match=r"made without --follow.*use a new folder"):
        backup(source, tmp_path / "plain", follow=at_once())


def test_an_idle_follower_moves_on_without_segments(data, folder):
    with running(backup, data.filled(txn=5, raw=0), folder) as follower:
        ts = follower.catch_up()
        assert list_backups(folder)[0].until_ts >= ts
    assert not segments(folder)


@pytest.mark.long(on_tikv=True)
def test_tables_come_back_from_the_log_while_it_goes_on(data, folder):
    source = data.new()
    users, before = (Table(name, User, key="id", unique=["email"], prefix=b"app/") for name in ("user", "before"))
    rows = [User(n, f"{n}@example.org") for n in range(30)]
    with pytikv.TransactionClient.connect(source) as db, running(backup, source, folder) as follower:
        db.run(users.put_many, rows)
        good = db.current_timestamp()
        users.truncate(db)
        users.put(db, User(99, "late@example.org"))
        bad = follower.catch_up()
        restore(folder, source, to=good, tables=["user"], rename={"user": "before"})
        restore(folder, source, to=good, tables=["user"], replace=True)
        assert users.select().all(db.snapshot()) == before.select().all(db.snapshot()) == rows
        assert before.check(db).is_sound
        follower.stop()
        # Both restores have reached the log, and have not changed its past.
        assert restored(folder, "latest") == data.txn(source)
        assert restored(folder, bad) == dict(db.snapshot(bad).scan())
    assert list_backups(folder)[0].state == "complete"


@pytest.mark.long
def test_a_dropped_table_is_gone_after_that_moment_only(data, folder):
    source, users = data.new(), USERS
    with pytikv.TransactionClient.connect(source) as db:
        users.put(db, User(1, "ada@example.org"))
        with running(backup, source, folder) as follower:
            earlier = db.current_timestamp()
            command("table", "drop", "user", "--tables", __name__, "--yes", "--url", source)
            follower.stop()
        assert restored(folder, "latest") == data.txn(source)
        assert restored(folder, earlier, tables=["user"]) == dict(db.snapshot(earlier).scan())
    with pytest.raises(BackupError, match="found no table 'user'"):
        restored(folder, "latest", tables=["user"])


@pytest.mark.long(on_tikv=True)
def test_an_interrupted_restore_continues_at_its_moment_although_the_log_has_grown(data, folder):
    source, target = data.filled(txn=80, raw=0), data.new()
    first = backup(source, folder, follow=at_once()).position
    expected = data.txn(source)
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, to="latest", on_progress=data.stop_after(50))
    data.put(source, {b"key_0000": b"later", b"key_0079": None})
    later = backup(source, folder, follow=at_once()).position
    with pytest.raises(BackupError, match=f"with --to {first}: run that restore again"):
        restore(folder, target, to=later)
    assert restore(folder, target, to="latest").ts == first
    assert (data.txn(target), unfinished(target)) == (expected, [])


@pytest.mark.long
def test_latest_is_not_the_moment_of_an_unfinished_restore_of_other_keys(data, folder):
    source, target = data.filled(raw=0), data.new()
    backup(source, folder, follow=at_once())
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, to="latest", prefix=b"key_00", on_progress=data.stop_after(20))
    data.put(source, {b"key_0199": b"later"})
    backup(source, folder, follow=at_once())
    restore(folder, target, to="latest", prefix=b"key_019")
    assert data.txn(target)[b"key_0199"] == b"later"


def test_a_log_can_begin_at_a_past_moment_and_has_the_sweeps_of_expired_rows(data, folder):
    source, sessions = data.new(), Table("session", Session, key="id", expires="until")
    past, future = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2020, 2200))
    with pytikv.TransactionClient.connect(source) as db:
        db.run(sessions.put_many, [Session(1, past), Session(2, future)])
        moment = db.current_timestamp()
        sessions.sweep(db)
        assert backup(source, folder, at=moment, follow=at_once()).ts == moment
        assert restored(folder, moment) == dict(db.snapshot(moment).scan()) != data.txn(source)
    assert restored(folder, "latest") == data.txn(source)


@pytest.mark.parametrize("how", ["missing", "last missing", "damaged", "swapped"])
def test_verify_finds_a_bad_segment_and_earlier_moments_still_restore(data, folder, how):
    source, states = logged(data, folder)
    first, middle, last = segments(folder)
    bad = last if how == "last missing" else middle
    sound = bad.read_bytes()
    if "missing" in how:
        bad.unlink()
        assert "is missing" in command("backups", folder).stderr
        assert list_backups(folder)[0].until_ts < max(states)
        with pytest.raises(BackupDamaged, match="begin a new backup"):
            backup(source, folder, follow=at_once())
    else:
        bad.write_bytes(first.read_bytes() if how == "swapped" else sound[:-1] + bytes([sound[-1] ^ 1]))
    assert bad.name[:26] in command("verify", folder, code=1).stdout
    error = command("restore", folder, "--to", "latest", "--url", data.new(), code=1).stderr
    advised = int(re.search(r"restore only up to --to (\d+)", error)[1])
    assert restored(folder, advised)[b"round"] == (b"secret 1" if bad is last else b"secret 0")
    bad.write_bytes(sound)
    assert restored(folder, "latest") == data.txn(source)


def test_a_log_without_its_head_is_damaged_but_the_full_backup_restores(data, folder):
    logged(data, folder, rounds=1)
    next(folder.glob("log-*.json")).unlink()
    assert "log-*.json is missing" in command("verify", folder, code=1).stdout
    assert len(restored(folder, "backup")) == 22


@pytest.mark.long(on_tikv=True)
def test_an_encrypted_log_needs_only_the_public_key(data, folder):
    public = str(KEY.to_public())
    source, states = logged(data, folder, rounds=1, encrypt_to=public, prefix=b"r")
    data.put(source, {b"round": b"secret again"})
    with pytest.raises(BackupError, match=f"with --encrypt-to '{public}'"):
        backup(source, folder, follow=at_once(), prefix=b"r")
    with pytest.raises(BackupError, match="backup of other data"):
        backup(source, folder, follow=at_once(), encrypt_to=public)
    report = backup(source, folder, follow=at_once(), encrypt_to=public, prefix=b"r")
    assert list_backups(folder)[0].until_ts == verify(folder).position == report.position
    assert verify(folder, identity=str(KEY)).changes == 2
    assert not any(b"secret" in text or b"round" in text for text in contents(folder).values())
    assert all(path.read_bytes().startswith(b"age-encryption") for path in segments(folder))
    assert restored(folder, min(states), identity=str(KEY)) == {b"round": b"secret 0"}
    assert restored(folder, "latest", identity=str(KEY)) == {b"round": b"secret again"}
    segments(folder)[0].write_bytes(segments(folder)[0].read_bytes()[::-1])
    with pytest.raises(VerifyFailed, match="SHA-256"):
        verify(folder)


@pytest.mark.parametrize("began_following", [True, False])
def test_an_interrupted_full_backup_continues_only_if_it_began_as_a_follower(data, folder, began_following):
    source = data.filled(txn=80, raw=0)
    with pytest.raises(KeyboardInterrupt):
        backup(source, folder, kind="txn", follow=began_following, on_progress=data.stop_after(50))
    data.put(source, {b"key_0000": None, b"key_0079": b"later"})
    if not began_following:
        with pytest.raises(BackupError, match="discard it with --start-over"):
            backup(source, folder, follow=at_once())
    report = backup(source, folder, follow=at_once(), start_over=not began_following)
    assert (report.continued, report.changes) == (began_following, 2 * began_following)
    assert restored(folder, "latest") == data.txn(source)


def test_max_age_counts_the_log(data, folder, monkeypatch):
    logged(data, folder, rounds=1)
    [info] = list_backups(folder)

    class Later(datetime.datetime):
        @classmethod
        def now(cls, zone=None):
            return info.until + datetime.timedelta(hours=1)

    assert info.time < info.until
    assert re.search(r"\d\d:\d\d:\d\d to \d{4}-", command("backups", folder).stdout)
    monkeypatch.setattr(datetime, "datetime", Later)
    assert json.loads(command("backups", folder, "--max-age", "1h", "--json").stdout)["until_ts"] == info.until_ts
    command("backups", folder, "--max-age", "3599s", code=1)


@pytest.mark.long(on_tikv=True)
def test_a_new_backup_takes_over_without_a_gap_and_the_old_one_is_pruned(data, tmp_path):
    source, old, new = data.filled(txn=5, raw=0), tmp_path / "week-1", tmp_path / "week-2"
    with running(backup, source, old) as first, running(backup, source, new) as second:
        data.put(source, {b"key": b"value"})
        assert prune_backups(tmp_path, keep=1) == []
        first.stop()
        before, after = list_backups(tmp_path)
        assert after.ts < before.until_ts
        ts = now(source)
        second.catch_up()
        second.stop()
    with pytikv.TransactionClient.connect(source) as db:
        assert db.gc(life_time=0).safe_point >= ts
    with pytest.raises(BackupError, match="a newer backup beside it has taken over"):
        backup(source, old, follow=at_once())
    assert [info.folder for info in prune_backups(tmp_path, keep=1)] == [str(old)]
    assert not old.exists()
    assert restored(new, "latest") == data.txn(source)


@pytest.mark.parametrize("how", ["stopped", "killed", "deleted"])
def test_an_abandoned_backup_beside_a_log_does_not_end_it(data, tmp_path, monkeypatch, how):
    monkeypatch.setattr(log_writer, "SUCCESSOR_WAIT_S", 0.1)
    source = data.filled(txn=5, raw=0)
    with running(backup, source, tmp_path / "real") as follower:
        with running(backup, source, tmp_path / "trial") as trial:
            if how == "stopped":
                trial.stop()
        if how == "deleted":
            shutil.rmtree(tmp_path / "trial")
        follower.stop()
    assert backup(source, tmp_path / "real", follow=at_once()).continued


@pytest.mark.parametrize("how", ["stalls", "fails"])
def test_changes_that_have_arrived_are_saved_although_the_source(data, folder, monkeypatch, how):
    source, steps_of = data.filled(txn=5, raw=0), following.steps_of
    backup(source, folder, follow=at_once())
    data.put(source, {b"last": b"write"})

    def end_after_a_change(watch):
        monkeypatch.setattr(following, "FLUSH_EVERY_S", 3600 if how == "fails" else 0)
        yield None
        yield next(step for step in steps_of(watch) if step and step.changes)
        if how == "fails":
            raise pytikv.ConfigError("the source is gone")
        yield None
        raise KeyboardInterrupt

    monkeypatch.setattr(following, "steps_of", end_after_a_change)
    with pytest.raises((pytikv.ConfigError, KeyboardInterrupt)):
        backup(source, folder, follow=True)
    assert restored(folder, "latest") == data.txn(source)


@pytest.mark.long(on_tikv=True)
def test_the_followed_store_is_replaced_only_with_a_named_moment(data, folder):
    source, _ = logged(data, folder, rounds=1)
    words = ("restore", folder, "--url", source, "--replace", "--yes", "--to")
    ts = re.search(r"--to (\d+)", command(*words, "latest", code=1).stderr)[1]
    with pytest.raises(KeyboardInterrupt) as stopped:
        restore(folder, source, to=int(ts), replace=True, on_progress=data.stop_after(5))
    assert stopped.value.__notes__[-1].endswith(f"run it again --to {ts} to continue")
    command(*words, ts)
    verify(folder, source, to="latest")


def test_only_a_sound_log_pushes_out_another(data, tmp_path):
    source, _ = logged(data, tmp_path / "first", rounds=1)
    backup(source, tmp_path / "plain", kind="txn")
    with running(backup, source, tmp_path / "second") as follower:
        data.put(source, {b"key": b"value"})
        follower.stop()
    segments(tmp_path / "second")[0].unlink()
    assert prune_backups(tmp_path, keep=1) == []


def test_a_log_of_the_first_format_opens(tmp_path):
    sample = shutil.copytree(HERE / "format-1-log", tmp_path / "sample")
    report = verify(sample)
    assert restored(sample, report.ts) == {b"kept": b"1", b"changed": b"1", b"deleted": b"1"}
    assert restored(sample, "latest") == {b"kept": b"1", b"changed": b"2", b"empty": b""}


@pytest.mark.parametrize("to", [None, "latest"])
def test_verify_holds_back_garbage_collection_before_it_reads_the_log(data, folder, monkeypatch, to):
    source, _ = logged(data, folder, rounds=1)
    events = []

    def noting(event, method):
        return lambda *arguments: events.append(event) or method(*arguments)

    monkeypatch.setattr(HeldBarrier, "__enter__", noting("barrier", HeldBarrier.__enter__))
    monkeypatch.setattr(Log, "read", noting("log", Log.read))
    verify(folder, source, to=to, same_ts=True)
    assert events == ["barrier", "log"]


def test_the_values_of_a_log_are_not_in_the_tree_that_sorts_its_keys():
    """SQLite would read large values for each comparison."""
    with contextlib.closing(Overlay()) as overlay:
        columns = overlay._db.execute("SELECT name FROM pragma_index_xinfo('sqlite_autoindex_change_1')").fetchall()
    assert columns == [("key",), (None,)]
