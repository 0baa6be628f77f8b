"""With API v1, raw scans and range deletes refuse a range that has transactional data."""

import random

import pytest

import pytikv
from pytikv.codec import memcomparable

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


# --- scans ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{}, {"reverse": True}, {"keys_only": True}, {"batch_size": 1}], ids=str)
def test_a_scan_refuses_the_value_of_a_transaction(clients, options):
    kv, _ = clients
    kv.batch_put({b"cache": b"", b"cups": b""})
    with pytest.raises(pytikv.InvalidArgument, match="transactional data, such as b'customers/1'"):
        list(kv.scan_prefix(b"c", **options))
    assert len(list(kv.scan(None, b"cus", **options))) == 2
    assert len(list(kv.with_options(cf="default").scan(**options))) == 3


def test_a_batch_scan_refuses_it_too(clients):
    with pytest.raises(pytikv.InvalidArgument, match="transactional data"):
        clients[0].batch_scan([(b"a", b"b"), (b"c", b"d")], each_limit=5)


@pytest.mark.parametrize("seed", range(3))
def test_raw_keys_in_the_form_of_versions_are_returned(clients, monkeypatch, seed):
    monkeypatch.setattr("pytikv.client.raw.range_guard._KEYS_EXAMINED", 2)
    kv, db = clients
    rng = random.Random(seed)
    names = list({b"k" + rng.randbytes(rng.randrange(1, 20)) for _ in range(40)})
    raw = {memcomparable.encode(name) + rng.randbytes(8): b"raw" for name in names[:20]}
    kv.batch_put(raw)
    db.run(lambda txn: txn.batch_put(dict.fromkeys(names[21:], b"short")))
    assert dict(kv.scan_prefix(b"k")) == raw
    db.run(lambda txn: txn.put(names[20], VALUE))
    with pytest.raises(pytikv.InvalidArgument, match="transactional data"):
        list(kv.scan_prefix(b"k"))


def test_other_scans_send_no_further_request(new_place):
    sent = []

    async def note(rpc, proceed):
        sent.append(rpc.name)
        return await proceed(rpc)

    with pytikv.RawClient.connect(new_place("served v1").url, interceptors=(note,)) as kv:
        kv.batch_put({b"\xff" * size: b"" for size in range(1, 40)})
        sent.clear()
        unchecked = list(kv.with_options(cf="default").scan()), sent.count("RawScan")
        sent.clear()
        assert (list(kv.scan()), sent.count("RawScan")) == unchecked
