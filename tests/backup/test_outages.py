"""A folder that lists its files and cannot read them is out of reach, not damaged."""

import errno

import pytest
from fsspec.implementations.local import LocalFileSystem

from pytikv.backup import BackupDamaged, BackupError, backup, list_backups, restore, verify
from tests.backup.following import restored, running
from tests.backup.written_logs import diary
from tests.support.waiting import until

__all__ = ["diary"]


@pytest.fixture
def unreadable(monkeypatch):
    """Return a list of texts. Reading a file whose name has one of them gives an I/O error."""
    texts, read = [], LocalFileSystem.cat_file

    def cat_file(fs, path, **options):
        if any(text in path.rpartition("/")[2] for text in texts):
            raise OSError(errno.EIO, "try again")
        return read(fs, path, **options)

    monkeypatch.setattr(LocalFileSystem, "cat_file", cat_file)
    return texts


def test_no_command_takes_an_outage_for_damage(diary, data, unreadable):
    def salvage():
        restore(diary.path, data.new(), to="latest", identity=diary.identity, skip_damaged=True)

    diary.begin_run()
    diary.write(1)
    unreadable.append(".")
    for call in (salvage, diary.begin_run, lambda: verify(diary.path)):
        with pytest.raises(BackupError, match=r"cannot read .*: try again") as caught:
            call()
        assert not isinstance(caught.value, BackupDamaged)
    assert "is damaged" not in list_backups(diary.path)[0].problem


@pytest.mark.parametrize("names", [".", "log-"], ids=["all files", "some files"])
def test_a_follower_keeps_trying(data, folder, unreadable, no_waits, caplog, names):
    source = data.filled(txn=1, raw=0)
    with running(backup, source, folder) as follower:
        unreadable.append(names)
        data.put(source, {b"dock": b"south"})
        # A follower that stops reads its log.
        follower.follow.stop()
        until(lambda: caplog.text.count("after an error") > 1 or follower._future.done())
        unreadable.clear()
        follower.result()
    assert "is damaged" not in caplog.text
    assert restored(folder, "latest") == data.txn(source)


def test_a_backup_that_cannot_read_its_plan_keeps_its_parts(data, folder, unreadable):
    source = data.filled(txn=1, raw=0)
    with pytest.raises(BackupError, match="try again"):
        backup(source, folder, on_progress=lambda _: unreadable.append("plan"))
    assert list(folder.glob("txn-*"))


def test_a_read_that_ends_early_is_repeated(diary, monkeypatch):
    read, seen = LocalFileSystem.cat_file, set()

    def cat_file(fs, path, **options):
        content = read(fs, path, **options) if path in seen else b""
        seen.add(path)
        return content

    monkeypatch.setattr(LocalFileSystem, "cat_file", cat_file)
    assert verify(diary.path).pairs == 3
