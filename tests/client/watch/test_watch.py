"""What a watch delivers, on both twins, embedded and served. The witness of `conftest.py` checks the rest."""

import pytest

import pytikv
from pytikv.client.txn.reads.restores import encode_record
from pytikv.client.unfinished import RECORD_PREFIX, RESERVED_PREFIX
from pytikv.client.watch.matcher import Matcher
from tests.client.watch.conftest import read_up_to, take, told, write
from tests.support.cases import in_turn
from tests.support.places import EMBEDDED, _leave_locks
from tests.support.waiting import until

TWO_PHASE = {"one_pc": False, "async_commit": False}
LONG = b"L" * 300
PLACES, TWINS = [pytest.param("embedded", marks=EMBEDDED), "served"], ["blocking", "asyncio"]
# The store is behind the feed, and the twin in front of it. The first test has all four pairs.
each_once = pytest.mark.parametrize(("place", "connect"), in_turn(PLACES, TWINS), indirect=True)
each_once_crosswise = pytest.mark.parametrize(("place", "connect"), in_turn(PLACES, TWINS[::-1]), indirect=True)


def test_changes_come_in_commit_order_with_their_old_values(db, watcher):
    write(db, {b"u_a": b"before"})
    db.split([b"u_b"])
    with watcher.watch(prefix=b"u_") as changes:
        first = write(db, {b"u_b": LONG, b"u_a": b"1", b"other": b"x"}, **TWO_PHASE)
        second = write(db, {b"u_a": None, b"u_c": b""}, one_pc=False)
        third = write(db, {b"u_b": b"2"}, pessimistic=True, txn_source=7)
        found = take(changes, 5)
        assert told(found) == [
            (b"u_a", b"1", b"before"),
            (b"u_b", LONG, None),
            (b"u_a", None, b"1"),
            (b"u_c", b"", None),
            (b"u_b", b"2", LONG),
        ]
        assert [change.commit_ts for change in found] == [first, first, second, second, third]
        assert [change.resume_ts for change in found] == [first - 1, first, second - 1, second, third]
        assert found[-1].source == 7
        assert changes.poll() is None


@each_once
def test_a_snapshot_and_a_watch_from_its_timestamp_have_no_gap_and_no_duplicate(db, watcher):
    write(db, {b"a": b"1", b"b": b"1"})
    snapshot = db.snapshot()
    write(db, {b"a": b"2", b"z": b"outside"})
    with watcher.watch(start=b"a", end=b"c", start_ts=snapshot.ts) as changes:
        last = write(db, {b"b": None})
        assert changes.start_ts == snapshot.ts
        assert told(read_up_to(changes, last)) == [(b"a", b"2", b"1"), (b"b", None, b"1")]


@each_once_crosswise
def test_a_watch_from_a_resume_ts_repeats_only_the_unfinished_transaction(db, watcher):
    with watcher.watch() as changes:
        write(db, {b"a": b"1"})
        write(db, {b"a": b"2", b"b": b"2"})
        stopped = take(changes, 2)[-1]
        assert changes.resume_ts == stopped.resume_ts
    with watcher.watch(start_ts=stopped.resume_ts) as changes:
        assert told(take(changes, 2)) == [(b"a", b"2", b"1"), (b"b", b"2", None)]


@each_once
def test_transactions_are_whole_and_marks_come_while_nothing_changes(db, watcher):
    db.split([b"k0300"])
    with watcher.watch(progress=0.02, skip_source=9) as changes:
        write(db, {b"mine": b"1"}, txn_source=9)
        large = write(db, {b"k%04d" % n: b"v" for n in range(700)}, txn_source=3)
        small = write(db, {b"a": b"1"})
        now, found = db.current_timestamp(), []
        with pytikv.deadline(20):
            for txn in changes.transactions():
                found.append(txn)
                if not txn.changes and txn.resume_ts > now:
                    break
    sets = [(len(txn.changes), txn.commit_ts, txn.resume_ts, txn.source) for txn in found if txn.changes]
    assert sets == [(700, large, large, 3), (1, small, small, 0)]
    assert [txn.resume_ts for txn in found] == sorted(txn.resume_ts for txn in found)


def test_an_unordered_watch_does_not_wait_for_a_lock_and_lag_names_the_lock(db, watcher):
    with watcher.watch(ordered=False) as at_once, watcher.watch() as ordered:
        locked = _leave_locks(db, [b"held"])
        until(lambda: ordered.lag.reason == "lock")
        for value in (b"1", b"2"):
            write(db, {b"a": value})
        found = take(at_once, 2)
        assert told(found) == [(b"a", b"1", None), (b"a", b"2", b"1")]
        assert found[-1].resume_ts < found[0].commit_ts
        assert ordered.poll(0.02) is None
        # One lock stops a whole group of regions, and the watch may search the other regions first.
        until(lambda: f"{int(locked)} has locked b'held'" in ordered.lag.detail)
        assert ordered.lag.seconds > 0.02
        with pytest.raises(pytikv.InvalidArgument, match="ordered=False"):
            at_once.transactions()
        db.resolve_locks()
        assert told(take(ordered, 2)) == told(found)
        until(lambda: ordered.lag.reason == "none")


@each_once
def test_each_keyspace_has_its_own_changes(place, db, connect):
    url = place.other_keyspace("shop")
    with pytikv.TransactionClient.connect(url) as shop, connect(url) as client, client.watch() as watch:
        write(db, {b"a": b"default"})
        last = write(shop, {b"": b"first", b"\xff\xff": b"last"})
        assert told(read_up_to(watch, last)) == [(b"", b"first", None), (b"\xff\xff", b"last", None)]


@each_once_crosswise
@pytest.mark.parametrize("ordered", [True, False])
def test_a_backlog_over_the_buffer_comes_whole(db, watcher, ordered):
    start_ts = db.current_timestamp()
    for number in range(30):
        last = write(db, {b"%d" % (number % 4): LONG + b"%d" % number})
    with watcher.watch(start_ts=start_ts, ordered=ordered, buffer_bytes=10_000) as changes:
        assert len(read_up_to(changes, last)) == 30


@pytest.mark.parametrize(
    ("place", "connect", "one_pc"), in_turn(PLACES, TWINS, [True, False]), indirect=["place", "connect"]
)
def test_an_ordered_watch_delivers_transactions_of_several_buffers_whole(db, watcher, one_pc):
    keys = [b"%02d" % number for number in range(30)]
    db.split([b"15"] * (not one_pc))
    with watcher.watch(buffer_bytes=4096) as changes:
        commits = [write(db, dict.fromkeys(keys, value), one_pc=one_pc) for value in (LONG, LONG[::2] * 2, None)]
        with watcher.watch(start_ts=changes.start_ts, buffer_bytes=4096) as later:
            for watch in (changes, later):
                found = take(watch.transactions(), 3)
                assert [txn.resume_ts for txn in found] == commits
                assert [[change.key for change in txn.changes] for txn in found] == [keys] * 3


@each_once
def test_a_transaction_over_eight_buffers_ends_the_watch_after_all_earlier_changes(db, watcher):
    with watcher.watch(buffer_bytes=4096) as changes:
        write(db, {b"z": b"small"})
        large = write(db, {b"%d" % number: LONG * 5 for number in range(20)})
        assert told(take(changes, 1)) == [(b"z", b"small", None)]
        with pytest.raises(pytikv.WatchBroken, match="Raise buffer_bytes") as caught:
            take(changes, 1)
    assert caught.value.resume_ts == large - 1
    with watcher.watch(start_ts=changes.start_ts, buffer_bytes=4096) as again:
        assert len(take(again, 1)) == 1
        with pytest.raises(pytikv.WatchBroken, match="Raise buffer_bytes") as caught:
            take(again, 1)
    assert caught.value.resume_ts == large - 1
    with watcher.watch(start_ts=caught.value.resume_ts) as changes:
        assert len(read_up_to(changes, large)) == 20


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("place", "connect", "one_pc"), in_turn(PLACES, TWINS[::-1], [False, True]), indirect=["place", "connect"]
)
def test_an_unordered_watch_needs_no_whole_transactions(db, watcher, one_pc):
    keys = [b"%02d" % number for number in range(40)]
    with watcher.watch(buffer_bytes=4096, ordered=False) as changes:
        write(db, dict.fromkeys(keys, LONG), one_pc=one_pc)
        last = write(db, dict.fromkeys(keys), one_pc=one_pc)
        with watcher.watch(start_ts=changes.start_ts, buffer_bytes=4096, ordered=False) as later:
            for watch in (changes, later):
                found = sorted(told(read_up_to(watch, last)), key=lambda change: change[0])
                assert found == [change for key in keys for change in ((key, LONG, None), (key, None, LONG))]


@pytest.mark.parametrize(("place", "per_second"), in_turn(PLACES, [1, 10**3, 10**6, 10**9]), indirect=["place"])
def test_a_unix_time_is_refused_as_the_start(db, per_second):
    now_s = db.current_timestamp().physical_ms // 1000
    with pytest.raises(pytikv.InvalidArgument, match=f"Unix time in .* {int(pytikv.Timestamp.compose(now_s * 1000))}"):
        db.watch(start_ts=now_s * per_second)


def collect(db):
    """Collect as much garbage as the barriers allow, and return the safe point."""
    then = db.current_timestamp().physical_ms
    until(lambda: db.current_timestamp().physical_ms > then)
    db.gc(0)
    return db.gc_state().txn_safe_point


@each_once_crosswise
def test_only_done_moves_the_barrier_and_a_start_below_the_safe_point_is_an_error(db, watcher):
    with watcher.watch(keep="mailer") as changes:
        commits = [write(db, {b"a": value}) for value in (b"1", b"2", b"3")]
        found = take(changes, 3)
        assert collect(db) == changes.start_ts
        changes.done(found[0])
        assert collect(db) == commits[0]
        changes.done(found[1])
        with pytest.raises(pytikv.InvalidArgument, match="has not reached"):
            changes.done(found[2]._replace(resume_ts=db.current_timestamp()))
        with pytest.raises(pytikv.WrongType):
            changes.done(commits[2])
    assert collect(db) == commits[1]
    for keep in (None, "mailer"):
        with pytest.raises(pytikv.SnapshotTooOld, match=f"after {int(commits[0])}"):
            watcher.watch(start_ts=commits[0], keep=keep)
    with watcher.watch(start_ts=commits[1], keep="mailer") as changes:
        assert told(take(changes, 1)) == [(b"a", b"3", b"2")]


@each_once
def test_the_lock_of_a_dead_client_is_resolved(db, watcher):
    with watcher.watch() as changes:
        # The lock has expired, because its transaction seems to have begun over a minute ago.
        _leave_locks(db, [b"held"], start_ts=db.current_timestamp() - (61_000 << 18))
        assert told(read_up_to(changes, write(db, {b"a": b"1"}))) == [(b"a", b"1", None)]
        until(lambda: not db.list_locks())


@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.own_server("the witness reads our store's engine")
def test_the_witness_notices_a_lost_row(db, witness, monkeypatch, ordered):
    take_rows = Matcher.take
    monkeypatch.setattr(Matcher, "take", lambda self, rows: take_rows(self, [row for row in rows if row.value != b"2"]))
    with db.watch(ordered=ordered) as changes:
        write(db, {b"a": b"1"})
        assert len(read_up_to(changes, write(db, {b"b": b"2"}))) == 1
    (finding,) = witness.findings()
    assert "delivered None where the store has" in finding


@pytest.mark.parametrize("start", [None, b"a", RESERVED_PREFIX, RECORD_PREFIX])
def test_a_watch_hides_the_reserved_records_that_a_scan_hides(db, start):
    pairs = {b"key": b"1", RECORD_PREFIX + b"~table/t": encode_record("copy", [], 0), RESERVED_PREFIX + b"z": b"2"}
    with db.watch(start=start) as changes:
        seen = read_up_to(changes, write(db, pairs))
    assert {change.key: change.value for change in seen} == dict(db.snapshot().scan(start))
