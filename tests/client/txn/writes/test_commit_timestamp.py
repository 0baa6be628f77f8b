"""A commit timestamp is later than the start timestamp."""

import pytest

import pytikv


def test_a_transaction_does_not_commit_at_its_start_timestamp(monkeypatch):
    async def at_start(*arguments):
        return txn.start_ts

    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        txn = db.begin(async_commit=False, one_pc=False)
        txn.put(b"key", b"value")
        monkeypatch.setattr("pytikv.client.txn.writes.commit_ts.later_timestamp", at_start)
        with pytest.raises(pytikv.InvalidArgument, match="is in the future"):
            txn.commit()
        assert db.snapshot().get(b"key") is None
