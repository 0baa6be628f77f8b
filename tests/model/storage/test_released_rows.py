"""Rows, index entries and catalogs that released versions wrote are read and changed as before."""

import json

import pytest

import pytikv
from pytikv.client.handover import put_all
from tests.support.released_rows import SAMPLES, tables


@pytest.mark.parametrize("commit", ["e7ed9f8", "447a041"])
def test_rows_of_a_release(new_place, commit):
    with pytikv.TransactionClient.connect(new_place().url) as db:
        with db.begin() as txn:
            for key, value in json.loads(SAMPLES.read_text())[commit].items():
                put_all(txn, {bytes.fromhex(key): bytes.fromhex(value)})
        for table, record in tables():
            snapshot = db.snapshot()
            assert table.get(snapshot, 1) == table.by(snapshot, email="a@b") == record
            assert table.get(snapshot, 1, fields=["photo"]) == {"photo": b"\xff"}
            assert table.check(db).is_sound
            with db.begin() as txn:
                table.update(txn, 1, email="c@d")
                assert table.update(txn, 1, email="a@b") == record
            assert table.get(db.snapshot(), 1) == record
            assert table.check(db).is_sound
