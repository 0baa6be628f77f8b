"""The application's own keys cannot destroy the metadata of a declared table."""

import gc

import pytest

import pytikv
from pytikv.backup import backup, copy, restore
from pytikv.keys import pack
from pytikv.model import Table
from tests.model.binding.stores import dataclass

Member = dataclass("Member", id=int, email=str)
WRITES = {
    "put": lambda txn, key, value: txn.put(key, value),
    "insert": lambda txn, key, value: txn.insert(key, value),
    "batch_put": lambda txn, key, value: txn.batch_put({b"other": value, key: value}),
}


def members():
    return Table("club-member", Member, key="id", unique=["email"])


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("write", WRITES)
def test_a_write_to_a_metadata_key_is_refused(db, write, pessimistic):
    table = members()
    table.put(db, Member(id=1, email="a"))
    with db.begin(pessimistic=pessimistic) as txn:
        for number in (2, 5, 8):
            for value in (b"\x89PNG", b'{"format": 1, "name": "a"}', b'{"indexes": {}}', b""):
                with pytest.raises(pytikv.InvalidArgument, match="catalog or the schema of table 'club-member'"):
                    WRITES[write](txn, pack(("club-member", number)), value)
        assert txn.get(b"other") is None
    assert table.by(db, email="a").id == 1


def test_deletes_and_copies_pass(db, new_place):
    table = members()
    table.put(db, Member(id=1, email="a"))
    with new_place("embedded").connect() as target:
        copy(db, target)
        assert table.by(target, email="a").id == 1
    db.run(lambda txn: txn.batch_delete([key for key, _ in txn.scan()]))
    assert list(db.snapshot().scan()) == []


@pytest.mark.parametrize("value", [b"\x89PNG", b'{"name": "Ada"}', b"7"])
def test_a_damaged_catalog_names_the_cause_and_a_restore_repairs_it(tmp_path, value):
    url, folder = f"embedded://{tmp_path}/store", str(tmp_path / "backup")
    with pytikv.connect(url) as db:
        members().put(db, Member(id=1, email="a"))
    backup(url, folder)
    gc.collect()
    with pytikv.connect(url) as db:
        db.run(lambda txn: txn.put(pack(("club-member", 2)), value))
    table = members()
    with pytikv.connect(url) as db, pytest.raises(pytikv.StorageError, match=r"key of its own .* pack\(\(NAME, 2\)\)"):
        table.get(db, 1)
    restore(folder, url, tables=["club-member"], replace=True)
    with pytikv.connect(url) as db:
        assert table.by(db, email="a").id == 1
