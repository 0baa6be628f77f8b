"""The options of transactions (`TxnOptions`) and snapshots (`ReadOptions`): immutable, and checked when they are made.

Each field is a keyword of `begin` or `snapshot`. A wrong type raises WrongType. A value out of range, and options that
exclude each other, raise InvalidArgument. The messages name the option and the allowed values.

`txn_options` and `read_options` cache up to `_CACHE_SIZE` sets of options each, so that a process that begins thousands
of transactions alike checks its options once.

Sources of names and defaults: client-go txnkv/transaction/txn.go, txnkv/txnsnapshot/snapshot.go, config/client.go,
internal/unionstore/pipelined_memdb.go; size limits as in TiDB.
"""

import dataclasses
import functools
from collections.abc import Callable, Mapping
from dataclasses import field
from typing import Any, Final, Literal, get_args

from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, RequestContext
from pytikv.errors import InvalidArgument, WrongType
from pytikv.settings.client_config import MAX_ENTRY_BYTES, MAX_TXN_BYTES, Priority, ReplicaRead
from pytikv.settings.kinds import instead_of

Isolation = Literal["SI", "RC", "RCCheckTS"]
TxnIsolation = Literal["SI", "RC", "serializable"]
AssertionLevel = Literal["off", "fast", "strict"]
DiskFull = Literal["not_allowed", "almost_full", "already_full"]

_CACHE_SIZE: Final = 64
_ISOLATION: Final = {"SI": 0, "RC": 0, "RCCheckTS": 2}  # kvrpcpb.IsolationLevel
"""TiKV's own level RC is never sent. That level ignores all locks, also those of a commit that has already returned."""
_DISK_FULL: Final = {"not_allowed": 0, "almost_full": 1, "already_full": 2}  # kvrpcpb.DiskFullOpt
ASSERTION_LEVELS: Final = {"off": 0, "fast": 1, "strict": 2}  # kvrpcpb.AssertionLevel
_MAX_U64: Final = (1 << 64) - 1


# --- checks of values: each takes the option's name and value, and raises ---------------------------------------------


def _type_error(name: str, wanted: str, value: object) -> WrongType:
    found = "None" if value is None else type(value).__name__
    return WrongType(f"option {name!r} must be {wanted}, not {found}")


def _instance(kind: type, wanted: str) -> Callable[[str, object], None]:
    def check(name: str, value: object) -> None:
        if not isinstance(value, kind):
            raise _type_error(name, wanted, value)

    return check


def _choice(*choices: str) -> Callable[[str, object], None]:
    wanted = "one of " + ", ".join(repr(choice) for choice in choices)

    def check(name: str, value: object) -> None:
        if not isinstance(value, str):
            raise _type_error(name, wanted, value)
        if value not in choices:
            near = [choice for choice in choices if choice.lower() == value.lower()]
            hint = f"; did you mean {near[0]!r}?" if near else ""
            raise InvalidArgument(f"option {name!r} must be {wanted}, not {value[:32]!r}{hint}")

    return check


def _count(low: int, high: int) -> Callable[[str, object], None]:
    def check(name: str, value: object) -> None:
        if isinstance(value, bool) or not isinstance(value, int):
            raise _type_error(name, f"an int between {low} and {high}", value)
        if not low <= value <= high:
            raise InvalidArgument(f"option {name!r} must be between {low} and {high}, not {value}")

    return check


def _function(name: str, value: object) -> None:
    if not callable(value):
        raise _type_error(name, "a function", value)


def _kind(check: Callable[[str, object], None]) -> dict[str, Any]:
    """Return a field's metadata: the check of its value."""
    return {"check": check}


_FLAG: Final = _kind(_instance(bool, "True or False"))
_TEXT: Final = _kind(_instance(str, "a string"))
_BYTES: Final = _kind(_instance(bytes, "bytes"))
_PRIORITY: Final = _kind(_choice(*get_args(Priority)))
_REPLICA_READ: Final = _kind(_choice(*get_args(ReplicaRead)))


def _check(options: Any) -> None:
    for option in dataclasses.fields(options):
        if not option.init:
            continue
        value = getattr(options, option.name)
        if value is not option.default:
            option.metadata["check"](option.name, value)


def _shared(context: RequestContext) -> RequestContext:
    """Replace a context that equals the default by DEFAULT_CONTEXT, because hot paths compare by identity."""
    return DEFAULT_CONTEXT if context == DEFAULT_CONTEXT else context


# --- reading ----------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """Options of a snapshot. Each is a keyword of `snapshot`. Raises WrongType, InvalidArgument."""

    isolation: Isolation = field(default="SI", metadata=_kind(_choice(*_ISOLATION)))
    """`SI` reads the state at the snapshot's timestamp.

    With `RC`, a snapshot without a given timestamp takes a new timestamp for each read, and so sees the last committed
    state. `RCCheckTS` reads at the snapshot's timestamp, and raises WriteConflict for a key that has a newer version or
    is being written."""

    priority: Priority | None = field(default=None, metadata=_PRIORITY)
    """Priority of the requests in the queues of the stores. None: the client's `priority`."""

    replica_read: ReplicaRead | None = field(default=None, metadata=_REPLICA_READ)
    """Which replicas serve the reads. None: the client's `replica_read`."""

    stale_read: bool = field(default=False, metadata=_FLAG)
    """Whether any replica may respond without asking its leader. The snapshot's timestamp should be a few seconds old.
    If a replica has not yet caught up to that timestamp, the read goes to the leader."""

    not_fill_cache: bool = field(default=False, metadata=_FLAG)
    """Whether the stores leave their block cache unchanged.

    Use this option for large scans that are not repeated soon.
    """

    cache: bool = field(default=True, metadata=_FLAG)
    """Whether the snapshot caches the values that it reads, so that a second read of a key needs no request."""

    keys_only: bool = field(default=False, metadata=_FLAG)
    """Whether scans return `b""` instead of the values."""

    sample_step: int = field(default=0, metadata=_kind(_count(0, (1 << 32) - 1)))
    """With a value n, a scan returns only every nth pair of each page that it reads from a region. With 0, a scan
    returns all pairs."""

    task_id: int = field(default=0, metadata=_kind(_count(0, _MAX_U64)))
    """Number by which a store recognises the requests of one task when it schedules them. 0: none."""

    request_source: str | None = field(default=None, metadata=_TEXT)
    """Label that identifies the sender of the requests in the metrics of the stores. None: the client's
    `request_source`."""

    resource_group_tag: bytes | None = field(default=None, metadata=_BYTES)
    """Tag under which the stores record the resources that the requests use. None: the client's
    `resource_group_tag`."""

    _context: RequestContext = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        _check(self)
        if self.stale_read and self.isolation != "SI":
            raise InvalidArgument("option 'stale_read' needs isolation 'SI'")
        if self.stale_read and self.replica_read == "leader":
            raise InvalidArgument("option 'stale_read' contradicts replica_read='leader': leave out one of the two")
        object.__setattr__(self, "_context", _shared(self._make_context()))

    def context(self) -> RequestContext:
        """Return the context of the snapshot's requests: the same object every time."""
        return self._context

    def _make_context(self) -> RequestContext:
        return RequestContext(
            isolation=_ISOLATION[self.isolation],
            priority=self.priority,
            not_fill_cache=self.not_fill_cache,
            replica_read=self.replica_read,
            stale_read=self.stale_read,
            request_source=self.request_source,
            resource_group_tag=self.resource_group_tag,
            task_id=self.task_id,
        )


# --- writing ----------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TxnOptions:
    """Options of a transaction. Each is a keyword of `begin` and `run`. Raises WrongType, InvalidArgument."""

    pessimistic: bool = field(default=False, metadata=_FLAG)
    """Whether `put`, `insert`, `delete` and `lock_keys` lock their keys at once, so that the commit meets no conflict.
    If False, conflicts appear at the commit, as WriteConflict."""

    isolation: TxnIsolation = field(default="serializable", metadata=_kind(_choice(*get_args(TxnIsolation))))
    """With `SI` (snapshot isolation), the transaction reads the data as it was at `start_ts`. With `RC` (read
    committed), each read sees the newest committed data. `serializable` reads like `SI`, and its commit raises
    ReadConflict if anything that it has read has changed. At every level, reads see the transaction's own writes. If
    this option is left out, the client's `isolation` applies."""

    priority: Priority | None = field(default=None, metadata=_PRIORITY)
    """Priority of the requests in the queues of the stores. None: the client's `priority`."""

    start_ts: int | None = field(default=None, metadata=_kind(_count(1, _MAX_U64 - 1)))
    """Timestamp at which to begin. Reads see the data as it was at this timestamp. A write conflicts with any write of
    the same key after this timestamp, even with `pessimistic`. With None, a new timestamp is used. Two pipelined
    transactions must not get the same timestamp."""

    # --- commit -------------------------------------------------------------------------------------------------------

    async_commit: bool = field(default=True, metadata=_FLAG)
    """Whether the commit may return after its first phase, the prewrite, in which the stores lock all keys and save
    their values. This saves a round trip. Async commit is used if the keys stay within `async_commit_keys` and
    `async_commit_bytes`, and the stores support it for this transaction. Otherwise the transaction uses a two-phase
    commit (2PC)."""

    one_pc: bool = field(default=True, metadata=_FLAG)
    """Whether a transaction whose writes fit into one request is committed in one phase, by that single request."""

    causal: bool = field(default=False, metadata=_FLAG)
    """Whether the commit timestamp need only be later than the commits of the data that this transaction read or wrote,
    and not later than all earlier commits. This saves a request to PD with `async_commit` and `one_pc`. As a result, a
    snapshot of the past may include this transaction and yet lack an unrelated transaction that committed earlier.
    If this option is left out, the client's `causal` applies."""

    async_commit_keys: int = field(default=256, metadata=_kind(_count(1, 65_536)))
    """Largest number of keys for `async_commit`."""

    async_commit_bytes: int = field(default=4096, metadata=_kind(_count(1, 1 << 20)))
    """Largest size of all keys together for `async_commit`, which stores a list of all keys in the lock of one key."""

    async_commit_window_ms: int = field(default=2000, metadata=_kind(_count(0, 60_000)))
    """With `async_commit` and `one_pc`, the stores choose the commit timestamp. That timestamp may be at most this
    number of milliseconds after the prewrite. If a store needs a later timestamp, the transaction uses a two-phase
    commit instead."""

    commit_wait_until: int | None = field(default=None, metadata=_kind(_count(0, _MAX_U64 - 1)))
    """Timestamp that the commit timestamp must exceed. The commit waits until this timestamp has passed, for at most
    `commit_wait_timeout_ms`. None: no wait."""

    commit_wait_timeout_ms: int = field(default=1000, metadata=_kind(_count(0, 60_000)))
    """Milliseconds that the commit may wait for `commit_wait_until`. If that is not enough, the transaction is rolled
    back."""

    commit_ts_check: Callable[[int], bool] | None = field(default=None, metadata=_kind(_function))
    """Function that accepts or refuses the commit timestamp before anything is committed. If the function returns
    False, the transaction is rolled back. This option turns off `async_commit` and `one_pc`, because in those modes the
    store chooses the timestamp."""

    # --- locks --------------------------------------------------------------------------------------------------------

    lock_ttl_ms: int | None = field(default=None, metadata=_kind(_count(1, 3_600_000)))
    """Milliseconds after which the transaction's locks expire if the client stops renewing them. The client renews its
    locks every 10 s. So with a value below 10 s, the locks can expire while the transaction is still running, and other
    transactions may then abort it. With None, the client chooses the time. It chooses 3 to 20 s depending on the size
    of the writes, and 20 s for most pessimistic and large transactions. It chooses 3 s for a serializable commit and
    for a pessimistic async commit, and renews these locks more often."""

    fair_locking: bool = field(default=False, metadata=_FLAG)
    """For pessimistic transactions: what happens if a key changes while the transaction waits for its lock. If True,
    the transaction gets the lock anyway, and then reads the key again. If False, it has to wait for the lock again. Use
    this option for keys that many transactions lock at once."""

    # --- size ---------------------------------------------------------------------------------------------------------

    pipelined: bool = field(default=False, metadata=_FLAG)
    """Whether writes are sent to the stores while the transaction runs, so that the transaction can be larger than
    memory. Such a transaction must be optimistic, and needs `isolation="SI"`, because it cannot check its reads. It
    cannot use savepoints, locks, `async_commit` or `one_pc`."""

    max_entry_bytes: int = field(default=MAX_ENTRY_BYTES, metadata=_kind(_count(1, 1 << 25)))
    """Largest size of a key with its value. `put` raises TransactionTooLarge above this limit. TiKV has a separate
    limit, raftstore.raft-entry-max-size, which is 8 MiB by default. If a key with its value exceeds TiKV's limit, the
    commit fails. A message is limited to 32 MiB. If this option is left out, the client's `max_entry_bytes` applies."""

    max_txn_bytes: int = field(default=MAX_TXN_BYTES, metadata=_kind(_count(1, 1 << 40)))
    """Largest size of all writes together. `put` raises TransactionTooLarge above this limit. The limit does not apply
    to a transaction with `pipelined`. If this option is left out, the client's `max_txn_bytes` applies."""

    flush_keys: int = field(default=10_000, metadata=_kind(_count(1, 10_000_000)))
    """With `pipelined`, writes are flushed to the stores once they have reached both this number of keys and
    `flush_bytes`."""

    flush_bytes: int = field(default=16 << 20, metadata=_kind(_count(1, 1 << 31)))
    """With `pipelined`, writes are flushed to the stores once they have reached both this size and `flush_keys`. When
    the unsent writes reach eight times this size, they are flushed even if they have fewer keys than `flush_keys`.
    Further writes wait until that flush has finished."""

    presplit_keys: int = field(default=100_000, metadata=_kind(_count(1, 1 << 31)))
    """If the transaction writes more than this number of keys in one region, the client splits that region before it
    commits."""

    # --- the requests -------------------------------------------------------------------------------------------------

    assertions: AssertionLevel = field(default="off", metadata=_kind(_choice(*get_args(AssertionLevel))))
    """Whether the stores verify a write's assertion that its key already exists, or does not exist. `fast` verifies an
    assertion only if that needs no extra read, and `strict` always verifies it. A failed assertion raises
    AssertionFailed."""

    disk_full: DiskFull = field(default="not_allowed", metadata=_kind(_choice(*_DISK_FULL)))
    """Whether a store should accept the writes even if its disk is almost full. With `not_allowed`, the client's
    option of this name decides. TiKV refuses all writes on a disk that is already full, even with `already_full`."""

    txn_source: int = field(default=0, metadata=_kind(_count(0, _MAX_U64)))
    """A number that is stored with the writes, so that readers of the change log can tell where the writes came from.
    0: none."""

    replica_read: ReplicaRead | None = field(default=None, metadata=_REPLICA_READ)
    """Which replicas serve the reads. None: the client's `replica_read`."""

    not_fill_cache: bool = field(default=False, metadata=_FLAG)
    """Whether reads leave the block cache of the stores unchanged."""

    cache: bool = field(default=True, metadata=_FLAG)
    """Whether the transaction caches the values that it reads, so that a second read of a key needs no request."""

    task_id: int = field(default=0, metadata=_kind(_count(0, _MAX_U64)))
    """Number by which a store recognises the requests of one task when it schedules them. 0: none."""

    request_source: str | None = field(default=None, metadata=_TEXT)
    """Label that identifies the sender of the requests in the metrics of the stores. None: the client's
    `request_source`."""

    resource_group_tag: bytes | None = field(default=None, metadata=_BYTES)
    """Tag under which the stores record the resources that the requests use. None: the client's
    `resource_group_tag`."""

    _read_options: ReadOptions = field(init=False, repr=False, compare=False)
    _write_context: RequestContext = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        _check(self)
        if self.pipelined and self.pessimistic:
            raise InvalidArgument("option 'pipelined' contradicts 'pessimistic': leave out one of the two")
        if self.pipelined and self.isolation == "serializable":
            raise InvalidArgument(
                "option 'pipelined' contradicts isolation 'serializable', because such a transaction cannot check its "
                "reads: pass isolation='SI', or write in several transactions"
            )
        if self.fair_locking and not self.pessimistic:
            raise InvalidArgument("option 'fair_locking' needs pessimistic=True")
        object.__setattr__(self, "_read_options", self._make_read_options())
        object.__setattr__(self, "_write_context", _shared(self._make_write_context()))

    def read_options(self) -> ReadOptions:
        """Return the options of the transaction's reads: the same object every time."""
        return self._read_options

    def write_context(self) -> RequestContext:
        """Return the context of the transaction's writes: the same object every time."""
        return self._write_context

    def _make_read_options(self) -> ReadOptions:
        """Return the options that snapshots have too."""
        names = ReadOptions.__dataclass_fields__.keys() & self.__dataclass_fields__.keys()
        shared = {name: getattr(self, name) for name in names}
        if self.isolation == "serializable":
            shared["isolation"] = "SI"
        return ReadOptions(**shared)

    def _make_write_context(self) -> RequestContext:
        return RequestContext(
            priority=self.priority,
            request_source=self.request_source,
            resource_group_tag=self.resource_group_tag,
            task_id=self.task_id,
            txn_source=self.txn_source,
            disk_full_opt=_DISK_FULL[self.disk_full],
        )


@functools.lru_cache(_CACHE_SIZE)
def at_leaders(options: ReadOptions) -> ReadOptions:
    """Return `options` changed for the validation reads of a commit: SI, at the leaders, and without a cache."""
    return dataclasses.replace(options, isolation="SI", replica_read="leader", cache=False)


# --- from keywords ----------------------------------------------------------------------------------------------------


_DEFAULT_TXN: Final = TxnOptions()
_DEFAULT_READ: Final = ReadOptions()

OWN_DEFAULTS: Final[Mapping[str, Any]] = {
    "causal": False,
    "max_entry_bytes": MAX_ENTRY_BYTES,
    "max_txn_bytes": MAX_TXN_BYTES,
}
"""Replaces a client's defaults in the library's own transactions, which an application must not weaken or limit."""


@functools.lru_cache(_CACHE_SIZE)
def usual_options(isolation: TxnIsolation, causal: bool, max_entry_bytes: int, max_txn_bytes: int) -> TxnOptions:
    """Return the options of a transaction without arguments, given the defaults of its client."""
    return TxnOptions(isolation=isolation, causal=causal, max_entry_bytes=max_entry_bytes, max_txn_bytes=max_txn_bytes)


def txn_options(options: Mapping[str, Any]) -> TxnOptions:
    """Return the options for keywords of `begin`. Raises WrongType (also for an unknown name) and InvalidArgument."""
    return _cached(TxnOptions, "a transaction", options) if options else _DEFAULT_TXN


def read_options(options: Mapping[str, Any]) -> ReadOptions:
    """Return the options for keywords of `snapshot`. Raises like `txn_options`."""
    return _cached(ReadOptions, "a snapshot", options) if options else _DEFAULT_READ


def _cached[T](kind: Callable[..., T], owner: str, options: Mapping[str, Any]) -> T:
    made: T
    try:
        made = _make_cached(kind, owner, **options)
    except TypeError as error:
        if isinstance(error, WrongType):
            raise
        # A value is unhashable, and the option's own check raises a better error.
        made = _make(kind, owner, **options)
    return made


def _make(kind: Any, owner: Any, /, **options: Any) -> Any:
    known = [option.name for option in dataclasses.fields(kind) if option.init]
    for name in options:
        if name not in known:
            raise WrongType(f"unknown option {name!r} of {owner}{instead_of(name, known)}")
    return kind(**options)


# The cache is typed because 1 == True.
_make_cached: Final = functools.lru_cache(_CACHE_SIZE, typed=True)(_make)
