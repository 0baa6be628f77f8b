"""`copy --follow`, and the rules that both followers share: they pass on everything, or stop and say why."""

import dataclasses
import itertools
import re

import pytest
from prometheus_client import CollectorRegistry

import pytikv
import pytikv.metrics
from pytikv.backup import (
    BackupError,
    ChangesLost,
    Follow,
    Paused,
    TakenOver,
    VerifyFailed,
    backup,
    copy,
    restore,
    unfinished,
    verify,
)
from pytikv.backup.folder.folders import Folder
from pytikv.backup.follow import following, log_writer, mirror, steps
from pytikv.client.regions.features import Feature
from pytikv.client.txn.admin.followers import NOTE_PREFIX
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.client.watch import spill
from pytikv.tools.doctor import maintenance_rules, operations
from tests.backup.following import at_once, restored, running, unwitnessed
from tests.backup.running import command
from tests.support.cases import only

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")


@dataclasses.dataclass
class Follower:
    """`backup` or `copy`, with its target."""

    function: object
    target: object
    pairs: object

    def running(self, source, follow=None, **options):
        return running(self.function, source, self.target, follow, **options)

    def catch_up(self, source, follow=None, **options):
        return self.function(source, self.target, follow=follow or at_once(), **options)

    def begin_anew(self, source, error):
        """Do what an error says."""
        if self.function is backup:
            assert str(error).endswith("begin a new backup in a new folder")
            self.target = self.target.with_name("new")
            return self.catch_up(source)
        assert str(error).endswith("run the copy again with --start-over")
        return self.catch_up(source, start_over=True)


@pytest.fixture(params=["backup", "copy"])
def either(request, data, folder):
    if request.param == "backup":
        follower = Follower(backup, folder, lambda: restored(follower.target, "latest"))
    else:
        follower = Follower(copy, data.new(), lambda: user_pairs(data.txn(follower.target)))
    return follower


def user_pairs(pairs):
    return {key: value for key, value in pairs.items() if not key.startswith(b"\xff\xffpytikv/")}


def notes(url):
    with pytikv.TransactionClient.connect(url) as db:
        return list(db.snapshot().scan_prefix(NOTE_PREFIX))


@pytest.mark.long(on_tikv=True)
def test_a_copy_is_a_past_state_of_its_source_and_ready_after_the_stop(data):
    source, target = data.filled(txn=30, raw=0), data.new()
    with pytikv.TransactionClient.connect(source) as db, pytikv.TransactionClient.connect(target) as other:
        for number in range(2):
            with running(copy, source, target) as follower:
                for step in range(2):
                    data.put(source, {b"key_0001": b"%d" % step, b"new_%d" % number: b"", b"key_001%d" % step: None})
                    [marker] = unfinished(target)
                    assert verify(source, target).ts >= marker.position
                follower.catch_up()
            data.put(source, {b"key_0002": b"while no follower runs %d" % number})
        [marker] = unfinished(target)
        assert user_pairs(dict(other.snapshot().scan())) == dict(db.snapshot(marker.position).scan())
    with pytest.raises(BackupError, match="continue that copy with --follow"):
        copy(source, target, kind="txn")
    assert copy(source, target, follow=at_once()).changes == 1
    assert (data.txn(target), unfinished(target), notes(source)) == (data.txn(source), [], [])
    command("verify", source, "--against", target)
    data.put(target, {b"key_0003": None, b"extra": b"1"})
    with pytest.raises(VerifyFailed) as failed:
        verify(source, target)
    assert sorted(failed.value.problems) == [
        "transactional key b'extra' is in the copy, but not in the source",
        "transactional key b'key_0003' is missing in the copy",
    ]


@pytest.mark.long(on_tikv=True)
def test_a_service_follows_from_its_open_client_into_a_keyspace_with_old_data(keyspaces, data):
    target = data.filled(keyspaces(), txn=5, raw=0)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        follow = Follow()

        def write(report):
            if report.position and not follow.is_stopped:
                db.run(lambda txn: txn.put(b"key", b"value"))
                follow.stop()

        copy(db, target, follow=follow, replace=True, on_progress=write)
    assert data.txn(target) == {b"key": b"value"}


def test_an_interrupted_copy_catches_up_on_the_writes_since(data):
    source, target = data.filled(txn=40, raw=0), data.new()
    with pytest.raises(KeyboardInterrupt):
        copy(source, target, follow=True, on_progress=data.stop_after(10))
    data.put(source, {b"key_0000": None, b"key_0039": b"later"})
    assert copy(source, target, follow=at_once()).continued
    assert data.txn(target) == data.txn(source)


def test_the_second_follower_takes_over_and_the_first_stops(data, either):
    source = data.filled(txn=5, raw=0)
    with either.running(source) as first, either.running(source) as second:
        with pytest.raises(TakenOver):
            first.result()
        data.put(source, {b"key": b"value"})
        second.stop()
    assert either.pairs() == data.txn(source)


@pytest.mark.long
def test_a_follower_that_wakes_up_after_its_successor_changes_nothing(data, either):
    source = data.filled(txn=5, raw=0)

    def oversleep():
        first.on_report = lambda: None
        data.put(source, {b"key": b"value"})
        either.catch_up(source)

    with either.running(source) as first:
        first.on_report = oversleep
        with pytest.raises(TakenOver):
            first.result()
    assert either.pairs() == data.txn(source)


@pytest.mark.breaks_watches
@pytest.mark.parametrize(
    ("either", "how"),
    [
        ("backup", "while it runs"),
        ("copy", "while it is down"),
        ("copy", "everything"),
        ("backup", "while it is down"),
    ],
    indirect=["either"],
)
def test_a_range_delete_stops_the_follower(data, either, how):
    source = data.filled(txn=20, raw=0)
    before = data.txn(source)
    with pytikv.TransactionClient.connect(source) as db, either.running(source) as follower:
        if how == "while it is down":
            follower.kill()
        db.unsafe_destroy_range(*((None, None) if how == "everything" else (b"key_0005", b"key_0010")))
        if how != "while it is down":
            with pytest.raises(ChangesLost, match="a range delete"):
                follower.result()
    with pytest.raises(ChangesLost, match="a range delete") as lost:
        either.catch_up(source)
    assert either.pairs() == before
    if either.function is backup:
        assert "cannot be continued, because either a range delete" in command("backups", either.target).stderr
    else:
        [marker] = unfinished(either.target)
        assert ("a range delete" in marker.ended, "--start-over" in marker.advice) == (True, True)
        [finding] = maintenance_rules.restores([operations._restore(marker, 1)])
        assert (finding.kind, "--follow --start-over`" in finding.advice) == ("follower_behind", True)
    either.begin_anew(source, lost.value)
    assert either.pairs() == data.txn(source)


@pytest.mark.parametrize(("start", "end", "left"), [(b"key_0005", b"key_0010", 17), (None, None, 0)])
def test_a_follower_passes_on_the_transactions_of_delete_range(data, either, start, end, left):
    source = data.filled(txn=20, raw=0)
    with pytikv.TransactionClient.connect(source) as db, either.running(source) as follower:
        db.delete_range(start, end)
        follower.stop()
    assert either.pairs() == user_pairs(data.txn(source))
    assert len(either.pairs()) == left


@pytest.mark.long(on_tikv=True)
@pytest.mark.breaks_watches
@only("either", "backup")
def test_a_range_delete_beside_the_followed_range_does_not_matter(data, either):
    source = data.filled(txn=20, raw=0)
    with pytikv.TransactionClient.connect(source) as db, either.running(source, prefix=b"key_000") as follower:
        db.unsafe_destroy_range(b"key_001", b"key_002")
        follower.stop()
    assert len(either.pairs()) == 10


@pytest.mark.breaks_watches
def test_a_range_delete_during_the_snapshot_is_noticed(data, either):
    source, deletes = data.filled(txn=20, raw=0), [(b"key_0000", b"key_0005")]
    with pytikv.TransactionClient.connect(source) as db, pytest.raises(BackupError, match="a range delete"):
        either.catch_up(source, jobs=1, on_progress=lambda _: deletes and db.unsafe_destroy_range(*deletes.pop()))


@pytest.mark.long(on_tikv=True)
def test_garbage_collection_waits_for_a_dead_follower_until_the_barrier_is_gone(data, either):
    source = data.filled(txn=5, raw=0)
    with pytikv.TransactionClient.connect(source) as db:
        with either.running(source):
            pass
        data.put(source, {b"key_0001": None})
        barrier = re.search(r"pytikv-follow-\w+", db.gc(life_time=0).blocker)[0]
        with either.running(source):
            assert either.pairs() == data.txn(source)
        data.put(source, {b"key_0002": None})
        db.delete_gc_barrier(StoredName(barrier))
        db.gc(life_time=0)
    for _ in range(2):
        with pytest.raises(ChangesLost, match="garbage collection has removed") as lost:
            either.catch_up(source)
    either.begin_anew(source, lost.value)
    assert either.pairs() == data.txn(source)


@pytest.mark.parametrize("in_snapshot", [pytest.param(True, marks=pytest.mark.long), False])
def test_a_paused_follower_leaves_at_once_and_keeps_its_history(data, either, in_snapshot):
    source, follow = data.filled(txn=20, raw=0), Follow()
    with pytest.raises(Paused):
        either.catch_up(source, follow, on_progress=lambda report: (in_snapshot or report.position) and follow.pause())
    data.put(source, {b"key_0001": None})
    with pytikv.TransactionClient.connect(source) as db:
        # The snapshot's own barrier lasts only for minutes.
        while "pytikv-follow-" not in (blocker := db.gc(life_time=0).blocker):
            db.delete_gc_barrier(StoredName(re.search(r"pytikv-[\w-]+", blocker)[0]))
    assert either.catch_up(source).continued
    assert either.pairs() == data.txn(source)


@pytest.mark.long(on_tikv=True)
def test_a_copy_that_starts_over_stops_the_running_follower(data):
    source, target = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, target) as first:
        copy(source, target, follow=at_once(), start_over=True)
        with pytest.raises(TakenOver):
            first.result()
    assert (data.txn(target), notes(source)) == (data.txn(source), [])


def test_only_progress_renews_the_barrier(data, folder, monkeypatch):
    source, barriers = data.filled(txn=5, raw=0), []
    set_barrier = pytikv.TransactionClient.set_gc_barrier
    monkeypatch.setattr(
        pytikv.TransactionClient,
        "set_gc_barrier",
        lambda db, name, ts, ttl: (barriers.append((ts, ttl)), set_barrier(db, name, ts, ttl)),
    )
    for _ in range(2):
        report = backup(source, folder, follow=at_once(hold_gc=600))
    assert barriers[-1] == (report.position, 600)
    assert barriers[1:] == sorted(set(barriers))


def test_raw_data_is_refused_unless_only_transactions_are_wanted(data, either):
    source = data.filled(txn=5, raw=0)
    with either.running(source) as follower:
        data.filled(source, txn=0, raw=1)
        with pytest.raises(pytikv.InvalidArgument, match=r"raw keys such as b'key_0000'.*add --kind txn"):
            follower.result()
    for kind in (None, "raw"):
        with pytest.raises(pytikv.InvalidArgument, match="cannot be followed"):
            either.catch_up(source, kind=kind)
    either.catch_up(source, kind="txn")
    assert either.pairs() == data.txn(source)


@pytest.mark.long
@pytest.mark.own_server("a watch can crash a TiKV with API v1")
def test_api_v1_is_followed_only_where_a_watch_is_safe(data, either):
    source = data.filled(data.new("?api_version=1"), txn=5, raw=0)
    with pytest.raises(pytikv.UnsupportedByServer, match="api_v1=True"):
        either.catch_up(source, kind="txn")
    with pytest.raises(pytikv.InvalidArgument, match="begin with b'r'"):
        either.catch_up(source, at_once(api_v1=True), kind="txn")
    assert not notes(source)
    with either.running(source, Follow(api_v1=True), kind="txn", end=b"r") as follower:
        data.put(source, {b"key_0001": b"later"})
        follower.stop()
    assert either.pairs() == {key: value for key, value in data.txn(source).items() if key < b"r"}


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(steps, "STEP_BYTES", 1000)
    monkeypatch.setattr(steps, "WHOLE_BYTES", 2500)


def write_much(db, *, pipelined, keys=300):
    options = {"pipelined": True, "isolation": "SI", "flush_keys": 100, "flush_bytes": 1000} if pipelined else {}
    with db.begin(**options) as txn:
        txn.batch_put({b"large_%04d" % n: b"%d" % n * (n % 5 + pipelined) for n in range(keys)})
        txn.delete(b"key_0001")
    return txn.commit_ts


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("pipelined", [False, pytest.param(True, marks=pytest.mark.long)], ids=["plain", "pipelined"])
def test_a_transaction_of_many_buffers_arrives_whole_although_the_follower_dies_in_it(
    data, either, pipelined, monkeypatch, tikv_has
):
    source, sizes, write = data.filled(txn=5, raw=0), [], either_target(either).write

    def die_in_the_second_portion(target, step):
        sizes.append(len(step.changes))
        write(target, step)
        if not step.is_whole and next(portions) == 1:
            raise KeyboardInterrupt

    portions, before = itertools.count(), data.txn(source)
    with either.running(source):
        pass
    monkeypatch.setattr(either_target(either), "write", die_in_the_second_portion)
    with pytikv.TransactionClient.connect(source) as db:
        commit_ts = write_much(db, pipelined=pipelined)
    with pytest.raises(KeyboardInterrupt):
        either.catch_up(source, at_once(buffer_bytes=8000))
    # Otherwise a copy applies the transaction in parts.
    if either.function is backup or tikv_has(Feature.PIPELINED):
        assert either.pairs() == before
    either.catch_up(source, at_once(buffer_bytes=8000))
    assert either.pairs() == data.txn(source)
    assert max(sizes) < 50
    if either.function is backup:
        assert restored(either.target, commit_ts - 1) == before


def test_a_copy_joins_only_as_many_deletions_as_a_watch_of_its_target_can_hold(data, monkeypatch):
    monkeypatch.setattr(steps, "JOINED_BYTES", 10_000)
    source, target, keys = data.new(), data.new(), [b"photo_%02d" % n for n in range(20)]
    data.put(source, dict.fromkeys(keys, bytes(3000)))
    with running(copy, source, target):
        pass
    for key in keys:
        data.put(source, {key: None})
    counts, write = [], mirror.Mirror.write

    def count(target, step):
        counts.append(len(step.changes))
        write(target, step)

    monkeypatch.setattr(mirror.Mirror, "write", count)
    copy(source, target, follow=at_once())
    assert (max(counts), sum(counts), data.txn(target)) == (3, len(keys), {})


@only("either", "backup")
def test_a_transaction_beyond_the_temporary_file_needs_a_larger_buffer(data, either, monkeypatch):
    source = data.filled(txn=5, raw=0)
    with either.running(source):
        pass
    monkeypatch.setattr(spill, "BUFFERS_IN_FILE", 0)
    data.put(source, {b"large_%d" % n: bytes(1000) for n in range(20)})
    with pytest.raises(pytikv.WatchBroken, match=r"fit into the temporary file.* Raise buffer_bytes"):
        either.catch_up(source, at_once(buffer_bytes=4096))
    either.catch_up(source)
    assert either.pairs() == data.txn(source)


def either_target(either):
    return log_writer.LogWriter if either.function is backup else mirror.Mirror


@pytest.mark.long
@pytest.mark.usefixtures("small_steps")
def test_a_target_without_pipelined_transactions_gets_a_large_one_in_parts(data, monkeypatch, caplog):
    def refuse(txn, writes):
        raise pytikv.UnsupportedByServer("pipelined transactions need TiKV 8.0")

    monkeypatch.setattr(mirror, "flush_portion", refuse)
    source, target = data.filled(txn=5, raw=0), data.new()
    with pytikv.TransactionClient.connect(source) as db, running(copy, source, target) as follower:
        # A follower must not get them all from one call of its watch.
        write_much(db, pipelined=False, keys=1200)
        follower.stop()
    assert data.txn(target) == data.txn(source)
    assert "applies large transactions in parts" in caplog.text


@pytest.mark.parametrize("is_stored", [pytest.param(False, marks=pytest.mark.long), True])
def test_a_write_that_fails_is_repeated_from_what_the_target_has(data, either, monkeypatch, is_stored):
    owner, name = (Folder, "write") if either.function is backup else (mirror.Mirror, "write")
    source, write, calls = data.filled(txn=5, raw=0), getattr(owner, name), itertools.count()

    def fail_now_and_then(*arguments):
        fails = next(calls) in (0, 2, 5)
        if is_stored or not fails:
            write(*arguments)
        if fails:
            raise BackupError("cannot write") if owner is Folder else pytikv.CommitUndetermined("no response")

    with either.running(source) as follower:
        monkeypatch.setattr(owner, name, fail_now_and_then)
        for number in range(4):
            data.put(source, {b"key": b"%d" % number, b"key_%d" % number: b"new"})
            follower.catch_up()
        follower.stop()
    assert either.pairs() == data.txn(source)


def test_a_follower_gives_up_if_its_target_stays_out_of_reach(data, folder, monkeypatch):
    def fail(*arguments):
        raise BackupError("cannot write")

    source = data.filled(txn=5, raw=0)
    with running(backup, source, folder) as follower:
        monkeypatch.setattr(following, "GIVE_UP_AFTER_S", 0.01)
        monkeypatch.setattr(Folder, "write", fail)
        with pytest.raises(BackupError, match="cannot write"):
            follower.result()


@pytest.mark.long
def test_a_copy_does_not_finish_in_the_middle_of_a_restore_into_its_source(data, folder):
    source, target = data.filled(txn=40, raw=0), data.new()
    backup(source, folder, kind="txn")
    with running(copy, source, target) as follower:
        data.put(source, {b"key_0001": b"later", b"new": b"1"})
        with pytest.raises(KeyboardInterrupt):
            restore(folder, source, replace=True, on_progress=data.stop_after(10))
        with pytest.raises(BackupError, match=r"run that restore again to finish it\. Then run this copy again"):
            follower.stop()
    restore(folder, source, replace=True)
    copy(source, target, follow=at_once())
    verify(folder, target)


def test_metrics_show_the_lag_while_a_follower_runs(data, either):
    source, registry = data.filled(txn=5, raw=0), CollectorRegistry()
    pytikv.metrics.install(registry)
    try:
        with either.running(source) as follower:
            data.put(source, {b"a": b"1", b"b": b"2"})
            follower.catch_up()
            found = {one.name: one for family in registry.collect() for one in family.samples if "follower" in one.name}
        assert found["tikv_follower_changes_total"].value == 2
        assert 0 <= found["tikv_follower_lag_seconds"].value < 120
        assert found["tikv_follower_lag_seconds"].labels["operation"] == either.function.__name__
        assert not [one for family in registry.collect() for one in family.samples if "follower" in one.name]
    finally:
        pytikv.metrics.uninstall(registry)


def test_bad_arguments_are_refused_before_anything_is_written(data, folder):
    source = data.new()
    with pytest.raises(pytikv.WrongType, match="follow must be"):
        backup(source, folder, follow="yes")
    with pytest.raises(pytikv.InvalidArgument, match="hold_gc"):
        Follow(hold_gc=0)
    with pytest.raises(pytikv.InvalidArgument, match="the source itself"):
        copy(source, source, follow=True)
    for words in (["--hold-gc", "1h"], ["--follow", "--hold-gc", "soon"], ["--follow", "--metrics", "web"]):
        assert words[-2] in command("backup", folder, "--url", source, *words, code=2).stderr
    assert not folder.exists()
    assert not notes(source)


@pytest.mark.long(on_tikv=True)
def test_a_fail_over_ends_the_positions_of_watches(data):
    source, standby = data.filled(txn=20, raw=0), data.new()
    with pytikv.TransactionClient.connect(standby) as db:
        with running(copy, source, standby) as follower:
            position = db.current_timestamp()
            data.put(source, {b"order": b"1"})
            follower.catch_up()
            with unwitnessed(db.watch(prefix=b"order", start_ts=position)) as changes:
                assert next(changes).key == b"order"
        [marker] = unfinished(db)
        db.run(lambda txn: txn.delete(marker.key))
        with pytest.raises(pytikv.SnapshotTooOld, match="read a new snapshot"):
            db.watch(prefix=b"order", start_ts=position).close()
        unwitnessed(db.watch(prefix=b"order", start_ts=db.current_timestamp())).close()


def test_verify_says_that_it_leaves_out_raw_data_while_a_copy_follows(data):
    source, target = data.filled(txn=3, raw=3), data.new()
    with running(copy, source, target, kind="txn"):
        assert "raw data is not compared" in command("verify", source, "--against", target).stderr
        assert "raw data" not in command("verify", source, "--against", target, "--kind", "txn").stderr
