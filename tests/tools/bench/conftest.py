"""Common fixtures of the tests of `pytikv bench`."""

import pytest

from pytikv.tools.bench import report


@pytest.fixture
def coarse_histograms(monkeypatch):
    """For tests that read no latency. Summing up histograms with three digits takes longer than their runs."""
    monkeypatch.setattr(report, "_DIGITS", 1)
