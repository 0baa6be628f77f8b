"""Variants of `StoreLedger`: for jobs with `once=True`, and for unnamed jobs that last for a single call."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Awaitable, Callable
from typing import Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import deadline
from pytikv.calls.outcome import uncounted
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of, run_own, runtime_of, snapshot_at, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.jobs.continuing import Restart, reason_to_restart
from pytikv.jobs.detached import TIMEOUT_S, run_detached
from pytikv.jobs.fence import Fence, note_directory
from pytikv.jobs.ledgers import MemoryLedger, State, terms_of
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.slots import RESERVED, Directory, Slot, change, encode
from pytikv.jobs.stored import MOVED, StoreLedger, end_job, forget_abandoned, forget_job

UNNAMED: Final = "unnamed"
"""The `Label.kind` of jobs that use a `CallLedger`."""
_SAME_CALL: Final = (
    "repeat that call, with fixed values in its conditions. A job with another name would also change the rows that "
    "are done"
)
_NO_CALL: Final = (
    "if this is the same job, remove its call. Give a new job another name, and use fixed values in its conditions"
)


class OnceLedger(StoreLedger):
    """Saves a job with `once=True` among the keys of its table, and keeps its record after the job ends.

    A backup has these keys together with the rows, so the positions stay valid after a restore.
    """

    def __init__(
        self, db: AsyncTransactionClient, label: Label, identity: str, fence: Fence, directory: Directory
    ) -> None:
        super().__init__(db, label, identity, fence=fence)
        self._directory = directory

    async def load(self) -> State | None:
        """See `Ledger.load`. Raises JobFinished and JobCancelled for a job that has ended."""
        await note_directory(self._db, self._directory)
        return await super().load()

    def _continues(self, record: Record) -> bool:
        name = self.label.name
        if not record.is_cancelled:
            advice = Restart(_NO_CALL if record.is_finished else _SAME_CALL, with_other_identity=False)
            reason_to_restart(record._replace(life=None), terms_of(self), advice, f"job {name!r} is {record.state}")
        self._directory.still_running(record, name, record.run)
        return True

    async def adopt(self, earlier: StoreLedger) -> None:
        """Move an unfinished or cancelled job that began without `once=True` into the table's directory.

        The processes that are running it stop; see `MOVED`.
        """
        name = self.label.name

        async def move(txn: AsyncTransaction) -> None:
            record = await RESERVED.lock_record(txn, name)
            if record is None or await self._directory.lock_record(txn, name) is not None:
                return
            if not earlier._continues(record) and not _keeps_name(record, self.label):
                return
            await self.fence.check(backend_of(txn))
            for part in await RESERVED.read_parts(snapshot_at(backend_of(txn), None), record.run):
                slot = Slot(name, record.run, part.number)
                await slot._replace(directory=self._directory).write(txn, await slot.read(txn))
            await write_all(txn, {self._directory.record_key(name): encode(record._replace(identity=self.identity))})
            await end_job(txn, RESERVED, record)
            moved = record._replace(identity=MOVED, run=int(txn.start_ts), life=self.fence.life, is_cancelled=False)
            await txn.put(RESERVED.record_key(name), encode(moved))

        await uncounted(change(self._db, move))

    async def close(self) -> None:

        async def finish(txn: AsyncTransaction) -> None:
            record = await self._directory.lock_record(txn, self.label.name)
            # A restore may have brought back this record with earlier positions.
            await self.fence.check(backend_of(txn))
            if record is not None and record.run == self._run and record.state == "unfinished":
                await end_job(txn, self._directory, record._replace(is_finished=True))

        await change(self._db, finish)


def _keeps_name(cancelled: Record, label: Label) -> bool:
    """Return True if a cancelled job must keep a call with `once=True` from starting.

    Cancelling a `MOVED` record is how a user allows a new start, so such a record does not count.
    """
    return cancelled.identity != MOVED and (cancelled.label.kind, cancelled.label.table) == (label.kind, label.table)


class CallLedger(StoreLedger):
    """Saves the positions of an unnamed job with workers, so that a task that runs twice repeats no step.

    The call deletes its parts when it ends. If the executor still runs a task after that, it finds no part and stops.
    """

    def __init__(self, db: AsyncTransactionClient, label: Label, fence: Fence, *, is_repeatable: bool) -> None:
        super().__init__(db, label, "", fence=fence)
        self.is_repeatable = is_repeatable

    async def load(self) -> State | None:
        """Delete what killed calls left a day or more ago. An unnamed job is never resumed, so return None."""
        await forget_abandoned(self._db, UNNAMED)
        return None

    async def close(self) -> None:
        """Delete the job without raising, because an error would make the application repeat finished work."""
        await self.abandon()

    async def abandon(self) -> None:
        await run_detached(backend_of(self._db).rt, functools.partial(forget_job, self._db, self.label.name))


# --- summary ----------------------------------------------------------------------------------------------------------
# Show a job that keeps its positions elsewhere in the store's list of jobs.


class Summary:
    """Lists a job in the database although its positions are saved elsewhere, such as in a file.

    One stored part stands for the whole job, so that other processes can list, limit and cancel it. `units` returns how
    many of the `size` units are done; a `size` of 0 means unknown. The job does not depend on the summary: it continues
    if the summary cannot be written, or if another caller deletes it.
    """

    def __init__(self, db: AsyncTransactionClient, label: Label, size: int, units: Callable[[], int]) -> None:
        self._db = db
        self._label = label
        self._size = size
        self._units = units
        self._run: int | None = None

    def _part(self) -> JobPart:
        return JobPart(0, size=self._size, counts={self._label.unit: self._units()})

    async def begin(self, rate: float | None) -> None:
        """Store the summary, replacing that of an earlier call."""

        async def store() -> None:
            # The summary of an earlier call would give a wrong speed.
            await forget_job(self._db, self._label.name)
            ledger = StoreLedger(self._db, self._label, "", restart=Restart())
            self._run = (await ledger.begin(State(Record(self._label, rate=rate), [self._part()]), None)).record.run

        await _attempt(store())

    async def poll(self, record: Record) -> Record:
        """Store the progress, and return `record` with the current rate limit. Raises JobCancelled."""
        name = self._label.name

        async def update(txn: AsyncTransaction) -> None:
            nonlocal record
            stored = await RESERVED.read_record(txn, name)
            if stored is None or stored.run != self._run:
                return
            record = record._replace(rate=stored.rate, is_cancelled=stored.is_cancelled)
            if not stored.is_cancelled:
                await Slot(name, stored.run, 0).write(txn, self._part())

        if self._run is not None:
            await _attempt(run_own(self._db, update, isolation="SI"))
        return RESERVED.still_running(record, name, record.run)

    async def forget_abandoned(self) -> None:
        """Delete long-idle summaries of the same kind. If such a job is resumed later, it stores a new one."""
        if self._run is not None:
            await _attempt(forget_abandoned(self._db, self._label.kind))

    async def withdraw(self) -> None:
        """Delete the summary, unless another call has replaced it."""
        if self._run is not None:
            await _attempt(forget_job(self._db, self._label.name, self._run))


async def _attempt(write: Awaitable[None]) -> None:
    try:
        with deadline(TIMEOUT_S):
            await uncounted(write)
    except Exception:
        # An interceptor that forbids writes may raise any error.
        pass_interrupt()


class SummaryLedger(MemoryLedger):
    """Adapts a `Summary` to the ledger interface for `Job.run_blocking`. Call `forget_summary` after the job."""

    def __init__(self, db: TransactionClient, label: Label, size: int, units: Callable[[], int]) -> None:
        super().__init__(label)
        self._rt = runtime_of(db)
        self._summary = Summary(core_of(db), label, size, units)

    async def begin(self, state: State, found: State | None) -> State:
        self._rt.run(self._summary.begin(state.record.rate))
        return state

    async def poll(self, record: Record) -> Record:
        return self._rt.run(self._summary.poll(record))

    def withdraw(self) -> None:
        """Delete this call's own summary, because another call has taken the job over."""
        self._rt.run(self._summary.withdraw())


def forget_summary(db: TransactionClient, name: str) -> None:
    """Delete the summary of a job, if there is one. Database errors are ignored."""
    with contextlib.suppress(TikvError):
        runtime_of(db).run(forget_job(core_of(db), name))
