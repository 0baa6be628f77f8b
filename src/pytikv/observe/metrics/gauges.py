"""Gauges: the connections, queues, circuit breakers and regions of clients at the moment of a scrape.

With one process, each scrape reads the current state (`observe.state.look`), so closed clients disappear at once.
Values of several clients are summed; for a state, such as a breaker's, the worst is reported.

With several processes, a scrape reaches only one process, which reads the others' files. `SharedGauges` therefore
writes the same values to prometheus_client's gauges while calls end, at most once in `REFRESH_S`. Values that have
disappeared are written as 0. prometheus_client drops the gauges of an ended process after ``mark_process_dead`` (in
gunicorn's child_exit hook).
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Literal, NamedTuple

from prometheus_client import Counter, Gauge
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from pytikv.observe.followers import RUNNING
from pytikv.observe.state import ClusterStats, look
from pytikv.rt.locks import OuterMutex

REFRESH_S: Final = 1.0
_BREAKER: Final = {"closed": 0, "half_open": 1, "open": 2}

Labels = tuple[str, ...]
Mode = Literal["livesum", "livemax"]


class _Figure(NamedTuple):
    """One metric: its name, help text, labels, how to combine processes and clients, and whether it is a counter."""

    name: str
    text: str
    labels: Labels = ()
    mode: Mode = "livesum"
    is_counter: bool = False


IN_FLIGHT: Final = _Figure("tikv_requests_in_flight", "Running calls.")
STORE_IN_FLIGHT: Final = _Figure("tikv_store_in_flight", "Running requests.", ("store",))
POOL: Final = _Figure("tikv_pool_connections", "Open connections, by state.", ("store", "state"))
POOL_MAX: Final = _Figure("tikv_pool_connections_max", "Maximum number of open connections.")
POOL_WAITING: Final = _Figure("tikv_pool_waiting", "Calls that wait for a connection.")
REGIONS: Final = _Figure("tikv_region_cache_regions", "Cached regions.")
STORE_AVOIDED: Final = _Figure(
    "tikv_store_avoided", "1 while other replicas are preferred, because the store is unreachable or slow.", ("store",),
    "livemax",
)  # fmt: skip
BREAKER: Final = _Figure(
    "tikv_breaker_state", "Circuit breaker: 0 closed, 1 half-open, 2 open.", ("store",), "livemax"
)  # fmt: skip
TRANSITIONS: Final = _Figure(
    "tikv_breaker_transitions", "State changes of circuit breakers, by new state.", ("store", "to"), is_counter=True
)
REJECTED: Final = _Figure(
    "tikv_rejected", "Requests rejected before sending, by reason.", ("store", "reason"), is_counter=True
)
LIMIT: Final = _Figure("tikv_concurrency_limit", "Maximum number of running requests.", ("store",))
QUEUE: Final = _Figure("tikv_store_queue", "Queued requests.", ("store",))
TOKENS: Final = _Figure("tikv_retry_budget_tokens", "Remaining retries of the budget.")
FOLLOWER_LAG: Final = _Figure(
    "tikv_follower_lag_seconds", "How far a log or a copy is behind its source.", ("operation", "target"), "livemax"
)
FOLLOWER_CHANGES: Final = _Figure(
    "tikv_follower_changes", "Changes that a follower has passed on.", ("operation", "target"), is_counter=True
)

_ALL: Final = (
    *(IN_FLIGHT, STORE_IN_FLIGHT, POOL, POOL_MAX, POOL_WAITING, REGIONS, STORE_AVOIDED),
    *(BREAKER, TRANSITIONS, REJECTED, LIMIT, QUEUE, TOKENS, FOLLOWER_LAG, FOLLOWER_CHANGES),
)

Values = dict[_Figure, dict[Labels, float]]


def values_of(in_flight: int, looks: Iterable[ClusterStats]) -> Values:
    """Return the combined figures of some clients, by the values of their labels."""
    values: Values = {figure: {} for figure in _ALL}

    def add(figure: _Figure, value: float, *labels: str) -> None:
        before = values[figure].get(labels, 0.0)
        values[figure][labels] = max(before, value) if figure.mode == "livemax" else before + value

    add(IN_FLIGHT, in_flight)
    for cluster in looks:
        if cluster.max_connections:
            add(POOL_MAX, cluster.max_connections)
            add(POOL_WAITING, cluster.waiting)
            add(REGIONS, cluster.regions)
        for one in cluster.connections:
            add(STORE_IN_FLIGHT, one.in_flight, one.address)
            add(POOL, one.in_use, one.address, "in_use")
            add(POOL, one.idle, one.address, "idle")
        for address, is_avoided in cluster.avoided:
            add(STORE_AVOIDED, is_avoided, address)
        for guard in cluster.guards:
            add(BREAKER, _BREAKER[guard.breaker], guard.address)
            add(QUEUE, guard.queued, guard.address)
            if guard.limit is not None:
                add(LIMIT, guard.limit, guard.address)
            for to, times in guard.transitions.items():
                add(TRANSITIONS, times, guard.address, to)
            for reason, times in guard.rejected.items():
                add(REJECTED, times, guard.address, reason)
        if cluster.retry_tokens is not None:
            add(TOKENS, cluster.retry_tokens)
    for follower in list(RUNNING):
        add(FOLLOWER_LAG, follower.lag, *follower.labels)
        add(FOLLOWER_CHANGES, follower.changes, *follower.labels)
    return values


def families_of_state(in_flight: int) -> Iterator[Metric]:
    """Return the current figures of this process."""
    for figure, values in values_of(in_flight, look()).items():
        make = CounterMetricFamily if figure.is_counter else GaugeMetricFamily
        family = make(figure.name, figure.text, labels=figure.labels)
        for labels, value in values.items():
            family.add_metric(labels, value)
        yield family


def _shared_metric(figure: _Figure) -> Counter | Gauge:
    if figure.is_counter:
        return Counter(figure.name, figure.text, figure.labels, registry=None)
    return Gauge(figure.name, figure.text, figure.labels, registry=None, multiprocess_mode=figure.mode)


class SharedGauges:
    """Writes the figures of this process to files, for scrapes of other processes."""

    _is_due: bool

    def __init__(self, in_flight: Callable[[], int]) -> None:
        """`in_flight` returns the number of running calls."""
        self._in_flight = in_flight
        self._metrics = {figure: _shared_metric(figure) for figure in _ALL}
        self.forget()

    def on_end(self) -> None:
        """Schedule `write`. The delay lets a call that has just ended release its resources first."""
        if not self._is_due:
            self._is_due = True
            timer = threading.Thread(target=self._refresh_later, name="pytikv-gauges", daemon=True)
            # RuntimeError means that the interpreter is shutting down, so no further scrape will come.
            with contextlib.suppress(RuntimeError):
                timer.start()

    def _refresh_later(self) -> None:
        # A `threading.Timer` waits for a lock, which can crash a uWSGI worker; see `rt.housekeeper`.
        time.sleep(REFRESH_S)
        self._is_due = False
        self.write()

    def write(self) -> None:
        """Write the values that have changed."""
        with self._lock:
            for figure, values in values_of(self._in_flight(), look()).items():
                written = self._written[figure]
                for labels in written.keys() | values.keys():
                    value, before = values.get(labels, 0.0), written.get(labels, 0.0)
                    if value != before or labels not in written:
                        self._write(figure, labels, value, before)
                        written[labels] = value

    def _write(self, figure: _Figure, labels: Labels, value: float, before: float) -> None:
        metric = self._metrics[figure]
        if isinstance(metric, Gauge):
            (metric.labels(*labels) if labels else metric).set(value)
        elif value > before:
            metric.labels(*labels).inc(value - before)

    def forget(self) -> None:
        """Start with nothing written, also in a forked child."""
        self._lock = OuterMutex()
        self._written: Values = {figure: {} for figure in _ALL}
        self._is_due = False

    def collect(self) -> Iterator[Metric]:
        """Return the written figures of this process."""
        for metric in self._metrics.values():
            yield from metric.collect()
