"""A direct commit is used only with options for which the protocol stores the same."""

import dataclasses

import pytest

import pytikv
from pytikv.client.txn.options import TxnOptions
from pytikv.embedded import direct_commit
from pytikv.embedded import txn as embedded_txn

OTHER_VALUES = {
    "pessimistic": True,
    "isolation": "RC",
    "priority": "low",
    "start_ts": 1,
    "async_commit": False,
    "one_pc": False,
    "causal": True,
    "async_commit_keys": 1,
    "async_commit_bytes": 1,
    "async_commit_window_ms": 0,
    "commit_wait_until": 1,
    "commit_wait_timeout_ms": 0,
    "commit_ts_check": bool,
    "lock_ttl_ms": 60_000,
    "fair_locking": True,
    "pipelined": True,
    "max_entry_bytes": 2000,
    "max_txn_bytes": 2000,
    "flush_keys": 1,
    "flush_bytes": 1,
    "presplit_keys": 1,
    "assertions": "strict",
    "disk_full": "almost_full",
    "txn_source": 7,
    "replica_read": "follower",
    "not_fill_cache": True,
    "cache": False,
    "task_id": 7,
    "request_source": "test",
    "resource_group_tag": b"tag",
}


def committed(db, prefix, name):
    """Return the changes of a transaction in which one option has another value."""
    db.run(lambda txn: txn.put(prefix + b"gone", b"old"))
    began = db.current_timestamp()
    options = {"pessimistic": name == "fair_locking", name: began if name == "start_ts" else OTHER_VALUES[name]}
    if name == "pipelined":
        options["isolation"] = "SI"
    with db.begin(**options) as txn:
        txn.put(prefix + b"long", bytes(1000))
        txn.insert(prefix + b"new", b"v")
        txn.delete(prefix + b"gone")
    with db.watch(prefix, start_ts=began, ordered=False) as watch:
        changes = [watch.poll(10) for _ in range(3)]
    assert {change.commit_ts for change in changes} == {txn.commit_ts}
    return sorted((change.key.removeprefix(prefix), change.value, change.old, change.source) for change in changes)


@pytest.mark.parametrize("name", [option.name for option in dataclasses.fields(TxnOptions) if option.init])
def test_an_option_is_served_like_in_the_protocol_or_leaves_the_commit_to_it(name, monkeypatch):
    assert OTHER_VALUES[name] != getattr(TxnOptions(), name)
    sizes, simple_mutations = [], embedded_txn.simple_mutations

    def counted(writes, prefix):
        sizes.append(len(writes))
        return simple_mutations(writes, prefix)

    monkeypatch.setattr(embedded_txn, "simple_mutations", counted)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        changes = committed(db, b"first_", name)
        assert (3 in sizes) is (name in direct_commit.SERVED_OPTIONS)
        monkeypatch.setattr(embedded_txn, "may_be_direct", lambda *_: False)
        assert committed(db, b"second_", name) == changes


@pytest.mark.parametrize("name", ["commit_ts_check", "commit_wait_until"])
def test_an_option_that_refuses_the_commit_is_obeyed(name):
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        refusals = {"commit_ts_check": lambda ts: False, "commit_wait_until": db.current_timestamp() + (1 << 40)}
        with pytest.raises(pytikv.TikvError) as caught, db.begin(**{name: refusals[name]}) as txn:
            txn.put(b"k", b"v")
        assert (caught.value.outcome, db.snapshot().get(b"k")) == (pytikv.Outcome.NOT_APPLIED, None)
