"""An embedded store of version 0.8.0 keeps its life times, its barriers, and the mark and position of its collection.

`python -m tests.embedded.test_stored_collection` wrote `samples/collection-0.8.0.json`. Do not renew it.
"""

import datetime
import json
from pathlib import Path

import pytest
import time_machine

import pytikv
from pytikv.embedded import collector
from pytikv.server.engine.meta import EngineMeta
from tests.support.frozen import WRITTEN

SAMPLE = Path(__file__).with_name("samples") / "collection-0.8.0.json"
DAY = datetime.timedelta(days=1)
KEYS = [b"%02d" % number for number in range(20)]


def meta_of(db):
    return EngineMeta(db._core._backend._engine)


def fill(db, clock):
    for value in (b"old", b"new"):
        db.run(lambda txn, value=value: txn.batch_put(dict.fromkeys(KEYS, value)))
    clock.shift(8 * DAY)
    db.current_timestamp()


def test_the_round_continues_and_the_life_time_and_the_barrier_apply():
    pairs = {key.encode("latin-1"): value.encode("latin-1") for key, value in json.loads(SAMPLE.read_bytes()).items()}
    with time_machine.travel(WRITTEN) as clock, pytikv.connect("embedded://:memory:", keyspace="shop") as db:
        fill(db, clock)
        store = db._core._backend._store
        store.pd.gc_states = type(store.pd.gc_states).load(pairs[b"pd/gc"])
        meta_of(db).write(pairs, sync=True)
        db.run(lambda txn: txn.put(b"z", b""))
        # The position lies among the versions of the sixth key, whose timestamps differ from run to run.
        counts = [len(db.mvcc(key).versions) for key in KEYS]
        assert (counts[:5], counts[6:]) == ([2] * 5, [1] * 14)

        def safe_point_after(days):
            clock.shift(days * DAY)
            db.run(lambda txn: txn.put(b"z", b""))
            return (pytikv.Timestamp(db.gc_state().gc_safe_point).datetime - WRITTEN).days

        assert safe_point_after(12) == 8
        db.delete_gc_barrier("report")
        assert safe_point_after(2) == 22 - 7


def test_a_newly_opened_store_counts_back_from_the_mark():
    stored = json.loads(SAMPLE.read_bytes())
    with time_machine.travel(WRITTEN + 30 * DAY), pytikv.connect("embedded://:memory:", keyspace="shop") as db:
        meta_of(db).write({key.encode(): stored[key].encode() for key in ("gc/life_time/shop", "gc/mark")}, sync=True)
        db.run(lambda txn: txn.put(b"z", b""))
        assert (pytikv.Timestamp(db.gc_state().gc_safe_point).datetime - WRITTEN).days == 8 - 7


if __name__ == "__main__":
    with (
        time_machine.travel(WRITTEN) as traveller,
        pytest.MonkeyPatch.context() as patch,
        pytikv.connect("embedded://:memory:", keyspace="shop", gc_life_time=7 * 86_400) as client,
    ):
        patch.setattr(collector, "RECORDS_PER_COMMIT", 6)
        fill(client, traveller)
        client.set_gc_barrier("report", client.current_timestamp(), 100 * DAY)
        client.run(lambda txn: txn.put(b"z", b""))
        stored = meta_of(client).scan(b"gc/") + meta_of(client).scan(b"pd/gc")
    with SAMPLE.open("x", encoding="ascii") as file:
        json.dump({key.decode("latin-1"): value.decode("latin-1") for key, value in stored}, file, indent=1)
