"""Cache catalog rows, and limit how long a cached copy may be used.

A `View` is a catalog row as of one timestamp. It is valid for reads and commits up to `LEASE_S` later. A process that
changes the state of an index calls `wait_for_expiry` before its next step, which returns when all older views have
expired. Both sides use PD's timestamps, so their own clocks do not matter. Source: Rae et al., "Online, Asynchronous
Schema Change in F1" (2013).

Nothing renews a view in the background. A call that finds the view expired, or nearly so, reads the catalog row
concurrently with its own first read (`renewing`), and reuses its own timestamp if that is fresh. So the first call
after an idle period needs no additional round trip.

All clients of an embedded store are in one process and share one `Leases`. There, `wait_for_expiry` revokes the views
at once, and waits only for commits that are already running.
"""

# ruff: noqa: SLF001 (the functions of this module renew several `Leases` at once)

import contextlib
import math
import weakref
from collections.abc import Callable, Coroutine, Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.calls.current import end_of_call, seconds_of_call
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import (
    Reader,
    backend_of,
    now_ts,
    own_store,
    read_ts,
    reads_newest,
    shared_service,
    snapshot_at,
    timestamp_from_pd,
)
from pytikv.errors import DeadlineExceeded, TikvError, TransactionAborted
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.observe.key_owners import DELETE_LISTENERS
from pytikv.rt.locks import mutex
from pytikv.types import Timestamp

LEASE_S = 2.0
"""How long a view is valid. It is part of the table format, so all processes must use the same value."""

_POLL_S: Final = 0.001
_SHORT_SHARE: Final = 0.25
"""The fraction of a lease that an ordinary transaction is assumed to take at most.

A view is renewed this long before it expires, so that the commit need not renew it. A timestamp from PD counts as fresh
for the same time.
"""


def lease() -> int:
    """Return the length of a lease as a difference of timestamps."""
    return Timestamp.compose(int(LEASE_S * 1000))


class View(NamedTuple):
    """A cached catalog row, valid for timestamps below `until`. `value` is its stored bytes, or None if absent."""

    value: bytes | None
    row: CatalogRow
    until: int
    generation: int

    @property
    def due(self) -> int:
        """The timestamp, shortly before expiry, from which calls renew the view concurrently with their reads."""
        return self.until - int(lease() * _SHORT_SHARE)


class _Connection:
    """The catalog caches of all tables on one connection."""

    def __init__(self, backend: TxnBackend) -> None:
        store = own_store(backend)
        self.is_alone = store is not None
        self.tables: dict[bytes, Leases] = {} if store is None else _of_stores.setdefault(store, {})
        """The caches by the wire key of the catalog row. All connections to one embedded store share this dict."""
        self.by_key: dict[bytes, Leases] = {}
        """The same caches by the unencoded key, so that a transaction need not encode it."""
        self.loads = SharedLoads(backend.rt, "reading a table's catalog")


_of_stores: Final[weakref.WeakKeyDictionary[object, dict[bytes, Leases]]] = weakref.WeakKeyDictionary()


def is_alone(backend: TxnBackend) -> bool:
    """Return True if the database is an embedded store, which no other process can use."""
    return shared_service(backend, _Connection, _Connection).is_alone


def has_ending_cascades(backend: TxnBackend) -> bool:
    """Return True if a running data migration forbids the `on_delete` action of any foreign key."""
    tables = list(shared_service(backend, _Connection, _Connection).tables.values())
    return any(one.ending_cascades for one in tables)


async def share[T](backend: TxnBackend, key: Hashable, load: Callable[[], Coroutine[Any, Any, T]], calls: int = 1) -> T:
    """Return the result of `load`. Concurrent callers with the same `key` share one run of it.

    The timeout is that of one client call, multiplied by `calls`.
    """
    loads = shared_service(backend, _Connection, _Connection).loads
    more_s = (calls - 1) * seconds_of_call(backend.config)
    return await loads.run(key, load, end_of_call(backend.rt.now(), backend.config, more_s))


class Leases:
    """The cache of one table's catalog row, with its lease. Threads and tasks may share it."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self.latest = View(None, CatalogRow({}, {}), 0, 0)
        """The most recently read view. The initial value is already expired."""
        self._read_at_s = -math.inf
        self._lock = mutex()
        self._waited: tuple[Hashable, int] | None = None
        self.last_value: bytes | None = None
        """The bytes of the catalog row when it last existed."""
        self.generation = 0
        """Incremented by `revoke`. A view with another generation is invalid."""
        self.committing: set[object] = set()
        """The commits that are running and rely on a view."""
        self.introduced: set[str] = set()
        """The identities of the declarations that have already been checked against the catalog row."""
        self.warned_indexes: set[str] = set()
        """The indexes for which a warning about a wrong entry has already been issued."""
        self.read_beside: Sequence[bytes] = ()
        """Keys to fetch with the first read of the row, which saves a new process a round trip; see `value_at`."""
        self._beside: tuple[int, Mapping[bytes, bytes | None]] = (0, {})
        """The expiry timestamp of the first view, and the values of the extra keys that were fetched with it."""
        self.last_schema: tuple[str, object] = ("", None)
        """The digest and the decoded value of the last stored schema read, shared by all classes and cascades."""
        self.bindings: Any = None
        """Cached access to the rows by the stored schema alone, for callers without a class; see `binding.binding`."""
        self.ending_cascades: list[tuple[str, ...]] = []
        """The fields of the foreign keys whose `on_delete` must not change rows, once for each running `Run` step."""
        self.around_wait: Callable[[], contextlib.AbstractContextManager[object]] = contextlib.nullcontext
        """Encloses each wait for other processes, so that a migration can report it."""
        self.waits_for_others = True
        """False while a migration creates the table in a new database. The migration then waits once, at its end."""

    @staticmethod
    def of(backend: TxnBackend, key: bytes) -> Leases:
        """Return the connection's cache for the catalog row at `key`, and create it if necessary."""
        connection = shared_service(backend, _Connection, _Connection)
        found = connection.by_key.get(key)
        if found is None:
            found = connection.tables.setdefault(backend.codec.encode_key(key), Leases(key))
            connection.by_key[key] = _all[id(found)] = found
        return found

    def cached(self, moment: int) -> View | None:
        """Return the cached view if it is valid at the timestamp `moment`, and otherwise None."""
        view = self.latest
        return view if moment < view.until and view.generation == self.generation else None

    def recent(self, backend: TxnBackend) -> View | None:
        """Return the cached view if it was read less than a lease ago by this process's clock, and otherwise None."""
        return self.cached(0) if 0 <= backend.rt.now() - self._read_at_s < LEASE_S else None

    async def view(self, backend: TxnBackend, moment: int, own: tuple[int, float] | None = None) -> View:
        """Return a view that is valid at the past timestamp `moment`. Concurrent callers share one read.

        `own` is a timestamp that the caller got from PD, with the local time of that request. If it is recent, the row
        is read at that timestamp, which saves a request.
        """
        if (view := self.cached(moment)) is not None:
            return view
        await share(backend, (self._key,), lambda: _read(backend, [self], own))
        # The shared read may have begun before `moment`, so that its view has already expired.
        return self.cached(moment) or await self.read(backend)

    async def read(self, backend: TxnBackend) -> View:
        """Read the current catalog row from the database, cache it, and return it as a view."""
        return (await _read(backend, [self], None))[0]

    async def view_for(self, txn: Reader) -> View:
        """Return a view that is valid at the timestamp of the transaction or snapshot `txn`."""
        backend = backend_of(txn)
        # A reader of the newest data needs no timestamp, so it is not made to fetch one for each read.
        if reads_newest(txn) and (view := self.recent(backend)) is not None:
            return view
        moment = await read_ts(txn)
        return self.cached(moment) or await self.view(backend, moment, timestamp_from_pd(txn))

    async def value_at(self, backend: TxnBackend, view: View, key: bytes) -> bytes | None:
        """Return the value that `key` had when `view` was read. Concurrent callers share one read."""
        until, values = self._beside
        if until == view.until and key in values:
            return values[key]
        snapshot = snapshot_at(backend, view.until - lease())
        return await share(backend, (key, view.value), lambda: snapshot.get(key))

    def is_due(self, moment: int) -> bool:
        """Return True if the view is revoked, or is expired or about to expire at the timestamp `moment`."""
        view = self.latest
        return moment >= view.due or view.generation != self.generation

    def _has_aged(self, ts: int) -> bool:
        """Return True if the view is about to expire at the timestamp `ts`, or has expired, but was not revoked.

        PD has then issued `ts` after the last revocation, so a read at `ts` sees the change that caused it.
        """
        view = self.latest
        return 0 < view.due <= ts and view.generation == self.generation

    def _note(self, view: View, began_s: float, replaced: View) -> View:
        """Cache the newly read `view` and return it. If a concurrent read has cached a newer view, return that one.

        `replaced` is the view that was cached when the read began, at the local time `began_s`.
        """
        with self._lock:
            latest = self.latest
            if latest is not replaced and (latest.generation, latest.until) >= (view.generation, view.until):
                return latest
            self.last_value = view.value or self.last_value
            self.latest, self._read_at_s = view, began_s
        return view

    def wiped_row(self) -> CatalogRow | None:
        """Return the last catalog row that this process saw, for a table that has rows but no catalog row.

        That happens if a test suite deletes all keys, and the client writes new rows before its lease ends.
        """
        return None if self.last_value is None else CatalogRow.decode(self.last_value)

    def revoke(self) -> None:
        """Invalidate all views of this table that were read through this cache."""
        self.generation += 1

    async def wait_for_expiry(self, backend: TxnBackend, step: Hashable = None) -> None:
        """Wait until all views read before this call have expired in every process. Raises DeadlineExceeded.

        A call with the same `step` as the previous call continues that call's wait, so that a caller with a short
        deadline succeeds after some retries.
        """
        self.revoke()
        rt = backend.rt
        deadline = end_of_call(rt.now(), backend.config, 2 * LEASE_S)
        if is_alone(backend) or not self.waits_for_others:
            running = set(self.committing)
            while running & self.committing:
                await self._sleep(backend, _POLL_S, deadline)
            return
        now, waited = await now_ts(backend), self._waited
        if step is None or waited is None or waited[0] != step:
            waited = self._waited = (step, now + lease())
        with self.around_wait():
            while now < waited[1]:
                await self._sleep(backend, Timestamp(waited[1] - now).physical_ms / 1000 + _POLL_S, deadline)
                now = await now_ts(backend)

    @staticmethod
    async def _sleep(backend: TxnBackend, seconds: float, deadline: float) -> None:
        left_s = deadline - backend.rt.now()
        if left_s <= 0:
            raise DeadlineExceeded(
                f"timed out while giving other processes {LEASE_S:g} s to notice a change of a table's catalog: "
                "no row was written, try again"
            )
        await backend.rt.sleep(min(seconds, left_s))


_all: Final[weakref.WeakValueDictionary[int, Leases]] = weakref.WeakValueDictionary()
"""The caches of all connections of this process."""


def _revoke_within(start: bytes, end: bytes | None) -> None:
    """Revoke the views of the catalog rows in a deleted range. With such a view, a write would store no new row."""
    # `valuerefs` copies, so another thread may add a cache meanwhile.
    for leases in filter(None, [reference() for reference in _all.valuerefs()]):
        if start <= leases._key and (not end or leases._key < end):
            leases.revoke()


DELETE_LISTENERS.append(_revoke_within)


class _FoundNothing(Exception):
    """Cancels the renewal of views that turned out to be unnecessary, because the read found no rows."""


def due_among(tables: Iterable[Leases], moment: int) -> list[Leases]:
    """Return the caches in `tables` whose views need renewal at the timestamp `moment`, without duplicates."""
    return [leases for leases in dict.fromkeys(tables) if leases.is_due(moment)]


async def renewing(
    txn: Reader, tables: Sequence[Leases], read: Coroutine[Any, Any, object], if_found: Sequence[Leases] = ()
) -> None:
    """Await `read`, and concurrently renew the views of `tables` and `if_found`.

    The read was planned with the old views, so check the catalog before using its result. If the read finds nothing,
    this does not wait for the views of `if_found`.
    """
    rt = backend_of(txn).rt

    async def read_and_renew() -> None:
        found, error = await gather_parts(rt, read, _error_of_renewal(txn, tables))
        if isinstance(error, TikvError):
            raise error
        if if_found and not found:
            raise _FoundNothing

    if not if_found:
        await (read_and_renew() if tables else read)
        return
    with contextlib.suppress(_FoundNothing):
        _, error = await gather_parts(rt, read_and_renew(), _error_of_renewal(txn, if_found))
        if error is not None:
            raise error


async def _error_of_renewal(txn: Reader, tables: Sequence[Leases]) -> TikvError | None:
    """Renew the views of `tables`, and return the error, if any. Raising it would cancel a concurrent locking read."""
    try:
        await renew(txn, tables)
    except TikvError as error:
        return error
    return None


async def renew(txn: Reader, tables: Sequence[Leases]) -> None:
    """Renew the views of `tables` in one request. Concurrent callers with the same tables share it."""
    if tables:
        backend, keys = backend_of(txn), tuple(leases._key for leases in tables)
        await share(backend, keys, lambda: _read(backend, tables, timestamp_from_pd(txn)))


async def _read(backend: TxnBackend, tables: Sequence[Leases], own: tuple[int, float] | None) -> list[View]:
    """Read and cache the catalog rows of `tables` in one request, and return their views.

    `own` is a timestamp that the caller got from PD, with the local time of that request. It is used if it is recent.
    """
    before = [(leases.latest, leases.generation) for leases in tables]
    ts, began_s = own or (0, -math.inf)
    is_fresh = backend.rt.now() - began_s < LEASE_S * _SHORT_SHARE
    if not is_fresh or not all(leases._has_aged(ts) for leases in tables):
        began_s = backend.rt.now()
        ts = await now_ts(backend)
    beside = {leases: leases.read_beside for leases in tables if not leases.latest.until}
    keys = [*(leases._key for leases in tables), *(key for further in beside.values() for key in further)]
    found = await snapshot_at(backend, ts).batch_get(keys)
    for leases, further in beside.items():
        leases._beside = (ts + lease(), {key: found.get(key) for key in further})
    views = []
    for leases, (replaced, generation) in zip(tables, before, strict=True):
        value = found.get(leases._key)
        views.append(leases._note(View(value, CatalogRow.decode(value), ts + lease(), generation), began_s, replaced))
    return views


class LeasedCondition:
    """Base class of commit conditions (`client.txn.state.conditions`) that hold while a view is valid.

    A subclass adds `renew`, which checks a newer view.
    """

    __slots__ = ("_leases", "_view")

    _leases: Leases
    _view: View

    def begin_commit(self) -> bool:
        """Register a commit that relies on the view. Return False if the view is revoked."""
        # Register first, so that a concurrent `wait_for_expiry` sees this commit or has already revoked the view.
        self._leases.committing.add(self)
        return self._view.generation == self._leases.generation

    def holds_until(self) -> int:
        """Return the timestamp at which the view expires, or 0 if it is revoked."""
        return self._view.until if self._view.generation == self._leases.generation else 0

    def end_commit(self) -> None:
        """Unregister the commit, so that `wait_for_expiry` no longer waits for it."""
        self._leases.committing.discard(self)


class RowCondition(LeasedCondition):
    """Allows a commit only while the catalog row at `key` passes `test`. Call `look` or `trust` first.

    `failure` is the message of the TransactionAborted that is raised if the row does not pass.
    """

    __slots__ = ("_backend", "_failure", "_test")

    def __init__(self, backend: TxnBackend, key: bytes, test: Callable[[View], bool], failure: str) -> None:
        self._backend = backend
        self._leases = Leases.of(backend, key)
        self._test = test
        self._failure = failure

    def trust(self, view: View) -> None:
        """Allow commits until `view` expires. The caller has already checked that its catalog row is acceptable."""
        self._view = view

    async def look(self, moment: int) -> None:
        """Check the catalog row in a view that is valid at the timestamp `moment`, and rely on that view.

        If the condition rejects the view, the current row is read. Raises TransactionAborted if it is rejected too.
        """
        view = await self._leases.view(self._backend, moment)
        if not self._test(view):
            # The cached view may be older than the change that the test asks for.
            view = await self._leases.read(self._backend)
            if not self._test(view):
                raise TransactionAborted(self._failure)
        self.trust(view)

    async def renew(self, txn_id: int) -> None:
        """Reread the catalog row after its lease has expired. Raises TransactionAborted if it fails `test`."""
        await self.look(self.holds_until())
