"""How long table commands report progress without a terminal, and how a check continues."""

import re

from pytikv import model
from pytikv.model.schema.checks import Check
from pytikv.tools.cli import progress_lines
from tests.support.table_fixtures import tables_of_others_are_unknown
from tests.tools.cli.test_cli_table_changes import shop

__all__ = ["shop", "tables_of_others_are_unknown"]


def test_an_interrupted_check_says_how_to_continue(shop, monkeypatch):
    tell = Check._tell

    def interrupt(self, position):
        tell(self, position)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Check, "_tell", interrupt)
        stopped = shop("table", "check", "user2", "--batch", "2")
    (position,) = re.findall(r"to continue the check, add --after (\w+)", stopped.err)
    assert stopped.code == 130
    assert shop("table", "check", "user2", "--after", position).out == "3 rows, 5 entries, 0 wrong, 0 repaired\n"
    for wrong in ("nothing", position):
        refused = shop("table", "check", "user", "--after", wrong)
        assert (refused.code, "position" in refused.err) == (2, True)


def test_plan_reports_progress_while_it_reads(shop, monkeypatch):
    logs, lines, start = [], [], progress_lines.ProgressLines.start
    monkeypatch.setattr(progress_lines.ProgressLines, "start", lambda log: logs.append(log) or start(log))
    monkeypatch.setattr(model, "plan", lambda *_, **__: lines.extend(map(logs[0]._line, logs[0].tasks)) or [])
    assert shop("table", "plan", "--sample", "0").code == 0
    assert [line.partition(" after")[0] for line in lines] == ["compare:"]
