"""Checks that garbage collection has not removed what a snapshot read, with a cached transaction safe point.

The collection removes versions that nobody can see from the safe point on, and does not notify readers. So a reader
compares its timestamp with PD's safe point *after* the read. If the timestamp is at or above the safe point, the result
was complete.

The safe point is refreshed in the background, at most every `REFRESH_S`, and only while there are reads. The cached
value may be up to `STALE_S` old. Then a reader asks PD itself, unless its timestamp is at most `YOUNG_S` old by PD's
time. Therefore a collector publishes the transaction safe point and waits for `NOTICE_S` before versions are removed.

The monotonic clock stands still while a machine is suspended. So a reader also checks the age of the safe point and of
its timestamp against the wall clock. A wall clock that is ahead only makes the reader ask PD sooner. A pause that stops
both clocks goes unnoticed.

Source of the periods: client-go tikv/kv.go, tikv/safepoint.go.
"""

import contextlib
import logging
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final

from pytikv._support.context_vars import reset_variable
from pytikv.calls.outcome import uncounted
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.errors import SnapshotTooOld, TikvError
from pytikv.rt.locks import mutex
from pytikv.types import MAX_TIMESTAMP, Timestamp

REFRESH_S: Final = 10.0
STALE_S: Final = 90.0
YOUNG_S: Final = 2.0
NOTICE_S: Final = 100.0
"""How long readers (pytikv's, client-go's and TiDB's) may need to learn of a new safe point."""


class Visibility:
    """The cached safe point. All views of a connection share one instance, which is safe for threads and tasks."""

    notice_s = NOTICE_S
    """How long this client's garbage collection waits; 0 if no reader caches a safe point."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        self._rt = backend.rt
        self._loads = SharedLoads(backend.rt, "reading the GC safe point")
        self._lock = mutex()
        self._refreshing = False
        self._refresh_at = float("-inf")
        self._stale_at = float("-inf")
        self._stale_at_wall = float("-inf")
        self.safe_point = 0
        """The transaction safe point at the last refresh."""
        self._known_since = float("-inf")

    @classmethod
    def of(cls, backend: TxnBackend) -> Visibility:
        """Return the instance that all views of this connection share. A backend may set its own in `shared`."""
        return backend.shared.get(cls) or shared_service(backend, cls, cls)

    def allows(self, read_ts: int) -> bool:
        """Return True if a read at `read_ts` is surely complete. If not, call `ensure`."""
        now = self._rt.now()
        if now >= self._refresh_at:
            self._refresh_soon(now)
        return read_ts >= self.safe_point and self._is_fresh(now)

    def _is_fresh(self, now: float) -> bool:
        return now < self._stale_at and self._rt.system_time() < self._stale_at_wall

    async def _is_young(self, read_ts: int, deadline: float) -> bool:
        read_ms = Timestamp(read_ts).physical_ms
        # After a suspension, the cached timestamp is older than it seems.
        if self._rt.system_time() - read_ms / 1000 >= STALE_S:
            return False
        newest = await self._backend.low_resolution_timestamp(YOUNG_S, deadline)
        return Timestamp(newest).physical_ms - read_ms < YOUNG_S * 1000

    async def ensure(self, read_ts: int, deadline: float) -> None:
        """Raise SnapshotTooOld if `read_ts` is below the safe point. May ask PD, and raise its errors."""
        if read_ts == MAX_TIMESTAMP:
            # The latest versions are never collected.
            return
        # A refresh that began before a suspension is already stale when it ends.
        while read_ts >= self.safe_point and not self._is_fresh(self._rt.now()):
            if await self._is_young(read_ts, deadline):
                return
            await self.refresh(deadline)
        if read_ts < self.safe_point:
            raise SnapshotTooOld(
                f"the timestamp {read_ts} is below the transaction safe point {self.safe_point}, so garbage collection "
                "may have removed its data: read at a newer timestamp, or set a longer life time"
            )

    def tell(self, safe_point: int) -> None:
        """Update the cached safe point with a value that PD has published."""
        with self._lock:
            if safe_point > self.safe_point:
                self.safe_point = safe_point
                self._known_since = self._rt.now()

    @property
    def notice_ends_at(self) -> float:
        """When (`rt.now()`) every reader knows `safe_point`, so that data below that point may be removed."""
        return self._known_since + self.notice_s

    async def refresh(self, deadline: float) -> None:
        """Ask PD for the safe point. Raises PD's errors."""
        await self._loads.run("safe point", lambda: self._load(deadline), deadline)

    async def _load(self, deadline: float) -> None:
        # The response may be as old as the request.
        asked_at, asked_at_wall = self._rt.now(), self._rt.system_time()
        self.tell((await self._backend.gc_state(deadline)).txn_safe_point)
        with self._lock:
            self._refresh_at = asked_at + REFRESH_S
            self._stale_at = asked_at + STALE_S
            self._stale_at_wall = asked_at_wall + STALE_S

    def _refresh_soon(self, now: float) -> None:
        with self._lock:
            if self._refreshing:
                return
            self._refreshing = True
            self._refresh_at = now + REFRESH_S
        try:
            self._rt.spawn(self._refresh(), name="refresh the GC safe point")
        except BaseException:
            self._refreshing = False
            raise

    async def _refresh(self) -> None:
        try:
            await self.refresh(self._rt.now() + REFRESH_S)
        except TikvError:
            # The next refresh tries again. A reader that needs the safe point sooner asks PD itself.
            pass
        finally:
            self._refreshing = False


# --- long reads -------------------------------------------------------------------------------------------------------
# Keeps garbage collection from removing the versions that a long call still reads, such as the count of a table.
#
# The scans of such a call check the clock before each page. After `SHORT_S` they set a GC barrier at their timestamp,
# and renew it from then on. So a short call sends no request for a barrier, and a dropped stream leaves no task behind:
# its barrier expires.


SHORT_S = 20.0
"""The time before the barrier is set, and between its renewals."""
_TTL_S: Final = 600
_REQUEST_S: Final = 5.0

logger: Final = logging.getLogger("pytikv")

_current: ContextVar[LongRead | None] = ContextVar("pytikv_long_read", default=None)
current_long_read: Final = _current.get


class LongRead:
    """One call or stream that may become long. Run its reads with `during`. Use it in one task at a time."""

    # The defaults are in the class, because every count makes such an object.
    _due_at: float | None = None
    _barrier: tuple[TxnBackend, str, int] | None = None
    _has_ended = False

    async def during[T](self, read: Callable[..., Awaitable[T]], *args: object, is_last: bool = True) -> T:
        """Await `read(*args)`. The barrier is deleted after an error, a result of None, or the last read."""
        token = _current.set(self)
        try:
            result = await read(*args)
        except Exception:
            await self._end()
            raise
        finally:
            reset_variable(token)
        if is_last or result is None:
            self._has_ended = True
            if self._barrier is not None:
                await self._end()
        return result

    def is_due(self, now: float) -> bool:
        """Return True if the barrier must be set or renewed with `hold` before the next page is read."""
        if self._due_at is None:
            self._due_at = now + SHORT_S
        return now >= self._due_at and not self._has_ended

    async def hold(self, backend: TxnBackend, ts: int) -> None:
        """Set or renew the barrier. A failure is only logged, because the read notices if its data is collected."""
        now = backend.rt.now()
        self._due_at = now + SHORT_S
        if self._barrier is None:
            # Several calls may read at one timestamp, and must not delete each other's barriers.
            self._barrier = backend, f"pytikv-read-{int(ts)}-{backend.rt.rng.getrandbits(32):08x}", ts
        backend, name, ts = self._barrier
        try:
            await uncounted(backend.set_gc_barrier(name, ts, _TTL_S, now + _REQUEST_S))
        except TikvError as error:
            logger.warning("the GC barrier %s of a long read could not be set: %s", name, error)

    async def _end(self) -> None:
        self._has_ended = True
        if self._barrier is not None:
            (backend, name, _), self._barrier = self._barrier, None
            # A barrier that cannot be deleted expires.
            with contextlib.suppress(TikvError):
                await uncounted(backend.delete_gc_barrier(name, backend.rt.now() + _REQUEST_S))
