"""A copy finishes only if it equals its source, and reads all pairs for that only if a watch cannot tell."""

import dataclasses
import json

import pytest

import pytikv
from pytikv.backup import BackupError, RangeChanged, copy, unfinished, verify
from pytikv.backup.follow import mirror
from pytikv.backup.store import comparing
from pytikv.model import SchemaError, Table
from tests.backup.following import at_once, running
from tests.support.table_parts import catalog_key_of

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")


@dataclasses.dataclass
class Refund:
    id: int
    city: str


@pytest.fixture
def compared(monkeypatch):
    """Return a list that gets the keys of the source that a final check reads."""
    keys, differences = [], comparing.differences

    def note(block, *rest):
        keys.extend(block.keys)
        return differences(block, *rest)

    monkeypatch.setattr(comparing, "differences", note)
    return keys


@pytest.mark.parametrize(
    ("options", "is_created_late"),
    [({}, False), ({"prefix": b"z/"}, False), ({"prefix": b"z/"}, True), ({"prefix": b"z/", "keys": "text"}, False)],
)
def test_reading_the_target_with_another_index_does_not_make_that_ready(
    data, monkeypatch, caplog, options, is_created_late
):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    source, target = data.new(), data.new()
    table, indexed = (Table("refund", Refund, key="id", index=index, **options) for index in ([], ["city"]))
    with pytikv.TransactionClient.connect(source) as old, pytikv.TransactionClient.connect(target) as new:
        if not is_created_late:
            table.get(old.snapshot(), 1)
        with running(copy, source, target) as follower:
            table.put(old, Refund(1, "Oslo"))
            table.delete(old, 1)
            follower.catch_up()
            assert not indexed.select(city="Oslo").all(new.snapshot())
            table.put(old, Refund(2, "Oslo"))
            follower.catch_up()
            with pytest.raises(SchemaError, match="build"):
                indexed.select(city="Oslo").all(new.snapshot())
            with pytest.raises(SchemaError, match="a copy that follows"):
                indexed.build_index(new, "city")
        copy(source, target, follow=at_once())
        verify(source, target)
        assert "another program" not in caplog.text
        with pytest.raises(SchemaError, match="build"):
            indexed.select(city="Oslo").all(new.snapshot())


def test_only_the_tables_in_the_followed_range_stay_as_they_are(data):
    source, target = data.new(), data.new()
    unused, own = (Table("refund", Refund, key="id", index=["city"], prefix=prefix) for prefix in (b"a/", b"b/"))
    with pytikv.TransactionClient.connect(target) as new, running(copy, source, target, prefix=b"a/"):
        assert not unused.select(city="Oslo").all(new.snapshot())
        assert not list(new.snapshot().scan_prefix(b"a/"))
        own.put(new, Refund(1, "Oslo"))
        assert own.select(city="Oslo").all(new.snapshot()) == [Refund(1, "Oslo")]


def test_a_catalog_row_that_an_earlier_release_has_changed_is_repaired(data, monkeypatch, caplog):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    source, target, table = data.new(), data.new(), Table("refund", Refund, key="id", index=["city"])
    with pytikv.TransactionClient.connect(source) as old:
        table.put(old, Refund(1, "Oslo"))
    with running(copy, source, target):
        key = catalog_key_of(table)
        data.put(target, {key: data.txn(source)[key].replace(b"city", b"town")})
    copy(source, target, follow=at_once())
    verify(source, target)
    assert "metadata was written back" in caplog.text


@pytest.mark.parametrize("write", [{b"stray": b"1"}, {b"key_0019": b"other"}, {b"key_0019": None}])
def test_a_copy_does_not_finish_with_the_writes_of_others(data, compared, write):
    source, target = data.filled(txn=20, raw=0), data.new()
    [key] = write
    with running(copy, source, target) as follower:
        data.put(target, write)
        with pytest.raises(RangeChanged, match=f"{key!r}.*undo its writes and run the copy again"):
            follower.stop()
    with pytest.raises(RangeChanged):
        copy(source, target, follow=at_once())
    data.put(target, {key: data.txn(source).get(key)})
    copy(source, target, follow=at_once())
    assert data.txn(target) == data.txn(source)
    assert set(compared) <= {key}


def test_a_copy_that_nobody_else_has_written_to_finishes_without_reading_its_pairs(data, compared, caplog):
    source, target = data.filled(txn=20, raw=0), data.new()
    with running(copy, source, target) as follower:
        [first] = unfinished(target)
        data.put(source, {b"key_0001": None, b"new": b"1"})
        while unfinished(target)[0].untouched_until == first.untouched_until:
            follower.catch_up()
    copy(source, target, follow=at_once())
    assert (compared, caplog.text, data.txn(target)) == ([], "", data.txn(source))


def forget_the_moment(db):
    """Rewrite the marker as a release does that knows no `untouched_until`."""
    [marker] = unfinished(db)
    fields = json.loads(db.snapshot().get(marker.key))
    del fields["untouched_until"]
    db.run(lambda txn: txn.put(marker.key, json.dumps(fields).encode()))


COLLECTED = pytest.param("collected", marks=pytest.mark.own_server("the follower's barrier holds a shared cluster"))


@pytest.mark.parametrize("why", [COLLECTED, "many keys", "earlier release", "API v1"])
def test_all_pairs_are_compared_if_a_watch_cannot_tell(data, monkeypatch, caplog, why):
    source, target = data.filled(txn=20, raw=0), data.new("?api_version=1" if why == "API v1" else "")
    with running(copy, source, target):
        pass
    data.put(target, {b"key_0019": b"other"})
    with pytikv.TransactionClient.connect(target) as db:
        if why == "collected":
            db.gc(life_time=0)
        if why == "many keys":
            monkeypatch.setattr(mirror, "MAX_KEYS", 0)
        if why == "earlier release":
            forget_the_moment(db)
    with pytest.raises(RangeChanged, match="key_0019"):
        copy(source, target, follow=at_once())
    assert "will compare all pairs" in caplog.text
    data.put(target, {b"key_0019": b"value 19"})
    copy(source, target, follow=at_once())
    assert data.txn(target) == data.txn(source)


def test_a_copy_that_meets_a_commit_from_after_the_stop_fails_and_continues(data, monkeypatch):
    source, target = data.filled(txn=3, raw=0), data.new()
    current_timestamp = pytikv.TransactionClient.current_timestamp
    moments = []

    def stop():
        follower.on_report = lambda: None
        # A real race would not always show the commit to the copy, so the stop gets a moment from before the commit.
        monkeypatch.setattr(
            pytikv.TransactionClient,
            "current_timestamp",
            lambda db: moments.pop() if moments else current_timestamp(db),
        )
        follower.follow.stop()

    with running(copy, source, target) as follower:
        moments.append(follower.catch_up())
        data.put(source, {b"late": b"1"})
        follower.catch_up()
        follower.on_report = stop
        with pytest.raises(BackupError, match="was still writing"):
            follower.result()
    assert unfinished(target)
    data.put(source, {b"later": b"2"})
    assert copy(source, target, follow=at_once()).continued
    assert data.txn(target) == data.txn(source)
    assert not unfinished(target)
