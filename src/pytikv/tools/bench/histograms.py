"""Latency histograms with three digits, from 1 us to 1 h. The only module that uses `hdrhistogram` (extra `bench`).

Values are nanoseconds. Values outside the range count as its limits. `encode` returns HdrHistogram's text format
(base64 of its V2 encoding), which other tools can read.
"""

from __future__ import annotations

import importlib
from typing import Final

from pytikv.errors import ConfigError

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
