"""Watches and leases stay right after a restore or a copy."""

import itertools

import msgspec
import pytest

import pytikv
from pytikv.backup import Unfinished, backup, copy, restore, verify
from pytikv.client.unfinished import RECORD_PREFIX
from pytikv.client.watch.changes import RESTORE_SOURCE
from pytikv.model.patterns import Lease, LeaseLost
from tests.support.command_results import run


@pytest.fixture(params=["restore", "copy"])
def move(request, data, folder):
    source = data.filled(txn=20, raw=0)
    backup(source, folder)
    function, origin = (restore, folder) if request.param == "restore" else (copy, source)
    return lambda target, **options: function(origin, target, **options)


@pytest.fixture(params=["v2", "v1"])
def db(request, data):
    with pytikv.TransactionClient.connect(data.new("?api_version=1" if request.param == "v1" else "")) as client:
        yield client


@pytest.mark.parametrize(("db", "move"), [("v2", "restore"), ("v1", "copy")], indirect=True)
def test_a_watch_from_before_raises_and_one_from_a_new_snapshot_works(data, db, move):
    positions = [db.current_timestamp()]
    move(db, prefix=b"key_", on_progress=lambda _: positions.append(db.current_timestamp()))
    for position in (positions[0], positions[1]):
        with (
            pytest.raises(pytikv.SnapshotTooOld, match=r"restored or copied.*read a new snapshot"),
            db.watch(prefix=b"key_001", start_ts=position, keep="reader", api_v1=True),
        ):
            pass
    now = db.snapshot().ts
    data.put(db, {b"key_new": b"1", b"other": b"2"})
    with db.watch(prefix=b"key_", start_ts=now, api_v1=True) as changes:
        assert changes.poll(30).key == b"key_new"
    with db.watch(prefix=b"other", start_ts=positions[0], api_v1=True) as changes:
        assert changes.poll(30).key == b"other"


def test_an_unfinished_run_stops_watches_too(data, move):
    url = data.new()
    with pytest.raises(KeyboardInterrupt):
        move(url, prefix=b"key_", on_progress=data.stop_after(1))
    assert run("watch", "--from", "1", "--url", url).stderr.endswith("leave out --from to watch from now\n")


@pytest.mark.parametrize(
    ("db", "move", "is_live", "ordered"),
    [
        ("v2", "restore", True, True),
        ("v1", "copy", True, False),
        ("v2", "copy", False, False),
        ("v1", "restore", False, True),
    ],
    indirect=["db", "move"],
)
def test_an_open_watch_raises_before_it_delivers_a_change_of_the_run(data, db, move, is_live, ordered):
    data.put(db, {b"key_0001": b"live"} if is_live else {})
    with (
        db.watch(prefix=b"key_", ordered=ordered, api_v1=True) as changes,
        db.watch(prefix=b"other", api_v1=True) as others,
    ):
        move(db, prefix=b"key_", replace=True)
        with pytest.raises(pytikv.SnapshotTooOld, match=r"restored or copied.*read a new snapshot"):
            changes.poll(30)
        data.put(db, {b"other": b"1"})
        assert others.poll(30).key == b"other"


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("db", "move"), [("v2", "copy"), ("v1", "restore")], indirect=True)
def test_a_program_may_use_the_source_number_of_restores(db, move):
    move(db)
    with db.watch(prefix=b"key_", api_v1=True) as changes:
        for number, source in enumerate([0, RESTORE_SOURCE, 0, RESTORE_SOURCE]):
            db.run(lambda txn, value=b"%d" % number: txn.put(b"key_0001", value), txn_source=source)
        assert [changes.poll(30).value for _ in range(4)] == [b"0", b"1", b"2", b"3"]


def test_scans_leave_out_the_records(data, db):
    pairs = {b"a": b"1", b"b": b"", b"\xff\xff\xff": b"3"}
    source = data.new()
    data.put(source, pairs)
    for start, end in ((b"", b"b"), (b"b", b"c"), (b"c", b"")):
        copy(source, db, start=start, end=end, kind="txn")
    assert len(list(db.snapshot().scan_prefix(RECORD_PREFIX))) == 3
    with db.begin() as txn:
        views = db.snapshot(), txn
        for view, batch_size, limit, reverse in itertools.product(views, (1, 256), (None, 1, 2, 3), (False, True)):
            expected = sorted(pairs.items(), reverse=reverse)[:limit]
            options = {"limit": limit, "reverse": reverse, "batch_size": batch_size}
            assert list(view.scan(**options)) == expected
            assert list(view.scan(**options, keys_only=True)) == [(key, b"") for key, _ in expected]


@pytest.mark.parametrize(("db", "is_saved"), [("v1", False), ("v2", True)], indirect=["db"])
def test_no_token_of_a_lease_is_given_twice(db, tmp_path, is_saved):
    db.run(lambda txn: txn.put(b"data", b""))
    holders, tokens = [Lease("billing", ttl_s=600)], []
    if is_saved:
        holders[0].acquire(db)
        holders[0].release(db)
    backup(db, tmp_path / "backup")
    for _ in range(3):
        assert holders[-1].acquire(db)
        tokens.append(holders[-1].token)
        db.run(holders[-1].guard)
        for survivor in holders[:-1]:
            with pytest.raises(LeaseLost):
                db.run(survivor.guard)
        db.delete_range(b"", b"\xff\xff\xff")
        restore(tmp_path / "backup", db)
        holders.append(Lease("billing", ttl_s=600))
    assert tokens[0] < tokens[1] < tokens[2] < 2**53


@pytest.mark.parametrize(("db", "move"), [("v2", "copy"), ("v1", "restore")], indirect=True)
def test_the_record_is_in_nobodys_way(data, db, move, tmp_path):
    move(db)
    [(_, record)] = db.snapshot().scan_prefix(RECORD_PREFIX)
    # Earlier releases read every reserved key as a marker.
    assert msgspec.json.decode(record, type=Unfinished).spans == []
    assert backup(db, tmp_path / "next").pairs == verify(tmp_path / "next", db).pairs == 22
    data.put(db, dict.fromkeys(data.txn(db)))
    assert move(db).pairs == 22
