"""Variants of `StoreLedger`: for jobs with `once=True`, and for unnamed jobs that last for a single call."""

import functools
from typing import Final

from pytikv.calls.outcome import uncounted
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.checkpoints import RESERVED, Checkpoint, Directory, change, encode
from pytikv.jobs.detached import run_detached
from pytikv.jobs.fence import Fence
from pytikv.jobs.ledgers import State, new_record
from pytikv.jobs.parts import Label, Record
from pytikv.jobs.resuming import Restart, reason_to_restart
from pytikv.jobs.stored import MOVED, StoreLedger, end_job, forget_abandoned, forget_job
from pytikv.jobs.table_notes import note_directory

UNNAMED: Final = "unnamed"
"""The `Label.kind` of jobs that use a `CallLedger`."""
_SAME_CALL: Final = (
    "repeat that call, with fixed values in its conditions. A job with another name would change the rows again that "
    "this job has already changed"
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
            reason_to_restart(
                record._replace(generation=None), new_record(self), advice, f"job {name!r} is {record.state}"
            )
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
                checkpoint = Checkpoint(name, record.run, part.number)
                await checkpoint._replace(directory=self._directory).write(txn, await checkpoint.read(txn))
            await write_all(txn, {self._directory.record_key(name): encode(record._replace(identity=self.identity))})
            await end_job(txn, RESERVED, record)
            moved = record._replace(
                identity=MOVED, run=int(txn.start_ts), generation=self.fence.generation, is_cancelled=False
            )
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
