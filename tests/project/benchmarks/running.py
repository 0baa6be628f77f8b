"""Imports the benchmarks, and reads the tables that they print."""

import importlib

import pytest

from tests.support.paths import ROOT


@pytest.fixture
def benchmark_module(monkeypatch):
    monkeypatch.syspath_prepend(str(ROOT / "benchmarks"))
    return importlib.import_module


def printed_rows(capsys) -> dict[str, dict[str, str]]:
    """Return the cells of the printed table, by the first cell of their row and the title of their column."""
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("| ")]
    head, *rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    return {row[0]: dict(zip(head, row, strict=True)) for row in rows}
