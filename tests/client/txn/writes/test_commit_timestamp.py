"""A commit timestamp is later than the start timestamp."""

import itertools

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import conditions_of
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.state.conditions import ensure
from pytikv.client.txn.writes.committer import new_commit_ts
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp
from tests.support.txn_world import simulated


def test_a_transaction_does_not_commit_at_its_start_timestamp(monkeypatch):
    async def at_start(*arguments):
        return txn.start_ts

    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        txn = db.begin(async_commit=False, one_pc=False)
        txn.put(b"key", b"value")
        monkeypatch.setattr("pytikv.client.txn.writes.committer.later_timestamp", at_start)
        with pytest.raises(pytikv.InvalidArgument, match="is in the future"):
            txn.commit()
        assert db.snapshot().get(b"key") is None


NOW = Timestamp.compose(1_000_000)
HOUR = Timestamp.compose(3_600_000)


def commit_ts(node, timestamps, expired=None, **options):
    """Choose a commit timestamp while PD returns `timestamps`."""
    node.store.now_ts = map(Timestamp, timestamps).__next__
    return new_commit_ts(node, TxnOptions(**options), NOW - 1, node.call(), expired)


@simulated
async def test_the_timestamp_that_a_store_demands_is_waited_for_up_to_an_hour(node):
    expired = kvrpcpb.CommitTsExpired(attempted_commit_ts=NOW, min_commit_ts=NOW + HOUR)
    assert await commit_ts(node, [NOW, NOW + HOUR - 1, NOW + HOUR], expired) == NOW + HOUR
    expired.min_commit_ts += 1
    with pytest.raises(pytikv.TransactionAborted, match="check the clocks"):
        await commit_ts(node, [NOW], expired)


@simulated
async def test_commit_wait_until_is_exceeded_if_it_is_within_its_timeout(node):
    until = NOW + Timestamp.compose(1000)
    assert await commit_ts(node, [NOW, until, until + 1], commit_wait_until=until) == until + 1
    with pytest.raises(pytikv.TransactionAborted, match="1001 ms behind"):
        await commit_ts(node, [NOW], commit_wait_until=until + Timestamp.compose(1))


@simulated
async def test_a_clock_that_stands_still_is_waited_for_until_the_timeout(node):
    began = node.rt.now()
    with pytest.raises(pytikv.ServerError, match="behind commit_wait_until"):
        await commit_ts(node, itertools.repeat(NOW), commit_wait_until=NOW, commit_wait_timeout_ms=200)
    assert node.rt.now() - began == pytest.approx(0.2, abs=0.005)


class Lease:
    """A condition that holds below `until`, and for an hour longer after each renewal."""

    def __init__(self, until):
        self.until = until
        self.renewals = 0

    def begin_commit(self):
        return True

    def holds_until(self):
        return self.until

    async def renew(self, txn_id):
        self.renewals += 1
        self.until += HOUR

    def end_commit(self):
        pass


@simulated
async def test_conditions_are_renewed_until_they_outlast_the_commit(node):
    leases = [Lease(HOUR + 1), Lease(HOUR), Lease(0)]
    await ensure(leases, HOUR, txn_id=1)
    assert [lease.renewals for lease in leases] == [0, 1, 2]


@pytest.mark.parametrize(("left_ms", "renewals"), [(100, 1), (400, 0)])
@simulated
async def test_a_condition_limits_a_commit_in_one_phase_and_is_renewed_if_it_is_short(node, left_ms, renewals):
    async with node.begin(causal=True) as txn:
        await txn.put(b"a", b"1")
        await node.rt.sleep(500)
        checked_at = node.store.now_ts()
        lease = conditions_of(txn)["owner"] = Lease(checked_at + Timestamp.compose(left_ms))
    (prewrite,) = node.requests("KvPrewrite")
    assert lease.renewals == renewals
    assert checked_at + 1 < txn.commit_ts <= prewrite.max_commit_ts
    if not renewals:
        assert prewrite.max_commit_ts == lease.until - 1


@simulated
async def test_a_causal_commit_respects_commit_wait_until(node):
    until = node.store.now_ts() + Timestamp.compose(50)
    async with node.begin(causal=True, commit_wait_until=until) as txn:
        await txn.put(b"a", b"1")
    assert txn.commit_ts > until


@simulated
async def test_a_commit_in_one_phase_directly_follows_the_newest_timestamp(node):
    async with node.begin() as txn:
        await txn.put(b"a", b"1")
        newest = Timestamp(txn.start_ts + 100)
        node.store.now_ts = lambda: newest
    assert node.requests("KvPrewrite")[0].min_commit_ts == newest + 1
