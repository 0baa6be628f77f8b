"""`table sweep`, and expired rows in the other `table` commands."""

import json
import signal
import subprocess
import sys

import pytest

from tests.support.command_line import on_disk
from tests.support.deleted_keys import skipped

__all__ = ["skipped"]

MODULE = """
import dataclasses, datetime
from pytikv.model import Table

@dataclasses.dataclass
class Ticket:
    id: int
    until: datetime.datetime | None

tickets = Table("ticket", Ticket, key="id", expires="until")
stubs = Table("stub", Ticket, key="id")
"""


@pytest.fixture
def table(run, tmp_path, monkeypatch):
    """Run a `table` command on a store with an expired ticket and a live one."""
    path = tmp_path / "ticket_tables.py"
    path.write_text(MODULE)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setenv("PYTIKV_TABLES", str(path))
    for key, until in ((1, "2001-01-01T00:00:00Z"), (2, None)):
        assert run("table", "put", "ticket", json.dumps({"id": key, "until": until})).code == 0
    yield lambda *words: run("table", *words)
    sys.modules.pop("ticket_tables", None)


@pytest.mark.long
def test_sweep_deletes_the_expired_rows(table):
    assert [table("get", "ticket", key).code for key in "12"] == [1, 0]
    assert "expires\tuntil\n" in table("show", "ticket").out
    assert table("sweep", "ticket").out == "1 expired row deleted\n"
    assert json.loads(table("sweep", "ticket", "--full", "--json").out) == {"table": "ticket", "deleted": 0}
    refused = table("sweep", "stub")
    assert (refused.code, "has no rows that expire" in refused.err) == (2, True)


def test_sweep_does_not_pass_the_entries_that_an_earlier_command_has_deleted(table, skipped, monkeypatch):
    # Otherwise it would pass the deleted notes of the last ten seconds.
    monkeypatch.setattr("pytikv.model.upkeep.sweep.LATE_S", 0)
    assert table("sweep", "ticket").out == "1 expired row deleted\n"
    assert (table("sweep", "ticket").code, skipped.take()) == (0, 0)
    # These are the ticket's entry and its note.
    assert (table("sweep", "ticket", "--full").code, skipped.take()) == (0, 2)


@pytest.mark.long
@pytest.mark.process
@on_disk
def test_sweep_repeats_until_ctrl_c(table, url):
    command = [sys.executable, "-m", "pytikv", "table", "sweep", "ticket", "--every", "0.01", "--json", "--url", url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert [json.loads(process.stdout.readline())["deleted"] for _ in range(3)] == [1, 0, 0]
            process.send_signal(signal.SIGINT)
            assert (process.communicate(timeout=30)[1], process.returncode) == ("interrupted\n", 130)
        finally:
            process.kill()
