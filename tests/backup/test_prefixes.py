"""One store with a prefix for each firm. A backup or restore of one firm leaves the others unchanged."""

import dataclasses
import re
import shlex

import pytest

import pytikv
from pytikv.backup import BackupError, backup, copy, restore, unfinished
from pytikv.model import Sequence, Table
from tests.backup.following import at_once, running
from tests.backup.running import command


@dataclasses.dataclass
class Invoice:
    id: int | None = None


def test_commands_do_not_replace_everything_for_an_empty_prefix(data, folder):
    source, target = data.new(), data.filled(txn=3, raw=0)
    with pytikv.TransactionClient.connect(source) as db:
        Table("invoice", Invoice, key="id").put(db, Invoice(1))
    backup(source, folder, prefix=b"")
    before = data.txn(target)
    options = ["--prefix", "", "--replace", "--yes"]
    for words in (["restore", folder, "--url", target], ["copy", source, target]):
        assert "the prefix is empty" in command(*words, *options, code=2).stderr
        assert "the end is empty" in command(*words, "--start", "a", "--end", *options[1:], code=2).stderr
    command("restore", folder, "--url", target, "--table", "invoice", *options, code=2)
    command("restore", folder, "--url", target, "--table", "invoice", "--replace", "--yes")
    assert data.txn(target) == before | data.txn(source)
    with pytest.raises(pytikv.InvalidArgument, match="prefix is empty"):
        restore(folder, target, prefix=b"", replace=True)
    restore(folder, target, replace=True)
    assert data.txn(target) == data.txn(source)


@pytest.mark.parametrize("option", ["--prefix", "--start", "--end"])
@pytest.mark.parametrize("name", ["backup", "verify", "restore", "copy"])
def test_a_second_range_is_refused(data, folder, name, option):
    words = {"verify": [folder], "copy": [data.new(), data.new()]}.get(name) or [folder, "--url", data.new()]
    assert "only once" in command(name, *words, option, "a", f"{option}=b", code=2).stderr


def test_a_second_identity_is_refused(folder):
    assert "only once" in command("verify", folder, "--identity", "a", "--identity", "b", code=2).stderr


@pytest.mark.parametrize(
    ("how", "saved", "of_sequence", "keys"),
    [
        ("range", None, b"", "tuple"),
        ("range", None, b"firm/7/", "text"),
        ("range", b"firm/7/", b"", "text"),
        ("range", b"firm/7/", b"firm/7/", "tuple"),
        ("table", None, b"", "text"),
        ("table", None, b"firm/7/", "tuple"),
        ("table", b"firm/7/", b"", "tuple"),
        ("table", b"firm/7/", b"firm/7/", "text"),
        ("copy", None, b"", "tuple"),
        ("copy", None, b"firm/7/", "text"),
        ("copy", b"firm/7/", b"", "text"),
        ("copy", b"firm/7/", b"firm/7/", "tuple"),
    ],
)
def test_ids_come_again_only_after_a_warning(data, folder, caplog, keys, of_sequence, saved, how):
    def invoices():
        ids = Sequence("invoice", prefix=of_sequence)
        return Table("invoice", Invoice, key="id", ids=ids, prefix=b"firm/7/", keys=keys)

    source, target, warning = data.new(), data.new(), "without the sequence 'invoice'"
    with pytikv.TransactionClient.connect(source) as db:
        old = invoices().insert(db, Invoice()).id
    backup(source, folder, prefix=saved)
    assert (warning in caplog.text) is bool(saved and not of_sequence)
    caplog.clear()
    if how == "copy":
        copy(source, target, prefix=saved)
    else:
        restore(folder, target, prefix=b"firm/7/", tables=["invoice"] if how == "table" else None)
    with pytikv.TransactionClient.connect(target) as db:
        assert (Sequence("invoice", prefix=of_sequence).next(db) == old) is (warning in caplog.text)


def test_the_store_that_was_saved_still_has_the_sequence(data, folder, caplog):
    with pytikv.TransactionClient.connect(data.new()) as db:
        Table("invoice", Invoice, key="id", ids=Sequence("invoice"), prefix=b"firm/7/").insert(db, Invoice())
        backup(db, folder)
        restore(folder, db, prefix=b"firm/7/", replace=True)
    assert "sequence" not in caplog.text


@pytest.mark.long(on_tikv=True)
@pytest.mark.usefixtures("small_parts", "no_waits")
@pytest.mark.parametrize("tables", [None, ["invoice"]])
def test_an_unfinished_restore_of_one_firm_is_not_in_the_way_of_another(data, folder, tables):
    source, target = data.new(), data.new()
    with pytikv.TransactionClient.connect(source) as db:
        for prefix in (b"firm/1/", b"firm/2/"):
            Table("invoice", Invoice, key="id", prefix=prefix).put_many(db, map(Invoice, range(20)))
    backup(source, folder, follow=at_once())
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, to="latest", prefix=b"firm/1/", tables=tables, on_progress=data.stop_after(1))
    backup(source, folder, follow=at_once())
    assert not restore(folder, target, to="latest", prefix=b"firm/2/", tables=tables).continued
    assert restore(folder, target, to="latest", prefix=b"firm/1/", tables=tables).continued
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])


@pytest.mark.long(on_tikv=True)
def test_the_advice_after_a_lost_part_names_each_firm(data, folder):
    source, target, older = data.new(unsplit=True), data.new(), folder.with_name("older")
    with pytikv.TransactionClient.connect(source) as db:
        for prefix in (b"", b"firm/1/", b"firm 2\xff"):
            Table("invoice", Invoice, key="id", prefix=prefix).put(db, Invoice(1))
    for each in (older, folder):
        backup(source, each, kind="txn")
    for part in folder.glob("*.zst"):
        part.unlink()
    done = command("restore", folder, "--url", target, "--skip-damaged", code=1)
    for options in re.findall(r"another backup with (.* --replace)", done.stdout):
        command("restore", older, "--url", target, "--yes", *shlex.split(options))
    assert data.txn(target) == data.txn(source)


@pytest.mark.usefixtures("no_waits")
@pytest.mark.parametrize("start_over", [False, True])
def test_a_table_is_not_restored_at_the_cost_of_a_copy_that_follows(data, folder, start_over):
    source, target = data.new(), data.new()
    with pytikv.TransactionClient.connect(source) as db:
        Table("invoice", Invoice, key="id").put(db, Invoice(1))
    backup(source, folder)
    with running(copy, source, target), pytest.raises(BackupError, match=r"into another database$"):
        restore(folder, target, tables=["invoice"], rename={"invoice": "before"}, start_over=start_over)
