"""A transaction of the library is repeated with locks only if its work has asked for that."""

import pytest

from pytikv import WriteConflict
from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.client.txn.retries.escalation import ask_for_locks, run_escalating


@pytest.mark.parametrize("asks", [False, True])
def test_the_kind_of_each_attempt(db, asks):
    kinds = []

    async def work(txn, value):
        kinds.append(txn.is_pessimistic)
        if asks and len(kinds) == 1:
            ask_for_locks(txn)
        if len(kinds) < 3:
            raise WriteConflict("planted")
        await txn.put(b"key", value)

    runtime_of(db).run(run_escalating(core_of(db), work, b"value"))
    assert kinds == [False, asks, asks]
    assert db.snapshot().get(b"key") == b"value"
