"""The metrics of calls: names, labels and buckets. Dashboards and alerts depend on them.

Names without a unit count things. `store` is the ``host:port`` of a store or PD; `status` is ``ok`` or an error code;
`method` is the API and the operation (``raw_get``, ``txn_commit``). All labels have few values, so the number of series
is limited: methods times codes, stores times RPCs times codes. The operations of tables have metrics of their own,
because they consist of calls. After `MAX_TABLES` names, further tables share the label `OTHER_TABLES`.

A wait for a turn has the labels `table` and `index`. If its keys belong to no table, `range` names the key or the
range instead, as far as `redact_keys` allows. After `MAX_RANGES` names, further ranges share the label `OTHER_RANGES`.

The metrics belong to no registry: `sink.Metrics` collects them. Those that every call updates use the faster
`CellHistogram`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from prometheus_client import Counter, Gauge, Histogram

from pytikv._version import __version__
from pytikv.observe.metrics.buckets import SIZES
from pytikv.observe.metrics.histogram import CellHistogram

MAX_TABLES: Final = 100
OTHER_TABLES: Final = "(other)"
MAX_RANGES: Final = 50
OTHER_RANGES: Final = "(other)"


class Families:
    """One set of metrics. A forked child creates a new instance."""

    def __init__(self, buckets: Sequence[float]) -> None:
        def seconds(name: str, text: str, *labels: str) -> Histogram:
            return Histogram(name, text, labels, buckets=buckets, registry=None)

        def sizes(name: str, text: str, *labels: str) -> Histogram:
            return Histogram(name, text, labels, buckets=SIZES, registry=None)

        def count(name: str, text: str, *labels: str) -> Counter:
            return Counter(name, text, labels, registry=None)

        self.requests = CellHistogram(
            "tikv_request_duration_seconds", "Duration of calls, by method and result.", ("method", "status"), buckets
        )
        self.rpcs = CellHistogram(
            "tikv_rpc_duration_seconds", "Duration of requests to stores and PD.", ("store", "rpc", "status"), buckets
        )
        self.operations = CellHistogram(
            "tikv_table_operation_duration_seconds",
            "Duration of the operations of tables. Each page of a query counts.",
            ("table", "operation", "status"),
            buckets,
        )
        self.rows_read = count(
            "tikv_table_rows_read", "Rows and index entries that queries looked at.", "table", "operation"
        )
        self.rows_returned = count("tikv_table_rows_returned", "Rows that queries returned.", "table", "operation")
        self.retries = count("tikv_retries", "Retries, by kind of error.", "kind")
        self.backoff = count("tikv_backoff_seconds", "Time waited before retries, by kind of error.", "kind")
        self.lookups = count(
            "tikv_region_cache_lookups", "Requests to cached regions (hit), region look-ups at PD (miss).", "result"
        )
        self.reloads = count("tikv_region_cache_reloads", "Look-ups at PD of regions that were cached before.")
        self.tso_wait = seconds("tikv_tso_wait_seconds", "Time that calls waited for a timestamp.")
        self.tso_batch = sizes("tikv_tso_batch_size", "Timestamps per request to PD.")
        self.phases = seconds("tikv_txn_phase_duration_seconds", "Duration of the phases of transactions.", "phase")
        self.txns = count("tikv_txn", "Ended transactions, by result and mode.", "result", "mode")
        self.conflicts = count("tikv_txn_conflicts", "Calls of transactions that failed because of a conflict.", "kind")
        self.lock_wait = seconds("tikv_lock_wait_seconds", "Time that calls waited for locks.", "kind")
        self.turn_wait = seconds(
            "tikv_txn_turn_wait_seconds", "Time that transactions waited for their turn.", "table", "index", "range"
        )
        self.batch_keys = sizes("tikv_batch_keys", "Keys per call.", "method")
        self.hedges = count(
            "tikv_hedges", "Second requests for slow reads, by whether their answer came first.", "result"
        )
        # Both series are created now, so that their rates exist from the start.
        for result in ("won", "lost"):
            self.hedges.labels(result)
        self.forwarded = count(
            "tikv_forwarded_requests", "Requests that went to a store through another store.", "store", "via"
        )
        self.diverted = count(
            "tikv_diverted_reads", "Reads that went to another replica, by the avoided store.", "store", "reason"
        )
        self.frames = CellHistogram("tikv_batch_commands_size", "Commands per message to a store.", (), SIZES)
        self.connects = seconds("tikv_connect_duration_seconds", "Time to open a connection.", "store", "status")
        self.queued = seconds(
            "tikv_queue_wait_seconds", "Time that requests waited in the queue of a store or for a connection.", "store"
        )
        self.build = Gauge(
            "pytikv_build_info", "The version of pytikv.", ["version"], registry=None, multiprocess_mode="max"
        )
        self.build.labels(__version__).set(1)

    def all(self) -> list[Any]:
        """Return every metric."""
        return list(vars(self).values())
