"""`pytikv backups`: what it lists, when it raises the alarm, and what it deletes."""

import datetime
import json
import os
import shutil
import time
import uuid

import pyrage
import pytest

import pytikv
from pytikv.backup import BackupError, backup, list_backups, prune_backups, verify
from pytikv.backup.folder.folders import Folder
from pytikv.tools.cli.backup import listing as cli
from tests.backup.running import command, contents, interrupted_backup

pytestmark = pytest.mark.usefixtures("small_parts")

PUBLIC = str(pyrage.x25519.Identity.generate().to_public())


@pytest.fixture
def source(data):
    return data.filled(txn=60, raw=2)


@pytest.fixture
def save(source, tmp_path):
    def save(*names, url=source, **options):
        for name in names:
            backup(url, tmp_path / name, **options)

    return save


def names(infos):
    return [info.folder.rpartition("/")[2] for info in infos]


def age(folder, days):
    for path in folder.iterdir():
        os.utime(path, (time.time() - days * 86400,) * 2)


@pytest.mark.long(on_tikv=True)
def test_each_state_is_listed_in_the_order_of_time(data, source, save, tmp_path):
    save("z", "shop/2026/y", "damaged", "unreadable", "newer")
    save("secret", prefix=b"key_", kind="raw", encrypt_to=PUBLIC)
    save("empty", url=data.new())
    interrupted_backup(source, tmp_path / "unfinished")
    min((tmp_path / "damaged").glob("txn-*")).unlink()
    (tmp_path / "unreadable" / "manifest.json").write_text("{")
    (tmp_path / "newer" / "manifest.json").write_text('{"format": 99}')
    (tmp_path / "web").mkdir()
    (tmp_path / "web" / "manifest.json").write_text('{"name": "of another program"}')
    (tmp_path / "latest").symlink_to(tmp_path / "z")
    found = dict(zip(names(infos := list_backups(tmp_path)), infos, strict=True))
    secret = found.pop("secret")
    assert (secret.state, secret.encrypted, secret.partial, secret.kinds) == ("complete", True, True, ("raw",))
    assert [(name, info.state) for name, info in found.items()] == [
        *[("newer", "unreadable"), ("unreadable", "unreadable"), ("z", "complete"), ("y", "complete")],
        *[("damaged", "damaged"), ("empty", "empty"), ("unfinished", "unfinished")],
    ]
    assert not any(info.encrypted for info in found.values())
    first = found["z"]
    assert (first.pairs, first.ts, first.time) == (64, verify(tmp_path / "z").ts, first.ts.datetime)
    assert source.startswith(first.origin)
    assert first.stored_bytes == sum(map(len, contents(tmp_path / "z").values()))
    done = command("backups", tmp_path)
    assert f"{tmp_path}/z\tcomplete\t{first.time:%Y-%m-%d %H:%M:%S}\t{first.origin}\t64 pairs\t" in done.stdout
    assert ".zst is missing" in done.stderr
    records = [json.loads(line) for line in command("backups", tmp_path, "--json").stdout.splitlines()]
    assert [(each["folder"], each["state"]) for each in records] == [(info.folder, info.state) for info in infos]


def test_only_a_young_complete_backup_silences_the_alarm(data, source, save, tmp_path, monkeypatch):
    save("damaged")
    min((tmp_path / "damaged").glob("txn-*")).unlink()
    save("empty", url=data.new())
    interrupted_backup(source, tmp_path / "unfinished")
    for root in (tmp_path, tmp_path / "typo"):
        assert "there is no complete backup" in command("backups", root, "--max-age", "26h", code=1).stderr
    save("good")
    command("backups", tmp_path, "--max-age", "26h")

    class Later(datetime.datetime):
        @classmethod
        def now(cls, zone):
            return super().now(zone) + datetime.timedelta(hours=27)

    monkeypatch.setattr(cli, "datetime", type("Module", (), {"datetime": Later, "UTC": datetime.UTC}))
    assert "/good of" in command("backups", tmp_path, "--max-age", "26h", code=1).stderr
    command("backups", tmp_path, "--max-age", "1d4h")


@pytest.mark.long(on_tikv=True)
def test_pruning_keeps_the_newest_of_each_series(data, source, save, tmp_path):
    series = {
        "whole": {},
        "other-store": {"url": data.filled(txn=1, raw=0)},
        "txn": {"kind": "txn"},
        "raw": {"kind": "raw"},
        "prefix": {"prefix": b"key_"},
        "other-prefix": {"prefix": b"key_0"},
        "monthly/whole": {},
    }
    for number in (3, 2, 1):
        for name, options in series.items():
            save(f"{name}-{number}", **options, encrypt_to=PUBLIC if number == 2 else None)
    before = contents(tmp_path)
    planned = command("backups", tmp_path, "--prune", "--keep", 2, "--dry-run")
    assert (planned.stdout.count("-3\twould be deleted"), planned.stdout.count("\tcomplete")) == (7, 14)
    assert contents(tmp_path) == before
    done = command("backups", tmp_path, "--prune", "--keep", 2, "--yes")
    assert done.stdout == planned.stdout.replace("would be deleted", "deleted")
    assert contents(tmp_path) == {path: file for path, file in before.items() if not path.parent.name.endswith("-3")}
    assert not list(tmp_path.rglob("*-3"))


@pytest.mark.long(on_tikv=True)
def test_keyspaces_of_one_cluster_are_separate_series(data, keyspaces, save, tmp_path):
    for name in ("one", "two"):
        save(name, url=data.filled(keyspaces(), txn=1, raw=0))
    assert prune_backups(tmp_path, keep=1) == []


@pytest.mark.long(on_tikv=True)
def test_a_copied_directory_is_another_store(data, save, tmp_path):
    data.filled(f"embedded://{tmp_path}/live", txn=1, raw=0)
    shutil.copytree(tmp_path / "live", tmp_path / "staging")
    for name in ("live", "staging"):
        save(f"backups/{name}", url=f"embedded://{tmp_path}/{name}")
    assert prune_backups(tmp_path / "backups", keep=1) == []


def test_only_distinct_complete_backups_push_out_older_ones(data, source, save, tmp_path):
    save("oldest", "good", "damaged", "unreadable", kind="txn")
    shutil.copytree(tmp_path / "good", tmp_path / "good-copy")
    min((tmp_path / "damaged").glob("txn-*")).write_bytes(b"")
    (tmp_path / "unreadable" / "manifest.json").write_text("")
    interrupted_backup(source, tmp_path / "unfinished", kind="txn")
    data.put(source, dict.fromkeys(data.txn(source)))
    save("empty", kind="txn")
    assert prune_backups(tmp_path, keep=2) == []
    assert names(prune_backups(tmp_path, keep=1)) == ["oldest", "good"]
    verify(tmp_path / "good-copy")


def test_a_backup_of_a_past_moment_counts_as_old(source, save, tmp_path):
    with pytikv.TransactionClient.connect(source) as db:
        earlier = db.current_timestamp()
    save("now", kind="txn")
    save("past", at=earlier)
    assert names(prune_backups(tmp_path, keep=1)) == ["past"]


def test_a_running_backup_stays_and_an_abandoned_one_goes(source, save, tmp_path):
    for name, days in (("abandoned", 8), ("paused", 6), ("woken", 8)):
        interrupted_backup(source, tmp_path / name)
        age(tmp_path / name, days)
    pruned = []

    def meanwhile(report):
        if report.pairs > 30 and not pruned:
            save("newer")
            pruned.extend(prune_backups(tmp_path, keep=1, confirm=lambda _: backup(source, tmp_path / "woken")))

    backup(source, tmp_path / "running", jobs=1, on_progress=meanwhile)
    assert names(pruned) == ["abandoned"]
    for name in ("running", "woken"):
        verify(tmp_path / name)


def test_files_of_others_stay(save, tmp_path):
    save("elsewhere/a/b/c/linked", "old", "old/inner", "new")
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere/a/b/c/linked")
    for name in ("notes.txt", "old/notes.txt", "old/txn-notes.zst"):
        (tmp_path / name).write_text("mine")
    assert names(prune_backups(tmp_path, keep=1)) == ["old"]
    assert sorted(path.name for path in (tmp_path / "old").iterdir()) == ["inner", "notes.txt", "txn-notes.zst"]
    for name in ("link", "old/inner", "new"):
        verify(tmp_path / name)


def test_an_interrupted_deletion_is_finished_by_the_next_run(source, monkeypatch):
    root, remove, steps = f"memory://{uuid.uuid4().hex}", Folder.remove, []
    report, _ = (backup(source, f"{root}/{name}") for name in ("old", "new"))

    def remove_one(self, name):
        steps.append(name)
        if len(steps) % 2 == 0:
            raise BackupError("the connection broke")
        remove(self, name)

    monkeypatch.setattr(Folder, "remove", remove_one)
    for _ in range(report.parts + 1):
        with pytest.raises(BackupError, match="broke"):
            prune_backups(root, keep=1)
        assert [info.state for info in list_backups(root)] == ["damaged", "complete"]
    prune_backups(root, keep=1)
    assert list(Folder(root).files()) == ["new"]


@pytest.mark.parametrize(("answer", "left"), [("y", ["new"]), ("n", ["old", "new"]), (None, ["old", "new"])])
def test_pruning_asks_first(save, tmp_path, monkeypatch, answer, left):
    save("old", "new")
    if answer is not None:
        monkeypatch.setattr("pytikv.tools.cli.confirmation._is_interactive", lambda: True)
    code = {"y": 0, "n": 1, None: 2}[answer]
    done = command("backups", tmp_path, "--prune", "--keep", 1, input=answer, code=code)
    assert ("add --yes" if answer is None else "Delete 1 backup?") in done.stderr
    assert names(list_backups(tmp_path)) == left


@pytest.mark.parametrize(
    "words",
    [["--prune"], ["--keep", 1], ["--dry-run"], ["--prune", "--keep", 0], ["--max-age", "26"], ["--max-age", ""]],
)
def test_wrong_usage(tmp_path, words):
    command("backups", tmp_path, *words, code=2)


def test_pruning_keeps_at_least_one(tmp_path):
    with pytest.raises(pytikv.InvalidArgument, match="keep"):
        prune_backups(tmp_path, keep=0)


def test_backups_of_one_millisecond_are_ordered_by_their_timestamps(source, save, tmp_path):
    with pytikv.TransactionClient.connect(source) as db:
        later = next(ts for _ in range(1000) if (ts := db.current_timestamp()).logical)
    save("later", at=later)
    save("earlier", at=later - 1)
    assert names(list_backups(tmp_path)) == ["earlier", "later"]
