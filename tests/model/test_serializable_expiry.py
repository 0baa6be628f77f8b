"""A row that a serializable transaction has found by its key, or extends, must still be live at the commit."""

import pytest

from pytikv import ReadConflict
from pytikv.model.batch import multi_get
from pytikv.model.rows.hooks import Pending
from tests.support.expiry import Login, at, logins

__all__ = ["at"]

BOTH = pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
COUNTED = {
    "get": lambda table, txn, at: table.get(txn, 1),
    "get fields": lambda table, txn, at: table.get(txn, 1, fields=["user"]),
    "get_many": lambda table, txn, at: table.get_many(txn, [2, 1]),
    "multi_get": lambda table, txn, at: multi_get(txn, {table: [1]}),
    "get_for_update": lambda table, txn, at: table.get_for_update(txn, 1),
    "exists": lambda table, txn, at: table.exists(txn, 1),
    "by": lambda table, txn, at: table.by(txn, token="a"),
    "update": lambda table, txn, at: table.update(txn, 1, user=1),
    "delete": lambda table, txn, at: table.delete(txn, 1),
    "put": lambda table, txn, at: table.put(txn, Login(1, "a", at(600))),
    "extend": lambda table, txn, at: table.update(txn, 1, until=at(600)),
    "extend by a query": lambda table, txn, at: table.select().allow_scan().update(txn, until=at(600)),
    "keep for ever by a query": lambda table, txn, at: table.select().allow_scan().update(txn, until=None),
}
NOT_COUNTED = {
    "all": lambda table, txn, at: table.select().all(txn),
    "by an index": lambda table, txn, at: table.select(table.c.token >= "a").all(txn),
    "values": lambda table, txn, at: table.select(table.c.token >= "a").values("user").all(txn),
    "count": lambda table, txn, at: table.select().count(txn),
    "update by a query": lambda table, txn, at: table.select().allow_scan().update(txn, user=1),
    "delete by a query": lambda table, txn, at: table.select().allow_scan().delete(txn),
    "its own row": lambda table, txn, at: (table.insert(txn, Login(3, "c", at.soon)), table.get(txn, 3)),
}


def conflict_after(db, at, table, call, seconds, pessimistic):
    """Make a call while row 1 has half a second left, and commit some time later."""
    at.now += 1
    at.soon = at(at.now + 0.5)
    table.put_many(db, [Login(1, "a", at.soon), Login(2, "b")])
    txn = db.begin(pessimistic, isolation="serializable")
    call(table, txn, at)
    txn.put(b"out", b"")
    at.now += seconds
    try:
        txn.commit()
    except ReadConflict as error:
        return error
    return None


@pytest.mark.long
@BOTH
@pytest.mark.parametrize("options", [{}, {"groups": {"user": ["user"]}}], ids=str)
def test_a_row_must_be_live_at_the_commit(db, at, options, pessimistic):
    table = logins(**options)
    for name, call in COUNTED.items():
        assert conflict_after(db, at, table, call, 0.499, pessimistic) is None, name
        error = conflict_after(db, at, table, call, 0.5, pessimistic)
        assert "of table 'login' has expired" in str(error), name


@BOTH
def test_rows_that_keep_expiring_do_not_starve_a_query(db, at, pessimistic):
    table = logins()
    for name, call in NOT_COUNTED.items():
        assert conflict_after(db, at, table, call, 0.5, pessimistic) is None, name


@pytest.mark.parametrize(("isolation", "writes"), [("serializable", False), ("SI", True)])
def test_other_transactions_judge_by_their_start(db, at, isolation, writes):
    table = logins()
    table.put(db, Login(1, "a", at(1)))
    with db.begin(isolation=isolation) as txn:
        at.now = 1
        assert table.update(txn, 1, until=at(600)) if writes else table.get(txn, 1)


def test_a_one_line_call_does_not_revive_a_row(db, at, monkeypatch):
    table = logins()
    table.put(db, Login(1, "a", at(1)))
    apply = Pending.apply

    def apply_late(pending):
        at.now = 1
        return apply(pending)

    monkeypatch.setattr(Pending, "apply", apply_late)
    assert table.update(db.with_options(isolation="serializable"), 1, until=at(600)) is None
