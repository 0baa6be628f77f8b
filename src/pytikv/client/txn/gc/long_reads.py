"""Keep garbage collection from removing the versions that a long call still reads, such as the count of a table.

The scans of such a call look at the clock before each page. After `SHORT_S` they set a GC barrier at their timestamp,
and renew it from then on. So a short call sends no request for it, and no task outlives a stream that is dropped: its
barrier expires.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final, TypeVar

from pytikv._context_vars import reset_variable
from pytikv.calls.outcome import uncounted
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.errors import TikvError

T = TypeVar("T")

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

    async def during(self, read: Callable[..., Awaitable[T]], *args: object, is_last: bool = True) -> T:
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
            await self._end()
        return result

    def is_due(self, now: float) -> bool:
        """Tell whether the page that is about to be read must first `hold` its timestamp."""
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
