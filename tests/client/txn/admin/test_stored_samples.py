"""The notes that the range deletes of version 0.7.0 have stored still stop the readers that have lost keys.

`python -m tests.client.txn.admin.test_stored_samples` wrote `samples-0.7.0` with that version. Do not renew the sample.
"""

import datetime
from pathlib import Path

import pytest

import pytikv
from pytikv.backup import ChangesLost, backup
from pytikv.types import Timestamp
from tests.support.frozen import WRITTEN, freeze, opened, reserved_pairs

SAMPLES = Path(__file__).with_name("samples-0.7.0")
BEFORE = Timestamp.compose(int((WRITTEN - datetime.timedelta(days=2)).timestamp() * 1000))
"""A timestamp at which the store of an opened sample does not have the notes yet."""


def write_range_deletes(db):
    """One delete has both bounds, and its end has a `/` in Base64. The other has no end."""
    db.run(lambda txn: txn.batch_put({b"a": b"1", b"m\xfb\xff": b"2", b"n": b"3", b"z": b"4"}))
    db.delete_range(b"m\xfb\xef", b"m\xff\xff")
    db.unsafe_destroy_range(b"x", None)


@pytest.fixture
def db(tmp_path):
    with opened(SAMPLES / "range_deletes.json", tmp_path) as client:
        yield client


@pytest.mark.parametrize(("start", "end"), [(b"m", b"m\xfb\xf0"), (b"m\xff\xfe", b"n"), (b"z", b"zz")])
def test_a_watch_or_backup_of_deleted_keys_cannot_begin_before_the_delete(db, start, end):
    with pytest.raises(pytikv.SnapshotTooOld, match="has removed keys of the watched range"):
        db.watch(start=start, end=end, start_ts=BEFORE)
    with pytest.raises(ChangesLost, match=r"a range delete from .* at 2020-01-02T00:00"):
        backup(db, "saved", kind="txn", start=start, end=end, at=BEFORE)


@pytest.mark.parametrize(("start", "end", "key"), [(b"a", b"m\xfb\xef", b"a"), (b"m\xff\xff", b"x", b"n")])
def test_a_watch_of_the_keys_beside_the_deleted_ones_can(db, start, end, key):
    with db.watch(start=start, end=end, start_ts=BEFORE) as changes:
        assert next(iter(changes)).key == key


def test_scans_and_later_backups_leave_the_notes_out(db):
    assert dict(db.snapshot().scan()) == {b"a": b"1", b"n": b"3"}
    assert backup(db, "saved", kind="txn").pairs == 2


def test_garbage_collection_removes_the_notes(db):
    assert len(reserved_pairs(db)) == 4
    db.gc()
    assert reserved_pairs(db) == {}


if __name__ == "__main__":
    freeze(write_range_deletes, SAMPLES)
