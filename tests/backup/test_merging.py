"""Merging keeps a log small, and loses nothing whenever it is killed, read or overtaken. No store is followed."""

import itertools
import random
import shutil
from pathlib import Path

import pyrage
import pytest

from pytikv.backup import BackupDamaged, BackupError, list_backups, verify
from pytikv.backup.folder.encryption import Identity, Recipients
from pytikv.backup.folder.folders import Folder
from pytikv.backup.follow import log_writer
from pytikv.backup.format import logs
from pytikv.backup.format.logs import Extent
from pytikv.backup.plan import log_layout
from tests.backup.following import Killed, restored
from tests.backup.memory_folders import Files
from tests.backup.memory_logs import START, change, follow, read, start

HERE = Path(__file__).parent


@pytest.fixture(autouse=True)
def small_bundles(monkeypatch):
    monkeypatch.setattr(log_layout, "FANOUT", 4)
    monkeypatch.setattr(log_writer, "_MERGE_SHARE", 1e12)
    monkeypatch.setattr(log_writer, "_MERGE_MOST_S", 1e6)
    monkeypatch.setattr(log_writer, "_SLOW_LISTING_S", 1e6)


def assert_whole(folder, decrypt=None):
    position, changes, reading = read(folder, decrypt)
    assert (reading.losses, reading.problems) == ([], [])
    assert changes >= {change(ts) for ts in range(START + 1, position + 1)}
    return position


def test_the_folder_is_listed_only_after_several_new_segments(monkeypatch):
    monkeypatch.setattr(log_writer, "CHECK_EVERY_S", 3600)
    folder = Files()
    writer = start(folder)
    follow(writer, log_layout.FANOUT)
    files, listings = folder.files, []
    monkeypatch.setattr(folder, "files", lambda: listings.append(None) or files())
    follow(writer, 3 * log_layout.FANOUT)
    assert 1 <= len(listings) <= 3


def test_the_number_of_files_grows_with_the_logarithm_of_the_age():
    folder = Files()
    writer = start(folder)
    for _ in range(300):
        follow(writer, 1)
        assert len(folder.held) <= 2 + 4 * 4
    assert assert_whole(folder) == START + 300
    assert read(folder)[2].changes == 300
    for ts in (START + 1, START + 256, START + 257):
        assert read(folder, ts=ts)[1] >= {change(each) for each in range(START + 1, ts + 1)}


def test_an_encrypted_log_is_merged_with_the_public_key_alone():
    key, folder = pyrage.x25519.Identity.generate(), Files()
    encrypt, decrypted = Recipients(str(key.to_public())).encrypt, []
    for steps in (3, 18):
        follow(start(folder, encrypt), steps)
    assert assert_whole(folder, lambda data: decrypted.append(data) or Identity(str(key)).decrypt(data)) == START + 21
    assert len(folder.held) <= 6
    # Only the segments that a restart has left are still encrypted singly.
    assert len(decrypted) == 3 + 4 + 2
    assert not any(b"value" in data for data in folder.held.values())


@pytest.mark.long
def test_a_kill_before_any_request_loses_nothing_and_leaves_nothing_behind():
    def die():
        raise Killed

    for at in itertools.count():
        folder = Files()
        writer = start(folder)
        was_killed = folder.hook(die, at)
        try:
            follow(writer, 17)
        except Killed:
            assert assert_whole(folder) >= writer.position
        folder.before = lambda request: None
        follow(start(folder), 1)
        assert_whole(folder)
        # The manifest, the head, the bundle of the first run, a new segment, and one that no head lists.
        assert len(folder.held) <= 5, at
        if not was_killed:
            break
    assert at > 60


def test_a_reader_succeeds_whenever_the_files_are_merged_under_it():
    for at in itertools.count():
        folder = Files()
        writer = start(folder)
        follow(writer, 15)
        has_merged = folder.hook(lambda writer=writer: follow(writer, 1), at)
        position, changes, reading = read(folder)
        assert (reading.problems, position >= START + 15) == ([], True), at
        assert changes >= {change(ts) for ts in range(START + 1, position + 1)}
        if not has_merged:
            break
    assert at > 7


@pytest.mark.long
@pytest.mark.parametrize("steps", [1, 9])
def test_a_follower_that_wakes_up_in_the_middle_of_its_successor_destroys_nothing(steps):
    for at in itertools.count():
        folder = Files()
        old = start(folder)
        follow(old, 15)
        has_woken = folder.hook(lambda old=old: follow(old, steps), at)
        follow(start(folder), 5)
        folder.before = lambda request: None
        assert assert_whole(folder) >= START + 20
        follow(start(folder), 1)
        assert_whole(folder)
        if not has_woken:
            break


def test_a_follower_without_the_right_to_delete_goes_on_and_warns_once(caplog):
    def refuse(request):
        if request == "remove":
            raise BackupError("cannot delete")

    folder = Files()
    folder.before = refuse
    follow(start(folder), 20)
    assert assert_whole(folder) == START + 20
    assert read(folder)[2].changes == 20
    assert caplog.text.count("Unless merged segments are deleted") == 1


def test_segments_stay_if_their_bundle_does_not_read_back(caplog):
    folder = Files()
    write = folder.write
    folder.write = lambda name, data: write(name, data[:-1] + bytes([data[-1] ^ name.endswith(".bundle")]))
    follow(start(folder), 9)
    position, changes, reading = read(folder)
    assert (position, len(changes), reading.losses) == (START + 9, 9, [])
    assert "SHA-256 is wrong" in caplog.text


@pytest.mark.long
def test_a_wrong_byte_in_a_bundle_is_reported_and_mostly_costs_one_segment():
    folder = Files()
    follow(start(folder), 16)
    [name] = [name for name in folder.held if name.endswith(".bundle")]
    sound, counts = folder.held[name], []
    for at in range(len(sound)):
        folder.held[name] = sound[:at] + bytes([sound[at] ^ 1 << at % 8]) + sound[at + 1 :]
        _, changes, reading = read(folder)
        missing = [ts for ts in range(START + 1, START + 17) if change(ts) not in changes]
        assert name in reading.problems[0]
        assert all(any(loss.after < ts <= loss.until for loss in reading.losses) for ts in missing)
        assert all(each == change(each[0]) for each in changes)
        counts.append(len(changes))
    assert counts.count(12) > 0.9 * len(counts)


def test_a_running_follower_notices_that_its_log_has_lost_a_file():
    folder = Files()
    writer = start(folder)
    follow(writer, 5)
    del folder.held[next(name for name in folder.held if name.endswith(".bundle"))]
    with pytest.raises(BackupDamaged, match=r"is missing: begin a new backup"):
        follow(writer, 4)


@pytest.mark.parametrize("seed", range(5))
def test_files_of_any_sizes_end_up_in_few_bundles_and_are_rewritten_seldom(monkeypatch, seed):
    monkeypatch.setattr(log_layout, "BUNDLE_BYTES", 10_000)
    rng, files, total, rewritten = random.Random(seed), [], 0, 0
    for number in range(600):
        files.append(Extent("run", number, number, number, "file", rng.choice([10] * 60 + [900, 12_000])))
        total += files[-1].size
        while groups := log_layout.merges(files, "run"):
            for group in groups:
                size = sum(file.size for file in group)
                assert size <= 10_000
                rewritten += size
                files = [file for file in files if file not in group]
                files.append(logs.joined(group)._replace(file="bundle", size=size))
    assert len(files) <= 16 + 6 * total / 10_000
    assert rewritten <= 5 * total


def test_a_log_of_format_1_is_continued_and_merged(tmp_path):
    sample = shutil.copytree(HERE / "format-1-log-runs", tmp_path / "sample")
    folder, before, [info] = Folder(sample), restored(sample, "latest"), list_backups(sample)
    assert before == {b"kept": b"1", b"round": b"5"}
    [head] = sample.glob("log-*.json")
    backup_id = logs.manifests.decode_head(logs.Head, head.read_bytes(), "").backup
    follow(start(folder, backup_id=backup_id, ts=info.ts), 1)
    assert (len(list(sample.glob("*.bundle"))), len(list(sample.glob("log-*.zst")))) == (2, 1)
    assert restored(sample, info.until_ts) == before
    assert verify(sample).changes == 7
    # Earlier releases read formats up to 2, and ask for an upgrade.
    assert [path.read_bytes()[:12] for path in sample.glob("log-*.json")] == [b'{"format":3,']


def test_a_log_of_format_3_opens():
    sample, identity = HERE / "format-3-log", HERE / "format-2-identity.txt"
    assert verify(sample).hashes_only
    assert verify(sample, identity=identity).changes == 6
    assert restored(sample, "latest", identity=identity) == {b"kept": b"1", b"round": b"5"}
