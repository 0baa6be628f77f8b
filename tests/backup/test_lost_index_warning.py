"""A restore warns of lost indexes exactly if a table with text keys and an index gets a new name."""

import dataclasses

import pytest

import pytikv
from pytikv.backup import backup, restore
from pytikv.model import Table


@dataclasses.dataclass
class Guest:
    id: int
    city: str


@pytest.mark.parametrize("name", ["guest", "guest-before"])
@pytest.mark.parametrize("index", [[], ["city"]], ids=["no index", "index"])
@pytest.mark.parametrize("keys", [{}, {"keys": "text"}], ids=["binary", "text"])
def test_only_indexes_that_stay_behind_are_reported(data, tmp_path, caplog, keys, index, name):
    guests, folder = Table("guest", Guest, key="id", index=index, **keys), tmp_path / "backup"
    with pytikv.TransactionClient.connect(data.new()) as db:
        guests.put(db, Guest(1, "Oslo"))
        backup(db, folder)
    with pytikv.TransactionClient.connect(data.new()) as db:
        restore(folder, db, tables=["guest"], rename=None if name == "guest" else {"guest": name})
        assert Table(name, Guest, key="id", **keys).get(db, 1) == Guest(1, "Oslo")
    is_lost = bool(keys and index) and name != "guest"
    assert ("declare it without them" in caplog.text) is is_lost
