"""How a range delete removes the notes of followers."""

from pytikv.client.txn.followers import NOTE_PREFIX, Note
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WriteConflict


def test_conflicts_over_a_note_are_retried(db, monkeypatch):
    note = NOTE_PREFIX + b"1"
    with db.begin() as txn:
        txn.batch_put({note: Note(b"a", b"z", since=1).encode(), b"k": b"v"})
    conflicts, commit = [WriteConflict("a follower has started") for _ in range(2)], AsyncTransaction._commit

    async def commit_after_conflicts(txn):
        if conflicts:
            raise conflicts.pop()
        await commit(txn)

    monkeypatch.setattr(AsyncTransaction, "_commit", commit_after_conflicts)
    db.delete_range(b"k", b"l")
    assert conflicts == []
    assert db.snapshot().batch_get([note, b"k"]) == {}
