"""The metrics of a store: its counters, and values that are read from the store for each scrape.

Names, labels and units are TiKV's. Metrics of parts that do not exist here (Raft, the coprocessor, snapshots to other
stores) are omitted. Labels with a single value (`db="kv"`) are kept, because dashboards select by them. RocksDB's own
metrics exist only for a store on disk.

Reading the engine takes some hundred microseconds and no lock of the hot path. Sources: TiKV src/server/metrics.rs,
src/storage/metrics.rs, components/engine_rocks/src/rocks_metrics.rs, components/pd_client/src/metrics.rs.
"""

import os
import shutil
from collections.abc import Iterator, Mapping

from pytikv.errors import StorageError
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_RAFT, CF_WRITE, Engine
from pytikv.server.metrics.counters import StoreMetrics, command_of
from pytikv.server.metrics.model import Family, Histogram, Labels, by, counter, gauge, histogram
from pytikv.server.store import Store

_DATA_CFS = (CF_DEFAULT, CF_LOCK, CF_WRITE, CF_RAFT)


def store_stats(store: Store) -> pdpb.StoreStats:
    """Return a store's report to PD: its size, the disk's size, and its number of regions. Raises StorageError."""
    engine, capacity, available = store.engine, 0, 0
    if engine.path:
        disk = shutil.disk_usage(engine.path)
        capacity, available = disk.total, disk.free
    return pdpb.StoreStats(
        store_id=store.id,
        capacity=capacity,
        available=available,
        used_size=sum(engine.approximate_size(cf) for cf in (CF_DEFAULT, CF_LOCK, CF_WRITE)),
        region_count=len(store.regions),
        slow_score=1,
    )


def store_families(store: Store, metrics: StoreMetrics, version: str, started_at_s: float) -> Iterator[Family]:
    """Yield all metrics for a store's endpoint."""
    yield gauge(
        "tikv_server_info",
        "Start time of the server in Unix seconds, by version.",
        started_at_s,
        version=version,
        hash="None",
    )
    yield gauge("tikv_server_cpu_cores_quota", "CPU cores that the server may use.", _cpus())
    yield from _messages(metrics)
    yield from _storage(metrics)
    yield from _scheduler(store, metrics)
    yield from _locks(store, metrics)
    yield from _background(metrics, store)
    try:
        yield from _sizes(store)
    except StorageError:
        # The engine is closing.
        return
    yield from _rocksdb(store)


def _by_type(values: Mapping[str, Histogram]) -> list[tuple[Labels, Histogram]]:
    return [(labels, each) for labels, each in by("type", values) if each.count]


def _cpus() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _messages(metrics: StoreMetrics) -> Iterator[Family]:
    yield histogram(
        "tikv_grpc_msg_duration_seconds",
        "Time from the arrival of a request until its answer was sent.",
        _by_type(metrics.messages),
        priority="unknown",
    )
    yield counter("tikv_grpc_msg_fail_total", "Requests that ended without an answer.", by("type", metrics.failures))
    yield histogram(
        "tikv_server_grpc_req_batch_size", "Commands in messages with more than one.", metrics.requests_in_batch
    )
    yield histogram(
        "tikv_server_grpc_resp_batch_size", "Answers in messages with more than one.", metrics.answers_in_batch
    )
    yield histogram(
        "tikv_status_server_request_duration_seconds",
        "Time to answer a request of the status port.",
        [({"method": m, "path": p}, each) for (m, p), each in sorted(metrics.status_requests.items())],
    )


def _storage(metrics: StoreMetrics) -> Iterator[Family]:
    commands: dict[str, float] = {}
    for kind, each in list(metrics.messages.items()):
        if each.count and kind != "invalid":
            commands[command_of(kind)] = each.count
    yield counter("tikv_storage_command_total", "Executed commands.", by("type", commands))
    writes, failed = metrics.writes.count, metrics.failed_writes
    statuses = by("status", {"all": writes + failed, "success": writes, "err_other": failed})
    yield counter("tikv_storage_engine_async_request_total", "Writes to the engine.", statuses, type="write")
    yield histogram(
        "tikv_storage_engine_async_request_duration_seconds",
        "Time until a write was durable.",
        metrics.writes,
        type="write",
    )
    yield counter("tikv_storage_mvcc_conflict_counter", "Transaction conflicts.", by("type", dict(metrics.conflicts)))


def _scheduler(store: Store, metrics: StoreMetrics) -> Iterator[Family]:
    yield histogram("tikv_scheduler_command_duration_seconds", "Time to execute a command.", _by_type(metrics.commands))
    yield histogram(
        "tikv_scheduler_latch_wait_duration_seconds",
        "Time that a command waited for its latches.",
        _by_type(metrics.latch_waits),
    )
    yield histogram(
        "tikv_scheduler_kv_command_key_write",
        "Keys written by a command.",
        _by_type(metrics.keys_written),
    )
    late = [({"type": name, "stage": "error"}, value) for name, value in sorted(metrics.too_late.items())]
    done = [({"type": name, "stage": "process"}, each.count) for name, each in sorted(metrics.commands.items())]
    yield counter("tikv_scheduler_stage_total", "Commands by result.", [*done, *late])
    yield gauge("tikv_scheduler_contex_total", "Commands that run in other threads or wait.", metrics.pending)
    statuses = store.txn.runner.statuses
    yield gauge("tikv_scheduler_txn_status_cache_size", "Cached transaction outcomes.", len(statuses), type="used")
    concurrency = store.txn.concurrency
    yield gauge("tikv_concurrency_manager_max_ts", "The largest timestamp of a read.", concurrency.max_ts)
    yield gauge("tikv_concurrency_manager_max_ts_limit", "Upper limit of max_ts.", concurrency.limit)


def _locks(store: Store, metrics: StoreMetrics) -> Iterator[Family]:
    queues = store.txn.runner.queues
    waiters, keys = len(queues), queues.keys
    yield gauge(
        "tikv_lock_wait_queue_entries_gauge_vec",
        "Requests that wait for locks, and the locked keys.",
        by("type", {"waiters": waiters, "keys": keys}),
    )
    yield histogram("tikv_lock_manager_waiter_lifetime_duration", "How long requests waited.", metrics.waits)
    yield counter(
        "tikv_lock_manager_task_counter", "Started waits for locks.", metrics.waits.count + waiters, type="wait_for"
    )
    yield counter("tikv_lock_manager_error_counter", "Refused waits.", metrics.deadlocks, type="deadlock")


def _background(metrics: StoreMetrics, store: Store) -> Iterator[Family]:
    steps = metrics.gc_steps
    yield counter("tikv_gcworker_gc_tasks_vec", "Steps of garbage collection.", steps.count, task="gc")
    yield counter(
        "tikv_gcworker_gc_task_fail_vec", "Steps of garbage collection that failed.", metrics.failed_gc_steps, task="gc"
    )
    yield histogram("tikv_gcworker_gc_task_duration_vec", "Time of a GC step.", steps, task="gc")
    yield gauge("tikv_gcworker_autogc_safe_point", "PD's GC safe point as the store knows it.", store.pd.gc_safe_point)
    working = metrics.is_collecting
    yield gauge(
        "tikv_gcworker_autogc_status",
        "Whether garbage collection is running.",
        by("state", {"working": int(working), "idle": int(not working)}),
    )
    yield counter(
        "tikv_worker_handled_task_total", "Steps of the background workers.", by("name", dict(metrics.worker_tasks))
    )
    splits = by("status", {"all": store.regions.splits_tried, "success": store.regions.splits_done})
    yield counter("tikv_raftstore_admin_cmd_total", "Region splits.", splits, type="batch-split")
    yield counter("tikv_pd_heartbeat_message_total", "Heartbeats sent to PD.", metrics.heartbeats, type="send")


def _sizes(store: Store) -> Iterator[Family]:
    stats, engine = store_stats(store), store.engine
    yield gauge(
        "tikv_store_size_bytes",
        "Capacity, free space and size of the data.",
        by("type", {"capacity": stats.capacity, "available": stats.available, "used": stats.used_size}),
    )
    regions = len(store.regions)
    yield gauge(
        "tikv_raftstore_region_count", "Regions and leaders.", by("type", {"region": regions, "leader": regions})
    )
    yield gauge(
        "tikv_engine_size_bytes",
        "Size of each column family.",
        [({"db": "kv", "type": cf}, engine.approximate_size(cf)) for cf in _DATA_CFS],
    )
    yield gauge(
        "tikv_engine_estimate_num_keys",
        "Number of keys in each column family.",
        [({"db": "kv", "cf": cf}, engine.approximate_keys(cf)) for cf in _DATA_CFS],
    )


_PER_CF = (
    ("tikv_engine_block_cache_size_bytes", "Used size of the block cache.", "rocksdb.block-cache-usage"),
    ("tikv_engine_pending_compaction_bytes", "Bytes to compact.", "rocksdb.estimate-pending-compaction-bytes"),
    ("tikv_engine_num_immutable_mem_table", "Full memtables not on disk yet.", "rocksdb.num-immutable-mem-table"),
)
_PER_DB = (
    ("tikv_engine_num_running_compactions", "Running compactions.", "rocksdb.num-running-compactions"),
    ("tikv_engine_num_running_flushes", "Running memtable flushes.", "rocksdb.num-running-flushes"),
    ("tikv_engine_num_snapshots", "Open snapshots.", "rocksdb.num-snapshots"),
)
_MEMORY = {"mem-tables-all": "rocksdb.size-all-mem-tables", "mem-tables": "rocksdb.cur-size-all-mem-tables"}
_LEVELS = {str(level): f"rocksdb.num-files-at-level{level}" for level in range(7)}


def _rocksdb(store: Store) -> Iterator[Family]:
    engine = store.engine
    if engine.number(CF_DEFAULT, _PER_DB[0][2]) is None:
        return  # in memory
    for name, help, key in _PER_CF:
        yield gauge(name, help, [({"db": "kv", "cf": cf}, engine.number(cf, key) or 0) for cf in _DATA_CFS])
    for name, help, key in _PER_DB:
        yield gauge(name, help, engine.number(CF_DEFAULT, key) or 0, db="kv")
    memory = _properties(engine, "type", _MEMORY)
    yield gauge("tikv_engine_memory_bytes", "Size of the memtables of each column family.", memory)
    files = _properties(engine, "level", _LEVELS)
    yield gauge("tikv_engine_num_files_at_level", "Number of files at each level.", files)
    yield counter("tikv_engine_wal_file_synced", "Syncs of the write-ahead log.", engine.flushes, db="kv")


def _properties(engine: Engine, label: str, keys: Mapping[str, str]) -> Iterator[tuple[Labels, int]]:
    """Yield properties of RocksDB for each column family. `keys`: the property for each value of `label`."""
    for cf in _DATA_CFS:
        for name, key in keys.items():
            yield {"db": "kv", "cf": cf, label: name}, engine.number(cf, key) or 0
