"""`ClientConfig`, the options of a client, and where their values come from.

The first source that has an option wins: keyword arguments of `connect`, the query of the URL, the environment
(``PYTIKV_TIMEOUT=1.5``), a TOML file (``config="pytikv.toml"`` or ``PYTIKV_CONFIG``), the default. Names may use `-`
instead of `_`, as TiKV's do (``grpc-concurrency = 16``). An option with fields is a table in TOML (``[tls]``),
`?tls.ca=...` in the URL and ``PYTIKV_TLS__CA`` in the environment; fields from several sources are combined.
`settings.kinds` converts text. `ClientConfig` checks every value itself, so no invalid configuration exists.

A wrong value raises `ConfigError` with its location (file and line, variable, URL parameter) and the allowed values. An
unknown option suggests similar options. In the environment, unknown names are only refused if they are very similar to
an option, because other programs may use the prefix. Messages never repeat a value that may be secret.
"""

import dataclasses
import functools
import os
from collections.abc import Callable, Mapping
from dataclasses import field
from typing import Any, Final, Literal, NamedTuple, get_args

from pytikv.calls.interceptors import Interceptor
from pytikv.calls.service_classes import Sla
from pytikv.codec.api import MAX_KEY_SIZE
from pytikv.errors import ConfigError
from pytikv.rt.tls import TLS
from pytikv.settings import kinds, places, policies
from pytikv.settings.addresses import Addresses, addresses_kind
from pytikv.settings.kinds import Labels

ReplicaRead = Literal["leader", "follower", "mixed", "prefer_leader", "closest", "learner"]
Priority = Literal["low", "normal", "high"]
DefaultDiskFull = Literal["not_allowed", "almost_full"]
DefaultIsolation = Literal["SI", "serializable"]

MAX_ENTRY_BYTES: Final = 6 << 20
MAX_TXN_BYTES: Final = 100 << 20
"""The default size limits of a transaction, as in TiDB."""

_TLS_PATHS: Final = ("ca", "cert", "key")
_SLA: Final = "names with seconds between 0.001 and 86400, such as {'core': 0.05} or 'core=0.05'"


def _read_sla(name: str, value: Any) -> Sla:
    if isinstance(value, Sla):
        return value
    if isinstance(value, str) or value == ():
        value = dict(kinds.pairs(name, value, _SLA))
    if not isinstance(value, Mapping) or not all(isinstance(key, str) and key for key in value):
        raise kinds.fail(name, _SLA, value)
    return Sla({key: kinds.seconds()(f"{name}.{key}", given) for key, given in value.items()})


_TLS: Final = kinds.record(TLS, checks=dict.fromkeys(_TLS_PATHS, kinds.text))
_SLA_KIND: Final = kinds.Kind(_SLA, _read_sla, is_table=True)


def _read_interceptors(name: str, value: Any) -> tuple[Interceptor, ...]:
    given = tuple(value) if isinstance(value, (tuple, list)) else (value,)
    return tuple(_INTERCEPTOR(name, one) for one in given)


_INTERCEPTOR: Final = kinds.function("functions `async def (rpc, proceed) -> bytes`")
_INTERCEPTORS: Final = kinds.Kind(_INTERCEPTOR.allowed, _read_interceptors)
_PROVIDER: Final = kinds.function("a callable that returns the user token")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class ClientConfig(kinds.Checked):
    """All options of a client. Each is a keyword of `connect`, a parameter of the URL and a key of the TOML file.

    Raises `ConfigError` for a value of the wrong type or out of range.
    """

    api_version: int | None = field(default=None, metadata=kinds.kind(kinds.version))
    """API version of the data, 1 or 2. By default, clients take the version from the stores. If no store responds while
    they connect, they assume version 1, and check this assumption before their first request. A new embedded store gets
    version 2. Stores in v1ttl mode have version 1. If the stores have another version than you give, the client raises
    ConfigError."""

    keyspace: str | None = field(default=None, metadata=kinds.kind(kinds.text))
    """Name of the keyspace (API v2 only). None is the default keyspace. You can also give the name as the path of the
    URL."""

    tls: TLS | None = field(default=None, metadata=kinds.kind(_TLS))
    """Files for TLS, or None for plaintext. In the URL: `?ca=...&cert=...&key=...`."""

    tls_server_name: str | None = field(default=None, metadata=kinds.kind(kinds.text))
    """Name that the servers' certificates must contain. With None, a certificate must contain the host name to which
    the client connects."""

    timeout: float = field(default=30.0, metadata=kinds.kind(kinds.seconds(), view="all"))
    """Seconds that a call may take, including all its retries. In a scan, the limit applies to each page separately.
    `pytikv.deadline` can shorten the limit. The default is long enough for new leaders to be elected after a store
    failed. The timeout also limits `connect`, which gives up after at most 10 s if no member of PD responds."""

    sla: Sla = field(default=(), metadata=kinds.kind(_SLA_KIND))  # type: ignore[assignment]  # converted by the check
    """Time limits for named kinds of calls, which are called service classes. The value pairs the name of each class
    with the seconds that its calls may take, as in `{"core": 0.05, "background": 0.2}`. In a URL or the environment,
    write `core=0.05,background=0.2`, and in the TOML file write a table `[sla]`. Use `client.sla` to change the limits
    at run time."""

    service_class: str | None = field(default=None, metadata=kinds.kind(kinds.text, view="all"))
    """Service class of the client's calls. The time limit that `sla` gives for this class is used instead of `timeout`.
    Inside a block of `pytikv.context(service_class=...)`, the block's class is used instead."""

    token_provider: Callable[[], Any] | None = field(default=None, metadata=kinds.kind(_PROVIDER))
    """Function that returns the token with which the client authenticates, or a pair of the token and the Unix time at
    which it expires. In asyncio clients a coroutine function is allowed. The function is called again before the token
    expires."""

    token_without_tls: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether the token of `token_provider` or a `user_token` may be sent to another machine without TLS. Set it only
    if something else encrypts the connections, such as a service mesh. Loopback addresses do not need it."""

    rpc_timeout: float = field(default=5.0, metadata=kinds.kind(kinds.seconds(), view="all"))
    """Seconds that one request to a store may take before it counts as lost. The time in which a large request is
    being sent, or a response is being received, does not count. There are two exceptions. A compare_and_swap, or a
    request over a range of keys such as a scan, may take all the time that its call has left. And if a request to a
    store has already timed out once in a call, the next request to that store may take nine tenths of the time that the
    call has left."""

    connect_timeout: float = field(default=3.0, metadata=kinds.kind(kinds.seconds()))
    """Seconds that opening a connection may take, including the TLS handshake."""

    pd_timeout: float = field(default=3.0, metadata=kinds.kind(kinds.seconds()))
    """Seconds that one request to PD may take before the client asks the next member of PD."""

    use_query_region: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether the client asks PD for the locations of several regions in one message, if it needs them at the same
    time. Shared messages reduce the load on PD, but do not make a single look-up faster. If PD does not support them,
    the client sends one request for each look-up."""

    grpc_concurrency: int = field(default=8, metadata=kinds.kind(kinds.integer(1, 64)))
    """Connections to each store in asyncio clients (a blocking client has one connection for each thread that is making
    a call)."""

    max_connections: int = field(default=256, metadata=kinds.kind(kinds.integer(1, 65_536)))
    """Number of connections that one client may have open, to all stores together. When all connections are busy,
    further calls wait for a free connection. If the client's permanent streams to PD occupy all connections, the client
    opens one connection more than this number. Each watch has its own connection to each store, in addition to this
    number. Calls that are waiting for a lock occupy at most half of the connections. Any further calls that wait for a
    lock share one additional connection to each store, which also keeps the locks of long transactions alive."""

    idle_timeout: float = field(default=60.0, metadata=kinds.kind(kinds.seconds()))
    """Seconds after which an unused connection is closed."""

    keepalive_time: float = field(default=10.0, metadata=kinds.kind(kinds.seconds(1.0)))
    """Seconds that a connection with running calls may be silent before the client tests it with a ping."""

    keepalive_timeout: float = field(default=3.0, metadata=kinds.kind(kinds.seconds(0.05)))
    """Seconds to wait for the response to the ping of `keepalive_time` before the connection counts as dead."""

    max_message_bytes: int = field(default=1 << 31, metadata=kinds.kind(kinds.integer(1 << 16, 1 << 31)))
    """Size of the largest message accepted from a server. TiKV combines up to 128 responses in one message. If the
    combined message is too large, the client repeats each of these requests separately. A single response over the
    limit raises ConfigError."""

    background_worker_size: int = field(default=4, metadata=kinds.kind(kinds.integer(1, 256)))
    """Number of requests to one region that run at once in the background, to finish commits and to remove locks. If
    more than eight regions of one store have such work, each region may get fewer requests, but at least one. The
    heartbeats that keep locks alive do not count towards this limit."""

    replica_read: ReplicaRead = field(
        default="leader", metadata=kinds.kind(kinds.choice(*get_args(ReplicaRead)), view="all")
    )
    """Which replicas serve reads. With every value of this option, a read sees all earlier writes, because a replica
    that is not the leader checks with the leader first. `closest` chooses a replica whose store has the `match_labels`,
    or the leader if there is no such replica. `learner` chooses a replica that has no vote in elections, or any replica
    if there is no learner. With any value but `leader`, reads avoid slow and unreachable stores."""

    match_labels: Labels = field(default=(), metadata=kinds.kind(kinds.labels, view="all"))
    """Labels of the stores to prefer for replica reads, such as `{"zone": "z1"}`. In a URL or the environment, write
    `zone=z1,host=h2`."""

    retry_lost_writes: bool = field(default=False, metadata=kinds.kind(kinds.boolean, view="raw"))
    """Whether a raw put, a raw delete or `unsafe_destroy_range` is resent if its response is lost. If False, the call
    raises an error with the outcome UNDETERMINED, which means that the write may or may not have happened. True is
    unsafe if another client writes the same keys: the write may take effect twice, and the second time undo what that
    client wrote in between. A write that `forwarding` has sent through another store is never sent again, and always
    raises that error if its response is lost."""

    atomic: bool = field(default=True, metadata=kinds.kind(kinds.boolean, view="raw"))
    """Whether the store runs the raw writes to a key one after another (TiKV's `for_cas`). False is faster, but unsafe
    for keys that any client updates by compare-and-swap: `compare_and_swap`, `add`, `increment` or `expire` can then
    undo a concurrent `put` or `delete` of the same key, and neither call raises an error."""

    max_key_size: int = field(default=MAX_KEY_SIZE, metadata=kinds.kind(kinds.integer(16, 8 << 20), view="raw"))
    """Size in bytes of the longest raw key that the client writes. With API v2, four of these bytes are the prefix of
    the keyspace. A put or swap of a longer key raises InvalidArgument before anything is sent. Set this option to the
    stores' `storage.max-key-size` if you have changed that. TiKV does not check its limit in atomic writes, so with a
    larger value it stores keys that other clients and tools cannot write. Reads and deletes accept keys of any size."""

    cf: str = field(default="", metadata=kinds.kind(kinds.text, view="raw"))
    """Column family of raw data, API v1 only: `default` (also the empty name), `lock` or `write`. In a cluster, `lock`
    and `write` can only be read, because they belong to transactions."""

    ttl: bool | None = field(default=None, metadata=kinds.kind(kinds.boolean))
    """Whether the stores support raw keys with a time to live (TTL). With None, the client asks the stores when it
    needs to know."""

    cas_delete: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether the client trusts the stores to delete a key with compare_and_swap. TiKV builds after 9.0.0-beta.2
    support such a deletion. In the build 9.0.0-beta.2, the request seems to succeed but the key stays. So with False,
    the client reads the key after each such deletion, and raises UnsupportedByServer if the key still has its value.
    With a TiKV older than 9.0.0-beta.2, the deletion always raises that error."""

    retry: policies.RetryPolicy | None = field(default=None, metadata=kinds.kind(policies.retry_kind))
    """How calls are retried: the number of attempts, and the waits after each kind of error. With None, calls are
    retried with the default waits until their deadline."""

    retry_budget: policies.RetryBudgetPolicy | None = field(
        default=None, metadata=kinds.kind(policies.retry_budget_kind)
    )
    """Limit on the retries that all calls of a client may make together. If you give a number, it is the ratio of
    retries to responses: 0.1 allows one retry per ten responses. None: no limit. A client that you derive with
    `with_options` uses the same budget as the original client."""

    breaker: policies.BreakerPolicy | None = field(default=None, metadata=kinds.kind(policies.breaker_kind))
    """Circuit breaker for each store and PD member. After too many failed or slow requests, the next requests fail at
    once (`CircuitOpen`) or go to other replicas. `on` enables the breakers with the defaults of `BreakerPolicy`. None:
    off. A client that you derive with `with_options` uses the same breakers as the original client."""

    bulkhead: policies.BulkheadPolicy | None = field(default=None, metadata=kinds.kind(policies.bulkhead_kind))
    """Limits on the number of requests that may run at one server, and on the number that may wait for that server.
    Further requests raise `Overloaded`. If you give a number, it sets the limit on running requests, `max_in_flight`.
    None: no limit. The requests of a client that you derive with `with_options` count towards the limits of the
    original client."""

    adaptive_limit: policies.LimitPolicy | None = field(default=None, metadata=kinds.kind(policies.limit_kind))
    """Like `bulkhead`, but the number of running requests adapts to the latency of each server. `on` enables the limit
    with the defaults of `LimitPolicy`. None: off. The requests of a client that you derive with `with_options` count
    towards the limit of the original client."""

    hedge_after_ms: policies.HedgeAfter | None = field(default=None, metadata=kinds.kind(policies.hedge_kind))
    """Milliseconds after which a read without a response is also sent to another replica. The client uses whichever
    response arrives first. `"p95"` means the time within which 95 % of such reads get their response. Both replicas
    return up-to-date data. This option never sends a write twice. While the leader's store has problems, reads go to
    other replicas without this delay. None: off."""

    hedge_ratio: float = field(default=0.1, metadata=kinds.kind(kinds.number(0.001, 1.0)))
    """Largest fraction of all reads that `hedge_after_ms` may send a second time."""

    interceptors: tuple[Interceptor, ...] = field(default=(), metadata=kinds.kind(_INTERCEPTORS))
    """Functions that wrap every request to a store. The first function is the outermost; see `pytikv.RpcInfo`. A client
    that you derive with `with_options` uses the same functions. An embedded store gets no requests, and refuses
    the option."""

    priority: Priority = field(default="normal", metadata=kinds.kind(kinds.choice("low", "normal", "high"), view="all"))
    """Priority of the requests in the queues of the stores."""

    request_source: str = field(default="", metadata=kinds.kind(kinds.text, view="all"))
    """Label that identifies the sender of the requests in the metrics of the stores. If it is empty, the label is
    `external_pytikv`."""

    resource_group: str = field(default="", metadata=kinds.kind(kinds.text, view="all"))
    """Name of the resource group whose quota the requests use."""

    resource_control: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether the client enforces the quota of its resource group. If True, each call waits until PD has granted the
    group enough request units for that call. If False, the client does not wait, and only sends the name of the group
    to the stores."""

    resource_group_tag: bytes = field(default=b"", metadata=kinds.kind(kinds.utf8, view="all"))
    """Tag under which the stores record the resources that the requests use."""

    batch_put_bytes: int = field(default=16 << 10, metadata=kinds.kind(kinds.integer(1, 8 << 20), view="raw"))
    """Size of one request of `batch_put`, in bytes of keys and values. Larger batches are split into several
    requests."""

    batch_keys: int = field(default=512, metadata=kinds.kind(kinds.integer(1, 65_536), view="raw"))
    """Number of keys in one request of a batch call. Larger batches are split into several requests."""

    batch_concurrency: int = field(default=128, metadata=kinds.kind(kinds.integer(1, 4096), view="all"))
    """Number of requests of one batch that run at once."""

    share_requests: bool = field(default=True, metadata=kinds.kind(kinds.boolean, view="all"))
    """Whether concurrent calls of an asyncio client may share a request to a store. This applies to raw gets and puts,
    and to reads and writes with the client, such as `db.put(key, value)` and `table.get(db, key)`. Results and errors
    stay the same, but a watch reports writes that have shared a request as one transaction."""

    sync: bool = field(default=True, metadata=kinds.kind(kinds.boolean, view="all"))
    """Embedded store only: whether a write is on disk when the call returns. If False, a power failure may lose the
    last writes, but a crash of the process loses nothing. In a URL or the environment, you can also write `on` and
    `off`."""

    metrics: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether calls are counted for Prometheus. Like `pytikv.metrics.install`, this option turns on the metrics for all
    clients of the process. In the environment: ``PYTIKV_METRICS=1``."""

    tracing: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether calls are traced with OpenTelemetry, for all clients of the process. Needs the extra `tracing`."""

    slow_log: float | None = field(default=None, metadata=kinds.kind(kinds.seconds(0.0)))
    """If a call takes longer than this number of seconds, the client logs a warning that shows how the time was spent.
    None: off."""

    gc_interval: float | None = field(default=None, metadata=kinds.kind(kinds.seconds(1.0)))
    """Seconds between garbage collections that the client runs in the background. It is enough to set this option in
    one client of each cluster. Raw data needs garbage collection only with API v2. With None, the client collects only
    when `gc` is called. An embedded store collects by itself."""

    gc_life_time: float | None = field(default=None, metadata=kinds.kind(kinds.seconds(1.0, 315_360_000.0)))
    """Seconds for which old versions stay readable. It applies to the garbage collections of `gc_interval`, where None
    means 600. With `gc_interval`, a barrier protects a longer life time from the collections of other clients. An
    embedded store also remembers the value for its own collection, whose default is a day, and protects it from the
    collections of other keyspaces."""

    forwarding: bool = field(default=False, metadata=kinds.kind(kinds.boolean))
    """Whether the client sends requests through another server if it cannot reach a server directly. If a store is
    unreachable, another store passes the requests on. If PD's leader is unreachable, another member of PD passes them
    on. The client returns to the direct connection as soon as the server is reachable again."""

    addresses: Addresses = field(default=(), metadata=kinds.kind(addresses_kind))
    """Maps the addresses that the cluster advertises to the addresses at which this machine can reach the servers, as
    is needed with Docker or an SSH tunnel. Each key is `host:port`, `host` or `*`. Each value is `host:port`, or `host`
    to keep the port. In a URL or the environment, write `tikv0:20160=127.0.0.1:20161,pd0=127.0.0.1`. With TLS, a
    server's certificate must contain the advertised name."""

    isolation: DefaultIsolation = field(
        default="serializable", metadata=kinds.kind(kinds.choice(*get_args(DefaultIsolation)), view="all")
    )
    """Default isolation level of transactions. It applies to `begin` and `run`, and to the `update` and `delete` of a
    query that you call with the client instead of a transaction. `SI` (snapshot isolation) needs fewer requests, but
    detects only conflicts between writes of the same key. So concurrent transactions can together break a rule over
    several rows, such as a quota (write skew), even if one `Lease` guards them. In a pessimistic transaction with `SI`,
    a plain `get` or a count returns the data from the transaction's start, and writing such a value back undoes newer
    writes without an error: read with `get_for_update` there. A write of a single row with the client, such as
    `table.put(db, record)`, is serializable at either level."""

    causal: bool = field(default=False, metadata=kinds.kind(kinds.boolean, view="all"))
    """Default of the transaction option `causal`, which saves a request to PD in each commit. It applies to `begin`,
    `run` and `GroupCommit`. The transactions that pytikv runs for itself, as in migrations and backups, ignore it."""

    max_entry_bytes: int = field(default=MAX_ENTRY_BYTES, metadata=kinds.kind(kinds.integer(1, 1 << 25), view="all"))
    """Default of the transaction option `max_entry_bytes`: the largest size of a key with its value. It applies to
    `begin`, `run`, `GroupCommit`, batches, and writes with the client such as `db.put(key, value)`. The transactions
    that pytikv runs for itself ignore it, but a higher limit lets jobs such as `backfill` rewrite large rows."""

    max_txn_bytes: int = field(default=MAX_TXN_BYTES, metadata=kinds.kind(kinds.integer(1, 1 << 40), view="all"))
    """Default of the transaction option `max_txn_bytes`: the largest size of all writes together. It applies to
    `begin`, `run`, `GroupCommit`, batches, and writes with the client. The transactions that pytikv runs for itself
    ignore it."""

    strict: bool = field(default=True, metadata=kinds.kind(kinds.boolean, view="all"))
    """Whether the few checks that can have false positives raise errors. If False, they give warnings and the
    call continues, even if the check has found a real mistake: a write may then stay after its transaction is rolled
    back, a retry may skip items of an iterator, or a query may miss rows. So prefer `with_options(strict=False)` for
    the one call that needs it. All other checks that find a wrong result always raise, and no other option depends on
    this one."""

    disk_full: DefaultDiskFull = field(
        default="not_allowed", metadata=kinds.kind(kinds.choice("not_allowed", "almost_full"), view="all")
    )
    """Whether stores accept the client's transactions when their disks are almost full. Use `almost_full` only to
    delete data, because such writes use up the space that TiKV has reserved for itself."""

    def __repr__(self) -> str:
        """Show the options that differ from their defaults. A function may hold a secret, so only its name is shown."""
        default = _defaults()
        values = {option.name: getattr(self, option.name) for option in dataclasses.fields(self)}
        changed = [f"{name}={_shown(value)}" for name, value in values.items() if value != getattr(default, name)]
        return f"ClientConfig({', '.join(changed)})"

    def replace(self, **options: Any) -> ClientConfig:
        """Return a copy with `options` changed. Raises ConfigError for an unknown or invalid option."""
        known = frozenset(_schema().checks)
        for name in options:
            if name not in known:
                raise ConfigError(f"unknown option {name!r} in the options{kinds.instead_of(name, known)}")
        return dataclasses.replace(self, **options)


@functools.cache
def _defaults() -> ClientConfig:
    """Return the defaults, for reading only: `sla` can be changed, so no client may share it."""
    return ClientConfig()


def _shown(value: object) -> str:
    if isinstance(value, tuple) and any(map(callable, value)):
        return f"({', '.join(map(_shown, value))},)"
    return f"<{getattr(value, '__qualname__', type(value).__name__)}>" if callable(value) else repr(value)


def view_options(*views: str) -> frozenset[str]:
    """Return the names of the options that are declared with one of `views`; see `kinds.kind`."""
    return frozenset(option.name for option in dataclasses.fields(ClientConfig) if option.metadata["view"] in views)


def check_config(config: ClientConfig) -> ClientConfig:
    """Return `config` if its options agree with each other and with the API version. Raises ConfigError."""
    if config.api_version == 2 and config.cf:
        raise ConfigError("API v2 has no column families: leave cf empty, or use api_version=1")
    if config.service_class is not None and config.service_class not in config.sla:
        known = ", ".join(repr(name) for name in sorted(config.sla)) or "no classes"
        raise ConfigError(f"option 'service_class': the client's sla has {known}, not {config.service_class!r}")
    if config.api_version == 1 and config.keyspace:
        raise ConfigError("keyspaces need API v2: set api_version=2, or remove the keyspace")
    return config


class GatheredConfig(NamedTuple):
    """A configuration and the sources of its values.

    `sources` maps options, and fields of tables (`tls.ca`), to ``argument``, ``URL query``, ``environment PYTIKV_X``
    or ``file PATH:LINE``. Other options have their defaults.
    """

    config: ClientConfig
    sources: Mapping[str, str]


def gather_config(
    options: Mapping[str, Any], query: Mapping[str, str] | None = None, environment: Mapping[str, str] | None = None
) -> GatheredConfig:
    """Combine all sources of options.

    Keyword arguments win over the URL, and the URL wins over the environment. `environment` defaults to that of the
    process. Raises ConfigError for an unknown option, an invalid value or an unreadable file.
    """
    query = query or {}
    environment = os.environ if environment is None else environment
    schema = _schema()
    found = [
        places.from_environment(schema, environment),
        places.from_query(schema, query),
        places.from_arguments(schema, options),
    ]
    path = options.get("config") or query.get("config") or environment.get("PYTIKV_CONFIG")
    if path:
        found.insert(0, places.from_file(schema, path))
    place = places.merged(schema, found)
    config = ClientConfig().replace(**places.checked(schema, place))
    return GatheredConfig(config, places.sources(place))


@functools.cache
def _schema() -> places.Schema:
    checks = {option.name: option.metadata["check"] for option in dataclasses.fields(ClientConfig)}
    return places.Schema(checks, {name: ("tls", name) for name in _TLS_PATHS})
