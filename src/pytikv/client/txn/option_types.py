# `make generate` writes this file from client/txn/options.py. Do not edit it.
"""The keyword options of transactions and snapshots, for type checkers and editors.

`TxnOptions` and `ReadOptions` describe and check each option.
"""

from collections.abc import Callable
from typing import TypedDict

from pytikv.client.txn.options import AssertionLevel, DiskFull, Isolation, TxnIsolation
from pytikv.settings.client_config import Priority, ReplicaRead


class SnapshotOptions(TypedDict, total=False):
    """Keywords of `snapshot`: the fields of `ReadOptions`."""

    isolation: Isolation
    priority: Priority | None
    replica_read: ReplicaRead | None
    stale_read: bool
    not_fill_cache: bool
    cache: bool
    keys_only: bool
    sample_step: int
    task_id: int
    request_source: str | None
    resource_group_tag: bytes | None


class TransactionOptions(TypedDict, total=False):
    """Keywords of `begin` and `run` besides `pessimistic`: the fields of `TxnOptions`."""

    isolation: TxnIsolation
    priority: Priority | None
    start_ts: int | None
    async_commit: bool
    one_pc: bool
    causal: bool
    async_commit_keys: int
    async_commit_bytes: int
    async_commit_window_ms: int
    commit_wait_until: int | None
    commit_wait_timeout_ms: int
    commit_ts_check: Callable[[int], bool] | None
    lock_ttl_ms: int | None
    fair_locking: bool
    pipelined: bool
    max_entry_bytes: int
    max_txn_bytes: int
    flush_keys: int
    flush_bytes: int
    presplit_keys: int
    assertions: AssertionLevel
    disk_full: DiskFull
    txn_source: int
    replica_read: ReplicaRead | None
    not_fill_cache: bool
    cache: bool
    task_id: int
    request_source: str | None
    resource_group_tag: bytes | None
