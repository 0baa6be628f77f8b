"""Show a job that keeps its positions elsewhere in the store's list of jobs."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable

from pytikv._interrupts import pass_interrupt
from pytikv.calls.current import deadline
from pytikv.calls.outcome import uncounted
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import core_of, run_own, runtime_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.jobs.continuing import Restart
from pytikv.jobs.detached import TIMEOUT_S
from pytikv.jobs.ledgers import MemoryLedger, State
from pytikv.jobs.parts import Label, Part, Record
from pytikv.jobs.slots import RESERVED, Slot
from pytikv.jobs.stored import StoreLedger, forget_abandoned, forget_job


class Summary:
    """Stores one part that stands for the whole job, so that other programs can list, limit and cancel the job.

    `units` returns how many of the `size` units are done (0: the size is unknown). The job does not depend on the
    summary, so it goes on if the summary cannot be written, or if another caller removes it.
    """

    def __init__(self, db: AsyncTransactionClient, label: Label, size: int, units: Callable[[], int]) -> None:
        self._db = db
        self._label = label
        self._size = size
        self._units = units
        self._run: int | None = None

    def _part(self) -> Part:
        return Part(0, size=self._size, counts={self._label.unit: self._units()})

    async def begin(self, rate: float | None) -> None:
        """List the job."""

        async def store() -> None:
            # The summary of an earlier call would give a wrong speed.
            await forget_job(self._db, self._label.name)
            ledger = StoreLedger(self._db, self._label, "", restart=Restart())
            self._run = (await ledger.begin(State(Record(self._label, rate=rate), [self._part()]), None)).record.run

        await _attempt(store())

    async def poll(self, record: Record) -> Record:
        """Store the progress. See `Ledger.poll`."""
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
        """Delete the old summaries of this kind. If such a job is continued after all, it lists itself again."""
        if self._run is not None:
            await _attempt(forget_abandoned(self._db, self._label.kind))

    async def withdraw(self) -> None:
        """Delete this call's own summary."""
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
    """A `Summary` as the ledger for `Job.run_blocking`. Call `forget_summary` when the job has ended."""

    def __init__(self, db: TransactionClient, label: Label, size: int, units: Callable[[], int]) -> None:
        super().__init__(label)
        self._rt = runtime_of(db)
        self._summary = Summary(core_of(db), label, size, units)

    async def begin(self, state: State, found: State | None) -> State:
        """See `Ledger.begin`."""
        self._rt.run(self._summary.begin(state.record.rate))
        return state

    async def poll(self, record: Record) -> Record:
        """See `Ledger.poll`."""
        return self._rt.run(self._summary.poll(record))

    def withdraw(self) -> None:
        """Delete this call's own summary, because another call has taken the job over."""
        self._rt.run(self._summary.withdraw())


def forget_summary(db: TransactionClient, name: str) -> None:
    """Delete the summary of a job, if there is one and the store responds."""
    with contextlib.suppress(TikvError):
        runtime_of(db).run(forget_job(core_of(db), name))
