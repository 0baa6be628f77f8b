"""A dashboard: rows, panels and queries, read from a TOML file in `data/`.

`tools/gen_dashboards.py` converts dashboards to Grafana's format. Tests run every query against a real Prometheus.

Every dashboard has these variables: `$datasource` (a Prometheus), `$job` and `$instance` (the monitored programs, one
or more), and `$interval` (the window of rates, at least four times the scrape interval).
"""

import dataclasses
import re
import tomllib
from collections.abc import Mapping
from importlib import resources
from typing import Any, Final, Literal

from pytikv.tools.monitoring.rules import FAILURES

Colour = Literal["green", "yellow", "red"]

_NAME: Final = re.compile(r"\b(?:tikv|pytikv|pd|process|grpc)_[a-z0-9_]+")
_LABELS: Final = re.compile(r"\{[^}]*\}|\b(?:by|on) \([^)]*\)")
_SELECTED: Final = 'job=~"$job",instance=~"$instance"'


@dataclasses.dataclass(frozen=True, slots=True)
class Query:
    """One query of a panel. `legend`: the name of each series, with labels as ``{{label}}``."""

    expr: str
    legend: str


@dataclasses.dataclass(frozen=True, slots=True)
class Panel:
    """One chart. `unit` is Grafana's name of the unit, `width` is in 24ths of the page."""

    title: str
    description: str
    queries: tuple[Query, ...]
    unit: str = "short"
    kind: Literal["timeseries", "stat", "state"] = "timeseries"
    thresholds: Mapping[Colour, float] = dataclasses.field(default_factory=dict)
    """The threshold from which a panel has a colour. Below the threshold, the panel is green."""
    states: tuple[tuple[int, str, Colour], ...] = ()
    """For a panel of states: (value, name, colour)."""
    width: int = 8
    stacked: bool = False
    log_scale: bool = False
    exemplars: bool = False
    """Whether to show the exemplars of a histogram, which link to traces."""


@dataclasses.dataclass(frozen=True, slots=True)
class Row:
    """Panels under a heading."""

    title: str
    panels: tuple[Panel, ...]


@dataclasses.dataclass(frozen=True, slots=True)
class Board:
    """A dashboard. `known_by`: metrics that every monitored process has, used to fill `$job` and `$instance`."""

    uid: str
    title: str
    description: str
    tags: tuple[str, ...]
    known_by: tuple[str, ...]
    rows: tuple[Row, ...]

    @property
    def panels(self) -> tuple[Panel, ...]:
        return tuple(panel for row in self.rows for panel in row.panels)


def read_board(uid: str) -> Board:
    """Read `data/UID.toml`."""
    table = tomllib.loads((resources.files("pytikv.tools.monitoring") / "data" / f"{uid}.toml").read_text("utf-8"))
    rows = tuple(Row(row["title"], tuple(map(_panel, row["panels"]))) for row in table.pop("rows"))
    return Board(rows=rows, **table)


def _panel(table: dict[str, Any]) -> Panel:
    queries = tuple(
        Query(expr.replace("$selected", _SELECTED).replace("$failures", FAILURES), legend)
        for legend, expr in table.pop("queries").items()
    )
    return Panel(queries=queries, **table)


def metric_names(expr: str) -> set[str]:
    return set(_NAME.findall(_LABELS.sub("", expr)))


CLIENT_BOARD: Final = read_board("pytikv-client")
"""The dashboard for programs that use this library.

The rows begin with what callers see (rate, errors, latency) and continue inwards: retries and limits, transactions,
tables, timestamps and regions, stores and connections. The last row shows `pytikv maintain`. Every status except ``ok``
is an error. `rules` defines which errors count against the error budget.
"""


SERVER_BOARD: Final = read_board("pytikv-server")
"""The dashboard for servers: `pytikv serve`, TiKV and PD, which use the same metric names.

It shows requests, writes and locks, data, PD, and the processes, as far as all servers have these metrics. For a real
cluster, TiKV's own dashboards show more. `$job` contains the jobs of stores and PD together.

Sources: names and labels are TiKV's (src/server/metrics.rs, src/storage/metrics.rs, src/server/lock_manager/metrics.rs,
components/engine_rocks/src/rocks_metrics.rs) and PD's (pkg/tso/metrics.go, server/metrics.go,
pkg/statistics/metrics.go), checked against a real cluster.
"""
