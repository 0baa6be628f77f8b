"""The reference describes every public name."""

import importlib
import re

import pytest

from pytikv.model import Table
from tests.support.paths import ROOT

REFERENCE = ROOT / "docs" / "reference"
NOT_DESCRIBED = {"Interceptor", "Proceed", "__version__", "logging"}  # types of functions, and a module


def described() -> set[str]:
    """Return the names that the pages show, and those of the modules that they show as a whole."""
    names = re.findall(
        r"^::: ([\w.]+)$", "\n".join(page.read_text("utf-8") for page in REFERENCE.glob("*.md")), re.MULTILINE
    )
    for module in ("pytikv.errors", "pytikv.types"):
        assert module in names
        names += vars(importlib.import_module(module))
    return {name.rpartition(".")[2] for name in names}


@pytest.mark.parametrize("module", ["pytikv", "pytikv.cluster"])
def test_every_public_name_is_described(module: str) -> None:
    names = set(importlib.import_module(module).__all__) - NOT_DESCRIBED
    twins = {name for name in names if name.startswith("Async") and name.removeprefix("Async") in names}
    assert names - twins - described() == set()


def test_the_members_of_a_table_are_listed_and_begin_with_select() -> None:
    section = (REFERENCE / "tables.md").read_text("utf-8").split("::: pytikv.model.Table\n")[1].split("\n\n")[0]
    listed = re.findall(r"- (\w+)", section)
    assert sorted(listed) == [name for name in dir(Table) if name[0] != "_"], "update docs/reference/tables.md"
    assert listed[0] == "select"
