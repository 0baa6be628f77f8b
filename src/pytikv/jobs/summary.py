"""Show a job in `pytikv jobs ls` although it saves its positions outside the database."""

import contextlib
from collections.abc import Awaitable, Callable

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import deadline
from pytikv.calls.outcome import uncounted
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import core_of, run_own, runtime_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.jobs.checkpoints import RESERVED, Checkpoint
from pytikv.jobs.detached import TIMEOUT_S
from pytikv.jobs.ledgers import MemoryLedger, State
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.resuming import Restart
from pytikv.jobs.stored import StoreLedger, forget_abandoned, forget_job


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
                await Checkpoint(name, stored.run, 0).write(txn, self._part())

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
