"""The evidence of the doctor, one type for each check. Times are in seconds unless the name says otherwise."""

from __future__ import annotations

from typing import NamedTuple

from pytikv.types import Timestamp


class Endpoint(NamedTuple):
    """An address that was tried.

    `role`: pd or store. `error`: why the server is not usable; empty if the server responded.
    """

    role: str
    address: str
    took_s: float = 0.0
    error: str = ""
    is_leader: bool = False
    store_id: int = 0
    reached_by: str = ""
    """For a store with an error: another store that has forwarded a request to it."""
    leader: str = ""
    """For a PD that responded: the address of the leader that it names."""


class Endpoints(NamedTuple):
    """The given endpoints, those that PD knows, and the stores. `connect_error`: why no client can connect."""

    endpoints: tuple[Endpoint, ...]
    connect_error: str = ""


class Certificate(NamedTuple):
    """The certificate of an address. `expires_at` is in Unix seconds, `error` says why the handshake failed."""

    address: str
    expires_at: float = 0.0
    names: tuple[str, ...] = ()
    error: str = ""


class Certificates(NamedTuple):
    """All certificates. `uses_tls`: whether this client uses TLS. `now`: Unix seconds."""

    uses_tls: bool
    now: float
    certificates: tuple[Certificate, ...] = ()
    plaintext_hosts: tuple[str, ...] = ()
    """Remote hosts with unencrypted connections."""
    own_expires_at: float | None = None
    """When the certificate of this client expires, if it has one."""


class Versions(NamedTuple):
    """The versions of the servers, for stores by address. `api_version` is the version that the client uses."""

    client: str
    pd: str
    stores: dict[str, str]
    api_version: int
    keyspace: str
    unwatchable: tuple[str, ...] = ()
    """The stores that a watch can crash, each with the version to use instead."""
    is_assumed: bool = False
    """Whether no store has confirmed `api_version`."""
    untested: tuple[str, ...] = ()
    """The stores that are older than all tested versions, each with the version to use instead."""


class ClockSample(NamedTuple):
    """A timestamp of PD, and this machine's clock before and after, in Unix milliseconds."""

    before_ms: float
    oracle_ms: float
    after_ms: float
    lead_ms: float = 0
    """How far the timestamp may be ahead although the clock is right."""


class StoreLatency(NamedTuple):
    """Test requests to one store. `totals_s` is measured by the client, the other times are reported by the store."""

    store_id: int
    address: str
    totals_s: tuple[float, ...] = ()
    server_s: tuple[float, ...] = ()
    """Time in the store, including its queues."""
    queued_s: tuple[float, ...] = ()
    """Time in the store's queues."""
    error: str = ""
    what: str = "KvGet"


class StoreState(NamedTuple):
    """A store as PD sees it. Sizes are bytes, 0 if unknown. `silent_s`: since its last heartbeat, or -1."""

    store_id: int
    address: str
    state: str = "Up"
    silent_s: float = -1.0
    capacity: int = 0
    available: int = 0
    slow_score: float = 0.0
    responds: bool = False
    """Whether a store that PD calls disconnected has passed a health check."""
    reserve_space: int | None = 0
    """The store's `storage.reserve-space`, or None if its status port does not respond."""


class Balance(NamedTuple):
    """Leaders and peers by store id. `complete`: whether all regions were counted."""

    leaders: dict[int, int]
    peers: dict[int, int]
    regions: int
    without_leader: tuple[int, ...] = ()
    with_down_peers: tuple[int, ...] = ()
    complete: bool = True
    untried: tuple[int, ...] = ()
    """Regions whose leader PD does not know, and whose stores were not asked in time."""


class HotRegion(NamedTuple):
    """A region with much traffic, per second. `kind`: read or write. `share`: part of the traffic of hot regions."""

    kind: str
    region_id: int
    store_id: int
    bytes_rate: float
    query_rate: float
    """0 if it is unknown."""
    share: float
    is_only_store: bool = False


class Lock(NamedTuple):
    """A lock. Keys are escaped text."""

    key: str
    primary: str
    start_ts: Timestamp
    kind: str
    ttl_ms: int


class Locks(NamedTuple):
    """The locks found at PD's time `now`. `complete`: whether all regions were read."""

    now: Timestamp
    locks: tuple[Lock, ...]
    regions: int
    complete: bool = True


class Value(NamedTuple):
    """The size of a value. `kind`: raw or txn."""

    kind: str
    key: str
    size: int


class Values(NamedTuple):
    """A sample of values. `largest` is sorted by size, largest first."""

    sampled: int
    sampled_bytes: int
    largest: tuple[Value, ...]


class Barrier(NamedTuple):
    """A GC barrier, with the age of its timestamp. `keyspace_id` is None for a barrier of the cluster."""

    name: str
    age_s: float
    ttl_s: float
    keyspace_id: int | None = None


class Collection(NamedTuple):
    """The safe points of garbage collection. They are 0 if garbage collection never ran.

    Attributes:
        barriers: The barriers, oldest first.
        cluster_age_s: Seconds since the cluster was created; 0 if unknown.
        keeps_versions: Whether old versions pile up: the stores have API v2, or transactional data.
    """

    now: Timestamp
    txn_safe_point: Timestamp
    gc_safe_point: Timestamp
    barriers: tuple[Barrier, ...] = ()
    cluster_age_s: float = 0.0
    keeps_versions: bool = False
    life_time_s: float = 600.0
    has_tidb: bool = False


class Unready(NamedTuple):
    """An index or a reference that cannot be relied on. `state` is that of an `IndexStatus`, or "leaving"."""

    name: str
    state: str
    reason: str


class TableState(NamedTuple):
    """The maintenance that a table needs.

    Attributes:
        label: The name, with the prefix if that is needed to tell tables apart.
        mismatch: Why the declaration does not fit the schema or the rows.
        expired: The least number of expired rows, if they pile up. Otherwise 0.
        unswept_s: Seconds since the last sweep that has stored its position, or None.
        is_written: Whether the table is in the range of an unfinished restore or copy.
        ranges: Where its keys are.
        is_owned: Whether a migration has created or adopted the table.
        migrations: What is left of each migration file, with the command for it as its state.
    """

    label: str
    name: str
    indexes: tuple[Unready, ...] = ()
    references: tuple[Unready, ...] = ()
    mismatch: str = ""
    expired: int = 0
    unswept_s: float | None = None
    is_written: bool = False
    is_declared: bool = True
    ranges: tuple[tuple[bytes, bytes], ...] = ()
    is_owned: bool = False
    migrations: tuple[Unready, ...] = ()


class Tables(NamedTuple):
    """The tables, and the module that declares them. `is_complete`: whether all tables were found."""

    tables: tuple[TableState, ...]
    module: str
    is_complete: bool = True


class Follower(NamedTuple):
    """A log or a copy that follows the store. Only a log has a name. `is_starting`: it still copies all data."""

    name: str
    barrier: Barrier
    is_starting: bool = False


class Job(NamedTuple):
    """An unfinished job, such as an index build. `idle_s`: since its last step."""

    name: str
    operation: str
    subject: str
    idle_s: float


class Restore(NamedTuple):
    """An unfinished restore or copy into the store.

    Attributes:
        idle_s: Seconds since its last progress, or for a follower its lag.
        is_following: Whether it has all data as of a position.
        will_follow: Whether it still writes the full copy after which it follows.
        ended: Why no follower can continue it.
    """

    operation: str
    source: str
    summary: str
    advice: str
    idle_s: float
    is_stopped: bool = False
    is_following: bool = False
    will_follow: bool = False
    ended: str = ""


class SeriesEnd(NamedTuple):
    """The last backup of a series. `ended`: why its log cannot be continued."""

    folder: str
    age_s: float
    has_log: bool = False
    ended: str = ""


class Backups(NamedTuple):
    """What a folder holds.

    Attributes:
        newest: The newest complete backup of the whole keyspace. If there is none, `others` counts what else is there.
        problem: Why the folder could not be listed.
    """

    root: str
    max_age_s: float
    newest: str = ""
    age_s: float = 0.0
    others: int = 0
    series: tuple[SeriesEnd, ...] = ()
    problem: str = ""


class Process(NamedTuple):
    """The state of this process.

    Attributes:
        delays_s: How late a thread woke up after sleeping for a millisecond.
        busy: CPU time of the process in these seconds, divided by them.
    """

    delays_s: tuple[float, ...]
    threads: int
    switch_interval_s: float
    busy: float
    connections_open: int = 0
    connections_max: int = 0
    connections_waiting: int = 0


class Groups(NamedTuple):
    """Resource groups: name to (request units per second, whether it may burst). `wanted`: the client's group."""

    groups: dict[str, tuple[int, bool]]
    wanted: str = ""
