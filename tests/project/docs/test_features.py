"""The page on the differences from client-go lists a feature only if it has something to say about it."""

import re

from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "completeness.md"


def test_no_row_only_says_yes() -> None:
    assert re.findall(r"^.*\| yes \| *\|$", PAGE.read_text("utf-8"), re.MULTILINE) == []
