"""A run that deletes or checks keeps saving its marker, by which `doctor` tells it from a stalled one."""

import pytest

import pytikv
from pytikv.backup import backup, job, restore, unfinished
from pytikv.backup.store import writer


@pytest.mark.parametrize("step", ["deleting", "checking the range"])
def test_the_marker_is_saved_during_a_step_that_writes_no_pairs(data, folder, monkeypatch, step):
    monkeypatch.setattr(writer, "HEARTBEAT_S", 0)
    monkeypatch.setattr(job, "STEP_EVERY_S", 0)
    url, saves = data.filled(txn=20, raw=0), set()
    backup(url, folder)
    with pytikv.TransactionClient.connect(url) as db:

        def note(report):
            if report.step == step:
                [marker] = unfinished(url)
                saves.add(max(version.commit_ts for version in db.mvcc(marker.key).versions))

        monkeypatch.setattr("pytikv.backup.store.stores.Store.regions", in_two)
        restore(folder, url, replace=True, on_progress=note)
    assert len(saves) > 1


def in_two(store, spans):
    """An embedded store has one region, and so would need only one step."""
    halves = [(span.within(b"", b"key_0010"), span.within(b"key_0010", b"")) for span in spans]
    return [half for pair in halves for half in pair if half]
