"""What tables and backups use of transactions beyond their public methods."""

import itertools
import random
import types

import pytest

from pytikv.client.txn.batches import step_size
from pytikv.client.txn.for_tables import access, range_deletes
from pytikv.client.txn.for_tables.range_deletes import delete_first
from pytikv.client.txn.options import ReadOptions
from pytikv.client.txn.snapshot import AsyncSnapshot
from tests.support.txn_world import error_of, simulated


@pytest.mark.parametrize(
    ("ts", "isolation", "is_fixed"),
    [(None, "SI", True), (None, "RC", False), (5, "RC", True), (2**64 - 1, "SI", False)],
)
def test_which_snapshots_have_one_timestamp(node, ts, isolation, is_fixed):
    snapshot = AsyncSnapshot(node, ts, ReadOptions(isolation=isolation))
    assert access.has_one_timestamp(snapshot) is is_fixed
    assert access.reads_single_keys(snapshot) is access.reads_newest(snapshot) is (ts == 2**64 - 1)


@simulated
async def test_a_reader_is_older_only_than_later_timestamps_of_its_own_store(node):
    assert not access.reads_before(access.snapshot_at(node, None), node, 2**63)
    async with node.begin() as txn, node.begin(isolation="RC") as newest:
        assert await access.read_ts(newest) > newest.start_ts
        ts = txn.start_ts
        for reader in (txn, access.snapshot_at(node, ts)):
            assert await access.read_ts(reader) == ts
            assert access.reads_before(reader, node, ts + 1)
            assert not access.reads_before(reader, node, ts)
            assert not access.reads_before(reader, object(), ts + 1)
            assert not access.has_writes(reader)
        await txn.lock_keys([b"a"])
        assert access.has_writes(txn)
        assert not access.has_written(txn, b"a")


@simulated
async def test_a_query_sees_the_writes_before_it_and_no_later_ones(node):
    keys = [b"stored", b"changed", b"deleted", b"missing"]
    async with node.begin() as txn:
        await txn.batch_put(dict.fromkeys(keys[:3], b"old"))
    async with node.begin() as txn:
        await access.write_all(txn, {b"changed": b"own", b"deleted": None})
        reads = access.ParallelReads(txn)
        await txn.batch_put(dict.fromkeys(keys, b"later"))
        seen = {b"stored": b"old", b"changed": b"own"}
        assert await reads.get(keys) == await access.batch_get_as_of(txn, reads.own, keys) == seen


@pytest.mark.parametrize(("options", "timestamps"), [({}, 2), ({"causal": True}, 1)])
@simulated
async def test_an_independent_transaction_is_causal_only_on_request(node, options, timestamps):
    await access.run_alone(node, lambda txn: txn.put(b"a", b"1"), **options)
    assert node.names() == ["timestamp"] * timestamps + ["KvPrewrite"]


@simulated
async def test_a_step_counts_keys_new_values_and_the_values_that_it_replaces(node, monkeypatch):
    async with node.begin() as txn:
        await txn.batch_put(dict.fromkeys([b"a", b"b", b"locked"], bytes(100)))
    async with node.begin() as txn:
        await access.write_all(txn, {b"a": bytes(10), b"b": None})
        await txn.lock_keys([b"locked"])
        size = 2 + 10 + 200 + 2 * step_size.CHANGE_BYTES
        monkeypatch.setattr(step_size, "STEP_BYTES", size)
        assert await step_size.check_step(txn) == size
        # If the new values alone are too large, the old ones are not read.
        for limit, reported in ((size - 1, size), (size - 200, size), (size - 201, size - 200)):
            monkeypatch.setattr(step_size, "STEP_BYTES", limit)
            assert (await error_of(step_size.check_step(txn))).size_bytes == reported


def test_a_range_is_deleted_in_transactions_of_a_mebibyte(db):
    with db.begin() as txn:
        txn.batch_put({b"a": bytes(2**20 - 2), b"b": b"", b"c": b"", b"d": b""})
    assert [db.run(delete_first, b"a", b"d") for _ in range(3)] == [[b"a", b"b"], [b"c"], []]


@pytest.mark.long(after=1)
@pytest.mark.parametrize("seed", range(8))
def test_a_step_of_a_range_delete_ends_at_its_first_limit(db, monkeypatch, seed):
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 7)
    monkeypatch.setattr(range_deletes, "_MOST_BYTES", 100)
    draw = random.Random(seed)
    pairs = {b"k" + bytes(n): bytes(draw.choice([1, 1, 1, 20, 150])) for n in range(20)}
    db.run(lambda txn: txn.batch_put(pairs))
    *left, end = pairs
    while left:
        sizes = itertools.accumulate(len(key) + len(pairs[key]) for key in left)
        count = min(7, sum(size < 100 for size in sizes) + 1)
        assert db.run(delete_first, b"k", end) == left[:count]
        del left[:count]
    assert list(dict(db.snapshot().scan_prefix(b"k"))) == [end]


def test_a_step_of_a_range_delete_reads_no_more_large_values_than_it_deletes(db, monkeypatch):
    monkeypatch.setattr(range_deletes, "_MOST_BYTES", 1000)
    db.run(lambda txn: txn.batch_put({b"k%02d" % n: bytes(400) for n in range(20)}))
    limits = []
    with db.begin() as txn:

        def scan(start, end, limit):
            limits.append(limit)
            return txn.scan(start, end, limit=limit)

        keys = delete_first(types.SimpleNamespace(scan=scan, delete=txn.delete), b"k", b"l")
    assert len(keys) == sum(limits) == 3
