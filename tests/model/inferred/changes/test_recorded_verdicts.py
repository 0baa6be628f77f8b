"""Deployments rely on `plan --fail-on`, so no verdict may change by accident."""

from pathlib import Path

from pytikv.model.inferred.description.changes import Change


def line_of(change):
    if change.verdict == "safe":
        return f"{change.title}: safe"
    return f"{change.title}: {change.verdict} {change.when}"


def test_every_kind_of_change_has_its_recorded_verdict():
    recorded = Path(__file__).with_name("verdicts.txt").read_text().splitlines()
    assert [line_of(change) for change in Change] == recorded
