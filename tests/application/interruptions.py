"""Interrupts jobs and commands as `workload.jobs.draw_stop` has drawn, and continues them."""

import contextlib
import contextvars
import functools
import itertools
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytikv
from pytikv import AsyncTransactionClient, errors
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.jobs.stored import cancel_job

OUTAGES = (
    errors.ConnectionFailed,
    errors.DeadlineExceeded,
    errors.RegionUnavailable,
    errors.CommitUndetermined,
    errors.SnapshotTooOld,
)
"""The errors that only faults and deadlines can cause."""
_OUT_OF_TIME = (TimeoutError, errors.DeadlineExceeded, errors.CommitUndetermined)
_expected_outages: list[type[Exception]] = []

Work = Callable[..., Awaitable[Any]]
Stop = tuple[str, float]

_on_row: contextvars.ContextVar[Callable[[], None]] = contextvars.ContextVar("on_row", default=lambda: None)


class Interrupted(Exception):
    pass


@contextlib.contextmanager
def expecting(expected_errors: tuple[type[Exception], ...]) -> Iterator[None]:
    """Within this block, work is continued after the outages among these errors."""
    _expected_outages.extend(error for error in OUTAGES if error in expected_errors)
    try:
        yield
    finally:
        _expected_outages.clear()


def or_failure(changes: Any) -> Any:
    """Return the result of a backfill's function, unless that function is to fail at this row."""
    _on_row.get()()
    return changes


def _failing_at(count: float) -> Callable[..., None]:
    calls = itertools.count(1)

    def fail(*_: object) -> None:
        if next(calls) == count:
            raise Interrupted

    return fail


async def finishes(db: AsyncTransactionClient, work: Work, stop: Stop) -> bool:
    """Start or continue some work, and interrupt it. Tell whether it has finished before that."""
    try:
        await _until(db, work, *stop)
    except Exception as error:
        if not _is_explained(error, way=stop[0]):
            raise
        return False
    return True


def _is_explained(error: Exception, way: str) -> bool:
    if way in ("deadline", "cancelled task") and isinstance(error, _OUT_OF_TIME):
        return True
    # A step whose time has run out ends with its last conflict.
    if way == "deadline" and isinstance(error, (errors.WriteConflict, errors.LockTimeout, errors.KeyLocked)):
        return True
    return isinstance(error, (Interrupted, *_expected_outages)) or isinstance(error.__cause__, Interrupted)


async def _until(db: AsyncTransactionClient, work: Work, way: str, amount: float) -> None:
    rt = backend_of(db).rt
    match way:
        case "report":
            await work(on_progress=_failing_at(amount))
        case "row":
            _on_row.set(_failing_at(amount))
            try:
                await work()
            finally:
                _on_row.set(lambda: None)
        case "deadline":
            with pytikv.deadline(amount):
                await work()
        case "cancelled task":
            await rt.with_deadline(work(), rt.now() + amount)
        case "second caller":
            await rt.gather(work(), finishes(db, work, ("report", amount)))


async def continued(db: AsyncTransactionClient, job: Work, *calls: tuple[Stop, dict[str, Any]]) -> None:
    """Call a job until it has finished. Each call has its own options, and the last ones hold for all further calls."""
    for stop, options in calls:
        work = functools.partial(job, **options)
        if await finishes(db, work, stop):
            break
    else:
        await _despite_outages(db, work)
    if options.get("once"):
        assert (await work()).was_finished


async def _despite_outages(db: AsyncTransactionClient, work: Work) -> Any:
    for _ in range(3):
        with contextlib.suppress(*_expected_outages):
            return await work()
        await backend_of(db).rt.sleep(0.05)
    return await work()


async def restarted_with_once(db: AsyncTransactionClient, job: Work, name: str, stop: Stop) -> None:
    """Cancel an interrupted job. With `once`, the next call must not go over its rows again."""
    if not await finishes(db, functools.partial(job, name=name), stop):
        # After an outage, the job may not have been stored.
        with contextlib.suppress(errors.InvalidArgument):
            await cancel_job(db, name)
        await job(name=name, once=True)
