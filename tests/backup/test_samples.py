"""Backups that earlier versions wrote still open. `format-1-table` is from commit 0f4b2f3a."""

import dataclasses
from pathlib import Path

import pytest

import pytikv
from pytikv.backup import list_backups, restore, verify
from pytikv.model import Sequence, Table

HERE = Path(__file__).parent


@dataclasses.dataclass
class User:
    id: int
    email: str


@pytest.mark.parametrize(("query", "kind"), [("", None), ("?api_version=1", "txn")])
def test_a_table_of_format_1_comes_back_with_its_index_and_sequence(data, query, kind):
    sample, target = HERE / "format-1-table", data.new(query)
    users = Table("user", User, key="id", unique=["email"])
    [info] = list_backups(sample)
    assert (info.state, info.pairs, info.encrypted) == ("complete", verify(sample).pairs, False)
    restore(sample, target, kind=kind)
    verify(sample, target, kind=kind)
    with pytikv.TransactionClient.connect(target) as db:
        assert users.select().all(db.snapshot()) == [User(n, f"{n}@example.org") for n in range(1, 21)]
        assert users.select(email="7@example.org").all(db.snapshot()) == [User(7, "7@example.org")]
        assert Sequence("ids").next(db) > 20
    if kind is None:
        assert data.raw(target) == {b"plain": b"1", b"until 2100": b"2"}


def test_an_encrypted_backup_of_format_2(data):
    sample, store = HERE / "format-2", data.new()
    assert verify(sample).hashes_only
    data.put(store, {b"key": b"value"})
    with pytikv.RawClient.connect(store) as kv:
        kv.put(b"plain", b"1")
    assert verify(sample, store, identity=HERE / "format-2-identity.txt").pairs == 2
