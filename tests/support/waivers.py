"""Marks for tests of the checks that `strict=False` turns into warnings."""

import pytest

ignores_wrong_entries = pytest.mark.filterwarnings("ignore:index .* has an entry that does not match:UserWarning")
ignores_class_rules = pytest.mark.filterwarnings("ignore:table .* ignores rules of class:UserWarning")


@pytest.fixture
def waiving_clients(monkeypatch):
    monkeypatch.setenv("PYTIKV_STRICT", "false")


without_strict = pytest.mark.usefixtures("waiving_clients")
"""Marks a test whose clients have `strict=False`. A warning still fails it, unless another mark ignores it."""
