"""Descriptions of 87a67ec4 open."""

import dataclasses
import json

import pytest

from pytikv.client.handover import put_all
from pytikv.model import SchemaError, Table
from tests.support.earlier_release import tables
from tests.support.sample_paths import EARLIER_DESCRIPTIONS
from tests.support.user_releases import edit_catalog


@pytest.fixture
def restored(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)
    pairs = json.loads(EARLIER_DESCRIPTIONS.read_text())
    db.run(lambda txn: put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs.items()}))
    return db


def test_the_rows_are_read_with_their_classes_and_without_them(restored):
    for table, record in tables():
        assert table.select().all(restored) == [record]
        assert Table.reflect(restored, table.name).get(restored, 1)["id"] == 1
    for table, _ in tables()[1:]:
        assert all(table.select().using(name).count(restored) == 1 for name in table.schema.indexes)


def test_what_an_earlier_description_has_is_still_compared(restored):
    fields = [("id", int), ("amount", int), ("size", int, 3)]
    changed = Table("checked", dataclasses.make_dataclass("Checked", fields), key="id", codec="msgpack")
    with pytest.raises(SchemaError, match="new field 'amount' and lacks the field 'count'"):
        changed.get(restored, 1)


def test_an_upgrade_in_an_earlier_description_is_remembered(restored):
    (table, _), *_ = tables()
    edit_catalog(restored, table, lambda row: row.pop("versions"))
    with pytest.raises(SchemaError, match="rows may await the upgrade to version 2"):
        Table("plain", table.cls, key="id", version=2).get(restored, 1)
