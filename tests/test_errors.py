"""The errors of transactions: their attributes, pickling, and which may be retried."""

import pickle

import pytest

import pytikv
from pytikv import Outcome

pytestmark = pytest.mark.python_version

RETRYABLE = {"WriteConflict", "Deadlock", "LockTimeout", "KeyLocked", "TransactionAborted"}
FINAL = {"KeyExists", "AssertionFailed", "SnapshotTooOld", "TransactionTooLarge", "CommitUndetermined"}


@pytest.mark.parametrize("name", sorted(RETRYABLE | FINAL))
def test_transaction_errors(name: str) -> None:
    kind = getattr(pytikv, name)
    error = kind("what happened", key=b"k")
    assert isinstance(error, pytikv.TransactionError)
    assert (error.code, error.key, str(error)) == (name, b"k", "what happened")
    assert error.retryable is (name in RETRYABLE)
    assert error.outcome is (Outcome.UNDETERMINED if name == "CommitUndetermined" else Outcome.NOT_APPLIED)
    again = pickle.loads(pickle.dumps(error))
    assert type(again) is kind
    assert (again.key, str(again), again.outcome) == (error.key, str(error), error.outcome)
    assert kind().key is None


def test_a_deadlock_error_keeps_its_cycle() -> None:
    chain = (pytikv.WaitForEntry(5, 7, b"a"), pytikv.WaitForEntry(7, 5, b"b"))
    error = pickle.loads(pickle.dumps(pytikv.Deadlock("circle", key=b"b", lock_ts=5, wait_chain=chain)))
    assert error.wait_chain == chain
    assert [(edge.txn, edge.wait_for_txn, edge.key) for edge in error.wait_chain] == [(5, 7, b"a"), (7, 5, b"b")]
    assert error.lock_ts == 5


def test_a_conflict_names_both_sides() -> None:
    error = pytikv.WriteConflict("lost", key=b"k", start_ts=3, conflict_start_ts=4, conflict_commit_ts=5, reason="x")
    again = pickle.loads(pickle.dumps(error))
    assert (again.start_ts, again.conflict_start_ts, again.conflict_commit_ts, again.reason) == (3, 4, 5, "x")


@pytest.mark.parametrize("outcome", pytikv.Outcome)
@pytest.mark.parametrize(
    "name",
    ["TikvError", "DeadlineExceeded", "ConnectionFailed", "CommitUndetermined", "IncompleteWrite", "ServerError"],
)
def test_an_error_that_is_rebuilt_from_its_class_and_args_keeps_its_outcome(name, outcome):
    error = getattr(pytikv, name)("the store is silent")
    error.outcome = outcome
    for rebuilt in (type(error)(*error.args), pickle.loads(pickle.dumps(error))):
        assert (rebuilt.outcome, str(rebuilt), rebuilt.args) == (outcome, "the store is silent", error.args)


def test_a_rebuilt_batch_error_has_its_outcome_and_claims_no_key_to_be_done():
    lost = pytikv.DeadlineExceeded("late", outcome=Outcome.UNDETERMINED)
    rebuilt = pytikv.BatchError(*pytikv.BatchError("one key", failed={b"k": lost}).args)
    assert (rebuilt.outcome, rebuilt.retryable, hasattr(rebuilt, "failed")) == (Outcome.UNDETERMINED, False, False)
