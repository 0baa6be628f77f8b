# `make generate` writes this file from settings/client_config.py:ClientConfig. Do not edit it.
"""The keyword options of clients, for type checkers and editors. `ClientConfig` describes and checks each option."""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypedDict

from pytikv.calls.interceptors import Interceptor
from pytikv.rt.tls import TLS
from pytikv.settings import policies
from pytikv.settings.client_config import DefaultDiskFull, DefaultIsolation, Priority, ReplicaRead

LabelsLike = Mapping[str, str] | Sequence[tuple[str, str]]


class ViewOptions(TypedDict, total=False):
    """Keywords of `with_options` of every client, besides its named arguments."""

    service_class: str | None
    rpc_timeout: float | None
    match_labels: LabelsLike | None
    request_source: str | None
    resource_group: str | None
    resource_group_tag: bytes | None
    batch_concurrency: int | None
    share_requests: bool | None
    sync: bool | None
    isolation: DefaultIsolation | None
    causal: bool | None
    max_entry_bytes: int | None
    max_txn_bytes: int | None
    strict: bool | None
    disk_full: DefaultDiskFull | None


class RawViewOptions(ViewOptions, total=False):
    """Keywords of `RawClient.with_options`, besides its named arguments."""

    retry_lost_writes: bool | None
    max_key_size: int | None
    batch_put_bytes: int | None
    batch_keys: int | None


class ConnectOptions(TypedDict, total=False):
    """Keywords of `connect`: the fields of `ClientConfig`, and `config`, the path of a TOML file with options."""

    config: str | os.PathLike[str]
    api_version: int | None
    keyspace: str | None
    tls: TLS | Mapping[str, Any] | None
    tls_server_name: str | None
    timeout: float
    sla: Mapping[str, float]
    service_class: str | None
    token_provider: Callable[[], Any] | None
    token_without_tls: bool
    rpc_timeout: float
    connect_timeout: float
    pd_timeout: float
    use_query_region: bool
    grpc_concurrency: int
    max_connections: int
    idle_timeout: float
    keepalive_time: float
    keepalive_timeout: float
    max_message_bytes: int
    background_worker_size: int
    replica_read: ReplicaRead
    match_labels: LabelsLike
    retry_lost_writes: bool
    atomic: bool
    max_key_size: int
    cf: str
    ttl: bool | None
    cas_delete: bool
    retry: policies.RetryPolicy | Mapping[str, Any] | None
    retry_budget: policies.RetryBudgetPolicy | Mapping[str, Any] | bool | float | None
    breaker: policies.BreakerPolicy | Mapping[str, Any] | bool | None
    bulkhead: policies.BulkheadPolicy | Mapping[str, Any] | bool | int | None
    adaptive_limit: policies.LimitPolicy | Mapping[str, Any] | bool | None
    hedge_after_ms: policies.HedgeAfter | None
    hedge_ratio: float
    interceptors: Interceptor | Sequence[Interceptor]
    priority: Priority
    request_source: str
    resource_group: str
    resource_control: bool
    resource_group_tag: bytes
    batch_put_bytes: int
    batch_keys: int
    batch_concurrency: int
    share_requests: bool
    sync: bool
    metrics: bool
    tracing: bool
    slow_log: float | None
    gc_interval: float | None
    gc_life_time: float | None
    forwarding: bool
    addresses: Mapping[str, str] | Sequence[tuple[str, str]] | str
    isolation: DefaultIsolation
    causal: bool
    max_entry_bytes: int
    max_txn_bytes: int
    strict: bool
    disk_full: DefaultDiskFull
