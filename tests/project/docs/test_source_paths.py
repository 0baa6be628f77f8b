"""All source files and folders named in the docs exist."""

import re
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PAGES = sorted([*(ROOT / "docs" / "design").glob("*.md"), *(ROOT / "docs" / "decisions").glob("*.md")])
PATH = re.compile(r"`((?:[\w.-]+/)+(?:[\w-]+\.\w+)?|\w+\.py)`")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_named_files_exist(page: Path) -> None:
    named = PATH.findall(page.read_text("utf-8"))
    missing = [name for name in named if not any((top / name).exists() for top in (ROOT / "src" / "pytikv", ROOT))]
    assert not missing
