"""Backups with volumes, a manifest in pages and tasks in waves. Tiny limits make a few pairs a large backup."""

import json
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pytikv
from pytikv.backup import (
    BackupDamaged,
    BackupError,
    PartsLost,
    backup,
    list_backups,
    prune_backups,
    restore,
    verify,
    waves,
)
from pytikv.backup.folder import documents, volumes
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.ledger import FolderJobs
from pytikv.backup.format import manifests, parts
from pytikv.backup.plan import backup_plan
from pytikv.jobs import engine
from pytikv.jobs.errors import JobCancelled
from tests.backup.part_reads import age_parts, read_parts  # noqa: F401 (a fixture)
from tests.backup.running import interrupted_backup
from tests.support.executors import Elsewhere
from tests.support.windows import has_modes

HERE = Path(__file__).parent


@pytest.fixture(autouse=True)
def tiny_limits(monkeypatch, small_parts):
    monkeypatch.setattr(volumes, "VOLUME_REGIONS", 2)
    monkeypatch.setattr(documents, "PAGE_PARTS", 3)
    monkeypatch.setattr(documents, "_CACHED_PAGES", 2)
    monkeypatch.setattr(waves, "WAVE_TASKS", 4)


@pytest.fixture
def source(data, keyspaces):
    url = data.filled(keyspaces(), raw=5)
    with pytikv.TransactionClient.connect(url) as db:
        db.split([b"key_%04d" % n for n in range(40, 200, 40)])
    return url


@pytest.fixture
def reads(request):
    return request.getfixturevalue("read_parts")


def format_of(folder):
    return json.loads((folder / "manifest.json").read_bytes())["format"]


@pytest.mark.parametrize("way", ["plain", "encrypted", "workers", "joined regions"])
def test_a_large_backup_comes_back(data, keyspaces, source, folder, monkeypatch, way):
    recipient = identity = None
    if way == "encrypted":
        secret = pytest.importorskip("pyrage").x25519.Identity.generate()
        recipient, identity = str(secret.to_public()), str(secret)
    if way == "joined regions":
        monkeypatch.setattr(backup_plan, "MAX_REGIONS_BYTES", 250)
    executor = Elsewhere() if way == "workers" else None
    saved = backup(source, folder, encrypt_to=recipient, executor=executor)
    assert (format_of(folder), saved.parts) == (4, len(list(folder.rglob("*.zst*"))))
    assert not list(folder.glob("backup-job*"))
    assert any(b"a2V5X" in path.read_bytes() for path in folder.glob("*.json")) == (way != "encrypted")
    [info] = list_backups(folder)
    assert (info.state, info.pairs, verify(folder).txn_pairs) == ("complete", 207, 202)
    assert info.stored_bytes == sum(path.stat().st_size for path in folder.rglob("*.*"))

    target = keyspaces()
    restore(folder, target, identity=identity, executor=executor)
    assert data.both(target) == data.both(source)
    assert restore(folder, data.new(), identity=identity, start=b"key_0075", end=b"key_0130").pairs == 55


def test_one_volume_gets_pages_only_if_its_manifest_does_not_fit(data, tmp_path, monkeypatch):
    source = data.filled(data.new(unsplit=True))
    monkeypatch.setattr(documents, "PAGE_PARTS", 100)
    backup(source, tmp_path / "small")
    monkeypatch.setattr(manifests, "MAX_MANIFEST_BYTES", 1500)
    backup(source, tmp_path / "large")
    assert (format_of(tmp_path / "small"), format_of(tmp_path / "large")) == (1, 4)
    assert verify(tmp_path / "large", source).pairs == 262


@pytest.mark.long
@pytest.mark.parametrize("regions", [2, 100], ids=["in volumes", "begun in one folder"])
def test_interrupted_runs_continue(data, source, folder, monkeypatch, reads, regions):
    with monkeypatch.context() as patch:
        patch.setattr(volumes, "VOLUME_REGIONS", regions)
        interrupted_backup(source, folder, after=150)
    [status] = FolderJobs(Folder(folder)).statuses()
    assert (status.finished_parts, status.parts) == (3, 6)
    kept = {path: path.stat().st_ino for path in folder.rglob("*.zst")}
    for each in (folder, *folder.glob("volume-*")):
        age_parts(each)
    assert (backup(source, folder).pairs, reads) == (207, [])
    assert kept == {path: path.stat().st_ino for path in kept}

    target = data.new()
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, on_progress=data.stop_after(100))
    assert restore(folder, target).continued
    assert data.both(target) == data.both(source)


@pytest.mark.long
def test_a_cancellation_reaches_the_next_volume(source, folder):
    def cancel(report):
        if jobs.statuses():
            jobs.cancel("backup")

    jobs = FolderJobs(Folder(folder))
    with pytest.raises(JobCancelled):
        backup(source, folder, on_progress=cancel)


@pytest.mark.long
def test_starting_over_and_pruning_delete_the_volumes(source, tmp_path):
    old, new = tmp_path / "all" / "old", tmp_path / "all" / "new"
    interrupted_backup(source, old, after=180)
    assert backup(source, old, start_over=True).parts == len(list(old.rglob("*.zst")))
    backup(source, new)
    prune_backups(old.parent, keep=1)
    assert list(old.parent.iterdir()) == [new]


@pytest.mark.long
@pytest.mark.parametrize("pattern", ["manifest-000000-*", "manifest-000002-*", "manifest.json", "volume-000001/*"])
def test_damage_is_found_before_the_first_write(data, source, folder, pattern):
    backup(source, folder)
    path, target = min(folder.glob(pattern)), data.new()
    path.write_bytes(path.read_bytes()[:-5])
    assert path.name in list_backups(folder)[0].problem
    with pytest.raises(BackupDamaged, match=f"{path.name} is damaged.*Nothing was written"):
        restore(folder, target)
    if path.suffix == ".zst":
        with pytest.raises(PartsLost):
            restore(folder, target, skip_damaged=True)
    else:
        restore(folder, target, skip_damaged=True)
        assert data.both(target) == data.both(source)


@pytest.mark.long
@pytest.mark.parametrize("pattern", ["manifest-000000-*", "volume-000001/*"])
def test_a_backup_that_has_lost_a_file_does_not_succeed(source, folder, pattern):
    def lose(report):
        for path in folder.glob(pattern) if report.pairs > 190 else ():
            path.unlink()

    with pytest.raises(BackupError, match=r"missing.*run the backup again"):
        backup(source, folder, on_progress=lose)
    backup(source, folder)
    assert verify(folder, source).pairs == 207


def test_a_stored_backup_of_format_4_opens(data):
    assert verify(HERE / "format-4", data.filled(txn=3, raw=2)).pairs == 7


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("shares_memory", [True, False])
def test_workers_fetch_a_file_once_for_all_its_turns(data, keyspaces, folder, monkeypatch, reads, shares_memory):
    monkeypatch.setattr(parts, "PART_BYTES", 1 << 20)
    monkeypatch.setattr(engine, "SLICE_S", 0)
    source, target = data.filled(raw=0), keyspaces()
    backup(source, folder)
    with ThreadPoolExecutor(2) as pool:
        restore(folder, target, executor=pool if shares_memory else Elsewhere())
    assert data.txn(target) == data.txn(source)
    # The file that covers the reserved keys is also checked before the first write.
    assert max(Counter(reads).values()) <= 2


@has_modes
def test_the_group_of_a_folder_can_read_its_volumes(source, tmp_path):
    before = os.umask(0o002)
    try:
        backup(source, tmp_path)
    finally:
        os.umask(before)
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("volume-*") if path.is_dir()} == {0o770}
