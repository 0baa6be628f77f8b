"""A row is converted exactly once, also if a release of another version reads it and puts it back."""

from __future__ import annotations

import dataclasses

import pytest

from pytikv.model import RowError, Table
from tests.support.cases import each_value
from tests.support.table_parts import inner_table
from tests.support.waivers import waived


@dataclasses.dataclass
class Item:
    id: int
    name: str
    price: int
    note: str = ""
    version: int = 0


@dataclasses.dataclass
class LaterItem(Item):
    currency: str = ""


def to_cents(row):
    return row | {"price": row["price"] * 100, "currency": "EUR"}


READS = {
    "get": lambda table, txn: table.get(txn, 1),
    "get_many": lambda table, txn: table.get_many(txn, [1])[0],
    "get_for_update": lambda table, txn: table.get_for_update(txn, 1),
    "by": lambda table, txn: table.by(txn, name="tea"),
    "query by key": lambda table, txn: table.select().first(txn),
    "query by index": lambda table, txn: table.select(name="tea").first(txn),
    "update": lambda table, txn: table.update(txn, 1),
}
OPTIONS = {"plain": {}, "groups": {"groups": {"cold": ["note"]}, "codec": "msgpack", "compress": True}}


def declared(db, cls, **options):
    return Table("item", cls, key="id", unique=["name"], prefix=b"%d/" % len(options.get("groups", ())), **options)


def rewrite(db, table, read, pessimistic=False):
    with db.begin(pessimistic=pessimistic) as txn:
        table.put(txn, dataclasses.replace(read(table, txn), note="seen"))


@waived
@pytest.mark.long(after=1, on_tikv=True)
@each_value(
    pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS),
    pytest.mark.parametrize("read", READS.values(), ids=READS),
)
def test_an_old_release_does_not_undo_an_upgrade(db, read, options):
    old, new = declared(db, Item, **options), declared(db, LaterItem, version=1, upgrade={0: to_cents}, **options)
    db.run(old.put, Item(1, "tea", 3))
    new.migrate(db)
    for pessimistic in (False, True):
        rewrite(db, old, read, pessimistic)
        assert new.get(db.snapshot(), 1) == LaterItem(1, "tea", 300, "seen", currency="EUR")
    assert new.check(db).is_sound


@waived
@pytest.mark.long(after=1, on_tikv=True)
@each_value(
    pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS),
    pytest.mark.parametrize("read", READS.values(), ids=READS),
)
def test_a_new_release_does_not_skip_a_conversion(db, read, options):
    old, new = declared(db, Item, **options), declared(db, Item, version=1, **options)
    db.run(old.put, Item(1, "tea", 3))
    rewrite(db, new, read)
    for _ in range(2):
        new.migrate(db, convert=lambda item: dataclasses.replace(item, price=item.price * 100))
        rewrite(db, new, read)
    assert new.get(db.snapshot(), 1) == Item(1, "tea", 300, "seen")


@waived
def test_a_record_that_was_not_read_keeps_the_version_of_the_row_that_it_replaces(db):
    old, new = declared(db, Item), declared(db, LaterItem, version=1, upgrade={0: to_cents})
    db.run(new.put_many, [LaterItem(key, str(key), 300) for key in (1, 2, 3)])
    with db.begin() as txn:
        old.get_many(txn, [1, 2])
        old.delete(txn, 2)
        old.put_many(txn, [Item(2, "2", 4), Item(3, "3", 5)])
    db.run(old.put, Item(1, "1", 6))
    assert [item.price for item in new.select().iter(db.snapshot())] == [6, 400, 5]


@waived
def test_a_kept_row_has_a_change_under_its_old_name_too(db):
    renaming, later = declared(db, Item, renamed={"remark": "note"}), declared(db, Item, version=1)
    db.run(renaming.put, Item(1, "tea", 3))
    rewrite(db, later, READS["get"])
    assert renaming.get(db.snapshot(), 1).note == "seen"


@waived
@pytest.mark.parametrize("remembered", [1, 2])
def test_a_transaction_that_has_read_too_many_rows_keeps_all_versions(db, monkeypatch, remembered):
    monkeypatch.setattr("pytikv.model.rows.writes._MAX_KEYS", remembered)
    old, new = declared(db, Item), declared(db, LaterItem, version=1, upgrade={0: to_cents})
    new.put_many(db, [LaterItem(1, "tea", 500), LaterItem(2, "milk", 700)])
    earlier = old.get(db, 2)
    with db.begin() as txn:
        old.get(txn, 1)
        old.put(txn, earlier)
    assert new.get(db, 2).price == 700


@waived
def test_a_row_that_could_not_be_read_is_replaced_and_the_next_one_keeps_its_version(db):
    loose = dataclasses.make_dataclass("Item", [("id", int), ("name", str), ("price", int | None)])
    declared(db, loose).put_many(db, [loose(1, "tea", None), loose(2, "milk", 7)])
    new = declared(db, Item, version=1)
    with db.begin() as txn:
        with pytest.raises(RowError):
            new.get(txn, 1)
        new.put_many(txn, [Item(1, "tea", 500), new.get(txn, 2)])
    new.migrate(db, convert=lambda item: dataclasses.replace(item, price=item.price * 100))
    assert [item.price for item in new.select().iter(db)] == [500, 700]


@waived
def test_only_a_row_that_keeps_another_version_is_remembered_and_an_older_one_gives_no_warning(db, caplog):
    declared(db, Item).put(db, Item(1, "tea", 3))
    for upgrade, is_other in [({}, True), ({0: dict}, False)]:
        table = declared(db, Item, version=1, upgrade=upgrade)
        table.get(db.snapshot(), 1)
        assert not inner_table(table).other_versions.is_used
        db.run(table.get, 1)
        assert inner_table(table).other_versions.is_used == is_other
    assert caplog.messages == []


@waived
def test_a_matching_revision_keeps_the_version_of_a_row_that_was_read_earlier(db):
    old, new = declared(db, Item, revision="version"), declared(db, LaterItem, version=1, upgrade={0: to_cents})
    new.put(db, LaterItem(1, "tea", 300))
    old.put(db, old.get(db.snapshot(), 1))
    assert new.get(db, 1).price == 300
