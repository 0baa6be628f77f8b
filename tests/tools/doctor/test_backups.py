"""Each series of backups must be recent, unless later backups have its data."""

import dataclasses
import datetime

import pytest

from pytikv.backup import BackupInfo
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor import maintenance_rules
from pytikv.tools.doctor.operations import series_ends

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
BOTH = ("txn", "raw")


def full(days, kinds=("txn",), **facts):
    return BackupInfo(f"f/{days}", "complete", NOW - datetime.timedelta(days), kinds=kinds, **facts)


def log(days, **facts):
    info = full(days, **facts)
    return dataclasses.replace(info, time=NOW.replace(year=2000), until=info.time)


@pytest.mark.parametrize(
    ("listed", "reported"),
    [
        ([log(3), full(0)], ["f/3"]),
        ([log(0.5, ended="a range delete"), full(0)], ["f/0.5"]),
        ([log(0.5, ended="a range delete"), log(0)], []),
        ([log(3, range_id="a"), log(0, range_id="b")], ["f/3"]),
        ([log(3, range_id="a"), log(0)], []),
        ([full(4), full(3), log(0)], []),
        ([full(4, BOTH), full(3, BOTH), log(0)], ["f/3"]),
        ([full(4), full(3), full(0, BOTH)], []),
        ([full(3, ("raw",)), full(0)], []),
        ([full(4, ("raw",)), full(3, ("raw",)), full(0)], ["f/3"]),
    ],
)
def test_a_recent_backup_does_not_hide_another_series(listed, reported):
    found = ev.Backups("f", 86_400, "f/0", series=tuple(series_ends(listed, NOW.timestamp())))
    assert [finding.subject for finding in maintenance_rules.backups(found) if finding.kind] == reported


@pytest.mark.parametrize("state", [{"is_following": True}, {"will_follow": True}])
def test_the_advice_for_a_late_standby_keeps_it_following(state):
    [finding] = maintenance_rules.restores([ev.Restore("copy", "u", "a copy", "finish it with Ctrl-C", 900, **state)])
    assert ("`pytikv copy u URL --follow`" in finding.advice, "Ctrl-C" in finding.advice) == (True, False)
