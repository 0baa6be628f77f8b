"""A release encoded some keys and entries from other values than it read back. Its rows stay reachable."""

import dataclasses
import datetime
import json
from uuid import UUID

import pytest

from pytikv.client.handover import put_all
from pytikv.model import Migrations, RowExists, Table
from pytikv.model.storage.dispatch import in_client
from tests.support.direct_writes import write_pairs
from tests.support.table_parts import encoded_row, row_pairs_of, writer_of
from tests.support.unconverted_rows import HOST, OPENED, SAMPLES, Account, Tile, accounts, halves, hosts, tiles
from tests.support.waivers import ignores_wrong_entries


@pytest.fixture
def db(db):
    with db.begin() as txn:
        for key, value in json.loads(SAMPLES.read_text())["87a67ec4"].items():
            put_all(txn, {bytes.fromhex(key): bytes.fromhex(value)})
    return db


def ids(table, db, *conditions):
    return sorted(row.id for row in table.select(*conditions).iter(db))


def kinds(report):
    return sorted((problem.index, problem.kind) for problem in report.problems)


@ignores_wrong_entries
def test_wrong_entries_of_properties_are_found_and_dropped_with_their_indexes(db):
    assert ids(accounts, db.with_options(strict=False), accounts.c.balance < 0) == [2]
    assert kinds(accounts.check(db)) == [
        ("balance", "dangling"),
        ("balance", "missing"),
        ("review", "dangling"),
        ("review", "missing"),
    ]
    rows, later = accounts.select().all(db), Table("account", Account, key="id")
    for index in accounts.schema.indexes:
        later.drop_index(db, index)
    assert later.put(db, rows[0]) == rows[0]
    assert later.select().all(db) == rows
    report = later.check(db)
    assert (report.entries, report.problems) == (0, [])


@ignores_wrong_entries
def test_a_wrong_entry_neither_doubles_nor_hides_its_row(db):
    ever = accounts.c.review > datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
    assert ids(accounts, db.with_options(strict=False), ever) == [1, 2]


@ignores_wrong_entries
def test_the_row_of_a_result_that_fits_no_value_of_its_property_is_read_and_changed(db):
    assert ("", "unreadable") in kinds(halves.check(db))
    assert ids(halves, db.with_options(strict=False), halves.c.half > 0) == [1, 2]
    assert ids(halves, db.with_options(strict=False), halves.c.half > 3) == [2]
    later = Table("half", Account, key="id")
    later.drop_index(db, "half")
    assert later.update(db, 1, cents=6).half == 3
    assert later.check(db).problems == []


def test_a_row_under_its_former_key_is_read_and_changed_there(db):
    key = (52, 13)
    assert tiles.get(db, key) == tiles.by(db, name="a") == tiles.by(db, corner=key) == Tile(key, "a", 1)
    assert tiles.exists(db, key)
    assert tiles.get_many(db, [key, (9, 9)], fields=["name"]) == [{"name": "a"}, None]
    with pytest.raises(RowExists):
        tiles.insert(db, Tile(key, "z"))

    assert tiles.update(db, key, name="c").rev == 2
    assert tiles.put(db, Tile(key, "d", 2)).rev == 3
    with db.batch() as batch:
        batch.put(tiles, Tile(key, "e", 3))
    assert tiles.select(name="e").backfill(db, lambda _: {"name": "f"}).changed == 1
    assert db.run(lambda txn: tiles.by_for_update(txn, name="f"), pessimistic=True) == Tile(key, "f", 5)
    assert tiles.select().count(db) == 2

    assert tiles.delete(db, key)
    assert [tile.name for tile in tiles.select().iter(db)] == ["b"]


def test_repair_moves_a_row_to_its_proper_key(db):
    report = tiles.check(db, repair=True)
    assert [(problem.kind, problem.row) for problem in report.problems] == [
        ("misplaced", (1, 2)),
        ("misplaced", (52, 13)),
    ]
    assert report.is_sound
    assert tiles.check(db).problems == []
    moved = Tile((52, 13), "a", 1)
    assert tiles.get(db, (52, 13)) == tiles.get(db, (52.0, 13.0)) == tiles.by(db, name="a") == moved
    assert tiles.select(tiles.c.corner == (52, 13)).all(db) == [moved]


def test_the_row_of_a_pydantic_dataclass_opens_whole(db):
    assert hosts.get(db, 1) == hosts.select(owner=UUID(int=1)).first(db) == HOST
    assert hosts.update(db, 1, port=80).key == b"\xff"
    assert hosts.get(db, 1).state == "up"
    assert hosts.check(db).problems == []


def test_repair_does_not_move_a_row_onto_another(db):
    other = encoded_row(tiles, Tile((1, 2), "other", 1))
    with db.begin() as txn:
        txn.batch_put(other.puts)
    assert not tiles.check(db, repair=True).is_sound
    assert [tile.name for tile in tiles.get_many(db, [(1, 2), (1.0, 2.0)])] == ["b", "other"]


@pytest.mark.long(on_tikv=True)
def test_a_row_that_expires_is_found_under_its_former_key(db, tmp_path):
    cls = dataclasses.make_dataclass("Tile", [("until", datetime.datetime | None, None)], bases=(Tile,))
    expiring = Table("tile", cls, key="corner", unique=["name"], revision="rev", expires="until")
    migrations = Migrations(tmp_path)
    for name, table in {"initial": tiles, "expiry": expiring}.items():
        migrations.make([table], name)
        migrations.apply(db, stopped=True)
    assert expiring.update(db, (1, 2), until=OPENED.replace(year=2000)).name == "b"
    assert expiring.get_many(db, [(1, 2), (52, 13)]) == [None, cls((52, 13), "a", 1)]


def test_repair_leaves_a_row_whose_unique_value_belongs_to_another(db):
    write_pairs(db, row_pairs_of(tiles, Tile((7, 7), "b", 1)))
    report = tiles.check(db, repair=True)
    assert (report.repaired, tiles.select().count(db), tiles.by(db, name="b").corner) == (1, 3, (7, 7))
    assert [problem.kind for problem in tiles.check(db).problems] == ["misplaced", "duplicate"]


def test_a_row_that_is_gone_counts_as_moved(db):
    problem = tiles.check(db).problems[0]
    tiles.delete(db, problem.row)
    assert in_client(db, lambda core: core.run(writer_of(tiles).move, problem.key))
    assert tiles.select().count(db) == 1


def test_a_moved_row_keeps_the_fields_of_other_releases(db):
    cls = dataclasses.make_dataclass("Tile", [("height", int, 0)], bases=(Tile,))
    later = Table("tile", cls, key="corner", unique=["name"], revision="rev")
    later.update(db, (1, 2), height=5)
    tiles.check(db, repair=True)
    assert later.get(db, (1.0, 2.0)).height == 5
