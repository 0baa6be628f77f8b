"""The options of a real PD with their defaults, in the form of ``/pd/api/v1/config/default``.

Strings such as ``"true"`` and ``"30m0s"`` are strings there, too. Most options have no effect in this PD, but its
configuration files and API accept them, so that the same files and tools work. Source: responses of PD 9.0.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

DEFAULTS: Final[dict[str, Any]] = {
    "client-urls": "http://127.0.0.1:2379",
    "peer-urls": "http://127.0.0.1:2380",
    "advertise-client-urls": "http://127.0.0.1:2379",
    "advertise-peer-urls": "http://127.0.0.1:2380",
    "name": "pd",
    "data-dir": "default.pd",
    "force-new-cluster": False,
    "enable-grpc-gateway": True,
    "initial-cluster": "pd=http://127.0.0.1:2380",
    "initial-cluster-state": "new",
    "initial-cluster-token": "pd-cluster",
    "join": "",
    "lease": 5,
    "log": {
        "level": "info",
        "format": "text",
        "disable-timestamp": False,
        "file": {"filename": "", "max-size": 0, "max-days": 0, "max-backups": 0},
        "development": False,
        "disable-caller": False,
        "disable-stacktrace": False,
        "disable-error-verbose": True,
        "sampling": None,
        "error-output-path": "",
    },
    "max-concurrent-tso-proxy-streamings": 5000,
    "tso-proxy-recv-from-client-timeout": "1h0m0s",
    "tso-save-interval": "5s",
    "tso-update-physical-interval": "50ms",
    "enable-local-tso": False,
    "metric": {"job": "pd", "address": "", "interval": "15s"},
    "schedule": {
        "max-snapshot-count": 64,
        "max-pending-peer-count": 64,
        "max-merge-region-size": 54,
        "max-merge-region-keys": 540000,
        "split-merge-interval": "1h0m0s",
        "switch-witness-interval": "1h0m0s",
        "enable-one-way-merge": "false",
        "enable-cross-table-merge": "true",
        "patrol-region-interval": "10ms",
        "max-store-down-time": "30m0s",
        "max-store-preparing-time": "48h0m0s",
        "leader-schedule-limit": 4,
        "leader-schedule-policy": "count",
        "region-schedule-limit": 2048,
        "witness-schedule-limit": 4,
        "replica-schedule-limit": 64,
        "merge-schedule-limit": 8,
        "hot-region-schedule-limit": 4,
        "affinity-schedule-limit": 0,
        "split-scatter-schedule-limit": 4,
        "hot-region-cache-hits-threshold": 3,
        "default-store-limit": {"add-peer": 15, "remove-peer": 15},
        "store-limit": {},
        "tolerant-size-ratio": 0,
        "low-space-ratio": 0.8,
        "high-space-ratio": 0.7,
        "region-score-formula-version": "v2",
        "scheduler-max-waiting-operator": 5,
        "enable-remove-down-replica": "true",
        "enable-replace-offline-replica": "true",
        "enable-make-up-replica": "true",
        "enable-remove-extra-replica": "true",
        "enable-location-replacement": "true",
        "enable-debug-metrics": "false",
        "enable-joint-consensus": "true",
        "enable-tikv-split-region": "true",
        "enable-heartbeat-breakdown-metrics": "true",
        "enable-heartbeat-concurrent-runner": "true",
        "schedulers-v2": [
            {"type": "balance-region", "args": None, "disable": False, "args-payload": ""},
            {"type": "balance-leader", "args": None, "disable": False, "args-payload": ""},
            {"type": "hot-region", "args": None, "disable": False, "args-payload": ""},
            {"type": "evict-slow-store", "args": None, "disable": False, "args-payload": ""},
            {"type": "evict-stopping-store", "args": None, "disable": False, "args-payload": ""},
        ],
        "hot-regions-write-interval": "10m0s",
        "hot-regions-reserved-days": 7,
        "max-movable-hot-peer-size": 512,
        "enable-diagnostic": "true",
        "enable-witness": "false",
        "slow-store-evicting-affected-store-ratio-threshold": 0.3,
        "store-limit-version": "v1",
        "patrol-region-worker-count": 1,
        "max-affinity-merge-region-size": 256,
    },
    "replication": {
        "max-replicas": 3,
        "location-labels": "",
        "strictly-match-label": "false",
        "enable-placement-rules": "true",
        "enable-placement-rules-cache": "false",
        "isolation-level": "",
    },
    "pd-server": {
        "use-region-storage": "true",
        "max-gap-reset-ts": "24h0m0s",
        "key-type": "table",
        "runtime-services": "",
        "metric-storage": "",
        "dashboard-address": "auto",
        "flow-round-by-digit": 3,
        "min-resolved-ts-persistence-interval": "1s",
        "server-memory-limit": 0,
        "server-memory-limit-gc-trigger": 0.7,
        "enable-gogc-tuner": "true",
        "gc-tuner-threshold": 0.6,
        "block-safe-point-v1": "false",
    },
    "cluster-version": "0.0.0",
    "labels": {},
    "quota-backend-bytes": "8GiB",
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention-v2": "1h",
    "tick-interval": "500ms",
    "election-interval": "3s",
    "enable-prevote": True,
    "max-request-bytes": 157286400,
    "security": {
        "cacert-path": "",
        "cert-path": "",
        "key-path": "",
        "cert-allowed-cn": None,
        "redact-info-log": False,
        "encryption": {
            "data-encryption-method": "plaintext",
            "data-key-rotation-period": "168h0m0s",
            "master-key": {"type": "plaintext", "key-id": "", "region": "", "endpoint": "", "path": ""},
        },
    },
    "label-property": {},
    "dashboard": {
        "tidb-cacert-path": "",
        "tidb-cert-path": "",
        "tidb-key-path": "",
        "public-path-prefix": "",
        "temp-dir": "",
        "internal-proxy": False,
        "enable-telemetry": False,
        "enable-experimental": False,
        "disable-custom-prom-addr": False,
    },
    "replication-mode": {
        "replication-mode": "majority",
        "dr-auto-sync": {
            "label-key": "",
            "primary": "",
            "dr": "",
            "primary-replicas": 0,
            "dr-replicas": 0,
            "wait-store-timeout": "1m0s",
            "wait-recover-timeout": "0s",
            "pause-region-split": "false",
        },
    },
    "keyspace": {
        "pre-alloc": None,
        "wait-region-split": True,
        "wait-region-split-timeout": "30s",
        "check-region-split-interval": "50ms",
        "meta-service-groups": None,
    },
    "micro-service": {
        "enable-scheduling-fallback": "true",
        "enable-tso-dynamic-switching": "false",
        "enable-resource-manager-fallback": "true",
    },
    "controller": {
        "degraded-mode-wait-duration": "0s",
        "ltb-max-wait-duration": "30s",
        "ltb-token-rpc-max-delay": "1s",
        "request-unit": {
            "read-base-cost": 0.125,
            "read-per-batch-base-cost": 0.5,
            "read-cost-per-byte": 1.52587890625e-05,
            "write-base-cost": 1,
            "write-per-batch-base-cost": 1,
            "write-cost-per-byte": 0.0009765625,
            "read-cpu-ms-cost": 0.3333333333333333,
        },
        "enable-controller-trace-log": "false",
        "push-metrics-address": "",
        "push-metrics-interval": "0s",
    },
    "metering": {"type": "", "region": "", "bucket": "", "endpoint": "", "localfs": None},
}

_WHOLE: Final = ("schedule.default-store-limit", "schedule.store-limit", "label-property", "labels")


def flat(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the options of nested tables with their dotted names."""
    for key, value in table.items():
        name = prefix + key
        if isinstance(value, dict) and name not in _WHOLE:
            yield from flat(value, f"{name}.")
        else:
            yield name, value


KNOWN: Final = frozenset(name for name, _ in flat(DEFAULTS)) | {"pd-server.trace-region-flow"}
"""The dotted names in configuration files."""
