"""Descriptions of 87a67ec4 open."""

import dataclasses
import json

import pytest

from pytikv.model import RowError, Table
from tests.support.earlier_release import act, listed, tables
from tests.support.sample_paths import EARLIER_DESCRIPTIONS
from tests.support.waivers import accept_all, plan, waived

NAMES = ["plain", "model", "checked", "tagged", "peer"]


@pytest.fixture
def restored(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)
    pairs = json.loads(EARLIER_DESCRIPTIONS.read_text())
    db.run(lambda txn: txn.batch_put({bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs.items()}))
    return db


@waived
@pytest.mark.long(on_tikv=True)
def test_the_first_plan_lists_only_the_description_for_unchanged_classes(restored):
    for action in ("read", "write"):
        act(restored, action)
        assert listed(restored) == {name: ["describe"] for name in NAMES}
    assert {step.when for step in plan(restored, [table for table, _ in tables()])} == {"before"}
    act(restored, "apply")
    assert listed(restored) == {name: [] for name in NAMES}


def test_what_an_earlier_description_has_is_still_compared(restored):
    fields = [("id", int), ("count", int | None), ("size", int, 3)]
    changed = Table("checked", dataclasses.make_dataclass("Checked", fields), key="id", codec="msgpack")
    assert [step.subject for step in plan(restored, [changed]) if step.action == "unsafe"] == ["checked.count"]


def test_an_upgrade_in_an_earlier_description_is_remembered(restored):
    (table, record), *_ = tables()
    older = Table("plain", table.cls, key="id", version=1)
    accept_all(restored, older)
    older.delete(restored, 1)  # a put would keep the version of the row
    older.put(restored, record)
    with pytest.raises(RowError, match=r"needs upgrade\[1\]"):
        Table("plain", table.cls, key="id", version=2).get(restored, 1)
