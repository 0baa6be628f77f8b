"""Garbage collection: agrees with PD which versions may be removed, and resolves the locks that still need them.

    present - life time -> transaction safe point, as far as barriers allow
    -> wait until all readers know it -> resolve the locks below it -> GC safe point: stores remove versions

This order makes a collection safe. Transactions below the transaction safe point may not read, but readers cache that
point for a while (`reads.visibility`). An old lock may belong to a committed transaction, which only the record at its
primary key shows. So locks are resolved before records are removed.

Stores obey only the cluster's GC safe point, and remove versions in all keyspaces. Therefore locks are resolved in the
whole cluster. A keyspace for which PD keeps separate safe points is no exception (`pd_gc`). Its clients do not collect:
raising its safe points would free nothing, and raising the cluster's would affect the other keyspaces.

The wait is long. If a call has less time, it publishes the safe point and returns, and the client's next call
continues. The safe point comes from PD's clock, not from this machine's, and never goes back: if PD's is already later
than the target, PD's safe point is used.

One collecting process is enough; several do no harm.

Sources: client-go tikv/gc.go; PD pkg/gc/gc_state_manager.go; TiDB pkg/store/gcworker (order and wait).
"""

import contextlib
import dataclasses
import logging
import math
from typing import Final

from pytikv.calls.current import current_deadline, forget_ambient
from pytikv.calls.current import deadline as within
from pytikv.client.arguments import check_seconds
from pytikv.client.txn.admin.deletion_notes import remove_old_notes
from pytikv.client.txn.admin.locks import resolve_locks
from pytikv.client.txn.admin.range_task import OnProgress
from pytikv.client.txn.backend.interface import GcState, TxnBackend, recorded_work
from pytikv.client.txn.backend.shared_state import SET_LIFE_TIME
from pytikv.client.txn.gc import life_times
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.errors import ConnectionFailed, DeadlineExceeded, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Task
from pytikv.types import Timestamp

_MAX_LIFE_S: Final = 10 * 365 * 86_400.0
_CHECK_EVERY_S: Final = 5.0
_KEYSPACE_LEVEL: Final = (
    "this keyspace's gc_management_type=keyspace_level: TiKV removes versions only below the cluster's safe point, "
    "so call gc in a keyspace without this setting"
)

logger: Final = logging.getLogger("pytikv")


@dataclasses.dataclass(frozen=True, slots=True)
class GcReport:
    """Result of a garbage collection."""

    safe_point: Timestamp
    """Older snapshots cannot be read any more."""
    target: Timestamp
    """The requested safe point: the present minus the life time."""
    blocker: str
    """Why the safe point is lower than requested: a barrier, TiDB, readers that must be informed first, or the
    keyspace's setting. Empty if the safe point is not lower."""
    regions: int
    """Number of regions that were searched for locks."""
    resolved_locks: int
    """Number of locks that were resolved."""


async def collect_garbage(
    backend: TxnBackend, life_time: float, *, timeout: float | None = None, on_progress: OnProgress | None = None
) -> GcReport:
    """Run one garbage collection, within `timeout` seconds and the ambient deadline."""
    life_ms = int(check_seconds("life_time", life_time, high=_MAX_LIFE_S) * 1000)
    with _within(timeout):
        await backend.confirm_version()
        await _remember(backend, life_ms / 1000)
        report = await _Collection(backend, on_progress).run(life_ms)
        await remove_old_notes(backend, report.safe_point)
        return report


async def collect_raw_garbage(
    backend: TxnBackend, life_time: float, *, timeout: float | None, on_progress: OnProgress | None
) -> GcReport:
    """Like `collect_garbage`, for a raw client. Only API v2 keeps versions of raw values."""
    if backend.config.api_version == 2:
        return await collect_garbage(backend, life_time, timeout=timeout, on_progress=on_progress)
    check_seconds("life_time", life_time, high=_MAX_LIFE_S)
    with _within(timeout):
        await backend.confirm_version()
    return GcReport(Timestamp(0), Timestamp(0), "API v1, in which raw data needs no garbage collection", 0, 0)


async def _remember(backend: TxnBackend, life_time: float) -> None:
    """Give a call's life time to the collection of an embedded store, unless the client's option has set one."""
    set_life_time = backend.shared.get(SET_LIFE_TIME)
    # One `gc()` or `gc(0)` must not shorten the store's history from then on.
    if set_life_time is not None and backend.config.gc_life_time is None and life_time > life_times.DEFAULT_LIFE_TIME_S:
        await backend.rt.run_blocking(set_life_time, backend.config.keyspace, life_time)


def _within(timeout: float | None) -> contextlib.AbstractContextManager[object]:
    return within(math.inf if timeout is None else check_seconds("timeout", timeout, high=math.inf))


class _Collection:
    """One garbage collection. Call `run` once."""

    def __init__(self, backend: TxnBackend, on_progress: OnProgress | None) -> None:
        self._backend = backend
        self._readers = Visibility.of(backend)
        self._on_progress = on_progress
        self._regions = self._locks = 0

    async def run(self, life_ms: int) -> GcReport:
        backend = self._backend
        now = await backend.timestamp(self._deadline())
        target = Timestamp.compose(max(0, now.physical_ms - life_ms), now.logical)
        state = await backend.gc_state(self._deadline())
        self._readers.tell(state.txn_safe_point)
        if state.is_keyspace_level:
            return GcReport(Timestamp(state.gc_safe_point), target, _KEYSPACE_LEVEL, 0, 0)
        # A new safe point restarts the wait, which may leave no time for the locks. So an earlier collection is
        # finished first if its wait is over, or if there is no time for a whole wait.
        if self._readers.notice_ends_at <= backend.rt.now() or not self._has_time_to_wait():
            state = await self._finish(state)
        if self._has_time_to_wait() or not _is_pending(state):
            if target > state.txn_safe_point:
                state = await backend.advance_txn_safe_point(target, self._deadline())
                self._readers.tell(state.txn_safe_point)
            state = await self._finish(state)
        return GcReport(
            Timestamp(state.gc_safe_point), target, self._blocker(state, target), self._regions, self._locks
        )

    def _deadline(self) -> float:
        """Return the deadline of the next step. Each step may take the client's `timeout`."""
        return self._backend.call().backoffer.deadline

    def _has_time_until(self, moment: float) -> bool:
        end = current_deadline()
        return end is None or moment <= end

    def _has_time_to_wait(self) -> bool:
        return self._has_time_until(self._backend.rt.now() + self._readers.notice_s)

    def _blocker(self, state: GcState, target: int) -> str:
        wait_s = max(0.0, self._readers.notice_ends_at - self._backend.rt.now())
        if _is_pending(state) and (wait_s or not state.blocker):
            return f"readers may not know the safe point {state.txn_safe_point} yet: call again in {wait_s:.0f} s"
        return state.blocker if state.gc_safe_point < target else ""

    async def _finish(self, state: GcState) -> GcState:
        """Let the stores remove versions below the transaction safe point, if there is time to wait for readers."""
        ready_at = self._readers.notice_ends_at
        if not _is_pending(state) or not self._has_time_until(ready_at):
            return state
        await self._sleep_until(ready_at)
        await self._settle_locks(state.txn_safe_point)
        done = await self._backend.advance_gc_safe_point(state.txn_safe_point, self._deadline())
        return dataclasses.replace(state, gc_safe_point=done.gc_safe_point, blocker=done.blocker or state.blocker)

    async def _sleep_until(self, moment: float) -> None:
        """Sleep until `moment`. PD is polled meanwhile, so that closing the client ends the wait with ClientClosed."""
        rt = self._backend.rt
        while (left_s := moment - rt.now()) > 0:
            await rt.sleep(min(left_s, _CHECK_EVERY_S))
            with contextlib.suppress(ConnectionFailed, DeadlineExceeded):
                await self._backend.gc_state(self._deadline())

    async def _settle_locks(self, safe_point: int) -> None:
        """Resolve the locks below the safe point, in all keyspaces."""
        done = await resolve_locks(self._backend, b"", b"", safe_point - 1, on_progress=self._on_progress)
        self._regions += done.regions
        self._locks += done.items


def _is_pending(state: GcState) -> bool:
    """Return whether versions below the transaction safe point are still to be removed."""
    return state.gc_safe_point < state.txn_safe_point


def start_collections(backend: TxnBackend, interval_s: float) -> Task[None]:
    """Return a task that protects the client's life time, and collects garbage after each `interval_s` seconds."""
    return backend.rt.spawn(_protect_and_collect(backend, interval_s), name="garbage collection")


async def _protect_and_collect(backend: TxnBackend, interval_s: float) -> None:
    forget_ambient()
    forget_record()
    life_time = backend.config.gc_life_time or life_times.DEFAULT_LIFE_TIME_S
    protection = life_times.protect_regularly(backend, life_time)
    await backend.rt.gather(protection, _collect_regularly(backend, interval_s, life_time))


async def _collect_regularly(backend: TxnBackend, interval_s: float, life_time: float) -> None:
    while True:
        await backend.rt.sleep(interval_s)
        try:
            report = await recorded_work(backend, "client_gc", collect_garbage(backend, life_time))
        except TikvError as error:
            logger.warning("garbage collection failed and will be retried in %g s: %s", interval_s, error)
            continue
        if life_times.other_blocker(report.blocker, life_time):
            # Barriers and TiDB are normal, but in such a keyspace the option can never have an effect.
            level = logging.WARNING if report.blocker == _KEYSPACE_LEVEL else logging.INFO
            logger.log(level, "garbage collection is held back by %s", report.blocker)
