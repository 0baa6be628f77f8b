"""Every feature has tests, also those that the docs list with a limit. `features.toml` names them, and they exist."""

from __future__ import annotations

import ast
import functools
import re
import tomllib
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "completeness.md"
LONG = {"pytest.mark.long", "pytest.mark.long(on_tikv=True)"}
TESTS = Path(__file__).with_name("features.toml")


def features() -> dict[tuple[str, str], str]:
    """Return the rows of the page: section, feature, and whether it is present."""
    found = {}
    for section in re.split(r"^## ", PAGE.read_text(), flags=re.MULTILINE)[1:]:
        title, *lines = section.splitlines()
        for name, status in re.findall(r"^\| (.+?) \| (yes|partly|no) \|", "\n".join(lines), re.MULTILINE):
            found[title, name] = status
    return found


@functools.cache
def long_by_name(text: str) -> dict[str, bool]:
    """Return whether each function or class of a module is marked long."""
    named = [node for node in ast.parse(text).body if hasattr(node, "name")]
    return {node.name: not LONG.isdisjoint(map(ast.unparse, node.decorator_list)) for node in named}


def is_quick(test: str) -> bool:
    """Return whether `make test` runs a test of this file whose name begins as given."""
    file, _, function = test.partition("::")
    text = (ROOT / file).read_text()
    if re.search(r"^pytestmark = .*mark\.long", text, re.MULTILINE):
        return False
    marked = [is_long for name, is_long in long_by_name(text).items() if name.startswith(function or "test_")]
    return not marked or not all(marked)


@pytest.mark.long
def test_every_feature_has_tests() -> None:
    tests = {
        (section, name): found
        for section, names in tomllib.loads(TESTS.read_text()).items()
        for name, found in names.items()
    }
    assert len(tests) >= 130
    assert {row for row, status in features().items() if (status == "no") == (row in tests)} == set()
    for row, names in tests.items():
        assert names, row
        for test in names:
            file, _, function = test.partition("::")
            assert (ROOT / file).exists(), f"{row}: {file} does not exist"
            assert f"def {function}" in (ROOT / file).read_text(), f"{row}: there is no {test}"
        assert any(map(is_quick, names)), f"{row}: all its tests are marked long"


def test_no_row_only_says_yes() -> None:
    assert re.findall(r"^.*\| yes \| *\|$", PAGE.read_text(), re.MULTILINE) == []
