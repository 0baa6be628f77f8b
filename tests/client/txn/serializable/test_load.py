"""Serializable transactions under contention, and with large reads."""

import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv import ReadConflict
from pytikv.client.txn.serializable import decisions, read_log
from tests.support.cases import only
from tests.support.places import EMBEDDED

WORKERS = 16
READERS = 4


def count_and_insert(txn, number):
    txn.put(b"k%02d" % number, b"%d" % len(list(txn.scan(b"k", b"l"))))


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("pessimistic", [False, True])
@only("place", pytest.param("embedded", marks=EMBEDDED), "served v2")
def test_threads_that_count_a_range_and_insert_into_it_all_finish_beside_readers(place, pessimistic):
    is_over, start = threading.Event(), threading.Barrier(WORKERS)

    def read(db):
        while not is_over.is_set():
            counts = sorted(int(value) for _, value in db.snapshot().scan(b"k", b"l"))
            assert counts == list(range(len(counts)))

    def work(db, number):
        start.wait()
        db.run(count_and_insert, number, isolation="serializable", pessimistic=pessimistic)

    with place.connect() as db, ThreadPoolExecutor(WORKERS + READERS) as pool:
        readers = [pool.submit(read, db) for _ in range(READERS)]
        try:
            for worker in [pool.submit(work, db, number) for number in range(WORKERS)]:
                worker.result()
        finally:
            is_over.set()
        for reader in readers:
            reader.result()
        assert sorted(int(value) for _, value in db.snapshot().scan(b"k", b"l")) == list(range(WORKERS))


def fill(db, pairs):
    for first in range(0, pairs, 20_000):
        with db.begin() as txn:
            txn.batch_put({b"k%07d" % number: b"%040d" % number for number in range(first, min(pairs, first + 20_000))})


def peak_bytes(db, pairs, isolation, **scan):
    """Return the most memory that a transaction takes which scans all pairs and writes one."""
    tracemalloc.start()
    try:
        with db.begin(isolation=isolation) as txn:
            assert sum(1 for _ in txn.scan(b"k", b"l", **scan)) == pairs
            txn.put(b"out", b"")
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.long
@pytest.mark.own_server("needs no server")
def test_a_scan_keeps_digests_in_place_of_its_pairs(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 10_000)
    monkeypatch.setattr(decisions, "READ_BATCH_BYTES", 10_000)
    fill(db, 8000)
    peaks = [peak_bytes(db, 8000, isolation, batch_size=16) for isolation in ("serializable", "SI", "serializable")]
    # The pairs would take 1.4 MB.
    assert peaks[2] - peaks[1] < 400_000


@pytest.mark.parametrize("kept_bytes", [read_log.KEPT_BYTES, 1000], ids=["pairs", "digests"])
@pytest.mark.parametrize("reverse", [False, True])
def test_taking_the_first_pair_again_and_again_keeps_the_check_linear(db, monkeypatch, reverse, kept_bytes):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    fill(db, 61)
    txn = db.begin(isolation="serializable")
    for _ in range(60):
        [(key, _)] = txn.scan(b"k", b"l", limit=1, reverse=reverse)
        txn.delete(key)
    _, read_ranges = txn._core._writes.log.used()
    # The first page that has kept its pairs spans the digests once more.
    assert sum(read_range.length + len(read_range.own) for read_range in read_ranges) <= 2 * 60
    db.run(lambda other: other.put(b"k0000030 and a half", b""))
    with pytest.raises(ReadConflict):
        txn.commit()


def test_a_key_counts_if_any_scan_has_read_it_from_the_store(db):
    fill(db, 3)
    txn = db.begin(isolation="serializable")
    with txn.savepoint() as savepoint:
        txn.delete(b"k0000001")
        assert len(list(txn.scan(b"k", b"l"))) == 2
        savepoint.rollback()
    assert len(list(txn.scan(b"k", b"l"))) == 3
    db.run(lambda other: other.put(b"k0000001", b"new"))
    txn.put(b"out", b"")
    with pytest.raises(ReadConflict, match="k0000001"):
        txn.commit()


def test_large_values_are_kept_as_digests(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 1000)
    keys = [b"k%d" % number for number in range(5)]
    db.run(lambda txn: txn.batch_put(dict.fromkeys(keys, b"a" * 900)))
    txn = db.begin(isolation="serializable", cache=False)
    txn.batch_get(keys)
    assert sum(isinstance(seen, bytes) for seen in txn._core._writes.log.direct.keys.values()) == 1
    db.run(lambda other: other.put(keys[-1], b"a" * 899 + b"b"))
    txn.put(b"out", b"")
    with pytest.raises(ReadConflict, match="key b'k4'"):
        txn.commit()


def test_a_transaction_that_only_writes_creates_nothing_for_its_reads(db, monkeypatch):
    created, real = [], read_log.Reads
    monkeypatch.setattr(read_log, "Reads", lambda *arguments: created.append(1) or real(*arguments))
    with db.begin(isolation="serializable") as txn:
        txn.put(b"key", b"value")
    assert not created
    with db.begin(isolation="serializable") as txn:
        txn.put(b"copy", txn.get(b"key"))
    assert len(created) == 1
