"""The survey for `doctor` and `maintain` agrees with the full listing, and does not look at every part."""

import random

import pytest
from fsspec.implementations.local import LocalFileSystem

from pytikv.backup import backup, list_backups
from pytikv.backup.commands import listing
from pytikv.backup.commands.listing import survey_backups
from pytikv.tools.doctor.operations import series_ends
from tests.backup.following import at_once

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")


@pytest.mark.parametrize("seed", range(8))
def test_it_finds_the_same_ends_of_series_as_the_listing(data, tmp_path, seed):
    rng, source = random.Random(seed), data.filled(txn=3, raw=0)
    for number in range(9):
        folder = tmp_path / rng.choice(["", "a", "a/b"]) / str(number)
        backup(source, folder, prefix=rng.choice([None, b"key"]), follow=rng.choice([False] * 3 + [at_once()]))
        for lost in folder.glob(rng.choice(["txn-*", "manifest.json", "backup-plan.json", "log-*", *["nothing"] * 6])):
            lost.unlink()
    survey, listed = survey_backups(tmp_path), list_backups(tmp_path)
    assert survey.total == len(listed)
    assert set(survey.latest) <= set(listed)
    assert set(series_ends(survey.latest, 0)) == set(series_ends(listed, 0))


def test_it_looks_at_no_part_of_a_large_backup(data, tmp_path, monkeypatch):
    def info(fs, path, **options):
        seen.append(str(path))
        return describe(fs, path, **options)

    source, seen, describe = data.filled(raw=0), [], LocalFileSystem.info
    for night in "1234":
        backup(source, tmp_path / night)
    monkeypatch.setattr(listing, "MAX_CHECKED_PARTS", 2)
    monkeypatch.setattr(LocalFileSystem, "info", info)
    survey = survey_backups(tmp_path)
    assert [(one.folder[-1], one.state) for one in survey.latest] == [("4", "complete"), ("3", "complete")]
    assert not [path for path in seen if "txn-" in path]
