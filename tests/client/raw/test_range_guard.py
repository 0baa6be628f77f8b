"""With API v1, a raw range delete refuses a range that has transactional data."""

from __future__ import annotations

import pytest

import pytikv

KEY, VALUE = b"customers/1", b"x" * 400
writes_other_families = pytest.mark.own_server("only an embedded store takes raw writes to the family write")


@pytest.fixture
def clients(new_place):
    url = new_place("embedded v1").url
    with pytikv.RawClient.connect(url) as kv, pytikv.TransactionClient.connect(url) as db:
        db.run(lambda txn: txn.put(KEY, VALUE))
        yield kv, db


@pytest.mark.parametrize("prefix", [None, b"c", b"customer", b"customer\xff", b"customers/", KEY])
def test_a_range_with_transactional_data_is_refused(clients, prefix):
    kv, db = clients
    with pytest.raises(pytikv.InvalidArgument, match="transactional data, such as b'customers/1'"):
        kv.delete_range(None, None) if prefix is None else kv.delete_prefix(prefix)
    assert db.snapshot().get(KEY) == VALUE


@pytest.mark.own_server("TiKV keeps pessimistic locks in memory")
def test_a_key_that_is_only_locked_counts(clients):
    kv, db = clients
    with db.begin(pessimistic=True) as txn:
        txn.put(b"order", VALUE)
        with pytest.raises(pytikv.InvalidArgument, match="such as b'order'"):
            kv.delete_prefix(b"o")


@writes_other_families
def test_raw_keys_beside_it_and_in_other_families_are_no_obstacle(clients):
    kv, db = clients
    kv.batch_put({b"cache": b"", b"cups": b""})
    kv.with_options(cf="write").put(b"cache", b"raw")
    kv.delete_prefix(b"ca")
    kv.delete(b"cups")
    assert (kv.batch_get([b"cache", b"cups"]), db.snapshot().get(KEY)) == ({}, VALUE)


@writes_other_families
def test_a_client_that_names_its_family_may_wipe_it(clients):
    kv, db = clients
    for cf in ("write", "default"):
        kv.with_options(cf=cf).delete_range(None, None)
    assert db.snapshot().get(KEY) is None
