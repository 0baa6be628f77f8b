"""How a commit is planned from the write buffer: mutations, primary, batches, TTL, protocol, requests."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.client.txn.backend.sizes import batches
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.state.buffer import (
    ASSERT_EXIST,
    ASSERT_NOT_EXIST,
    DELETED,
    LOCKED,
    LOCKED_ABSENT,
    LOCKED_EXISTS,
    LOCKED_SHARED,
    MUST_NOT_EXIST,
    UNWRITTEN,
    Entry,
)
from pytikv.client.txn.writes.plan import (
    CommitParams,
    CommitPlan,
    Intent,
    Mutation,
    broken_assertion,
    choose_primary,
    choose_protocol,
    lock_ttl_ms,
    max_commit_ts,
    plan_mutations,
    prewrite_request,
    split_keys,
    write_size,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp

P = kvrpcpb.PrewriteRequest


def mutation(op: int, key: bytes, value: bytes = b"", *rest: int) -> Mutation:
    return key, value, len(key + value), Intent(op, *rest)


def planned(entry: Entry, *, pessimistic: bool = False) -> list[Mutation]:
    return plan_mutations([(b"k", entry.value, entry.flags)], b"x", is_pessimistic=pessimistic)


@pytest.mark.parametrize(
    ("entry", "optimistic", "pessimistic"),
    [
        (Entry(b"v", 0), kvrpcpb.Put, kvrpcpb.Put),
        (Entry(b"v", MUST_NOT_EXIST), kvrpcpb.Insert, kvrpcpb.Insert),
        (Entry(b"", DELETED), kvrpcpb.Del, kvrpcpb.Del),
        (Entry(b"", DELETED | MUST_NOT_EXIST), kvrpcpb.CheckNotExists, None),
        (Entry(b"", DELETED | MUST_NOT_EXIST | LOCKED), kvrpcpb.CheckNotExists, kvrpcpb.Lock),
        (Entry(b"", UNWRITTEN), None, None),
        (Entry(b"", UNWRITTEN | LOCKED), kvrpcpb.Lock, kvrpcpb.Lock),
        (Entry(b"", UNWRITTEN | LOCKED | LOCKED_SHARED), kvrpcpb.SharedLock, kvrpcpb.SharedLock),
    ],
)
def test_each_entry_becomes_its_mutation(entry: Entry, optimistic: int | None, pessimistic: int | None) -> None:
    for is_pessimistic, op in ((False, optimistic), (True, pessimistic)):
        found = [(key, value, intent.op) for key, value, _, intent in planned(entry, pessimistic=is_pessimistic)]
        assert found == ([] if op is None else [(b"xk", entry.value, op)])


def test_pessimistic_actions_follow_the_locks() -> None:
    locked, loose = Entry(b"v", LOCKED), Entry(b"v", 0)
    assert planned(locked, pessimistic=True) == [mutation(kvrpcpb.Put, b"xk", b"v", 0, P.DO_PESSIMISTIC_CHECK)]
    assert planned(loose, pessimistic=True) == [mutation(kvrpcpb.Put, b"xk", b"v", 0, P.DO_CONSTRAINT_CHECK)]
    assert planned(locked) == [mutation(kvrpcpb.Put, b"xk", b"v", 0, P.SKIP_PESSIMISTIC_CHECK)]


@pytest.mark.long
@given(st.lists(st.sampled_from([0, LOCKED, UNWRITTEN, DELETED, ASSERT_EXIST])), st.sets(st.integers(0, 9)))
def test_a_mutation_does_not_depend_on_its_neighbours(flags: list[int], forced: set[int]) -> None:
    items = [(b"%03d" % number, b"", one) for number, one in enumerate(flags)]
    expected = {b"%03d" % number: 100 + number for number in forced}
    alone = [plan_mutations([item], b"", is_pessimistic=True, expected=expected) for item in items]
    together = plan_mutations(items, b"", is_pessimistic=True, expected=expected)
    assert together == [one for found in alone for one in found]
    assert all(intent.expected_for_update_ts == expected.get(key, 0) for key, _, _, intent in together)


def test_the_primary_is_a_key_with_an_exclusive_lock() -> None:
    check, shared = mutation(kvrpcpb.CheckNotExists, b"a"), mutation(kvrpcpb.SharedLock, b"b")
    put = mutation(kvrpcpb.Put, b"c")
    assert choose_primary([check, shared, put], None) == b"c"
    assert choose_primary([check, shared, put], b"z") == b"z"
    assert choose_primary([check], None) == b"a"


def test_a_plan_sums_up_its_mutations() -> None:
    check, put = mutation(kvrpcpb.CheckNotExists, b"a"), mutation(kvrpcpb.Put, b"cc", b"value")
    plan = CommitPlan([check, put])
    assert (plan.keys, plan.size, plan.has_shared_locks) == ([b"cc"], 8, False)
    assert CommitPlan([put, mutation(kvrpcpb.SharedLock, b"d")]).has_shared_locks


@given(st.lists(st.binary(max_size=9), min_size=1), st.integers(1, 20))
def test_batches_keep_order_and_close_once_full(items: list[bytes], limit: int) -> None:
    cut = batches(items, len, limit)
    assert [item for batch in cut for item in batch] == items
    for batch in cut[:-1]:
        assert sum(map(len, batch)) >= limit
    for batch in cut:
        assert batch
        assert sum(map(len, batch[:-1])) < limit


def test_a_region_is_split_where_so_many_bytes_are_written() -> None:
    mutations = [mutation(kvrpcpb.Put, b"%04d" % n, b"v" * 6) for n in range(100)]
    assert split_keys(mutations, 100) == [b"%04d" % n for n in range(10, 100, 10)]
    assert split_keys(mutations, 1 << 20) == []


@pytest.mark.parametrize(
    ("size", "elapsed_ms", "chosen_ms", "ttl_ms"),
    [
        (100, 0, None, 3000),
        (1 << 20, 0, None, 6000),
        (4 << 20, 250, None, 12_250),
        (200 << 20, 0, None, 20_000),
        (17 << 10, 5, None, 3005),
        (4 << 20, 7, 500, 507),
    ],
)
def test_ttl_grows_with_the_write_and_its_age(size: int, elapsed_ms: int, chosen_ms: int | None, ttl_ms: int) -> None:
    assert lock_ttl_ms(size, elapsed_ms, chosen_ms) == ttl_ms


def test_the_choice_of_protocol_respects_limits_and_exclusions() -> None:
    put = mutation(kvrpcpb.Put, b"key")
    assert choose_protocol(CommitPlan([put]), TxnOptions()) == (True, True)
    assert choose_protocol(CommitPlan([put]), TxnOptions(async_commit=False)) == (False, True)
    assert choose_protocol(CommitPlan([put]), TxnOptions(one_pc=False)) == (True, False)
    assert choose_protocol(CommitPlan([put] * 257), TxnOptions()) == (False, True)
    assert choose_protocol(CommitPlan([mutation(kvrpcpb.Put, b"k" * 4097)]), TxnOptions()) == (False, True)
    assert choose_protocol(CommitPlan([mutation(kvrpcpb.Put, b"k" * 4096, b"v")]), TxnOptions()) == (True, True)
    assert choose_protocol(CommitPlan([put]), TxnOptions(commit_ts_check=lambda ts: True)) == (False, False)
    assert choose_protocol(CommitPlan([put, mutation(kvrpcpb.SharedLock, b"s")]), TxnOptions()) == (False, False)
    check = mutation(kvrpcpb.CheckNotExists, b"c")
    assert choose_protocol(CommitPlan([check]), TxnOptions()) == (False, False)
    # A failed check leaves no record for readers.
    assert choose_protocol(CommitPlan([put, check]), TxnOptions()) == (False, True)


def test_assertions_are_checked_against_what_locking_told() -> None:
    absent = ASSERT_EXIST | LOCKED | LOCKED_ABSENT
    present = ASSERT_NOT_EXIST | LOCKED | LOCKED_EXISTS
    sound = ASSERT_EXIST | LOCKED | LOCKED_EXISTS
    assert broken_assertion([(b"a", b"v", sound), (b"b", b"v", absent)]) == (b"b", ASSERT_EXIST)
    assert broken_assertion([(b"a", b"v", present)]) == (b"a", ASSERT_NOT_EXIST)
    assert broken_assertion([(b"a", b"v", sound)]) is None


def test_the_request_of_an_async_commit() -> None:
    start_ts = Timestamp.compose(1000)
    terms = CommitParams(b"a", start_ts, 3000, max_commit_ts=max_commit_ts(start_ts, 10, 2000))
    terms.is_async_commit, terms.secondaries, terms.min_commit_ts = True, [b"b"], start_ts + 99
    batch = [mutation(kvrpcpb.Put, b"a", b"1", kvrpcpb.Exist), mutation(kvrpcpb.Del, b"b")]
    request = prewrite_request(terms, batch, 2)
    assert [(m.op, m.key, m.value, m.assertion) for m in request.mutations] == [
        (kvrpcpb.Put, b"a", b"1", kvrpcpb.Exist),
        (kvrpcpb.Del, b"b", b"", 0),
    ]
    assert (request.primary_lock, request.start_version, request.txn_size) == (b"a", start_ts, 2)
    assert (request.lock_ttl, request.min_commit_ts) == (3000, start_ts + 99)
    assert Timestamp(request.max_commit_ts).physical_ms == 3010
    assert list(request.secondaries) == [b"b"]
    assert request.use_async_commit
    assert not request.pessimistic_actions
    # Only the primary's request lists the secondaries.
    assert not prewrite_request(terms, batch[1:], 2).secondaries


def test_the_request_of_a_pessimistic_transaction() -> None:
    start_ts, later = Timestamp.compose(1000), Timestamp.compose(1500)
    terms = CommitParams(b"a", start_ts, 20_000, for_update_ts=later)
    batch = [
        mutation(kvrpcpb.Put, b"a", b"1", 0, P.DO_PESSIMISTIC_CHECK),
        mutation(kvrpcpb.Lock, b"b", b"", 0, P.DO_PESSIMISTIC_CHECK, later),
    ]
    request = prewrite_request(terms, batch, 2)
    assert list(request.pessimistic_actions) == [P.DO_PESSIMISTIC_CHECK] * 2
    assert [(c.index, c.expected_for_update_ts) for c in request.for_update_ts_constraints] == [(1, later)]
    # The value is not 0, but above for_update_ts.
    assert request.min_commit_ts == later + 1
    terms.is_async_commit, terms.max_commit_ts = True, start_ts + Timestamp.compose(25_000)
    # The lock expires after every possible commit_ts.
    assert prewrite_request(terms, batch, 2).lock_ttl == 25_001


def test_bytes_of_a_mutation() -> None:
    assert [write_size(one) for one in planned(Entry(b"value", 0))] == [len(b"xkvalue")]


def test_an_async_commit_may_have_exactly_its_number_of_keys():
    assert choose_protocol(CommitPlan([mutation(kvrpcpb.Put, b"key")] * 256), TxnOptions()) == (True, True)


@pytest.mark.parametrize(("wanted", "sent"), [(0, 11), (10, 11), (11, 11), (12, 12)])
def test_a_plain_prewrite_asks_only_for_a_commit_after_its_start(wanted, sent):
    request = prewrite_request(CommitParams(b"a", 10, 3000, min_commit_ts=wanted), [mutation(kvrpcpb.Put, b"a")], 1)
    plain = {"primary_lock": b"a", "start_version": 10, "lock_ttl": 3000, "txn_size": 1}
    assert request == P(mutations=[{"key": b"a"}], min_commit_ts=sent, **plain)


def test_a_prewrite_lists_no_secondaries_after_a_fallback():
    terms = CommitParams(b"a", 10, 3000, secondaries=[b"b"])
    assert not prewrite_request(terms, [mutation(kvrpcpb.Put, b"a")], 1).secondaries


@pytest.mark.parametrize("flags", [ASSERT_EXIST, ASSERT_NOT_EXIST, LOCKED_ABSENT, ASSERT_NOT_EXIST | LOCKED_ABSENT])
def test_an_assertion_is_not_broken_without_proof(flags):
    assert broken_assertion([(b"a", b"v", flags | LOCKED)]) is None
