"""Damage to a bundle costs only the segments that it touches."""

import random

import pytest

from pytikv.backup import BackupDamaged, PartsLost, VerifyFailed, restore, verify
from pytikv.backup.format import logs
from pytikv.backup.format.logs import Extent
from tests.backup.written_logs import days_in, diary

__all__ = ["diary"]

DAMAGE = {
    "the last byte is missing": (lambda data: data[:-1], 5),
    "the start is zeroed": (lambda data: bytes(100) + data[100:], 1),
    "the middle is missing": (lambda data: data[: len(data) // 2] + data[len(data) // 2 + 9 :], 3),
}


@pytest.mark.parametrize("how", DAMAGE)
def test_the_sound_segments_are_restored_and_the_lost_one_is_named(diary, data, how):
    damage, lost = DAMAGE[how]
    diary.begin_run()
    diary.write(5)
    diary.merge()
    [bundle], target = diary.path.glob("*.bundle"), data.new()
    bundle.write_bytes(damage(bundle.read_bytes()))
    with pytest.raises(VerifyFailed, match=bundle.name) as failed:
        verify(diary.path)
    assert failed.value.count == 1
    with pytest.raises(BackupDamaged):
        diary.restored_days()
    with pytest.raises(PartsLost, match=f"commits after {diary.label.ts + lost - 1} "):
        restore(diary.path, target, to="latest", identity=diary.identity, skip_damaged=True)
    assert days_in(data.txn(target)) == [day for day in range(1, 6) if day != lost]
    assert diary.restored_days(to=diary.label.ts + lost - 1, skip_damaged=True) == list(range(1, lost))


def test_a_search_finds_each_segment_that_the_damage_has_not_touched():
    rng, run = random.Random(1), "a" * 12
    sizes = enumerate([5, 300, 5, 900, 70_000])
    segments = [logs.pack("id", Extent(run, n, n, n), [(n, b"key", rng.randbytes(size))], None) for n, size in sizes]
    _, sound = logs.bundle(Extent(run, 0, 4, 4), segments)
    stored = [sound[sound.index(name.encode()) : sound.index(data) + len(data)] for name, data in segments]
    for at in range(0, 2200, 7):
        damaged = sound[:at] + rng.randbytes(rng.choice([0, 1, 200])) + sound[at + rng.choice([0, 1, 200, 10**6]) :]
        untouched = [segment for segment, item in zip(segments, stored, strict=True) if item in damaged]
        assert list(logs.intact_segments(damaged)) == untouched
