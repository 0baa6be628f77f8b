"""Damage costs only what is damaged, and a restore says what it cannot know."""

import errno
import json
import random
import shutil

import pyrage
import pytest
from fsspec.implementations.local import LocalFileSystem

from pytikv.backup import BackupDamaged, BackupError, PartsLost, backup, list_backups, prune_backups, restore, verify
from pytikv.backup.store import target_range
from tests.backup.following import at_once
from tests.backup.running import command

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")

KEY = pyrage.x25519.Identity.generate()


def flip(path, at=-5):
    data = bytearray(path.read_bytes())
    data[at] ^= 4
    path.write_bytes(data)


def segments(folder):
    return sorted(folder.glob("log-*.zst*"), key=lambda path: int(path.name.split("-")[3]))


def with_log(data, folder, source=None, days=(b"monday", b"tuesday")):
    """Make a backup whose log has a segment for each day. Return its source."""
    source = source or data.filled(txn=5, raw=0)
    backup(source, folder, follow=at_once())
    for day in days:
        data.put(source, {day: b"1"})
        backup(source, folder, follow=at_once())
    return source


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("how", ["a wrong byte", "a wrong format", "missing"])
def test_the_segments_restore_without_their_head(data, folder, how):
    source, target = with_log(data, folder), data.new()
    [head] = folder.glob("log-*.json")
    head.unlink() if how == "missing" else flip(head, 10 if how == "a wrong format" else -5)
    words = ["restore", folder, "--url", target, "--to", "latest"]
    assert ("upgrade" if how == "a wrong format" else "add --skip-damaged") in command(*words, code=1).stderr
    assert not data.txn(target)
    result = json.loads(command(*words, "--skip-damaged", "--json", code=1).stdout)
    assert data.txn(target) == data.txn(source)
    assert (result["lost"], ".json" in result["problems"][0]) == ([], True)
    assert "whether there were commits after" in result["unknown"][0]


@pytest.mark.long(on_tikv=True)
def test_the_changes_after_a_damaged_segment_are_restored_and_the_gap_is_named(data, folder):
    source, target = with_log(data, folder, days=(b"monday", b"tuesday", b"wednesday")), data.new()
    first, second, _ = segments(folder)
    flip(second)
    with pytest.raises(BackupDamaged, match=r"restore only up to --to \d+.*add --skip-damaged"):
        restore(folder, target, to="latest")
    with pytest.raises(PartsLost, match=f"commits after {first.name.split('-')[3]} .* may be missing") as caught:
        restore(folder, target, to="latest", skip_damaged=True)
    assert second.name in caught.value.problems[0]
    assert data.txn(source).keys() - data.txn(target).keys() == {b"tuesday"}


@pytest.mark.parametrize(("identity", "prefix"), [(None, b"key_"), (str(KEY), None)], ids=["plain prefix", "encrypted"])
def test_sound_parts_restore_without_their_manifest(data, folder, identity, prefix, caplog):
    source, target = data.filled(txn=60, raw=20), data.new()
    backup(source, folder, prefix=prefix, encrypt_to=identity and str(KEY.to_public()))
    sound = shutil.copytree(folder, folder.with_name("sound"))
    flip(folder / "manifest.json")
    with pytest.raises(BackupDamaged, match="add --skip-damaged"):
        restore(folder, target, identity=identity)
    restore(folder, target, identity=identity, skip_damaged=True)
    assert "the list of parts was rebuilt" in caplog.text
    verify(sound, target, identity=identity)


def test_a_log_restores_without_the_manifest(data, folder):
    source, target = with_log(data, folder), data.new()
    (folder / "manifest.json").unlink()
    restore(folder, target, to="latest", skip_damaged=True)
    assert data.txn(target) == data.txn(source)


@pytest.mark.parametrize("has_plan", [True, False])
def test_without_a_manifest_the_range_of_a_damaged_part_is_still_named(data, folder, has_plan):
    source, target = data.filled(txn=100, raw=0), data.new()
    backup(source, folder, kind="txn")
    part = sorted(folder.glob("txn-*"))[1]
    for path in [folder / "manifest.json", part, *([] if has_plan else [folder / "backup-plan.json"])]:
        flip(path)
    with pytest.raises(PartsLost, match=part.name) as caught:
        restore(folder, target, skip_damaged=True)
    [lost] = caught.value.lost
    assert data.txn(target) == {key: value for key, value in data.txn(source).items() if not lost.contains(key)}
    assert bool(caught.value.unknown) != has_plan


def test_a_backup_of_a_newer_format_is_not_taken_for_a_damaged_one(data, folder):
    backup(data.filled(txn=5, raw=0), folder)
    for name in ("manifest.json", "backup-plan.json"):
        (folder / name).write_text('{"format": 9}')
    with pytest.raises(BackupError, match="upgrade pytikv"):
        restore(folder, data.new(), skip_damaged=True)


def failing(monkeypatch, method, fails):
    works = getattr(LocalFileSystem, method)

    def fail(fs, path, **options):
        if fails(path):
            raise OSError(errno.EIO, "Input/output error")
        return works(fs, path, **options)

    monkeypatch.setattr(LocalFileSystem, method, fail)


def test_a_part_that_gives_an_io_error_is_damaged(data, folder, monkeypatch):
    source, target = data.filled(txn=100, raw=0), data.new()
    backup(source, folder)
    part = sorted(folder.glob("txn-*"))[1]
    failing(monkeypatch, "cat_file", lambda path: path == part.as_posix())
    assert f"{part.name} is damaged: it cannot be read: Input/output" in command("verify", folder, code=1).stdout
    assert "add --skip-damaged" in command("restore", folder, "--url", target, code=1).stderr
    with pytest.raises(PartsLost) as caught:
        restore(folder, target, skip_damaged=True)
    [lost] = caught.value.lost
    assert data.txn(target) == {key: value for key, value in data.txn(source).items() if not lost.contains(key)}


@pytest.mark.parametrize("how", ["passes", "hits the whole folder"])
def test_an_io_error_is_no_damage_if_it(data, folder, monkeypatch, how):
    source, target, failed = data.filled(txn=5, raw=0), data.new(), []
    backup(source, folder, kind="txn")
    failing(monkeypatch, "cat_file", lambda path: path.endswith(".zst") and not failed and not failed.append(path))
    if how == "hits the whole folder":
        with monkeypatch.context() as patch:
            failing(patch, "ls", lambda path: bool(failed))
            with pytest.raises(BackupError, match="cannot list") as caught:
                restore(folder, target, skip_damaged=True)
            assert not isinstance(caught.value, BackupDamaged)
    restore(folder, target, skip_damaged=True)
    assert (len(failed), data.txn(target)) == (1, data.txn(source))


@pytest.mark.parametrize("how", ["empty", "cut", "missing", "empty, of an earlier release"])
def test_a_log_with_a_bad_segment_pushes_out_no_other(data, tmp_path, how):
    source = data.filled(txn=5, raw=0)
    backup(source, tmp_path / "good", follow=at_once())
    with_log(data, tmp_path / "bad", source)
    segment = segments(tmp_path / "bad")[-1]
    segment.write_bytes(segment.read_bytes()[: 10 if how == "cut" else 0])
    if how == "missing":
        segment.unlink()
    if "earlier" in how:
        segment.rename(segment.with_name(segment.name.rpartition("-")[0] + ".zst"))
    good, bad = list_backups(tmp_path)
    assert (good.state, bad.state, segment.name[:26] in bad.problem) == ("complete", "damaged", True)
    assert prune_backups(tmp_path, keep=1) == []


@pytest.mark.parametrize("start_over", [False, True])
@pytest.mark.parametrize("recipient", [None, str(KEY.to_public())], ids=["plain", "encrypted"])
def test_no_backup_changes_a_folder_whose_log_has_lost_its_manifest(data, folder, recipient, start_over):
    source = data.filled(txn=5, raw=0)
    backup(source, folder, follow=at_once(), encrypt_to=recipient)
    (folder / "manifest.json").unlink()
    before = {path: path.read_bytes() for path in folder.iterdir()}
    for follow in (at_once(), False):
        with pytest.raises(BackupDamaged, match=r"manifest.json is missing.*new folder"):
            backup(source, folder, kind="txn", follow=follow, encrypt_to=recipient, start_over=start_over)
    assert {path: path.read_bytes() for path in folder.iterdir()} == before


def test_a_log_without_its_manifest_is_damaged_and_only_another_log_pushes_it_out(data, tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.backup.plan.retention.ABANDONED_AFTER_S", -3600)
    source = data.filled(txn=5, raw=0)
    backup(source, tmp_path / "old", follow=at_once())
    (tmp_path / "old" / "manifest.json").unlink()
    backup(source, tmp_path / "nightly", kind="txn")
    old, _ = list_backups(tmp_path)
    assert (old.state, "manifest.json is missing" in old.problem) == ("damaged", True)
    assert prune_backups(tmp_path, keep=1) == []
    backup(source, tmp_path / "new", follow=at_once())
    assert old in prune_backups(tmp_path, keep=1)


def with_lost_part(data, folder, seed):
    """Make a backup with random changes in its log, and damage a part. Return the source, the changes and the part."""
    rng, source = random.Random(seed), data.filled(txn=100, raw=0)
    backup(source, folder, follow=at_once())
    changes = {b"key_%04d" % n: rng.choice([None, b"", b"new"]) for n in rng.sample(range(150), 70)}
    data.put(source, changes)
    backup(source, folder, follow=at_once())
    part = rng.choice(sorted(folder.glob("txn-*")))
    flip(part)
    return source, changes, part


@pytest.mark.parametrize("seed", range(2))
def test_a_damaged_part_costs_no_key_that_the_log_has(data, folder, seed):
    (source, changes, _), target = with_lost_part(data, folder, seed), data.new()
    with pytest.raises(PartsLost) as caught:
        restore(folder, target, to="latest", skip_damaged=True)
    [lost] = caught.value.lost
    expected = {key: value for key, value in data.txn(source).items() if key in changes or not lost.contains(key)}
    assert (data.txn(target), caught.value.pairs) == (expected, len(expected))


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_continued_restore_does_not_take_the_range_of_a_damaged_part_for_done(data, folder, monkeypatch, is_repaired):
    def interrupt(*_):
        raise KeyboardInterrupt

    (source, _, part), target = with_lost_part(data, folder, 0), data.new()
    with monkeypatch.context() as patch:
        patch.setattr(target_range, "refuse_changes", interrupt)
        with pytest.raises(KeyboardInterrupt):
            restore(folder, target, to="latest", skip_damaged=True)
    if is_repaired:
        flip(part)
        assert restore(folder, target, to="latest").continued
        assert data.txn(target) == data.txn(source)
    else:
        with pytest.raises(PartsLost, match=part.name):
            restore(folder, target, to="latest", skip_damaged=True)


def test_the_error_names_the_first_lost_range_and_counts_the_others(data, folder):
    backup(data.filled(raw=0), folder, kind="txn")
    parts = sorted(folder.glob("txn-*"))
    flip(parts[0])
    flip(parts[2])
    with pytest.raises(PartsLost) as caught:
        restore(folder, data.new(), skip_damaged=True)
    assert f"but not {caught.value.lost[0]} and 1 more" in str(caught.value)
