"""`mvcc` shows the value that a read returns."""

import pytest

from pytikv.client.regions.features import Feature


@pytest.mark.needs(Feature.PIPELINED)
def test_a_short_value_replaces_a_long_one_of_an_earlier_flush(db):
    with db.begin(pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1) as txn:
        txn.put(b"k", b"long" * 100)
        txn.put(b"other", b"1")
        txn.put(b"k", b"short")
    assert db.snapshot().get(b"k") == b"short"
    assert [version.value for version in db.mvcc(b"k").versions] == [b"short"]
