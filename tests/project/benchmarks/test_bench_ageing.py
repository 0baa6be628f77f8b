"""The benchmark of ageing runs the guide's queue, and its history lies where the scans look."""

import datetime

import pytest

import pytikv
from tests.project.benchmarks.running import benchmark_module, printed_rows
from tests.support.deleted_keys import skipped

__all__ = ["benchmark_module", "skipped"]

pytestmark = pytest.mark.long


def test_it_prints_each_row_for_a_server(benchmark_module, new_place, capsys):
    benchmark_module("ageing").main([new_place("served v1").url, "--finished=30", "--turns=1"])
    assert [float(row["ratio"]) >= 0 for row in printed_rows(capsys).values()] == [True] * 6


def test_full_scans_pass_the_whole_history(benchmark_module, skipped, monkeypatch):
    ageing = benchmark_module("ageing")
    monkeypatch.setattr(ageing, "_INTERVAL", datetime.timedelta(hours=1))
    with pytikv.connect("embedded://:memory:") as db:
        subject = ageing.Subject(db)
        subject.age(100)
        for call, hundreds in [(subject.plain_poll, 2), (subject.full_scan, 2), (lambda: subject.sweep(full=True), 1)]:
            skipped.take()
            call()
            assert skipped.take() // 100 == hundreds
