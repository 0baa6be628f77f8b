"""One store with a prefix for each firm. What is done for one firm is complete, and leaves the others alone."""

from __future__ import annotations

import dataclasses

import pytest

import pytikv
from pytikv.backup import backup, copy, restore
from pytikv.model import Table
from tests.backup.running import command


@dataclasses.dataclass
class Invoice:
    id: int | None = None


def test_an_empty_prefix_replaces_only_a_table(data, folder):
    source, target = data.new(), data.filled(txn=3, raw=0)
    with pytikv.TransactionClient.connect(source) as db:
        Table("invoice", Invoice, key="id").put(db, Invoice(1))
    backup(source, folder, prefix=b"")
    before = data.txn(target)
    for function, origin in ((restore, folder), (copy, source)):
        with pytest.raises(pytikv.InvalidArgument, match="the prefix is empty"):
            function(origin, target, prefix=b"", replace=True)
    restore(folder, target, prefix=b"", tables=["invoice"], replace=True)
    assert data.txn(target) == before | data.txn(source)


@pytest.mark.parametrize("option", ["--prefix", "--start", "--end"])
@pytest.mark.parametrize("name", ["backup", "verify", "restore", "copy"])
def test_a_second_range_is_refused(data, folder, name, option):
    words = {"verify": [folder], "copy": [data.new(), data.new()]}.get(name) or [folder, "--url", data.new()]
    assert "only once" in command(name, *words, option, "a", f"{option}=b", code=2).stderr


def test_a_second_identity_is_refused(folder):
    assert "only once" in command("verify", folder, "--identity", "a", "--identity", "b", code=2).stderr
