"""Statistics of samples, the report formats, and the comparison of two reports."""

import csv
import dataclasses
import functools
import importlib.metadata
import io
import json
import random
import re
import sys
from typing import Any

import pytest

from pytikv.errors import ConfigError
from pytikv.tools.bench import charts
from pytikv.tools.bench.compare import compared, differences, regressions
from pytikv.tools.bench.page import to_html
from pytikv.tools.bench.report import Histogram, Recorder, Report, Sample, from_json, to_csv, to_json


def sample(seconds: float, *, began: float = 0.0, late: float = 0.0, name: str = "read", **more: Any) -> Sample:
    values = {"is_measured": True, "code": None, "retries": (), **more}
    return Sample(name, began, began - late, began + seconds, **values)


@functools.cache
def measured(latency_s: float, spread: float, seed: int, intervals: int) -> Report:
    dice = random.Random(seed)
    recorder = Recorder(["read", "<update>"], measured_from_s=0.0, has_rate=True)
    for second in range(intervals):
        for number in range(int(0.2 / latency_s)):
            seconds = latency_s * dice.uniform(1, 1 + spread)
            recorder.take([sample(seconds, began=second, late=0.002, name="read" if number % 2 else "<update>")])
        recorder.close_interval(second + 1.0, 0.5)
    recorder.take([sample(1, code="WriteConflict"), sample(0.01, retries=("KeyLocked", "KeyLocked"))])
    values: dict[str, Any] = {
        "workload": "ycsb-a",
        "api": "raw",
        "target": "embedded://:memory:",
        "load": {"runtime": "threads", "workers": 2, "rate": 100.0},
        "options": {"records": 5},
        "machine": {"cpus": 2},
        "began": "2024-01-01T00:00:00+00:00",
        "seconds": float(intervals),
        "operations": recorder.operations(float(intervals)),
        "intervals": recorder.intervals,
        "missed": 0,
        "interrupted": False,
        "check": None,
    }
    return Report(**values)


def report(latency_s: float = 0.001, *, spread: float = 0.1, seed: int = 1, intervals: int = 8, **more: Any) -> Report:
    return dataclasses.replace(measured(latency_s, spread, seed, intervals), **more)


@pytest.mark.long
def test_statistics_of_samples() -> None:
    recorder = Recorder(["read", "update"], measured_from_s=1.0, has_rate=True)
    assert recorder.close_interval(0.9, 0.0) is None
    recorder.take([sample(5.0, is_measured=False)])
    recorder.take([sample(0.001 * (number + 1), began=1.0, late=0.5) for number in range(100)])
    recorder.take([sample(1.0, code="ServerError"), sample(0.1, name="update", retries=("WriteConflict",))])
    interval = recorder.close_interval(3.0, 0.0)
    assert interval is not None
    assert (interval.end_s, interval.errors) == (2.0, 1)
    assert interval.per_second == {"read": 50.0, "update": 0.5}
    assert interval.p99_us["read"] == pytest.approx(599_000, rel=0.002)
    assert recorder.measured == 102
    found = recorder.operations(2.0)
    assert found["read"].count == 100
    assert found["read"].errors == {"ServerError": 1}
    assert found["update"].retries == {"WriteConflict": 1}
    assert found["read"].service["p50_us"] == pytest.approx(50_000, rel=0.002)
    assert found["read"].response["p50_us"] == pytest.approx(550_000, rel=0.002)
    decoded = Histogram()
    decoded._inner.decode_and_add(found["read"].histogram)
    assert decoded.summary() == found["read"].service


def test_a_short_remainder_is_no_separate_interval() -> None:
    recorder = Recorder(["read"], measured_from_s=0.0, has_rate=False)
    assert recorder.close_interval(0.1, 0.5) is not None  # the only interval
    assert recorder.close_interval(0.2, 0.5) is None
    assert recorder.close_interval(1.1, 0.5) is not None
    assert [one.end_s for one in recorder.intervals] == [0.1, 1.1]


def test_histograms_limit_their_values_and_clear() -> None:
    one = Histogram()
    one.add(5_000)
    one.add(10**18)
    assert len(one) == 2
    assert one.summary()["max_us"] == pytest.approx(3.6e9, rel=0.001)
    one.clear()
    assert (len(one), one.summary(), one.percentile_us(99)) == (0, {}, 0.0)


@pytest.mark.long
def test_json_round_trip() -> None:
    made = report()
    assert from_json(to_json(made)) == made
    for text in (
        "{",
        "[]",
        '{"format": "x"}',
        '{"format": "pytikv-bench/1"}',
        json.dumps({"format": "pytikv-bench/0"}),
    ):
        with pytest.raises(ConfigError, match=r"old.json (is not a JSON report|was written by another version)"):
            from_json(text, "old.json")


@pytest.mark.long
def test_csv_has_a_line_for_each_operation() -> None:
    rows = list(csv.DictReader(io.StringIO(to_csv(report()))))
    assert [row["operation"] for row in rows] == ["read", "<update>"]
    assert rows[0]["errors"] == "1"
    assert rows[0]["retries"] == "2"
    assert float(rows[0]["response_p50_us"]) > float(rows[0]["service_p50_us"])


@pytest.mark.long
def test_page_needs_no_other_files() -> None:
    page = to_html(report(missed=7, interrupted=True, check={"is_sound": False, "text": "the books DO NOT BALANCE"}))
    assert page.count("<svg") == 3
    assert not re.search(r'(src|href)="http|@import|url\(|<script', page)
    assert "&lt;update&gt;" in page
    assert "<update>" not in page
    assert "7 operations were due" in page
    assert "was interrupted" in page
    assert '<p class="bad">the books DO NOT BALANCE' in page
    assert "WriteConflict" in page
    asyncio = {"runtime": "asyncio", "workers": 1}
    empty = Recorder(["read"], measured_from_s=0.0, has_rate=False).operations(1.0)
    assert "No operation succeeded" in to_html(
        dataclasses.replace(report(load=asyncio), operations=empty, intervals=[])
    )


@pytest.mark.long
def test_comparison_of_equal_reports_finds_nothing() -> None:
    deltas = compared(report(seed=1), report(seed=2))
    assert {(delta.operation, delta.figure) for delta in deltas} >= {("read", "per_second"), ("read", "p99_us")}
    assert regressions(deltas, 0.0) == []
    assert differences(report(), report()) == []


@pytest.mark.long
def test_comparison_finds_what_is_slower() -> None:
    before, after = report(0.001), report(0.002, load={"runtime": "threads", "workers": 4})
    deltas = {(delta.operation, delta.figure): delta for delta in compared(before, after)}
    assert deltas["read", "per_second"].change == pytest.approx(-0.5, abs=0.01)
    assert deltas["read", "per_second"].loss == pytest.approx(0.5, abs=0.01)
    assert deltas["read", "p99_us"].is_significant
    assert {delta.figure for delta in regressions(list(deltas.values()), 0.1)} == {"per_second", "p99_us"}
    # In the other direction, the change is an improvement.
    assert regressions(compared(after, before), 0.1) == []
    assert differences(before, after) == ["workers: 2 and 4", "rate: 100.0 and None"]


@pytest.mark.long
def test_noise_and_few_intervals_are_not_significant() -> None:
    few = compared(report(0.001, intervals=3), report(0.002, intervals=3))
    assert not any(delta.is_significant for delta in few)
    noisy = report(0.001)
    wild = [
        dataclasses.replace(
            one, per_second={**one.per_second, "read": one.per_second["read"] * (2 if place % 2 else 0.2)}
        )
        for place, one in enumerate(noisy.intervals)
    ]
    after = dataclasses.replace(noisy, intervals=wild)
    (rate,) = [d for d in compared(noisy, after) if (d.operation, d.figure) == ("read", "per_second")]
    assert not rate.is_significant


def test_the_chart_library_leaves_imports_unchanged() -> None:
    charts.require()
    assert not [finder for finder in sys.meta_path if not hasattr(finder, "find_spec")]
    assert importlib.metadata.version("pygal")


@pytest.mark.parametrize("module", ["hdrh.histogram", "pygal"])
def test_missing_library_is_named_with_the_install_command(module: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(ConfigError, match=r'pip install "pytikv\[bench\]"'):
        charts.require() if module == "pygal" else Histogram()
