"""The options of `pytikv tikv-server`: flags, and a TOML file. They have the names of TiKV's options. Flags have
precedence.

TiKV's other options are accepted without effect and named in the log, so that a file for a real TiKV works. Sources:
TiKV cmd/tikv-server, src/config/mod.rs; `raft-store` was the name of `raftstore` before TiKV 2.0.
"""

import dataclasses
import functools
from collections.abc import Iterator, Mapping
from typing import Final

from pytikv.errors import ConfigError
from pytikv.server.config import StoreOptions
from pytikv.server.feed.hub import FeedSettings
from pytikv.server.ports import check_exposure, checked_address
from pytikv.server.raftstore.activity import Timing
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.toml_file import (
    Options,
    count,
    duration_s,
    fields,
    read_toml,
    size_bytes,
    texts,
    tls_of,
    tls_options,
    warn_of_unused,
)
from pytikv.settings.kinds import fail, text

# --- store config names -----------------------------------------------------------------------------------------------
# The options of TiKV's configuration file by their dotted names, as TiKV 9.0 shows them at ``/config``.

_DATABASE: Final = """
    allow-concurrent-memtable-write bytes-per-sync compaction-readahead-size create-if-missing
    enable-pipelined-write enable-snapshot-sequence-number-check enable-unordered-write info-log-dir
    info-log-keep-log-file-num info-log-level info-log-max-size info-log-roll-time max-background-flushes
    max-background-jobs max-manifest-file-size max-open-files max-sub-compactions max-total-wal-size
    stats-dump-period use-direct-io-for-flush-and-compaction wal-bytes-per-sync wal-dir wal-recovery-mode
    wal-size-limit wal-ttl-seconds writable-file-max-buffer-size
"""
"""What both RocksDB instances have, including options that ``/config`` does not show."""
_DATABASE_TITAN: Final = "dirname disable-gc enabled max-background-gc purge-obsolete-files-period"
_FAMILY: Final = """
    block-based-bloom-filter block-cache-size block-size bloom-filter-bits-per-key
    bottommost-level-compression bottommost-zstd-compression-dict-size
    bottommost-zstd-compression-sample-size cache-index-and-filter-blocks checksum
    compaction-guard-max-output-file-size compaction-guard-min-output-file-size compaction-pri
    compaction-style compression-per-level disable-auto-compactions disable-block-cache
    disable-write-stall dynamic-level-bytes enable-compaction-guard enable-doubly-skiplist
    force-consistency-checks format-version hard-pending-compaction-bytes-limit
    level0-file-num-compaction-trigger level0-slowdown-writes-trigger level0-stop-writes-trigger
    max-bytes-for-level-base max-bytes-for-level-multiplier max-compaction-bytes max-compactions
    max-write-buffer-number min-write-buffer-number-to-merge num-levels optimize-filters-for-hits
    optimize-filters-for-memory periodic-compaction-seconds pin-l0-filter-and-index-blocks
    prepopulate-block-cache prop-keys-index-distance prop-size-index-distance read-amp-bytes-per-bit
    ribbon-filter-above-level soft-pending-compaction-bytes-limit target-file-size-base ttl
    use-bloom-filter whole-key-filtering write-buffer-limit write-buffer-size
"""
_FAMILY_TITAN: Final = """
    blob-cache-size blob-file-compression blob-run-mode discardable-ratio level-merge max-gc-batch-size
    max-sorted-runs merge-small-file-threshold min-blob-size min-gc-batch-size range-merge
    shared-blob-cache zstd-dict-size
"""
_READ_POOL: Final = """
    high-concurrency low-concurrency max-tasks-per-worker-high max-tasks-per-worker-low
    max-tasks-per-worker-normal normal-concurrency stack-size use-unified-pool
"""

_TABLES: Final = {
    "": "abort-on-panic memory-usage-high-water memory-usage-limit slow-log-file slow-log-threshold",
    "backup": """
        auto-tune-refresh-interval auto-tune-remain-threads batch-size enable-auto-tune gcp-v2-enable
        io-thread-size num-threads s3-multi-part-size sst-max-size
    """,
    "backup.hadoop": "home linux-user",
    "causal-ts": "alloc-ahead-buffer renew-batch-max-size renew-batch-min-size renew-interval",
    "cdc": """
        hibernate-regions-compatible incremental-fetch-speed-limit incremental-scan-concurrency
        incremental-scan-concurrency-limit incremental-scan-speed-limit incremental-scan-threads
        incremental-scan-ts-filter-ratio min-ts-interval old-value-cache-memory-quota sink-memory-quota
        tso-worker-threads
    """,
    "coprocessor": """
        batch-split-limit consistency-check-method enable-region-bucket prefer-approximate-bucket
        region-bucket-merge-size-ratio region-bucket-size region-max-keys region-max-size
        region-size-threshold-for-approximate region-split-keys region-split-size split-region-on-table
    """,
    "coprocessor-v2": "coprocessor-plugin-directory",
    "gc": """
        batch-keys compaction-filter-skip-version-check enable-compaction-filter max-write-bytes-per-sec
        num-threads ratio-threshold
    """,
    "gc.auto-compaction": """
        bottommost-level-force check-interval mvcc-read-aware-enabled mvcc-read-weight mvcc-scan-threshold
        redundant-rows-percent-threshold redundant-rows-threshold tombstones-num-threshold
        tombstones-percent-threshold
    """,
    "import": "import-mode-timeout memory-use-ratio num-threads stream-channel-window",
    "in-memory-engine": """
        capacity cross-check-interval enable evict-threshold gc-run-interval load-evict-interval
        mvcc-amplification-threshold stop-load-threshold
    """,
    "log": "enable-timestamp format level",
    "log-backup": """
        enable file-size-limit gcp-v2-enable initial-scan-concurrency initial-scan-pending-memory-quota
        initial-scan-rate-limit max-flush-interval min-ts-interval num-threads s3-multi-part-size temp-path
    """,
    "log.file": "filename max-backups max-days max-size",
    "memory": "enable-heap-profiling enable-thread-exclusive-arena profiling-sample-per-bytes",
    "pd": "enable-forwarding endpoints retry-interval retry-log-every retry-max-count update-interval",
    "pessimistic-txn": """
        in-memory in-memory-instance-size-limit in-memory-peer-size-limit pipelined wait-for-lock-timeout
        wake-up-delay-duration
    """,
    "quota": """
        background-cpu-time background-iops-limit background-read-bandwidth background-write-bandwidth
        enable-auto-tune foreground-cpu-time foreground-read-bandwidth foreground-write-bandwidth
        max-delay-duration
    """,
    "raft-engine": """
        batch-compression-threshold bytes-per-sync compression-level dir enable enable-log-recycle
        format-version memory-limit prefill-for-recycle prefill-limit purge-rewrite-garbage-ratio
        purge-rewrite-threshold purge-threshold recovery-mode recovery-read-block-size recovery-threads
        spill-dir target-file-size
    """,
    "raftstore": """
        abnormal-leader-missing-duration adaptive-batch-enabled adaptive-high-qps-threshold
        apply-low-priority-pool-size apply-max-batch-size apply-pool-size apply-reschedule-duration
        apply-yield-write-size capacity check-leader-lease-interval check-long-uncommitted-interval
        clean-stale-ranges-tick cleanup-import-sst-interval cmd-batch cmd-batch-concurrent-ready-max-count
        consistency-check-interval evict-cache-on-memory-ratio follower-read-max-log-gap future-poll-size
        gc-peer-check-interval hibernate-regions io-reschedule-concurrent-max-count
        io-reschedule-hotpot-duration local-read-batch-size lock-cf-compact-bytes-threshold
        lock-cf-compact-interval long-uncommitted-base-threshold max-apply-unpersisted-log-limit
        max-entry-cache-warmup-duration max-leader-missing-duration max-peer-down-duration
        max-snapshot-file-raw-size merge-check-tick-interval messages-per-tick notify-capacity
        pd-heartbeat-tick-interval pd-report-min-resolved-ts-interval pd-store-heartbeat-tick-interval
        peer-stale-state-check-interval perf-level periodic-full-compact-start-max-cpu
        periodic-full-compact-start-times prevote raft-engine-purge-interval raft-entry-cache-life-time
        raft-entry-max-size raft-log-compact-sync-interval raft-log-gc-count-limit raft-log-gc-size-limit
        raft-log-gc-threshold raft-log-gc-tick-interval raft-max-inflight-msgs raft-max-size-per-msg
        raft-read-index-retry-interval-ticks raft-store-max-leader-lease raft-write-batch-size-hint
        raft-write-size-limit raft-write-wait-duration raftdb-path reactive-memory-lock-tick-interval
        reactive-memory-lock-timeout-tick region-split-check-diff region-worker-tick-interval
        renew-leader-lease-advance-duration report-region-buckets-tick-interval
        request-voter-replicated-index-interval snap-apply-batch-size snap-apply-copy-symlink snap-gc-timeout
        snap-generator-pool-size snap-mgr-gc-tick-interval snap-wait-split-duration
        split-region-check-tick-interval store-io-notify-capacity store-io-pool-size
        store-low-priority-pool-size store-max-batch-size store-pool-size store-reschedule-duration
        unreachable-backoff waterfall-metrics
    """,
    "readpool.coprocessor": _READ_POOL,
    "readpool.storage": _READ_POOL,
    "readpool.unified": """
        auto-adjust-pool-size cpu-threshold max-tasks-per-worker max-thread-count min-thread-count stack-size
    """,
    "resolved-ts": """
        advance-ts-interval enable incremental-scan-concurrency memory-quota
        memory-quota-active-check-interval memory-quota-exceeded-backoff-duration scan-lock-pool-size
    """,
    "resource-control": """
        bg-compaction-pressure-threshold bg-resource-threshold bg-write-io-ceiling bg-write-io-floor enabled
        priority-ctl-strategy
    """,
    "resource-metering": """
        enable-network-io-collection max-resource-groups precision receiver-address report-receiver-interval
    """,
    "rocksdb": """
        enable-multi-batch-write rate-bytes-per-sec rate-limiter-auto-tuned rate-limiter-mode
        rate-limiter-refill-period track-and-verify-wals-in-manifest write-buffer-limit
    """,
    "security": "ca-path cert-allowed-cn cert-path key-path redact-info-log",
    "security.encryption": """
        data-encryption-method data-key-rotation-period enable-file-dictionary-log
        file-dictionary-rewrite-threshold
    """,
    "security.encryption.master-key": "type",
    "security.encryption.previous-master-key": "type",
    "server": """
        addr advertise-addr advertise-status-addr background-thread-count concurrent-recv-snap-limit
        concurrent-send-snap-limit enable-request-batch end-point-batch-row-limit
        end-point-enable-batch-if-possible end-point-max-concurrency end-point-memory-quota
        end-point-perf-level end-point-recursion-limit end-point-request-max-handle-duration
        end-point-slow-log-threshold end-point-stream-batch-row-limit end-point-stream-channel-size
        forward-max-connections-per-address graceful-shutdown-timeout grpc-compression-type grpc-concurrency
        grpc-concurrent-stream grpc-gzip-compression-level grpc-keepalive-time grpc-keepalive-timeout
        grpc-memory-pool-quota grpc-min-message-size-to-compress grpc-raft-conn-num
        grpc-stream-initial-window-size health-feedback-interval heavy-load-threshold heavy-load-wait-duration
        labels max-grpc-send-msg-len raft-client-grpc-send-msg-buffer raft-client-queue-size
        raft-msg-max-batch-size reject-messages-on-memory-ratio simplify-metrics snap-io-max-bytes-per-sec
        snap-max-total-size snap-min-ingest-size stats-concurrency status-addr status-thread-pool-size
    """,
    "split": """
        byte-threshold detect-times grpc-thread-cpu-overload-threshold-ratio qps-threshold
        region-cpu-overload-threshold-ratio sample-num sample-threshold split-balance-score
        split-contained-score unified-read-pool-thread-cpu-overload-threshold-ratio
    """,
    "storage": """
        api-version background-error-recovery-window data-dir enable-async-apply-prewrite enable-ttl engine
        gc-ratio-threshold max-key-size memory-quota reserve-raft-space reserve-space scheduler-concurrency
        scheduler-pending-write-threshold scheduler-worker-pool-size ttl-check-poll-interval
        txn-status-cache-capacity
    """,
    "storage.block-cache": """
        capacity high-pri-pool-ratio low-pri-pool-ratio memory-allocator num-shard-bits shared
        strict-capacity-limit
    """,
    "storage.flow-control": """
        enable hard-pending-compaction-bytes-limit l0-files-threshold memtables-threshold
        soft-pending-compaction-bytes-limit
    """,
    "storage.io-rate-limit": """
        compaction-priority export-priority flush-priority foreground-read-priority foreground-write-priority
        gc-priority import-priority level-zero-compaction-priority load-balance-priority max-bytes-per-sec
        mode other-priority replication-priority strict
    """,
    "storage.max-ts": "action-on-invalid-update cache-sync-interval max-drift",
}

_NOT_SHOWN: Final = {
    "": "enable-io-snoop",
    "raftstore": """
        allow-remove-leader allow-unsafe-vote-after-start apply-yield-duration check-peers-availability-interval
        check-request-snapshot-interval check-then-compact-force-bottommost-level check-then-compact-top-n
        clean-stale-peer-delay compaction-filter-enabled dev-assert disk-hang-timeout
        enable-v2-compatible-learner inspect-cpu-util-thd inspect-interval inspect-kvdb-interval
        inspect-network-interval leader-transfer-max-log-lag max-manual-flush-rate merge-max-log-gap
        min-pending-apply-region-count raft-base-tick-interval raft-election-timeout-ticks raft-heartbeat-ticks
        raft-log-reserve-max-ticks raft-max-election-timeout-ticks raft-min-election-timeout-ticks
        raft-msg-flush-interval raft-reject-transfer-leader-duration region-compact-check-interval
        region-compact-check-step region-compact-min-redundant-rows region-compact-min-tombstones
        region-compact-redundant-rows-percent region-compact-tombstones-percent region-max-size
        region-split-size report-region-flow-interval right-derive-when-split slow-trend-network-io-factor
        slow-trend-unsensitive-cause slow-trend-unsensitive-result unsafe-disable-check-quorum use-delete-range
    """,
    "security": "cert-allowed-san",
    "server": "end-point-max-bg-concurrency",
}
"""Options that TiKV also reads. Sources: its etc/config-template.toml and components/raftstore/src/store/config.rs."""


def _tables() -> Iterator[tuple[str, str]]:
    """Yield tables with some of their options."""
    yield from _TABLES.items()
    yield from _NOT_SHOWN.items()
    for database in ("raftdb", "rocksdb"):
        yield database, _DATABASE
        yield f"{database}.titan", _DATABASE_TITAN
    for family in ("raftdb.defaultcf", "rocksdb.defaultcf", "rocksdb.lockcf", "rocksdb.raftcf", "rocksdb.writecf"):
        yield family, _FAMILY
        yield f"{family}.titan", _FAMILY_TITAN


KNOWN: Final = frozenset(f"{table}.{name}".lstrip(".") for table, names in _tables() for name in names.split())
"""All options that a file may contain, with or without effect here."""


# --- store config -----------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StoreServerConfig(StoreOptions):
    """Options of a store in a cluster."""

    pd: tuple[str, ...] = ("127.0.0.1:2379",)
    """PD's addresses."""

    advertise_addr: str | None = None
    """Address for clients and other stores. None: the address on which the store listens."""

    advertise_status_addr: str | None = None
    labels: tuple[tuple[str, str], ...] = ()
    """Location of the store, for PD: pairs such as ("zone", "a")."""

    region_split_size_bytes: int = 96 << 20
    region_split_keys: int = 960_000
    timing: Timing = dataclasses.field(default_factory=Timing)
    log_limits: LogLimits = dataclasses.field(default_factory=LogLimits)
    pd_timeout: float = 30.0
    """Seconds to wait for PD at the start."""

    def check(self) -> None:
        """Raise ConfigError if an option is invalid."""
        StoreOptions.check(self)
        if self.tls is not None and (self.tls.cert is None or self.tls.key is None):
            raise ConfigError("TLS needs a certificate and a key: give both security.cert-path and security.key-path")
        if not self.pd:
            raise ConfigError("pd-endpoints is empty: name PD's address")
        if self.region_split_size_bytes < 1 or self.region_split_keys < 1:
            raise ConfigError("region-split-size and region-split-keys must be positive")
        self.timing.check()
        told = {"addr": self.advertise_addr, "status_addr": self.advertise_status_addr}
        for option, advertised in told.items():
            address = getattr(self, option)
            if address is not None:
                advertise = None if advertised else f"advertise-{option.replace('_', '-')}"
                check_exposure(
                    option.replace("_", "-"), address, tls=self.tls, insecure=self.insecure, advertise=advertise
                )


def _endpoints(name: str, value: object) -> tuple[str, ...]:
    return tuple(part.strip() for part in texts(name, value) if part.strip())


def _labels(name: str, value: object) -> tuple[tuple[str, str], ...]:
    if isinstance(value, str):
        pairs = [part.partition("=") for part in value.split(",") if part]
        if not all(key and mark and label for key, mark, label in pairs):
            raise fail(name, "labels such as 'zone=a,host=one'", value)
        return tuple((key, label) for key, _, label in pairs)
    if not isinstance(value, dict):
        raise fail(name, "a table of labels", value)
    return tuple((str(key), str(label)) for key, label in value.items())


_positive: Final = functools.partial(count, least=1)


_PLACES: Final[Options] = {
    "pd.endpoints": ("pd", _endpoints),
    "storage.data-dir": ("path", text),
    "server.addr": ("addr", checked_address),
    "server.advertise-addr": ("advertise_addr", checked_address),
    "server.status-addr": ("status_addr", checked_address),
    "server.advertise-status-addr": ("advertise_status_addr", checked_address),
    "server.labels": ("labels", _labels),
    "coprocessor.region-split-size": ("region_split_size_bytes", size_bytes),
    "coprocessor.region-split-keys": ("region_split_keys", _positive),
}
_OF_TIMING: Final[Options] = {
    "raftstore.raft-base-tick-interval": ("tick_s", duration_s),
    "raftstore.raft-election-timeout-ticks": ("election_ticks", _positive),
    "raftstore.raft-heartbeat-ticks": ("heartbeat_ticks", _positive),
}
_OF_LOG: Final[Options] = {
    "raftstore.raft-log-gc-count-limit": ("entries", _positive),
    "raftstore.raft-log-gc-size-limit": ("size_bytes", size_bytes),
}
_OF_FEED: Final[Options] = {
    "cdc.min-ts-interval": ("min_ts_interval_s", duration_s),
    "cdc.sink-memory-quota": ("memory_quota_bytes", size_bytes),
    "cdc.incremental-scan-concurrency-limit": ("scan_limit", _positive),
}
_OF_TLS: Final = tls_options("security.ca-path")
_API: Final = frozenset(("storage.api-version", "storage.enable-ttl"))
_OLD: Final = "raft-store."
OPTIONS: Final = KNOWN | {_OLD + name.partition(".")[2] for name in KNOWN if name.startswith("raftstore.")}
"""The names that a configuration file may contain."""


def gather_store_config(path: str | None, flags: Mapping[str, object], *, insecure: bool = False) -> StoreServerConfig:
    """Return the configuration from a file and from flags, which have the same names. Raises ConfigError, OSError."""
    found = {} if path is None else read_toml(path, OPTIONS)
    values = {name.replace(_OLD, "raftstore.", 1) if name.startswith(_OLD) else name: found[name] for name in found}
    warn_of_unused(path, values, {*_PLACES, *_OF_TIMING, *_OF_LOG, *_OF_FEED, *_OF_TLS, *_API})
    values |= flags
    return StoreServerConfig(
        **{name: value for name, value in fields(values, _PLACES).items() if value != ""},
        timing=Timing(**fields(values, _OF_TIMING)),
        log_limits=LogLimits(**fields(values, _OF_LOG)),
        feed=FeedSettings(**fields(values, _OF_FEED)),
        api_version=_api_version(values),
        tls=tls_of(values, _OF_TLS),
        insecure=insecure,
    )


def _api_version(values: Mapping[str, object]) -> str | None:
    """Return the version for `storage.api-version` (1 or 2) and `storage.enable-ttl`, or None without either option."""
    if not _API & values.keys():
        return None
    number, with_ttl = values.get("storage.api-version", 1), values.get("storage.enable-ttl", False)
    if number not in (1, 2):
        raise fail("storage.api-version", "1 or 2", number)
    if number == 2:
        if with_ttl is False and "storage.enable-ttl" in values:
            raise ConfigError("storage.enable-ttl must be true with storage.api-version = 2, as in TiKV")
        return "2"
    return "1ttl" if with_ttl else "1"
