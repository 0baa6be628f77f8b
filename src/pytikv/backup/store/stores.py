"""`Store`, the connection to a source or target database, and the rules for which kinds of data it can hold."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, cast

from pytikv.backup.errors import BackupError
from pytikv.backup.format.manifests import Origin
from pytikv.backup.markers import RESERVED
from pytikv.backup.moments import show
from pytikv.backup.spans import KIND_NAMES, KINDS, Kind, Span
from pytikv.client.base import ConnectTarget
from pytikv.client.handover import confirm_version, connect_for_admin, put_all, use_large_requests
from pytikv.client.raw.blocking import RawClient
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.raw.range_guard import STORED_NOTES
from pytikv.client.txn.admin import range_deletes
from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.client.txn.options import OWN_DEFAULTS
from pytikv.codec.memcomparable import is_version
from pytikv.errors import (
    CommitUndetermined,
    InvalidArgument,
    SnapshotTooOld,
    TikvError,
    UnsupportedByServer,
    format_key,
)
from pytikv.rt.clock import monotonic
from pytikv.rt.locks import OuterMutex
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import parse_target
from pytikv.types import EVERYTHING, KeyRange, Timestamp

LARGE_AT_ONCE: Final = 2
"""The most threads that write values of megabytes at once. Each needs several times the memory of its value."""

_ATTEMPTS: Final = 3
_PRIVATE: Final = "embedded://:memory:"
_ANY_KEY_BYTES: Final = 8 << 20
"""The largest value of the option `max_key_size`."""
_MAX_RESPONSE_BYTES: Final = 34 << 20
"""Enough for the largest pair that a part can hold."""
_MARKER_OPTIONS: Final = {"atomic": True, "retry_lost_writes": False}
"""A raw marker needs atomic writes. A lost write is not resent, because another run may own the marker by then."""


def with_retries[T](call: Callable[[], T]) -> T:
    """Run `call`, and retry it after a temporary error or an undetermined commit. `call` must be idempotent.

    A failed forwarded raw write is not retried, because it may still arrive, even after the run has ended.
    """
    for _ in range(_ATTEMPTS - 1):
        try:
            return call()
        except TikvError as error:
            if not error.retryable and not isinstance(error, CommitUndetermined):
                raise
    return call()


def edge_key(view: RawClient | Snapshot, span: Span, *, last: bool = False) -> bytes | None:
    """Return the first or the last key in `span`, or None if there is none."""
    found = with_retries(lambda: list(view.scan(span.start, span.end, limit=1, keys_only=True, reverse=last)))
    return found[0][0] if found else None


def write_all(txn: Transaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Put each value, and delete the keys that have None."""
    put_all(txn, {key: value for key, value in writes.items() if value is not None})
    txn.batch_delete([key for key, value in writes.items() if value is None])


def delete_first(txn: Transaction, start: bytes, end: bytes) -> list[bytes]:
    """Delete the first keys of `[start, end)`, as one step of `db.delete_range` does. Return them in order."""
    return runtime_of(txn).run(range_deletes.delete_first(core_of(txn), start, end))


def _relaxed_timeouts(target: ConnectTarget) -> dict[str, Any]:
    """Return options that relax an open client's timeouts and retry policy, which were chosen for small requests."""
    config, usual = getattr(target, "config", None), ClientConfig()
    if config is None:
        return {}
    times = {name: max(getattr(config, name), getattr(usual, name)) for name in ("timeout", "rpc_timeout")}
    return {**times, "service_class": None, "retry": None, "breaker": None}


class Store:
    """A source or target keyspace, with a raw and a transactional client.

    It opens its own connections, so that it does not delay the requests of a client that the caller passes in.
    """

    def __init__(self, target: ConnectTarget, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._connecting = OuterMutex()
        self.large_reads = OuterMutex()
        self.large_writes = threading.Semaphore(LARGE_AT_ONCE)
        self._clients: dict[Kind, RawClient | TransactionClient] = {}
        self._only: Kind | None = None
        if isinstance(target, (TransactionClient, AsyncTransactionClient)):
            self._only = "txn"
        elif isinstance(target, (RawClient, AsyncRawClient)):
            self._only = "raw"
        self.first: RawClient | TransactionClient
        if isinstance(target, (RawClient, TransactionClient)) and target.url == _PRIVATE:
            # No other client can open this store, so it has no data of the other kind.
            self.first = target if isinstance(target, RawClient) else target.with_options(**OWN_DEFAULTS)
        else:
            options = {"max_message_bytes": _MAX_RESPONSE_BYTES, **_MARKER_OPTIONS, **_relaxed_timeouts(target)}
            self.first = stack.enter_context(connect_for_admin(RawClient, target, **options))
        self._clients["raw" if isinstance(self.first, RawClient) else "txn"] = self.first
        with_retries(lambda: confirm_version(self.first))
        config = self.first.config
        cf = "" if config.cf == "default" else config.cf
        self.origin = Origin(self.first.url, self.first.cluster_id, config.keyspace, config.api_version or 1, cf)
        self.is_embedded = self.origin.url.startswith("embedded://")
        self.holds_both = self.origin.api_version == 2 and self.origin.url != _PRIVATE

    def __str__(self) -> str:
        return self.origin.url

    @property
    def raw(self) -> RawClient:
        """The raw client."""
        return cast("RawClient", self.client("raw"))

    @cached_property
    def raw_writer(self) -> RawClient:
        """The raw client that writes and deletes the pairs in the range of a restore or a copy.

        It resends a write whose response was lost. That is safe, because nobody else may write into the range, and
        the repetition has the same pairs. It also writes keys over the store's limit, which an atomic write may have
        left in the source: TiKV checks the size of a key only in other writes.
        """
        return self.raw.with_options(retry_lost_writes=True, atomic=True, max_key_size=_ANY_KEY_BYTES)

    @property
    def txn(self) -> TransactionClient:
        """The transactional client."""
        return cast("TransactionClient", self.client("txn"))

    def client(self, kind: Kind) -> RawClient | TransactionClient:
        """Return the client for a kind. The first use connects."""
        with self._connecting:
            if kind not in self._clients:
                client_type: Any = TransactionClient if kind == "txn" else RawClient
                client = connect_for_admin(
                    client_type, self.first, max_message_bytes=_MAX_RESPONSE_BYTES, **OWN_DEFAULTS
                )
                self._clients[kind] = self._stack.enter_context(client)
                if isinstance(client, TransactionClient):
                    use_large_requests(client)
        return self._clients[kind]

    def transact[T](self, work: Callable[[Transaction], T]) -> T:
        """Call `work` in a transaction, and retry it after a temporary error."""
        return with_retries(lambda: self.txn.run(work))

    def view(self, kind: Kind, ts: int | None = None) -> RawClient | Snapshot:
        """Return a low-priority reader for one kind of data: the raw client, or a snapshot at `ts` (None: now)."""
        client = self.client(kind)
        if isinstance(client, RawClient):
            # Naming the column family makes scans return the long values of transactions too. `other_kind` detects
            # those.
            cf = client.config.cf or ("default" if self.origin.api_version == 1 else None)
            return client.with_options(priority="low", cf=cf)
        return with_retries(lambda: client.snapshot(ts, priority="low", not_fill_cache=True, cache=False))

    def spans_to_read(self, named: Kind | None, keys: KeyRange = EVERYTHING) -> list[Span]:
        """Return the spans that a backup or a copy reads. Raises InvalidArgument if the caller must name a kind."""
        if self.holds_both:
            return [Span(kind, *keys) for kind in KINDS if named in (None, kind)]
        kind = named or self._only
        if kind is None:
            raise InvalidArgument(
                f"{self} has API v1, where raw and transactional data cannot be told apart: name the kind, txn or raw"
            )
        return self._alone(Span(kind, *keys))

    def apparent_kind(self, keys: KeyRange) -> Kind | None:
        """Infer from its data whether an API v1 database is transactional or raw. Return None if the kind is known.

        Raises BackupError if it has transactional data, and also raw keys in the range `keys`.
        """
        if self.holds_both or self._only is not None:
            return None
        may_have_txn = not self.raw.config.cf and not self.has_ttl()
        if not may_have_txn or not self._family_has("write", Span("raw", b"", b"")):
            return "raw"
        if (key := self._first_raw_key(keys)) is not None:
            raise BackupError(
                f"{self} has API v1 and holds both transactional data and raw keys such as {format_key(key)}: choose "
                "--kind txn, or for the raw data add cf=default to the URL"
            )
        return "txn"

    def refuse_unread_raw_keys(self, named: Kind | None, keys: KeyRange) -> None:
        """Raise BackupError if no kind was named, and a transactional client would silently skip raw API v1 keys."""
        if named is not None or self._only != "txn" or self.holds_both or self.origin.url == _PRIVATE:
            return
        if (key := self._first_raw_key(keys)) is not None:
            raise BackupError(
                f"{self} has API v1 and raw keys such as {format_key(key)}, which a client for transactions leaves "
                'out: pass kind="txn" to take only the transactional data'
            )

    def _first_raw_key(self, keys: KeyRange) -> bytes | None:
        """Return the first raw key in `keys`, skipping the long transactional values that share its column family."""
        for span in Span("raw", *keys).without(RESERVED):
            for key, _ in self.view("raw").scan(span.start, span.end, keys_only=True):
                if not is_version(key):
                    return key
        return None

    def spans_to_write(self, spans: Sequence[Span], has_data: Callable[[Span], bool]) -> list[Span]:
        """Return those of the source's `spans` that are written into this database.

        With API v1 it can hold only one kind of data. Raises BackupError if the source has data of both kinds.
        """
        if self.holds_both:
            return list(spans)
        filled = [span for span in spans if has_data(span)] if len(spans) > 1 else list(spans)
        if len(filled) > 1:
            raise BackupError(f"{self} cannot hold raw and transactional data together: name one kind, txn or raw")
        # Without any data, either kind will do. Stores with API v1ttl have only raw data.
        span = filled[0] if filled else next(span for span in spans if span.kind == (self._only or "raw"))
        return self._alone(span)

    def _alone(self, span: Span) -> list[Span]:
        if self._only not in (None, span.kind):
            raise BackupError(f"this client of {self} has no access to {KIND_NAMES[span.kind]} data")
        return [span]

    def other_kind(self, span: Span) -> str:
        """Return an error message if an API v1 database holds the other kind of data than `span`, else an empty string.

        Transactions keep a record of each key in the column family `write`, and raw data is usually in `default`.
        """
        if self.origin.api_version == 2 or self.origin.url == _PRIVATE or self.raw.config.cf:
            return ""
        if span.kind == "txn":
            # Stores with API v1ttl have only the family `default`. Connecting refuses them.
            self.client("txn")
            if self._family_has("default", span) and not self._family_has("write", Span("raw", b"", b"")):
                return f"{self} has API v1 and only raw data: use the kind raw"
            return ""
        for cf in () if self.has_ttl() else ("write", "lock"):
            if self._family_has(cf, span):
                return (
                    f"{self} has API v1 and data in the column family {cf!r}, which transactions use: use the kind "
                    "txn. For the raw data of one family, add cf=default, cf=lock or cf=write to the URL"
                )
        return ""

    def refuse_tidb_keys(self, span: Span) -> None:
        """Raise InvalidArgument if TiDB uses this database, and the transactional `span` overlaps its keys."""
        rt, backend = runtime_of(self.txn), backend_of(core_of(self.txn))
        with_retries(lambda: rt.run(range_deletes.refuse_tidb_keys(backend, span.start, span.end)))

    def _family_has(self, cf: str, span: Span) -> bool:
        parts = [span] if cf == "default" else span.without([Span(span.kind, *STORED_NOTES)])
        return any(edge_key(self.raw.with_options(cf=cf), part) is not None for part in parts)

    def first_data(self, spans: Iterable[Span], ignored: Sequence[Span] = ()) -> tuple[Span, bytes] | None:
        """Return the first of `spans` that has a key, and that key. Reserved and `ignored` keys do not count."""
        for span in spans:
            for rest in span.without([*RESERVED, *ignored]):
                if (key := edge_key(self.view(rest.kind), rest)) is not None:
                    return span, key
        return None

    def has_data(self, span: Span) -> bool:
        """Return whether `span` has a key now, apart from the reserved ones."""
        return self.first_data([span]) is not None

    def scan(self, span: Span) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the current pairs in `span`, in small pages, for callers that need only the first few."""
        return iter(self.view(span.kind).scan(span.start, span.end, batch_size=16))

    def regions(self, spans: Sequence[Span]) -> list[Span]:
        """Split `spans` at region boundaries."""
        return [
            Span(span.kind, start, end)
            for span in spans
            for start, end in self.client(span.kind).region_ranges(span.start, span.end)
        ]

    def has_ttl(self) -> bool:
        """Return whether raw keys can expire."""
        try:
            with_retries(lambda: self.raw.get_ttl(b"\0"))
        except UnsupportedByServer:
            return False
        return True


@contextlib.contextmanager
def open_store(target: ConnectTarget, *, must_exist: bool) -> Iterator[Store]:
    """Connect to a database. With `must_exist`, a missing embedded store raises an error instead of being created."""
    if isinstance(target, str):
        place = parse_target(target)
        if place.is_private:
            raise InvalidArgument(f"{_PRIVATE} would open a new, empty store: pass the open client instead of this URL")
        if must_exist and place.is_missing():
            raise InvalidArgument(f"there is no store at {place.path}")
    with contextlib.ExitStack() as stack:
        yield Store(target, stack)


def identity_of(target: ConnectTarget) -> str | None:
    """Return the `Origin.identity` of a database, or None for an embedded store that does not exist yet."""
    if isinstance(target, str) and parse_target(target).is_missing():
        return None
    with open_store(target, must_exist=True) as store:
        return store.origin.identity


# --- clocks -----------------------------------------------------------------------------------------------------------
# Compares moments with the clock and the safe point of a store.

CLOCK_SKEW_S: Final = 5.0
"""The longest time to wait for a target whose clock is behind. A restart may put a clock 3 seconds ahead."""
_CLOCK_LAG_S: Final = 1.0
"""PD's time advances in steps, so a moment that has just passed may still lie in its future."""


def wait_for_clock(store: Store, ts: Timestamp) -> None:
    """Wait until the target's clock has passed `ts`, because tables and leases store timestamps in their values.

    Raises BackupError if the clock is more than `CLOCK_SKEW_S` behind.
    """
    limit = monotonic() + 2 * CLOCK_SKEW_S
    while (now := with_retries(store.txn.current_timestamp)) <= ts:
        behind = (ts.physical_ms - now.physical_ms) / 1000
        if behind > CLOCK_SKEW_S or monotonic() > limit:
            raise BackupError(
                f"the clock of {store} is {behind:,.0f} s behind the data, whose values may contain "
                "timestamps: correct the clock, or wait"
            )
        time.sleep(behind + 0.002)


def oldest_moment(store: Store) -> int:
    """Return the timestamp up to which garbage collection may have removed old versions."""
    state = with_retries(store.txn.gc_state)
    return max(state.txn_safe_point, state.gc_safe_point)


def require_past(store: Store, ts: Timestamp) -> None:
    """Raise InvalidArgument if `ts` is in the database's future, so that earlier commits could still arrive."""
    deadline = monotonic() + 2 * _CLOCK_LAG_S
    while (now := with_retries(store.txn.current_timestamp)) < ts:
        ahead = (ts.physical_ms - now.physical_ms) / 1000
        if ahead > _CLOCK_LAG_S or monotonic() > deadline:
            raise InvalidArgument(f"{show(ts)} is in the future: the time of {store} is {show(now)}")
        time.sleep(ahead + 0.002)


def collected(store: Store, ts: Timestamp, *, has_begun: bool) -> SnapshotTooOld:
    """Build the error for a timestamp that is older than the GC safe point."""
    oldest = oldest_moment(store)
    return SnapshotTooOld(
        f"garbage collection has passed {show(ts)}: the oldest moment that is left is {show(oldest)}. "
        f"Choose that or a later one{', and add --start-over' if has_begun else ''}"
    )
