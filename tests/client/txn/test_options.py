"""Options of transactions and snapshots: what is refused, and the messages."""

import dataclasses
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, RequestContext
from pytikv.client.txn.options import ReadOptions, TxnOptions, read_options, txn_options
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

pytestmark = pytest.mark.python_version


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"pessimistic": 1}, "option 'pessimistic' must be True or False, not int"),
        ({"pessimistic": []}, "option 'pessimistic' must be True or False, not list"),
        ({"pesimistic": True}, "unknown option 'pesimistic' of a transaction; did you mean 'pessimistic'"),
        ({"isolation": 1}, "option 'isolation' must be one of 'SI', 'RC', 'serializable', not int"),
        ({"lock_ttl_ms": 1.5}, "option 'lock_ttl_ms' must be an int between 1 and 3600000, not float"),
        ({"lock_ttl_ms": True}, "not bool"),
        ({"max_entry_bytes": None}, "not None"),
        ({"commit_ts_check": 7}, "must be a function"),
        ({"request_source": b"x"}, "must be a string"),
        ({"resource_group_tag": "x"}, "must be bytes"),
        ({"kind": 1}, "unknown option 'kind'"),
    ],
)
def test_wrong_types_are_named(options: dict[str, Any], words: str) -> None:
    with pytest.raises(pytikv.WrongType) as caught:
        txn_options(options)
    assert words in str(caught.value)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"isolation": "si"}, "must be one of 'SI', 'RC', 'serializable', not 'si'; did you mean 'SI'?"),
        ({"isolation": "RCCheckTS"}, "must be one of 'SI', 'RC', 'serializable', not 'RCCheckTS'"),
        ({"priority": "urgent"}, "must be one of 'low', 'normal', 'high'"),
        ({"lock_ttl_ms": 0}, "must be between 1 and 3600000, not 0"),
        ({"start_ts": 1 << 64}, "must be between 1 and"),
        ({"pipelined": True, "pessimistic": True}, "contradicts 'pessimistic'"),
        ({"fair_locking": True}, "needs pessimistic=True"),
    ],
)
def test_values_out_of_range_are_named(options: dict[str, Any], words: str) -> None:
    with pytest.raises(pytikv.InvalidArgument) as caught:
        txn_options(options)
    assert words in str(caught.value)
    assert not isinstance(caught.value, TypeError)


def test_reading_options() -> None:
    with pytest.raises(pytikv.InvalidArgument, match="stale_read"):
        read_options({"stale_read": True, "isolation": "RC"})
    with pytest.raises(pytikv.InvalidArgument, match="contradicts replica_read"):
        read_options({"stale_read": True, "replica_read": "leader"})
    with pytest.raises(pytikv.WrongType, match="unknown option 'pessimistic' of a snapshot"):
        read_options({"pessimistic": True})
    made = read_options({"isolation": "RCCheckTS", "priority": "high", "not_fill_cache": True, "task_id": 9})
    assert made.context() == RequestContext(isolation=2, priority="high", not_fill_cache=True, task_id=9)
    assert ReadOptions().context() == DEFAULT_CONTEXT


def test_a_transaction_reads_and_writes_with_its_options() -> None:
    made = txn_options({"isolation": "RC", "priority": "low", "replica_read": "follower", "txn_source": 3})
    assert made.read_options() == ReadOptions(isolation="RC", priority="low", replica_read="follower")
    # Isolation only affects reads.
    assert made.write_context() == RequestContext(priority="low", txn_source=3)
    assert txn_options({"disk_full": "already_full"}).write_context().disk_full_opt == 2


def test_options_have_the_numbers_of_kvproto() -> None:
    levels = [read_options({"isolation": name}).context().isolation for name in ("SI", "RC", "RCCheckTS")]
    assert levels == [kvrpcpb.SI, kvrpcpb.SI, kvrpcpb.RCCheckTS]
    names = ("not_allowed", "almost_full", "already_full")
    limits = [txn_options({"disk_full": name}).write_context().disk_full_opt for name in names]
    assert limits == [kvrpcpb.NotAllowedOnFull, kvrpcpb.AllowedOnAlmostFull, kvrpcpb.AllowedOnAlreadyFull]


def test_equal_options_are_cached() -> None:
    assert txn_options({}) is txn_options({})
    assert txn_options({"pessimistic": True}) is txn_options({"pessimistic": True})
    assert txn_options({}) == TxnOptions()
    # Although 1 == True, these are different options.
    with pytest.raises(pytikv.WrongType):
        txn_options({"pessimistic": 1})
    with pytest.raises(dataclasses.FrozenInstanceError):
        txn_options({}).pessimistic = True  # type: ignore[misc]


MAX_U64 = 2**64 - 1


@pytest.mark.parametrize(
    ("make", "ranges"),
    [
        (read_options, {"sample_step": (0, 2**32 - 1), "task_id": (0, MAX_U64)}),
        (txn_options, {"txn_source": (0, MAX_U64), "task_id": (0, MAX_U64)}),
        # A commit timestamp must fit above these.
        (txn_options, {"start_ts": (1, MAX_U64 - 1), "commit_wait_until": (0, MAX_U64 - 1)}),
        (txn_options, {"async_commit_window_ms": (0, 60_000), "commit_wait_timeout_ms": (0, 60_000)}),
        (txn_options, {"async_commit_keys": (1, 2**16), "async_commit_bytes": (1, 2**20)}),
        (txn_options, {"max_entry_bytes": (1, 2**25), "max_txn_bytes": (1, 2**40)}),
        (txn_options, {"flush_keys": (1, 10**7), "flush_bytes": (1, 2**31), "presplit_keys": (1, 2**31)}),
    ],
)
def test_both_ends_of_a_range_are_accepted_and_nothing_beyond(make, ranges):
    for name, (low, high) in ranges.items():
        for value in (low, high):
            assert getattr(make({name: value}), name) == value
        for value in (low - 1, high + 1):
            with pytest.raises(pytikv.InvalidArgument, match=f"{name}' must be between {low} and {high},"):
                make({name: value})


@pytest.mark.parametrize("kind", [TxnOptions, ReadOptions])
def test_options_are_immutable_and_show_only_their_keywords(kind):
    with pytest.raises(TypeError, match="positional"):
        kind(False)
    with pytest.raises(dataclasses.FrozenInstanceError):
        kind().cache = False
    assert " _" not in repr(kind())


def test_default_options_add_nothing_to_requests():
    options = TxnOptions()
    assert options.read_options() == ReadOptions()
    assert options.write_context() is options.read_options().context() is DEFAULT_CONTEXT


def test_a_transaction_passes_all_options_of_reads_on():
    given = {"not_fill_cache": True, "cache": False, "task_id": 7, "request_source": "a", "resource_group_tag": b"b"}
    assert txn_options(given).read_options() == read_options(given)
