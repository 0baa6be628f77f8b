"""Backups, restores and copies keep a `Log` whole."""

import contextlib
import time

import pytest

import pytikv
from pytikv.backup import backup, copy, restore, unfinished
from pytikv.client.handover import connect_for_admin
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.model.patterns import Log
from pytikv.model.patterns.log import numbering
from pytikv.types import Timestamp
from tests.backup.following import running

EVENTS = Log("events")
LARGE = [bytes([number]) * 100_000 for number in range(4)]
STORED = [b"numbered", *LARGE, b"queued"]


def values(db):
    return [entry.value for entry in EVENTS.read(db)]


@pytest.fixture
def source(data, monkeypatch):
    """A store whose log has numbered entries, a transaction that is half numbered, and a queued entry."""
    monkeypatch.setattr(numbering, "BATCH_ENTRIES", 2)
    with pytikv.connect(data.new()) as db:
        EVENTS.append(db, b"numbered")
        db.run(lambda txn: [EVENTS.append(txn, entry) for entry in LARGE])
        EVENTS.append(db, b"queued")
        assert len(EVENTS.read(db, limit=2)) == 2
        yield db


@pytest.fixture
def target(data):
    with pytikv.connect(data.new()) as db:
        yield db


@pytest.mark.parametrize("is_copy", [False, True])
def test_the_entries_of_the_source_precede_those_of_the_target(source, target, folder, is_copy):
    assert EVENTS.last(target) == 0
    if is_copy:
        copy(source, target)
    else:
        backup(source, folder)
        restore(folder, target)
    EVENTS.append(target, b"new")
    assert values(target) == [*STORED, b"new"]
    assert values(source) == STORED


@pytest.mark.own_server("the test sets the clock of an embedded store")
@pytest.mark.parametrize("is_numbered", [False, True])
def test_the_clock_of_the_source_may_be_far_ahead(source, target, is_numbered, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda now=time.time: now() + 3600)
        with pytikv.connect("embedded://:memory:") as ahead:
            EVENTS.append(ahead, b"first")
            assert EVENTS.last(ahead) == 1
            EVENTS.append(ahead, b"second")
            if is_numbered:
                EVENTS.last(ahead)
            pairs, ahead_ts = list(ahead.snapshot().scan()), ahead.current_timestamp()
    # The pairs arrive without a restore record, as they do with other tools.
    target.run(lambda txn: txn.batch_put(pairs))
    assert ahead_ts - target.current_timestamp() > Timestamp.compose(3_000_000)
    EVENTS.append(target, b"third")
    assert values(target) == [b"first", b"second", b"third"]


def test_a_log_comes_back_from_a_cluster_where_nobody_has_read_it(source, target):
    assert values(source) == STORED
    copy(source, target)
    EVENTS.append(target, b"abroad")
    copy(target, source, replace=True)
    EVENTS.append(source, b"at home")
    assert values(source) == [*STORED, b"abroad", b"at home"]


@pytest.mark.parametrize("size", [1, 100_000], ids=["in the window", "by a pointer"])
@pytest.mark.parametrize("is_read_first", [False, True])
@pytest.mark.parametrize("route", ["aba", "ababa", "abc", "acb", "abcab"])
def test_unread_entries_keep_their_order_through_several_moves(data, route, is_read_first, size, monkeypatch):
    monkeypatch.setattr(numbering, "BATCH_ENTRIES", 2)
    with contextlib.ExitStack() as stack:
        clusters = {name: stack.enter_context(pytikv.connect(data.new())) for name in sorted(set(route))}
        home, expected = clusters[route[0]], []
        for name in route:
            if expected:
                copy(home, clusters[name], replace=True)
                home = clusters[name]
            entries = [bytes([len(expected) + at]) * size for at in range(3)]
            with home.begin() as txn:
                for entry in entries:
                    EVENTS.append(txn, entry)
            if is_read_first and not expected:
                EVENTS.read(home, limit=1)
            expected += [*entries, bytes([len(expected) + 3])]
            EVENTS.append(home, expected[-1])
        assert [value[0] for value in values(home)] == list(range(len(expected)))


def test_a_restore_in_place_gives_numbers_again_and_ends_followers(source, folder):
    backup(source, folder)
    EVENTS.append(source, b"lost")
    entries = EVENTS.follow(source, after=len(STORED))
    assert next(entries).value == b"lost"
    restore(folder, source, replace=True)
    with pytest.raises(pytikv.InvalidArgument, match="discard the positions"):
        EVENTS.read(source, after=len(STORED) + 1)
    EVENTS.append(source, b"instead")
    EVENTS.append(source, b"next")
    with pytest.raises(pytikv.InvalidArgument, match="was restored while it was followed"):
        next(entries)
    assert values(source) == [*STORED, b"instead", b"next"]


@pytest.mark.usefixtures("small_parts")
def test_nobody_reads_a_half_restored_log(data, source, target, folder):
    backup(source, folder)
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, on_progress=data.stop_after(1))
    for call in (EVENTS.read, EVENTS.last, lambda db: EVENTS.trim(db, before=1)):
        with pytest.raises(RestoreUnfinished, match="log 'events' is incomplete"):
            call(target)
    restore(folder, target)
    assert values(target) == STORED


@pytest.mark.usefixtures("no_waits")
def test_a_standby_gives_no_numbers_until_the_failover(data):
    source_url, standby_url = data.new(), data.new()
    with pytikv.connect(source_url) as source, connect_for_admin(pytikv.TransactionClient, standby_url) as standby:
        EVENTS.append(source, b"numbered")
        with running(copy, source_url, standby_url) as follower:
            assert EVENTS.last(source) == 1
            EVENTS.append(source, b"queued")
            follower.catch_up()
            assert values(standby) == [b"numbered"]
        for marker in unfinished(standby):
            standby.delete(marker.key)
        EVENTS.append(standby, b"after the failover")
        assert values(standby) == [b"numbered", b"queued", b"after the failover"]
