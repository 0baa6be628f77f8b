"""A ledger for a job that keeps its positions elsewhere, but should appear in the store's list of jobs."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.for_tables.access import core_of, run_own, runtime_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.ledgers import MemoryLedger, State
from pytikv.jobs.parts import Label, Part, Record
from pytikv.jobs.slots import Slot, read_record
from pytikv.jobs.stored import StoreLedger, forget_job


class SummaryLedger(MemoryLedger):
    """Stores one part that stands for the whole job, so that other programs can list, limit and cancel the job.

    It is for `Job.run_blocking`. `units` returns how many of the `size` units are done (0: the size is unknown). The
    job does not depend on the summary, so it goes on if the summary cannot be written, or if another caller removes it.
    Call `forget_summary` when the job has ended.
    """

    def __init__(self, db: TransactionClient, label: Label, size: int, units: Callable[[], int]) -> None:
        super().__init__(label)
        self._db = db
        self._size = size
        self._units = units
        self._run: int | None = None

    def _summary(self) -> Part:
        return Part(0, size=self._size, counts={self.label.unit: self._units()})

    async def begin(self, state: State, found: State | None) -> State:
        """See `Ledger.begin`."""
        # The summary of an earlier call would give a wrong speed.
        forget_summary(self._db, self.label.name)
        stored = StoreLedger(core_of(self._db), self.label, self.identity, replaces=True)
        with contextlib.suppress(TikvError):
            self._run = runtime_of(self._db).run(stored.begin(State(state.record, [self._summary()]), None)).record.run
        return state

    async def poll(self, record: Record) -> Record:
        """See `Ledger.poll`."""

        async def update(txn: AsyncTransaction) -> Record:
            stored = await read_record(txn, self.label.name)
            if stored is None or stored.run != self._run:
                return record
            if not stored.is_cancelled:
                await Slot(self.label.name, stored.run, 0).write(txn, self._summary())
            return stored

        with contextlib.suppress(TikvError):
            record = runtime_of(self._db).run(run_own(core_of(self._db), update, isolation="SI"))
        if record.is_cancelled:
            raise JobCancelled(f"job {self.label.name!r} was cancelled: the work of its finished steps stays")
        return record

    def withdraw(self) -> None:
        """Delete this call's own summary, because another call has taken the job over."""
        if self._run is not None:
            forget_summary(self._db, self.label.name, self._run)


def forget_summary(db: TransactionClient, name: str, run: int | None = None) -> None:
    """Delete the summary of a job, if there is one and the store responds. With `run`, only that run's."""
    with contextlib.suppress(TikvError):
        runtime_of(db).run(forget_job(core_of(db), name, run))
