"""A count, a total or an Arrow stream that takes long keeps garbage collection from passing its timestamp."""

import dataclasses

import pytest

from pytikv.client.txn.gc import visibility
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.reads import scan
from pytikv.embedded.txn import OwnVisibility
from pytikv.errors import SnapshotTooOld
from pytikv.model import Count, Table
from pytikv.model.bulk import load
from tests.support.places import place

__all__ = ["place"]


@dataclasses.dataclass
class Reading:
    id: int
    kind: str


readings = Table("long_reading", Reading, key="id")
EVERY = readings.select().allow_scan()
CALLS = {
    "count of a table": lambda db: readings.select().count(db.snapshot()),
    "count": EVERY.count,
    "count_by": lambda db: EVERY.count_by(db, "kind")["a"],
    "aggregate": lambda db: EVERY.aggregate(db, n=Count("kind"))["n"],
    "groups": lambda db: EVERY.group_by("kind").aggregate(db, n=Count())[0]["n"],
    "arrow": lambda db: EVERY.arrow(db).read_all().num_rows,
}


@pytest.fixture
def db(place, monkeypatch):
    with place.connect() as db:
        load(db, readings, [Reading(number, "a") for number in range(20)])
        yield db
    # Real TiKV is wiped after the test, and garbage collection must not overtake that.
    monkeypatch.undo()


def collect_during_each_page(db, monkeypatch):
    """Let garbage collection go as far as it can before a scan checks each of its pages."""
    check = scan.SnapshotReader.ensure_visible

    async def ensure_visible(reader, call):
        backend = reader.backend
        now = await backend.timestamp(call.backoffer.deadline)
        state = await backend.advance_txn_safe_point(now, call.backoffer.deadline)
        reader._visibility.tell(state.txn_safe_point)
        await check(reader, call)

    monkeypatch.setattr(scan.SnapshotReader, "ensure_visible", ensure_visible)
    # A page whose timestamp is known to be safe is not checked again.
    for kind in (Visibility, OwnVisibility):
        monkeypatch.setattr(kind, "allows", lambda *_: False)


def test_long_calls_hold_a_barrier_until_they_end(db, monkeypatch):
    for call in CALLS.values():
        call(db)
    collect_during_each_page(db, monkeypatch)
    monkeypatch.setattr(visibility, "SHORT_S", 0)
    for name, call in CALLS.items():
        assert call(db) == 20, name
    before = db.current_timestamp()
    # No barrier is left, so a later timestamp is passed.
    monkeypatch.setattr(visibility, "SHORT_S", 1000)
    snapshot = db.snapshot(before)
    with pytest.raises(SnapshotTooOld):
        list(snapshot.scan())


def test_short_calls_set_no_barrier(db, monkeypatch):
    for call in CALLS.values():
        call(db)
    collect_during_each_page(db, monkeypatch)
    for call in CALLS.values():
        with pytest.raises(SnapshotTooOld):
            call(db)
