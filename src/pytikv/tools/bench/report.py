"""The results of a run: figures for each operation, in total and over time. `Recorder` computes them from samples.

Latencies are those of successful operations, in microseconds. *Service* is measured from the start of an operation.
With a target rate there is also *response*, from the intended start, which includes the delay of late starts. Errors
and retries are counted by error code. The warm-up is not included.

The JSON form is an object with `format` "pytikv-bench/1". `from_json` reads it.
"""

import csv
import dataclasses
import importlib
import io
import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.errors import ConfigError

FORMAT: Final = "pytikv-bench/1"


class Sample(NamedTuple):
    """One operation. Times are seconds from the start of the run. `retries`: the error codes of its failed attempts."""

    operation: str
    began_s: float
    intended_s: float
    ended_s: float
    is_measured: bool
    code: str | None
    retries: tuple[str, ...]


@dataclasses.dataclass(frozen=True, slots=True)
class Interval:
    """A part of the run: successful operations per second and their latencies (response, if there is a rate)."""

    end_s: float
    per_second: Mapping[str, float]
    p50_us: Mapping[str, float]
    p99_us: Mapping[str, float]
    errors: int


@dataclasses.dataclass(frozen=True, slots=True)
class OperationReport:
    """One kind of operation. `histogram` contains the service latencies in HdrHistogram's text format."""

    count: int
    per_second: float
    service: Mapping[str, float]
    response: Mapping[str, float]
    errors: Mapping[str, int]
    retries: Mapping[str, int]
    histogram: str


@dataclasses.dataclass(frozen=True, slots=True)
class Report:
    """A whole run. `missed`: operations that were due but did not begin. `check`: the result of checking the data."""

    workload: str
    api: str
    target: str
    load: Mapping[str, Any]
    options: Mapping[str, Any]
    machine: Mapping[str, Any]
    began: str
    seconds: float
    operations: Mapping[str, OperationReport]
    intervals: Sequence[Interval]
    missed: int
    interrupted: bool
    check: Mapping[str, Any] | None

    @property
    def per_second(self) -> float:
        """Successful operations per second, of all kinds."""
        return sum(one.per_second for one in self.operations.values())

    @property
    def error_count(self) -> int:
        return sum(sum(one.errors.values()) for one in self.operations.values())


class _Totals:
    def __init__(self) -> None:
        self.service, self.response, self.interval = Histogram(), Histogram(), Histogram()
        self.errors: Counter[str] = Counter()
        self.retries: Counter[str] = Counter()


class Recorder:
    """Computes figures from the samples of a run. Not thread-safe."""

    def __init__(self, operations: Iterable[str], *, measured_from_s: float, has_rate: bool) -> None:
        self._totals = {name: _Totals() for name in operations}
        self._has_rate = has_rate
        self._began_s = self._interval_began_s = measured_from_s
        self._interval_errors = 0
        self.intervals: list[Interval] = []
        self.measured = 0
        """Number of measured operations, including failed operations."""

    def take(self, samples: Iterable[Sample]) -> None:
        """Count samples, except those of the warm-up."""
        for sample in samples:
            if not sample.is_measured:
                continue
            self.measured += 1
            totals = self._totals[sample.operation]
            totals.retries.update(sample.retries)
            if sample.code is not None:
                totals.errors[sample.code] += 1
                self._interval_errors += 1
                continue
            service_ns = int((sample.ended_s - sample.began_s) * 1e9)
            response_ns = int((sample.ended_s - sample.intended_s) * 1e9)
            totals.service.add(service_ns)
            totals.interval.add(response_ns)
            if self._has_rate:
                totals.response.add(response_ns)

    def close_interval(self, now_s: float, at_least_s: float) -> Interval | None:
        """End the current interval and return it. Return None during the warm-up, or if the interval is too short.

        The first interval may be shorter.
        """
        seconds = now_s - self._interval_began_s
        if seconds <= 0 or (seconds < at_least_s and self.intervals):
            return None
        each = {name: totals.interval for name, totals in self._totals.items()}
        interval = Interval(
            end_s=round(now_s - self._began_s, 3),
            per_second={name: round(len(one) / seconds, 1) for name, one in each.items()},
            p50_us={name: round(one.percentile_us(50), 1) for name, one in each.items()},
            p99_us={name: round(one.percentile_us(99), 1) for name, one in each.items()},
            errors=self._interval_errors,
        )
        self.intervals.append(interval)
        self._interval_began_s, self._interval_errors = now_s, 0
        for one in each.values():
            one.clear()
        return interval

    def operations(self, seconds: float) -> dict[str, OperationReport]:
        """Return the figures of all operations. `seconds` is the duration of the measurement."""
        return {
            name: OperationReport(
                count=len(totals.service),
                per_second=round(len(totals.service) / seconds, 1) if seconds > 0 else 0.0,
                service=totals.service.summary(),
                response=totals.response.summary(),
                errors=dict(totals.errors),
                retries=dict(totals.retries),
                histogram=totals.service.encode(),
            )
            for name, totals in self._totals.items()
        }


def to_json(report: Report) -> str:
    return json.dumps({"format": FORMAT, **dataclasses.asdict(report)}, ensure_ascii=False)


def from_json(text: str, name: str = "the report") -> Report:
    """Read the JSON form. Raises ConfigError, which mentions `name`, for other text."""
    try:
        record = json.loads(text)
        if record.pop("format") != FORMAT:
            raise ConfigError(f"{name} was written by another version of `pytikv bench`: its format must be {FORMAT}")
        operations = {key: OperationReport(**value) for key, value in record.pop("operations").items()}
        intervals = [Interval(**value) for value in record.pop("intervals")]
        return Report(operations=operations, intervals=intervals, **record)
    except ValueError, KeyError, TypeError, AttributeError:
        raise ConfigError(f"{name} is not a JSON report of `pytikv bench`") from None


def to_csv(report: Report) -> str:
    """Return the figures as CSV, one line per operation."""
    out = io.StringIO()
    writer = csv.writer(out, lineterminator="\n")
    figures = [f"service_{name}" for name in _figures(report, "service")]
    figures += [f"response_{name}" for name in _figures(report, "response")]
    writer.writerow(["workload", "api", "operation", "count", "per_second", *figures, "errors", "retries"])
    for name, one in report.operations.items():
        latencies = [one.service.get(figure, "") for figure in _figures(report, "service")]
        latencies += [one.response.get(figure, "") for figure in _figures(report, "response")]
        counts = [sum(one.errors.values()), sum(one.retries.values())]
        writer.writerow([report.workload, report.api, name, one.count, one.per_second, *latencies, *counts])
    return out.getvalue()


def _figures(report: Report, which: str) -> list[str]:
    return list(dict.fromkeys(figure for one in report.operations.values() for figure in getattr(one, which)))


# --- histograms -------------------------------------------------------------------------------------------------------
# Latency histograms with three digits, from 1 us to 1 h. The only module that uses `hdrhistogram` (extra `bench`).
#
# Values are nanoseconds. Values outside the range count as its limits. `encode` returns HdrHistogram's text format
# (base64 of its V2 encoding), which other tools can read.

PERCENTILES: Final = (50.0, 90.0, 95.0, 99.0, 99.9, 99.99)

_LOWEST_NS: Final = 1_000
_HIGHEST_NS: Final = 3_600_000_000_000
_DIGITS: Final = 3


class Histogram:
    """Latencies of one kind. Not thread-safe."""

    def __init__(self) -> None:
        try:
            library = importlib.import_module("hdrh.histogram")
        except ImportError:
            raise ConfigError('bench needs hdrhistogram: run pip install "pytikv[bench]"') from None
        self._inner = library.HdrHistogram(_LOWEST_NS, _HIGHEST_NS, _DIGITS)
        self._record = self._inner.record_value

    def __len__(self) -> int:
        return int(self._inner.get_total_count())

    def add(self, nanoseconds: int) -> None:
        self._record(min(max(nanoseconds, _LOWEST_NS), _HIGHEST_NS))

    def clear(self) -> None:
        self._inner.reset()

    def percentile_us(self, percent: float) -> float:
        """Return a percentile in microseconds, 0.0 if there are no latencies."""
        return float(self._inner.get_value_at_percentile(percent)) / 1000 if len(self) else 0.0

    def summary(self) -> dict[str, float]:
        """Return mean, percentiles and maximum in microseconds: `mean_us`, `p50_us`, ..., `max_us`."""
        if not len(self):
            return {}
        found = {"mean_us": round(float(self._inner.get_mean_value()) / 1000, 1)}
        found |= {f"p{percent:g}_us": round(self.percentile_us(percent), 1) for percent in PERCENTILES}
        return found | {"max_us": round(float(self._inner.get_max_value()) / 1000, 1)}

    def encode(self) -> str:
        return str(self._inner.encode().decode("ascii"))
