"""What tables and backups use of transactions beyond their public methods."""

import pytest

from pytikv.client.txn.batches import step_size
from pytikv.client.txn.for_tables import access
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
