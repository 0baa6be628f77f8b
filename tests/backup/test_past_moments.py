"""`backup(at=...)` saves transactional data as it was."""

import datetime

import pytest

import pytikv
from pytikv.backup import backup, list_backups, restore, verify
from pytikv.tools.cli.backup.runs import moment
from tests.backup.running import command
from tests.support.cases import in_turn
from tests.support.waiting import until


def passed(url):
    """Return a whole millisecond after all commits so far, and before all later ones."""
    with pytikv.TransactionClient.connect(url) as db:
        ts = pytikv.Timestamp.compose(db.current_timestamp().physical_ms + 1)
        until(lambda: db.current_timestamp() > ts)
    return ts


FORMS = {
    "timestamp": str,
    "UTC": lambda ts: ts.datetime.isoformat(),
    "another zone": lambda ts: ts.datetime.astimezone(datetime.timezone(-datetime.timedelta(hours=5))).isoformat(),
    "as printed": lambda ts: f"{ts.datetime:%Y-%m-%d %H:%M:%S.%f} UTC",
}


@pytest.mark.parametrize(("form", "query"), in_turn(FORMS, ["", "?api_version=1"]))
def test_a_backup_of_the_moment_before_a_delete_has_the_keys(data, folder, query, form):
    source, target = data.filled(data.new(query), txn=5, raw=0), data.new()
    before, ts = data.txn(source), passed(source)
    data.put(source, dict.fromkeys(before) | {b"later": b""})
    done = command("backup", folder, "--url", source, "--at", FORMS[form](ts))
    assert (done.stderr, f"timestamp {ts} " in done.stdout) == ("", True)
    verify(folder, source, same_ts=True)
    assert list_backups(folder)[0].time == ts.datetime
    restore(folder, target)
    assert data.txn(target) == before


def test_a_duration_counts_back_from_now():
    expected = datetime.datetime.now(datetime.UTC) - datetime.timedelta(minutes=90)
    assert abs(moment("--at", "1h30m") - expected) < datetime.timedelta(minutes=1)


def test_the_present_is_not_taken_for_the_future(data, folder):
    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(milliseconds=200)
    assert backup(data.new(), folder, at=soon).ts.datetime <= soon


def test_raw_data_is_left_out_with_a_warning(data, folder):
    source = data.filled(txn=5)
    done = command("backup", folder, "--url", source, "--at", passed(source))
    assert "raw data" in done.stderr
    assert "saved 7 transactional and 0 raw" in done.stdout


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["2026-01-01T00:00:00"], "needs a zone: add +00:00"),
        (["2026-01-01"], "needs a zone"),
        (["2999-01-01T00:00:00Z"], "is in the future"),
        (["0001-01-01T00:00:00Z"], "not a timestamp of TiKV"),
        (["1766628900"], "not a timestamp of TiKV"),
        (["0"], "not a timestamp of TiKV"),
        (["9" * 20], "not a timestamp of TiKV"),
        (["999999999d"], "not a timestamp of TiKV"),
        (["yesterday"], "--at must be a time such as"),
        ([""], "--at must be a time such as"),
        (["1m", "--kind", "raw"], "raw data has no old versions"),
    ],
)
def test_a_bad_moment_is_refused(data, folder, words, message):
    assert message in command("backup", folder, "--url", data.new(), "--at", *words, code=2).stderr
    assert not folder.exists()


@pytest.mark.parametrize("at", [True, 1.5, "2026-01-01T00:00:00Z", datetime.date(2026, 1, 1)])
def test_a_moment_has_one_of_two_types(data, folder, at):
    with pytest.raises(pytikv.WrongType, match="a timestamp or a datetime"):
        backup(data.new(), folder, at=at)
