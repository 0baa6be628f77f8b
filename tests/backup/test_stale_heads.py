"""A log reaches as far as its files show, whatever its head says. No later file is left out in silence."""

import shutil
from pathlib import Path

import pytest

from pytikv.backup import BackupDamaged, PartsLost, VerifyFailed, list_backups, restore, verify
from tests.backup.following import restored
from tests.backup.written_logs import days_in, diary

__all__ = ["diary"]


def write_behind_the_head(diary, days):
    """Write some days, and put the head from before them back, as in a copy that has skipped it."""
    heads = {path: path.read_bytes() for path in diary.path.glob("log-*.json")}
    diary.write(days)
    for path, content in heads.items():
        path.write_bytes(content)


def segments(diary):
    return sorted(diary.path.glob("log-*.zst*"))


@pytest.mark.parametrize("counted", [0, 1])
def test_all_commands_go_on_after_an_old_head(diary, caplog, counted):
    diary.begin_run()
    diary.write(counted)
    write_behind_the_head(diary, 4 - counted)
    end = diary.label.ts + 4
    assert diary.restored_days() == [1, 2, 3, 4]
    assert diary.restored_days(to=end - 1) == [1, 2, 3]
    assert verify(diary.path).position == list_backups(diary.path)[0].until_ts == end
    assert verify(diary.path, identity=diary.identity).changes == 4
    assert caplog.text.count("is older than its segments") == 4


def test_a_copy_that_never_replaces_or_deletes_a_file_is_whole_after_restarts_and_merges(diary, tmp_path):
    def copy_new(source, target):
        if not Path(target).exists():
            shutil.copy(source, target)

    for day in range(1, 7):
        if day % 3 == 1:
            diary.merge()
        diary.write(1)
        copy = shutil.copytree(diary.path, tmp_path / "copy", copy_function=copy_new, dirs_exist_ok=True)
        assert verify(copy, identity=diary.identity).changes == day
    assert diary.restored_days(copy) == [1, 2, 3, 4, 5, 6]


def test_a_gap_after_an_old_head_is_damage(diary):
    diary.begin_run()
    write_behind_the_head(diary, 3)
    segments(diary)[1].unlink()
    with pytest.raises(VerifyFailed, match="is missing"):
        verify(diary.path)
    with pytest.raises(BackupDamaged, match=f"restore only up to --to {diary.label.ts + 1}"):
        diary.restored_days()


def test_a_last_segment_that_was_cut_off_is_named_but_is_no_damage(diary, caplog):
    diary.begin_run()
    write_behind_the_head(diary, 2)
    last = segments(diary)[-1]
    last.write_bytes(last.read_bytes()[:-1])
    verify(diary.path)
    assert diary.restored_days() == [1]
    assert caplog.text.count(f"{last.name} is incomplete") == 2


def test_a_log_of_format_1_still_opens_with_a_last_segment_that_was_cut_off(tmp_path):
    sample = shutil.copytree(Path(__file__).with_name("format-1-log"), tmp_path / "sample")
    before, later = restored(sample, "latest"), verify(sample).position + 1
    (sample / f"log-d800499beba9-000000001-{later}-{'0' * 16}.zst").write_bytes(b"cut")
    assert restored(sample, "latest") == before


def test_later_segments_without_any_head_are_reported_and_can_be_restored(diary, data, caplog):
    diary.begin_run()
    diary.write(1)
    [first] = diary.path.glob("log-*.json")
    content = first.read_bytes()
    diary.begin_run()
    diary.write(2)
    [second] = diary.path.glob("log-*.json")
    second.rename(first).write_bytes(content)
    with pytest.raises(VerifyFailed, match=f"{second.name} is missing"):
        verify(diary.path)
    assert diary.restored_days() == [1]
    assert "--skip-damaged" in caplog.text
    target = data.new()
    with pytest.raises(PartsLost):
        restore(diary.path, target, to="latest", identity=diary.identity, skip_damaged=True)
    assert days_in(data.txn(target)) == [1, 2, 3]


def test_a_new_run_repeats_what_no_head_counts_and_never_shortens_the_log(diary):
    diary.begin_run()
    write_behind_the_head(diary, 3)
    diary.begin_run()
    assert diary.writer.position == diary.label.ts
    diary.write(1)
    assert diary.restored_days() == [1, 2, 3]
    diary.write(3)
    assert diary.restored_days() == [1, 2, 3, 4]
    assert len(list(diary.path.glob("log-*.json"))) == 1


def test_a_log_that_has_ended_stays_ended(diary):
    diary.begin_run()
    write_behind_the_head(diary, 2)
    diary.begin_run()
    diary.writer.save("of a range delete")
    [info] = list_backups(diary.path)
    assert (info.ended, info.until_ts) == ("of a range delete", diary.label.ts + 2)


def test_a_second_pass_without_heads_completes_the_copy_of_a_running_log(diary, tmp_path):
    diary.begin_run()
    diary.write(1)
    copy = shutil.copytree(diary.path, tmp_path / "copy")
    diary.write(1)
    shutil.copy(*diary.path.glob("log-*.json"), copy)
    with pytest.raises(VerifyFailed, match="is missing"):
        verify(copy)
    diary.write(1)
    shutil.copytree(diary.path, copy, ignore=shutil.ignore_patterns("log-*.json"), dirs_exist_ok=True)
    verify(copy)
    assert diary.restored_days(copy) == [1, 2, 3]
