"""Latencies of one kind of operation. Every value is kept, in nanoseconds (8 bytes each)."""

import math
import time
from array import array
from collections.abc import Callable
from typing import Any


class Latencies:
    """A collection of latencies. Set `elapsed_seconds` if operations ran in parallel."""

    def __init__(self) -> None:
        self._nanoseconds = array("q")
        self.elapsed_seconds: float | None = None

    def __len__(self) -> int:
        return len(self._nanoseconds)

    def measure[T](self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        start = time.perf_counter_ns()
        result = function(*args, **options)
        self.add(time.perf_counter_ns() - start)
        return result

    def add(self, nanoseconds: int) -> None:
        self._nanoseconds.append(nanoseconds)

    def percentile_us(self, percent: float) -> float:
        """Return a percentile in microseconds, 0.0 if there are no latencies."""
        # The order is kept, which makes the next sort fast.
        values = self._nanoseconds = array("q", sorted(self._nanoseconds))
        if not values:
            return 0.0
        return values[max(0, math.ceil(len(values) * percent / 100) - 1)] / 1000

    @property
    def seconds(self) -> float:
        return self.elapsed_seconds if self.elapsed_seconds is not None else sum(self._nanoseconds) / 1e9

    @property
    def per_second(self) -> float:
        return len(self) / self.seconds if self.seconds else 0.0

    def summary(self) -> dict[str, float]:
        """Return the main figures, with latencies in microseconds."""
        return {
            "operations": len(self),
            "per_second": round(self.per_second, 1),
            "p50_us": round(self.percentile_us(50), 1),
            "p95_us": round(self.percentile_us(95), 1),
            "p99_us": round(self.percentile_us(99), 1),
            "max_us": round(self.percentile_us(100), 1),
        }
