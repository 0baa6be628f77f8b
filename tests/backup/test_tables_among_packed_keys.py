"""The searches of a store and of a backup tell tables from the packed keys of an application."""

import dataclasses
import random

import pytest

from pytikv.backup import BackupError, backup, restore
from pytikv.backup.plan.table_search import all_tables
from pytikv.keys import Subspace, pack
from pytikv.model import Table
from pytikv.model.storage.dispatch import in_client
from pytikv.model.upkeep.discovery import stored_tables
from pytikv.model.upkeep.footprint import ROWS, TableLocation

APP = Subspace(("drive",))


@dataclasses.dataclass
class User:
    id: int
    name: str


def found_in(db):
    """Return the names and prefixes of the tables, on which both searches must agree."""
    snapshot = db.snapshot()
    tables, is_complete = in_client(db, stored_tables)
    assert is_complete
    places = [table.place for table in all_tables(lambda span: iter(snapshot.scan(span.start, span.end or None)))]
    assert places == [table.place for table in tables]
    return [(place.name, place.prefix) for place in places]


@pytest.mark.parametrize("value", [b"", b"data", b'{"id": 1}', b"\x08\x01", b"\x01", pack(("name",)), pack((b"id", 1))])
def test_plain_keys_are_no_tables(db, value):
    keys = [APP.pack((file, "chunk", number)) for file in (1, 2) for number in range(3)]
    keys += [pack(("app", 0, "a")), APP.pack(("folder", "name", "a"))]
    db.run(lambda txn: txn.batch_put(dict.fromkeys(keys, value)))
    assert found_in(db) == []


@pytest.mark.parametrize("rows", [1, 40])
@pytest.mark.parametrize("parts", [("drive",), ("drive", "tenant"), ("drive", 7)])
@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_a_table_is_found_under_a_packed_prefix(db, parts, rows, keys):
    users = Table("user", User, key="id", index=["name"], prefix=pack(parts), keys=keys)
    users.put_many(db, [User(number, "ada") for number in range(rows)])
    db.run(lambda txn: txn.batch_put({pack((*parts, kind, "a")): b"" for kind in ("file", "zone")}))
    assert found_in(db) == [("user", pack(parts))]


def test_the_rows_of_a_table_under_a_packed_prefix_do_not_end_the_search(db):
    users = Table("user", User, key="id", prefix=APP.pack())
    users.put_many(db, [User(number, "ada") for number in range(60)])
    tables, is_complete = in_client(db, lambda core: stored_tables(core, max_other_keys=20))
    assert ([table.name for table in tables], is_complete) == (["user"], True)


def test_a_restore_knows_a_table_under_a_packed_prefix(db, new_place, tmp_path):
    users = Table("user", User, key="id", index=["name"], prefix=APP.pack())
    users.put(db, User(1, "ada"))
    backup(db, tmp_path / "saved")
    with new_place("embedded").connect() as target:
        with pytest.raises(BackupError, match="only a part of table 'user'"):
            restore(tmp_path / "saved", target, start=APP.pack(("user", 0)))
        restore(tmp_path / "saved", target, tables=["user"])
        assert users.select(name="ada").all(target) == [User(1, "ada")]


@pytest.mark.parametrize("start", [b"\x01\x00{", b"\x02\x00\x81", b"\x03"])
def test_binary_values_that_begin_like_rows_are_no_tables(db, start):
    rng = random.Random(1)
    pairs = {APP.pack((file, "chunk", 0, "data")): start + rng.randbytes(64) for file in range(1, 30)}
    pairs[APP.pack((30, "chunk", 0))] = b"\x03\x00"
    db.run(lambda txn: txn.batch_put(pairs))
    assert found_in(db) == []


@pytest.mark.parametrize("row", [b'\x01\x00{"id":1}', b"\x02\x00\x81\xa2id\x01", b"\x03\x80\x01\x08\x01"])
def test_a_table_without_a_catalog_row_is_found_and_reflected_beside_other_keys(db, row):
    place = TableLocation("old", b"", is_text=False)
    db.run(lambda txn: txn.batch_put({place.head + ROWS + pack((1,)): row, pack(("old", 1)): b"no group"}))
    assert found_in(db) == [("old", b"")]
    assert Table.reflect(db, "old").name == "old"
