"""How long table commands report progress without a terminal, and how a check continues."""

import re
import sys

import pytest

import pytikv
from pytikv.model.upkeep.checks import Check
from tests.support.table_parts import index_range_of
from tests.tools.cli.shop import MODULE, shop

__all__ = ["shop"]


@pytest.mark.long
def test_an_interrupted_check_says_how_to_continue(shop, monkeypatch):
    tell = Check._tell

    def interrupt(self, position):
        tell(self, position)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Check, "_tell", interrupt)
        stopped = shop("table", "check", "user2", "--batch", "2")
    (position,) = re.findall(r"to continue the check of table user2, add --after (\w+)", stopped.err)
    assert stopped.code == 130
    assert shop("table", "check", "user2", "--after", position).out == "3 rows, 5 entries, 0 wrong, 0 repaired\n"
    for wrong in ("nothing", position):
        refused = shop("table", "check", "user", "--after", wrong)
        assert (refused.code, "position" in refused.err) == (2, True)


@pytest.mark.long
def test_check_without_a_name_repairs_all_tables_as_restore_advises(shop, url):
    with pytikv.TransactionClient.connect(url) as db:
        for table in (sys.modules["changed_tables"].users, sys.modules["changed_tables"].others):
            ((entry, _),) = db.snapshot().scan(*index_range_of(table, "age"), limit=1)
            db.run(lambda txn, key: txn.delete(key), entry)
    found = shop("table", "check", "--json")
    assert (found.code, "tables 'user', 'user2'" in found.err) == (1, True)
    assert [(one["table"], one["found"]) for one in found.json_lines()] == [("user", 1), ("text", 0), ("user2", 1)]
    repaired = shop("table", "check", "--repair")
    assert (repaired.code, repaired.out.splitlines()[1]) == (0, "text: 5 rows, 5 entries, 0 wrong, 0 repaired")
    assert shop("table", "check").code == 0
    assert "--after needs a table" in shop("table", "check", "--after", "00").err


def test_check_names_the_indexes_that_it_skips(shop, tmp_path):
    (tmp_path / "changed_tables.py").write_text(MODULE.replace('index=["age"])', 'index=["age", "email"])'))
    assert "index email of table user2 is not built" in shop("table", "check", "user2").err
