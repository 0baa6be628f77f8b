"""An embedded store collects its garbage by itself, and spares what is still needed."""

import asyncio
import dataclasses
import threading

import pytest
import time_machine

import pytikv
from pytikv.backup import backup, restore
from pytikv.client.txn.for_tables.barrier import HeldBarrier
from pytikv.embedded import collector
from pytikv.errors import StorageError
from pytikv.model import Table
from pytikv.server.storage.txn_storage import TxnStorage
from tests.support.command_line import run
from tests.support.places import _leave_locks

__all__ = ["run"]

MEMORY = "embedded://:memory:"
HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def clock():
    with time_machine.travel(1_800_000_000) as traveller:
        yield traveller


@pytest.fixture
def db(clock):
    with pytikv.connect(MEMORY) as db:
        yield db


@pytest.fixture
def url(clock, tmp_path):
    return f"embedded://{tmp_path / 'store'}"


def put(db, *values, key=b"k", **options):
    for value in values:
        db.run(lambda txn, value=value: txn.put(key, value), **options)


def versions(db, key=b"k"):
    return [version.value for version in db.mvcc(key).versions]


def commit_after(db, clock, seconds, **options):
    clock.shift(seconds)
    put(db, b"", key=b"other", **options)


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}])
def test_a_commit_collects_what_was_replaced_over_a_day_ago_without_a_thread(db, clock, options):
    put(db, b"1", b"2")
    commit_after(db, clock, 23 * HOUR, **options)
    assert versions(db) == [b"2", b"1"]
    clock.shift(7 * HOUR)
    assert (db.snapshot().get(b"k"), versions(db)) == (b"2", [b"2", b"1"]), "a read collects nothing"
    threads = threading.active_count()
    commit_after(db, clock, 0, **options)
    assert versions(db) == [b"2"]
    assert options or threading.active_count() == threads


def test_an_asyncio_client_collects_too(clock):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(MEMORY, gc_life_time=HOUR) as db:
            for value in (b"1", b"2", b"3"):
                await asyncio.gather(*(db.run(lambda txn, k=b"%d" % n, v=value: txn.put(k, v)) for n in range(9)))
                clock.shift(2 * HOUR)
            return [one.value for one in (await db.mvcc(b"8")).versions]

    assert asyncio.run(main()) == [b"3", b"2"]


def read_snapshot(db):
    snapshot = db.snapshot()
    snapshot.get(b"a")
    return lambda: snapshot.get(b"k")


def unread_snapshot(db):
    snapshot = db.snapshot(db.current_timestamp())
    return lambda: snapshot.get(b"k")


def begun_scan(db):
    pairs = iter(db.snapshot().scan(batch_size=1))
    next(pairs)
    return lambda: dict(pairs)[b"k"]


def open_transaction(db):
    txn = db.begin(isolation="SI")

    def finish():
        with txn:
            txn.put(b"late", b"write")
            return txn.get(b"k")

    return finish


def open_watch(db):
    changes = db.watch(b"k", buffer_bytes=4096)
    start_ts = changes.start_ts

    def finish():
        with changes, db.watch(b"k", start_ts=start_ts) as resumed:
            change = next(iter(resumed))
            assert next(iter(changes)) == change
            return change.old

    return finish


def barrier(db):
    ts = db.current_timestamp()
    db.set_gc_barrier("report", ts, 7 * DAY)

    def finish():
        db.delete_gc_barrier("report")
        return db.snapshot(ts).get(b"k")

    return finish


@pytest.mark.parametrize("begin", [read_snapshot, unread_snapshot, begun_scan, open_transaction, open_watch, barrier])
def test_a_reader_keeps_its_versions_until_it_ends(db, clock, begin):
    for key in (b"a", b"b", b"c", b"d"):
        put(db, b"", key=key)
    put(db, b"0", b"1")
    finish = begin(db)
    put(db, b"2", b"3")
    commit_after(db, clock, 3 * DAY)
    assert versions(db) == [b"3", b"2", b"1"]
    assert finish() == b"1"
    del finish
    commit_after(db, clock, DAY)
    assert versions(db) == [b"3"]


@dataclasses.dataclass
class Item:
    id: int
    count: int


def test_a_table_holds_nothing_back_but_its_watch_does(db, clock):
    items = Table("item", Item, key="id")
    items.put(db, Item(1, 0))
    with items.watch(db) as changes:
        items.put(db, Item(1, 1))
        commit_after(db, clock, 3 * DAY)
        assert db.gc_state().gc_safe_point == changes.start_ts
    assert items.get(db, 1) == Item(1, 1)
    commit_after(db, clock, DAY)
    assert db.gc_state().gc_safe_point > changes.start_ts + (2 * DAY * 1000 << 18)


def test_ended_transactions_and_lost_snapshots_hold_nothing_back(db, clock):
    lost = db.snapshot(db.current_timestamp())
    db.gc(0)
    with db.begin() as txn:
        txn.put(b"k", b"1")
    put(db, b"2")
    commit_after(db, clock, 2 * DAY)
    assert (versions(db), txn.is_open, lost.ts < txn.start_ts) == ([b"2"], False, True)


def test_a_transaction_that_begins_the_round_keeps_its_locks(db, clock):
    put(db, b"1")
    with db.begin(pessimistic=True) as txn:
        txn.put(b"k", b"2")
        clock.shift(3 * DAY)
        db.current_timestamp()
    assert (db.gc_state().gc_safe_point, versions(db)) == (txn.start_ts, [b"2", b"1"])


def test_a_backup_survives_a_suspension_that_outlasts_its_barrier(db, clock, tmp_path, monkeypatch):
    enter = HeldBarrier.__enter__

    def enter_and_suspend(barrier):
        ts = enter(barrier)
        put(db, b"2")
        commit_after(db, clock, 3 * DAY)
        assert db.gc_state().gc_safe_point == ts
        return ts

    put(db, b"1")
    with monkeypatch.context() as patch:
        patch.setattr(HeldBarrier, "__enter__", enter_and_suspend)
        backup(db, tmp_path / "saved", kind="txn")
    with pytikv.connect(MEMORY) as restored:
        restore(tmp_path / "saved", restored)
        assert restored.snapshot().get(b"k") == b"1"
    commit_after(db, clock, DAY)
    assert versions(db) == [b"2"]


def test_the_locks_of_a_crashed_program_are_resolved_first(db, clock):
    _leave_locks(db, [b"k"])
    commit_after(db, clock, 2 * DAY)
    assert (db.list_locks(), versions(db)) == ([], [])


def kept_hours(db, clock):
    """Return the life time that the store applies now."""
    commit_after(db, clock, 100 * DAY)
    return round((db.current_timestamp().physical_ms - (db.gc_state().gc_safe_point >> 18)) / 1000 / HOUR, 1)


def test_the_store_remembers_the_last_life_time_that_a_program_gave_it(url, clock):
    with pytikv.connect(url, gc_life_time=7 * DAY) as db:
        db.gc(HOUR)
        assert kept_hours(db, clock) == 168, "the option takes precedence over a call"
    with pytikv.connect(url) as db:
        assert kept_hours(db, clock) == 168
        db.gc(5 * HOUR)
    with pytikv.connect(url) as db:
        assert kept_hours(db, clock) == 5
        db.gc(0)
        db.gc()
        assert kept_hours(db, clock) == 5, "a call with the default life time, or less, applies only once"


def test_the_longest_life_time_of_all_keyspaces_applies(clock):
    url = f"{MEMORY}both"
    with pytikv.connect(url, gc_life_time=2 * DAY), pytikv.connect(url, keyspace="cache", gc_life_time=1) as cache:
        assert kept_hours(cache, clock) == 48


def test_a_keyspace_with_data_and_without_a_life_time_keeps_a_day(url, clock):
    with pytikv.connect(url, keyspace="cache", gc_life_time=HOUR) as cache:
        assert kept_hours(cache, clock) == 1
        with pytikv.connect(url, keyspace="orders") as orders:
            put(orders, b"1")
    with pytikv.connect(url, keyspace="cache") as cache:
        assert kept_hours(cache, clock) == 24


def test_gc_respects_the_life_times_of_other_keyspaces(url, clock, run):
    with pytikv.connect(url, keyspace="audit", gc_life_time=30 * DAY) as audit:
        put(audit, b"1", b"2")
    clock.shift(29 * DAY)
    assert "life time of the keyspace audit" in run("gc", "--url", url).err
    with pytikv.connect(url, keyspace="cache") as cache, pytikv.connect(url, keyspace="audit") as audit:
        assert cache.gc().blocker == "the life time of the keyspace audit (2592000 s)"
        assert versions(audit) == [b"2", b"1"]
        assert (audit.gc().blocker, versions(audit)) == ("", [b"2"])


@pytest.mark.parametrize("before", ["nothing", "a command", "a reader", "a start that fails"])
def test_a_program_that_has_not_run_for_a_week_resumes_its_watch(url, clock, run, before):
    with pytikv.connect(url) as db:
        position = db.current_timestamp()
        put(db, b"1")
    clock.shift(7 * DAY)
    if before == "a command":
        assert run("txn", "put", "other", "v", "--url", url).code == 0
    elif before != "nothing":
        with pytikv.connect(url) as db:
            db.run(lambda txn: txn.get(b"k") if before == "a reader" else txn.put(b"other", b""))
    clock.shift(HOUR if before == "a start that fails" else DAY)
    with pytikv.connect(url) as db:
        put(db, b"2")
        with db.watch(b"k", start_ts=position) as changes:
            assert next(iter(changes)).value == b"1"


def make_round_due(url, clock):
    """Let the next commit of a program collect everything that is garbage now."""
    clock.shift(2 * DAY)
    with pytikv.connect(url) as db:
        commit_after(db, clock, 0)
    clock.shift(7 * HOUR)


def test_short_programs_complete_a_round_together(url, clock, monkeypatch):
    keys = [b"%02d" % number for number in range(25)]
    with pytikv.connect(url) as db:
        for value in (b"1", b"2"):
            db.run(lambda txn, value=value: txn.batch_put(dict.fromkeys(keys, value)))
    make_round_due(url, clock)
    monkeypatch.setattr(collector, "RECORDS_PER_COMMIT", 16)
    left = []
    for _ in range(3):
        with pytikv.connect(url) as db:
            commit_after(db, clock, 0)
            left.append(sum(len(versions(db, key)) - 1 for key in keys))
    assert left == [15, 5, 0]


def test_the_collection_keeps_up_with_large_commits(db, clock, monkeypatch):
    monkeypatch.setattr(collector, "RECORDS_PER_COMMIT", 2)
    monkeypatch.setattr(collector, "_STEP_RECORDS", 50)
    pairs = {b"%03d" % number: b"v" for number in range(100)}
    for _ in range(20):
        db.run(lambda txn: txn.batch_put(pairs))
        clock.shift(2 * DAY)
    assert db.check_consistency().writes == 200


def test_a_failed_step_does_not_fail_the_commit_and_is_retried_later(db, clock, monkeypatch, caplog):
    def fail(*_, **__):
        raise StorageError("the disk is full")

    put(db, b"1", b"2")
    with monkeypatch.context() as patch:
        patch.setattr(TxnStorage, "gc_step", fail)
        commit_after(db, clock, 2 * DAY)
        commit_after(db, clock, 1)
    assert caplog.text.count("the disk is full") == 1
    commit_after(db, clock, 7 * HOUR)
    assert versions(db) == [b"2"]


def test_commands_neither_collect_nor_change_the_life_time(url, clock, run):
    with pytikv.connect(url) as db:
        put(db, b"1", b"2")
    make_round_due(url, clock)
    assert run("txn", "put", "other", "v", "--url", f"{url}?gc_life_time=1").code == 0
    assert run("gc", "--life-time", "30d", "--url", url).code == 0
    assert "collects its garbage while programs write" in run("doctor", "--url", url).out
    with pytikv.connect(url) as db:
        assert versions(db) == [b"2", b"1"]
        assert kept_hours(db, clock) == 24
