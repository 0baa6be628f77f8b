"""For tests of tables that need `strict=False`: those with `upgrade=`, `convert=` or a change without a review."""

import pytest

WARNINGS = "declares upgrade=|can give wrong values|convert can miss rows"
"""The warnings that stand for these refusals. `test_waived_checks` asserts them."""

ignores_waivers = pytest.mark.filterwarnings(f"ignore:table .*({WARNINGS}):UserWarning")
ignores_wrong_entries = pytest.mark.filterwarnings("ignore:index .* has an entry that does not match:UserWarning")
ignores_class_rules = pytest.mark.filterwarnings("ignore:table .* ignores rules of class:UserWarning")


@pytest.fixture
def waiving_clients(monkeypatch):
    monkeypatch.setenv("PYTIKV_STRICT", "false")


WAIVED = [pytest.mark.usefixtures("waiving_clients"), ignores_waivers]
"""The marks of a test whose clients have `strict=False`. The warning of any other check still fails it."""


def waived(test):
    """Give a test the marks in `WAIVED`."""
    for mark in WAIVED:
        test = mark(test)
    return test


without_strict = pytest.mark.usefixtures("waiving_clients")
"""Marks a test whose clients have `strict=False`. A warning still fails it, unless another mark ignores it."""
