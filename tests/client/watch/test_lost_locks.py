"""A watch goes on after a rollback without a record, whose lock TiKV's change feed keeps counting."""

import contextlib
from unittest import mock

import pytest

import pytikv
from pytikv.client.regions.features import Feature
from pytikv.client.txn.admin import range_deletes
from pytikv.client.txn.for_tables.access import use_start_ts_as_id
from pytikv.client.watch import feed
from tests.client.watch.conftest import QUICK, read_up_to, write
from tests.support.cases import in_turn
from tests.support.older_tikv import OWN_REGIONS
from tests.support.places import _leave_locks
from tests.support.waiting import until

TAKEN = b"z_taken"


@pytest.fixture
def db(new_place, quick):
    """A client of a store with two regions. Another watch keeps the first region's count of locks alive."""
    with new_place("served v2", feed=QUICK).connect() as client:
        client.split([b"z"])
        write(client, {TAKEN: b"1"})
        with client.watch(b"user_") as other:
            read_up_to(other, client.current_timestamp())
            yield client


def fail_at(db, start_ts, key, *, is_id=True):
    """Lock a key as a secondary of a transaction that fails. Other clients use a given timestamp as the id."""
    txn = db.begin(start_ts=start_ts)
    if is_id:
        use_start_ts_as_id(txn._core)
    txn.put(b"account", b"1")
    txn.put(key, b"paid")
    txn.insert(TAKEN, b"2")
    with pytest.raises(pytikv.KeyExists):
        txn.commit()
    until(lambda: not db.list_locks())


def after_put(db, key):
    return write(db, {key: b"placed"})


def after_delete(db, key):
    return write(db, {key: None})


def after_lock(db, key):
    """No scan shows this version."""
    with db.begin() as txn:
        txn.put(b"account", b"0")
        txn.lock_keys([key])
    return txn.commit_ts


def keys_up_to(watch, ts):
    return [change.key for change in read_up_to(watch, ts)]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("commit", "ordered"), in_turn([after_put, after_delete, after_lock], [True, False]))
def test_a_watch_that_begins_later_goes_on(db, commit, ordered):
    fail_at(db, commit(db, b"order_1"), b"order_1")
    with db.watch(b"order_", ordered=ordered) as watch:
        for key in (b"order_2", b"order_3"):
            assert keys_up_to(watch, write(db, {key: b"placed"})) == [key]


@pytest.mark.long(on_tikv=True)
def test_an_open_watch_goes_on_after_many_retries_and_many_lost_locks(db):
    with db.watch(b"order_") as watch:
        for number in range(20):
            fail_at(db, after_put(db, b"order_retried"), b"order_retried")
            fail_at(db, after_put(db, b"order_%d" % number), b"order_%d" % number)
        assert len(read_up_to(watch, write(db, {b"order_last": b"placed"}))) == 41


@pytest.mark.needs(Feature.WATCHED_LOCKS_BY_RANGE)
def test_the_store_counts_the_lock_for_a_later_subscription(new_place, quick, monkeypatch):
    monkeypatch.setattr(feed, "STALL_S", 3600)
    with new_place("served v2", feed=QUICK).connect() as db:
        db.split([b"z"])
        write(db, {TAKEN: b"1"})
        with db.watch(b"user_") as other:
            read_up_to(other, db.current_timestamp())
            before, lost_ts = db.current_timestamp(), after_put(db, b"order_1")
            fail_at(db, lost_ts, b"order_1")
            with db.watch(b"order_", start_ts=before) as watch:
                read_up_to(watch, lost_ts)
                for _ in range(2):
                    read_up_to(other, db.current_timestamp())
                assert (watch.poll(), watch.resume_ts) == (None, lost_ts)


@pytest.mark.tikv(None, "7.5")
@pytest.mark.needs(OWN_REGIONS)
def test_a_lock_outside_the_range_holds_a_watch_back_only_on_older_stores(db, tikv_has):
    with db.watch(b"order_") as watch:
        _leave_locks(db, [b"account"])
        commit_ts = write(db, {b"order_1": b"placed"})
        if not tikv_has(Feature.WATCHED_LOCKS_BY_RANGE):
            until(lambda: watch.poll() is not None or watch.lag.reason == "lock", 60)
            # The position may have passed the lock's start_ts before the lock arrived.
            assert watch.resume_ts < commit_ts
            db.resolve_locks()
        assert keys_up_to(watch, commit_ts) == [b"order_1"]


@pytest.mark.parametrize("begins_later", [False, True])
def test_a_watch_goes_on_after_a_range_delete_has_removed_a_lock(db, begins_later, monkeypatch):
    # Other clients leave no note, and do not wait for locks.
    monkeypatch.setattr(range_deletes, "release_range", mock.AsyncMock())
    monkeypatch.setattr(range_deletes, "_announced", lambda *_: contextlib.nullcontext())
    with contextlib.ExitStack() as stack:
        if not begins_later:
            watch = stack.enter_context(db.watch(b"order_"))
            read_up_to(watch, db.current_timestamp())
        _leave_locks(db, [b"order_1"])
        db.unsafe_destroy_range(b"order_", b"order_2")
        if begins_later:
            watch = stack.enter_context(db.watch(b"order_"))
        assert keys_up_to(watch, write(db, {b"order_2": b"placed"})) == [b"order_2"]


def test_a_given_start_ts_leaves_no_lost_lock(db, monkeypatch):
    monkeypatch.setattr(feed, "STALL_S", 3600)
    with db.watch(b"order_") as watch:
        fail_at(db, after_put(db, b"order_1"), b"order_1", is_id=False)
        assert keys_up_to(watch, write(db, {b"order_2": b"placed"})) == [b"order_1", b"order_2"]


@pytest.mark.parametrize("options", [{}, {"causal": True}, {"one_pc": False}, {"pessimistic": True}])
def test_no_transaction_begins_at_the_commit_timestamp_before_it(db, options):
    for _ in range(20):
        assert write(db, {b"order_1": b"placed"}, **options) < db.current_timestamp()
