"""Each kind of KeyError becomes the right exception."""

import re
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.backend.key_errors import key_error, refused_entry
from pytikv.codec import api
from pytikv.errors import Outcome, format_key, redact_keys
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

CODEC = api.v2(1, is_raw=False)
WIRE = CODEC.encode_key(b"seat")
KeyError_ = kvrpcpb.KeyError


@pytest.mark.parametrize(
    ("error", "kind", "facts", "retryable"),
    [
        (
            KeyError_(
                retryable="WriteConflict...",
                conflict=kvrpcpb.WriteConflict(
                    start_ts=5, conflict_ts=6, conflict_commit_ts=7, key=WIRE, reason="Optimistic"
                ),
            ),
            pytikv.WriteConflict,
            {"start_ts": 5, "conflict_start_ts": 6, "conflict_commit_ts": 7, "key": b"seat", "reason": "Optimistic"},
            True,
        ),
        (KeyError_(already_exist={"key": WIRE}), pytikv.KeyExists, {"key": b"seat"}, False),
        (KeyError_(locked={"key": WIRE, "lock_version": 3}), pytikv.KeyLocked, {"key": b"seat", "lock_ts": 3}, True),
        (
            KeyError_(
                deadlock={"lock_key": WIRE, "lock_ts": 4, "wait_chain": [{"txn": 5, "wait_for_txn": 4, "key": WIRE}]}
            ),
            pytikv.Deadlock,
            {"key": b"seat", "lock_ts": 4, "wait_chain": (pytikv.errors.WaitForEntry(5, 4, b"seat"),)},
            True,
        ),
        (
            KeyError_(assertion_failed={"key": WIRE, "start_ts": 5, "existing_commit_ts": 2, "assertion": "Exist"}),
            pytikv.AssertionFailed,
            {"key": b"seat", "start_ts": 5, "existing_commit_ts": 2},
            False,
        ),
        (KeyError_(txn_lock_not_found={"key": WIRE}, retryable="x"), pytikv.TransactionAborted, {"key": b"seat"}, True),
        (KeyError_(txn_not_found={"start_ts": 5}), pytikv.TransactionAborted, {"key": None}, True),
        (KeyError_(commit_ts_expired={"key": WIRE}), pytikv.TransactionAborted, {"key": b"seat"}, True),
        (KeyError_(commit_ts_too_large={"commit_ts": 9}), pytikv.TransactionAborted, {}, True),
        (KeyError_(primary_mismatch={}), pytikv.TransactionAborted, {}, True),
        (KeyError_(lock_upgrade_conflict={"key": WIRE}), pytikv.TransactionAborted, {"key": b"seat"}, True),
        (KeyError_(shared_lock_lost={"key": WIRE}), pytikv.TransactionAborted, {"key": b"seat"}, True),
        (KeyError_(retryable="Error(Txn(...))"), pytikv.TransactionAborted, {}, True),
        (KeyError_(abort="Error(KeyTooLarge { size: 9036, limit: 8192 })"), pytikv.InvalidArgument, {}, False),
        (
            KeyError_(abort='Error(InvalidKeyMode { cmd: prewrite, storage_api_version: V2, key: "61" })'),
            pytikv.ConfigError,
            {},
            False,
        ),
        (
            KeyError_(abort="Error(Txn(Error(Mvcc(Error(PessimisticLockRolledBack { })))))"),
            pytikv.TransactionAborted,
            {},
            True,
        ),
        (KeyError_(abort="Error(Txn(Error(Other(...))))"), pytikv.ServerError, {}, False),
        (KeyError_(), pytikv.ServerError, {}, False),
    ],
)
def test_kinds(error: Any, kind: type, facts: dict[str, Any], retryable: bool) -> None:
    found = key_error(error, CODEC, 5)
    assert type(found) is kind
    assert {name: getattr(found, name) for name in facts} == facts
    assert found.retryable is retryable
    assert found.outcome is Outcome.NOT_APPLIED
    assert str(found)
    if facts.get("key"):
        assert format_key(b"seat") in str(found)
        assert repr(WIRE)[2:-1] not in str(found), "keys must be user keys"


def test_a_key_of_another_keyspace_is_shown_unchanged() -> None:
    foreign = api.v2(2, is_raw=False).encode_key(b"seat")
    assert key_error(KeyError_(already_exist={"key": foreign}), CODEC, 5).key == foreign  # type: ignore[attr-defined]


def test_redacted_keys() -> None:
    redact_keys(True)
    try:
        for error in (
            KeyError_(locked={"key": WIRE, "lock_version": 3}),
            KeyError_(retryable="key: seat"),
            KeyError_(abort="key: seat"),
        ):
            assert "seat" not in str(key_error(error, CODEC, 5))
    finally:
        redact_keys(False)


def test_a_conflict_with_the_own_rollback_is_no_change_by_others() -> None:
    conflict = {"start_ts": 5, "conflict_ts": 5, "conflict_commit_ts": 5, "key": WIRE, "reason": "SelfRolledBack"}
    text = str(key_error(KeyError_(conflict=conflict), CODEC, 5))
    assert "transaction 5 was rolled back" in text
    assert "changed" not in text


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"conflict": {"conflict_ts": 6, "conflict_commit_ts": 7, "reason": "Optimistic"}}, "at 7, after .* 5 began$"),
        ({"conflict": {"conflict_ts": 6, "reason": "RcCheckTs"}}, r"at 6, after .* began \(RcCheckTs\)$"),
        ({"assertion_failed": {"assertion": "Exist"}}, "' exists is false"),
        ({"assertion_failed": {"assertion": "NotExist"}}, "does not exist is false"),
        ({"retryable": "TxnLockNotFound"}, "its locks had expired: retry it"),
        ({"retryable": "busy"}, "must be retried: busy"),
    ],
)
def test_the_text_says_what_happened(fields, text):
    assert re.search(text, str(key_error(KeyError_(**fields), CODEC, 5)))


@pytest.mark.parametrize("kind", ["conflict", "assertion_failed"])
def test_a_start_ts_that_the_store_leaves_out_is_filled_in(kind):
    assert key_error(KeyError_(**{kind: {"key": WIRE}}), CODEC, 5).start_ts == 5
    assert key_error(KeyError_(**{kind: {"start_ts": 4}}), CODEC, 5).start_ts == 4


@pytest.mark.parametrize(
    ("refusal", "text"),
    [
        ("raft-entry-max-size", "b'big' and its value have 900 bytes"),
        ("raft entry is too large", "b'big' and its value have 900 bytes"),
        ("max-key-size", "b'longest' is too long"),
        ("max key size", "b'longest' is too long"),
        ("something else", "something else"),
    ],
)
def test_a_refusal_of_a_request_names_the_entry_at_fault(refusal, text):
    entries = [(WIRE, 10), (CODEC.encode_key(b"big"), 900), (CODEC.encode_key(b"longest"), 20)]
    assert text in str(refused_entry(pytikv.InvalidArgument(refusal), entries, CODEC))
