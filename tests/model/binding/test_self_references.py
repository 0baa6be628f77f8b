"""Loads and batches put parents first, also by a reference that only the stored schema has."""

import pytest

from pytikv import IncompleteWrite
from pytikv.model import Ref, Table
from pytikv.model.bulk import load
from pytikv.model.migrations import RenameField
from tests.model.binding.stores import change, create, dataclass, validating_model


@pytest.fixture(params=[(None, "boss"), (dataclass, "boss"), (dataclass, "lead"), (validating_model, "boss")])
def script(request, db):
    """A table without the reference, and a function that makes its records."""
    kind, field = request.param
    Staff = dataclass("Staff", id=int, boss=int | None)
    whole = Table("staff", Staff, key="id", index=["boss"], refs={"boss": Ref("staff")})
    if kind is None:
        # A table without migrations shows what to expect.
        return whole, lambda id, boss: Staff(id=id, boss=boss)
    create(db, whole)
    change(db, whole, RenameField("staff", "boss", "lead"))
    table = Table("staff", kind("Staff", id=int, **{field: int | None}), key="id")
    return table, lambda id, boss: table.cls(id=id, **{field: boss})


@pytest.mark.parametrize(("last_boss", "has_drafts"), [(None, False), (1, False), (1, True)])
def test_a_load_waits_for_parents_that_come_later(db, script, last_boss, has_drafts, monkeypatch):
    if has_drafts:
        monkeypatch.setattr("pytikv.model.transfer.load.waiting_rows._SMALL_BYTES", 1)
    table, record = script
    rows = [*(record(id, id + 1) for id in range(1, 12)), record(12, last_boss)]
    report = load(db, table, [*rows, record(13, 99)], max_bytes=200, max_errors=1)
    assert len(report.errors) == 1
    assert table.select().all(db) == rows
    assert table.check(db).problems == []


def test_a_batch_writes_parents_first(db, script):
    table, record = script
    rows = [*(record(id, id + 1) for id in range(1, 12)), record(12, None)]
    with pytest.raises(IncompleteWrite, match="failed: 1"), db.batch() as writer:  # noqa: PT012
        for row in [*rows, record(13, 99)]:
            writer.put(table, row)
    assert table.select().all(db) == rows


def test_drafts_have_no_none_that_only_the_class_allows(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.transfer.load.waiting_rows._SMALL_BYTES", 1)
    create(db, Table("ring", dataclass("Ring", id=int, next=int), key="id", index=["next"], refs={"next": Ref("ring")}))
    wider = Table("ring", dataclass("Ring", id=int, next=int | None), key="id")
    rows = [wider.cls(id=id, next=(id + 1) % 6) for id in range(6)]
    load(db, wider, rows, max_bytes=100)
    assert wider.select().all(db) == rows
