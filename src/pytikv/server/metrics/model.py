"""Counters and histograms in plain Python, and the samples for metrics endpoints.

A metrics library would cost more than the work it measures on the hot path. So the server only counts numbers there. An
endpoint adds names, labels and texts as `Family` objects, which `exposition` passes to prometheus_client.

Only the event loop counts. Any thread may read. A reader may see an observation partly, its sum without its bucket, but
never a wrong number.

Source of the formats: Prometheus' text format; `exponential` creates the buckets of TiKV's and PD's histograms.
"""

import dataclasses
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from typing import Literal, NamedTuple

Kind = Literal["counter", "gauge", "histogram"]
Labels = Mapping[str, str]


def exponential(start: float, factor: float, count: int) -> tuple[float, ...]:
    """Return `count` upper bounds: `start`, then each `factor` times the one before."""
    return tuple(start * factor**i for i in range(count))


class Histogram:
    """Counts values by range. `counts` has one more entry than `bounds`, for values above all bounds."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        """Count `value`, `times` times."""
        bounds = self.bounds
        # Values are often in the lowest bucket, which needs no search.
        self.counts[bisect_left(bounds, value) if value > bounds[0] else 0] += times
        self.sum += value * times

    @property
    def count(self) -> int:
        """The number of observed values."""
        return sum(self.counts)


class Sample(NamedTuple):
    """One line of a metrics response. `suffix` is appended to the family's name."""

    suffix: str
    labels: Labels
    value: float


@dataclasses.dataclass(frozen=True, slots=True)
class Family:
    """All samples with one name."""

    name: str
    help: str
    kind: Kind
    samples: tuple[Sample, ...]


def by[T](label: str, values: Mapping[str, T]) -> list[tuple[Labels, T]]:
    """Return values with their keys as the values of one label, in order."""
    return [({label: name}, value) for name, value in sorted(values.items())]


def counter(name: str, help: str, values: float | Iterable[tuple[Labels, float]], /, **common: str) -> Family:
    """Return a family of one counter, or of counters with their labels. `common`: the labels that all have."""
    return Family(name, help, "counter", _samples(values, common))


def gauge(name: str, help: str, values: float | Iterable[tuple[Labels, float]], /, **common: str) -> Family:
    """Return a family of gauges, like `counter`."""
    return Family(name, help, "gauge", _samples(values, common))


def _samples(values: float | Iterable[tuple[Labels, float]], common: Labels) -> tuple[Sample, ...]:
    if not isinstance(values, Iterable):
        return (Sample("", common, values),)
    return tuple(Sample("", {**labels, **common}, value) for labels, value in values)


def histogram(name: str, help: str, values: Histogram | Iterable[tuple[Labels, Histogram]], /, **common: str) -> Family:
    """Return a family of histograms, like `counter`, with cumulative buckets."""
    samples: list[Sample] = []
    pairs: Iterable[tuple[Labels, Histogram]] = [({}, values)] if isinstance(values, Histogram) else values
    for own, each in pairs:
        labels, below = {**own, **common}, 0
        for bound, count in zip((*map(_shown, each.bounds), "+Inf"), each.counts, strict=True):
            below += count
            samples.append(Sample("_bucket", {**labels, "le": bound}, below))
        samples.append(Sample("_sum", labels, each.sum))
        samples.append(Sample("_count", labels, below))
    return Family(name, help, "histogram", tuple(samples))


def _shown(bound: float) -> str:
    return f"{bound:.10g}"
