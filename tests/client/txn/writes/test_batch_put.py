"""`batch_put` and `batch_delete` of a transaction."""

import pytest

import pytikv

MODES = [{}, {"pessimistic": True}, {"pipelined": True, "isolation": "SI", "flush_keys": 1, "flush_bytes": 1}]


@pytest.mark.parametrize("options", MODES, ids=["optimistic", "pessimistic", "pipelined"])
def test_pairs_are_written_at_the_commit(db, options):
    with db.begin(**options) as txn:
        txn.batch_put({b"a": b"1", b"b": b"2"})
        txn.batch_put(iter([(b"c", b"old"), (b"c", b"3")]))
        txn.batch_put([])
        txn.batch_delete([b"b", b"missing"])
        assert txn.batch_get([b"a", b"b", b"c"]) == {b"a": b"1", b"c": b"3"}
    assert list(db.snapshot().scan()) == [(b"a", b"1"), (b"c", b"3")]


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_refused_batch_writes_nothing(db, pessimistic):
    with db.begin(pessimistic, max_entry_bytes=100) as txn:
        for last in ((b"b", "text"), (b"b", b"1", 60), (b"b", bytes(200))):
            with pytest.raises((pytikv.InvalidArgument, pytikv.WrongType, pytikv.TransactionTooLarge)):
                txn.batch_put([(b"a", b"1"), last])
        with pytest.raises(pytikv.WrongType):
            txn.batch_delete(b"ab")
    assert list(db.snapshot().scan()) == []


def test_a_pessimistic_batch_locks_its_keys(db):
    with db.begin(pessimistic=True) as txn, db.begin(pessimistic=True) as other:
        txn.batch_put({b"a": b"1", b"b": b"2"})
        with pytest.raises(pytikv.KeyLocked):
            other.lock_keys([b"b"], wait=0)
