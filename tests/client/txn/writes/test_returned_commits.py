"""A commit that has returned is seen by every later snapshot, also after locks that were granted with a conflict."""

import pytest

from tests.support.places import EMBEDDED
from tests.support.txn_world import simulated


@pytest.mark.parametrize("one_pc", [False, True])
@pytest.mark.parametrize("kind", [pytest.param("embedded", marks=EMBEDDED), "served"])
def test_a_queue_of_commits_stays_behind_the_next_timestamp(new_place, kind, one_pc):
    with new_place(kind).connect() as db:
        waiting = [db.begin(pessimistic=True, fair_locking=True, causal=True, one_pc=one_pc) for _ in range(8)]
        while waiting:
            with waiting.pop() as txn:
                txn.put(b"waiting", b"%d" % len(waiting))
        assert db.snapshot().get(b"waiting") == b"0"


@pytest.mark.parametrize("then", ["commit", "lock", "read"])
@simulated
async def test_a_conflicts_timestamp_is_sent_only_after_pd_has_passed_it(node, then):
    async def nothing_newer(*_):
        return txn.start_ts

    node.low_resolution_timestamp = nothing_newer
    async with node.begin(pessimistic=True, fair_locking=True, causal=True) as txn:
        async with node.begin() as other:
            await other.put(b"a", b"1")
        await txn.lock_keys([b"a"])
        node.steps.clear()
        if then != "commit":
            await txn.get_for_update(b"a" if then == "read" else b"b")
    assert node.names()[0] == "timestamp"
    assert node.names().count("timestamp") == 1


@simulated
async def test_a_lock_without_a_conflict_costs_no_timestamp(node):
    async with node.begin(pessimistic=True, fair_locking=True, causal=True) as txn:
        await txn.put(b"a", b"1")
    assert node.names() == ["timestamp", "KvPessimisticLock", "KvPrewrite"]
