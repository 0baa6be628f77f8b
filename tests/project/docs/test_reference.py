"""The reference describes every public name, and leads from each earlier call to its successor."""

from __future__ import annotations

import importlib
import inspect
import re

import pytest

from pytikv import AsyncTransactionClient, TransactionClient
from pytikv.model import Select, Table
from pytikv.model.earlier_queries.methods import EarlierQueries
from tests.support.paths import ROOT

REFERENCE = ROOT / "docs" / "reference"
NOT_DESCRIBED = {"Interceptor", "Proceed", "__version__", "logging"}  # types of functions, and a module
EARLIER_CALLS = [name for name in vars(EarlierQueries) if not name.startswith("_")]


def described() -> set[str]:
    """Return the names that the pages show, and those of the modules that they show as a whole."""
    names = re.findall(r"^::: ([\w.]+)$", "\n".join(page.read_text() for page in REFERENCE.glob("*.md")), re.MULTILINE)
    for module in ("pytikv.errors", "pytikv.types"):
        assert module in names
        names += vars(importlib.import_module(module))
    return {name.rpartition(".")[2] for name in names}


@pytest.mark.parametrize("module", ["pytikv", "pytikv.cluster"])
def test_every_public_name_is_described(module: str) -> None:
    names = set(importlib.import_module(module).__all__) - NOT_DESCRIBED
    twins = {name for name in names if name.startswith("Async") and name.removeprefix("Async") in names}
    assert names - twins - described() == set()


@pytest.mark.parametrize("name", EARLIER_CALLS)
def test_an_earlier_call_of_a_table_names_its_successor(name: str) -> None:
    advice = re.search(r"New programs should use `select\(\.\.\.\)\.(\w+)", inspect.getdoc(getattr(Table, name)) or "")
    assert advice is not None
    assert hasattr(Select, advice[1])


@pytest.mark.parametrize("client", [TransactionClient, AsyncTransactionClient])
def test_attempts_names_its_successor(client: type[TransactionClient | AsyncTransactionClient]) -> None:
    assert "New programs should use `run`" in (inspect.getdoc(client.attempts) or "")


def test_the_members_of_a_table_begin_with_select_and_the_earlier_calls_stand_apart() -> None:
    section = (REFERENCE / "tables.md").read_text().split("::: pytikv.model.Table\n")[1].split("\n\n")[0]
    listed = re.findall(r"- (\w+)", section)
    earlier = re.findall(r"::: pytikv.model.Table.(\w+)", (REFERENCE / "earlier-calls.md").read_text())
    assert sorted(listed + earlier) == [name for name in dir(Table) if name[0] != "_"], (
        "update docs/reference/tables.md"
    )
    assert listed[0] == "select"
    assert set(earlier) == set(EARLIER_CALLS)
