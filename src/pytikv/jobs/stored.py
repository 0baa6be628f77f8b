"""The ledger that saves a job in the database, and the functions that list, limit and cancel such jobs.

A finished job leaves no keys. A cancelled job keeps its record, without parts, so that its callers can distinguish it
from a job that another caller has finished. `checkpoints` specifies the keys, and `stored_kinds` has the variants.
"""

import contextlib
import functools
import logging
from collections.abc import Callable, Iterable
from typing import Final

from pytikv.calls.outcome import uncounted
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of, run_own, snapshot_at, write_all
from pytikv.client.txn.reads.restores import unfinished_run
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.errors import CommitUndetermined, InvalidArgument, TikvError
from pytikv.jobs.arguments import check_rate
from pytikv.jobs.checkpoints import LOST_COMMITS, RESERVED, Checkpoint, Directory, change, encode
from pytikv.jobs.fence import NO_FENCE, Fence
from pytikv.jobs.ledgers import MemoryLedger, State, new_record
from pytikv.jobs.parts import JobPart, Label, Record, totals
from pytikv.jobs.resuming import Restart, reason_to_restart
from pytikv.jobs.status import JobStatus, status_of
from pytikv.jobs.table_notes import noted_directories

MOVED: Final = "moved to its table"
"""The identity of the record that stays in `RESERVED` when an existing job is called with `once=True`. That record
keeps an older release, or a call after an older backup was restored, from starting the job again.
"""
ABANDONED_S: Final = 24 * 3600

logger: Final = logging.getLogger("pytikv")


async def _delete_parts(txn: AsyncTransaction, directory: Directory, run: int) -> None:
    # Delete the parts first, because no step can add an attachment once its part is locked.
    for head in (directory.parts_head(run), directory.attachments_head(run)):
        # Scan at a new timestamp: while this transaction waited for a lock, another may have added keys.
        newest = snapshot_at(backend_of(txn), None)
        await txn.batch_delete([key async for key, _ in newest.scan_prefix(head, keys_only=True)])


async def end_job(txn: AsyncTransaction, directory: Directory, record: Record) -> None:
    """Delete the parts of a finished or cancelled job, and store its final `record`, which `txn` must have locked."""
    await _delete_parts(txn, directory, record.run)
    parts = await directory.read_parts(snapshot_at(backend_of(txn), None), record.run)
    record = record._replace(resumed_ts=int(txn.start_ts), resumed_units=totals(parts)[record.label.unit])
    await txn.put(directory.record_key(record.label.name), encode(record))


class StoreLedger(MemoryLedger):
    """Saves a job in the database, under the name in its label.

    If a job with that name is stored but cannot be resumed, `restart` says whether to discard it. By default, the call
    raises InvalidArgument.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        label: Label,
        identity: str,
        *,
        fence: Fence = NO_FENCE,
        restart: Restart | None = None,
    ) -> None:
        super().__init__(label, identity, fence)
        advice = (
            "only the same call on the same data can resume it. Choose another name, or cancel the job with "
            f"`pytikv jobs cancel {label.name}`. Either way, the next call also processes the rows that this job has "
            "already processed"
        )
        self._restart = restart or Restart(advice, in_new_generation=False, with_other_identity=False)
        self._db = db
        self._directory = RESERVED
        self._run = 0
        self.discarded: tuple[Record, str] | None = None
        """The stored job that this call could not resume, and the reason."""

    async def load(self) -> State | None:
        snapshot = snapshot_at(backend_of(self._db), None)
        record = await self._directory.read_record(snapshot, self.label.name)
        if record is None or not self._continues(record):
            return None
        return State(record, await self._directory.read_parts(snapshot, record.run))

    def _continues(self, record: Record) -> bool:
        if record.is_cancelled:
            self.discarded = record, record.notes.get("cause", "it was cancelled")
            return False
        reason = reason_to_restart(record, new_record(self), self._restart, f"job {self.label.name!r} is unfinished")
        if reason and self.discarded is None:
            logger.warning("job %r starts again, because %s", self.label.name, reason)
            self.discarded = record, reason
        return not reason

    async def begin(self, state: State, found: State | None) -> State:
        # The job's own keys are not user data, so writing them must not change the `outcome` of an error.
        begun = await uncounted(change(self._db, functools.partial(self._enter, state, found)))
        self._run = begun.record.run
        return begun

    async def _enter(self, state: State, found: State | None, txn: AsyncTransaction) -> State:
        name, directory = self.label.name, self._directory
        stored = await directory.lock_record(txn, name)
        await self.fence.check(backend_of(txn))
        if found is not None:
            stored = directory.still_running(stored, name, found.record.run)
        if stored is not None and self._continues(stored):
            record = stored._replace(rate=state.record.rate, generation=self.fence.generation, options=self.options)
            parts = await directory.read_parts(snapshot_at(backend_of(txn), None), stored.run)
            # `refine` has split the parts. Store the split only if no other caller has split them first.
            if found is not None and len(found.parts) == len(parts) < len(state.parts):
                parts = await self._store_split(txn, stored.run, found.parts, state.parts) or parts
        else:
            if stored is not None:
                await _delete_parts(txn, directory, stored.run)
            record, parts = state.record._replace(run=int(txn.start_ts)), state.parts
            await self._write_parts(txn, record.run, parts)
        record = record._replace(resumed_ts=int(txn.start_ts), resumed_units=totals(parts)[self.label.unit])
        await txn.put(directory.record_key(name), encode(record))
        return State(record, parts)

    async def _write_parts(self, txn: AsyncTransaction, run: int, parts: list[JobPart]) -> None:
        name, directory = self.label.name, self._directory
        await write_all(
            txn, {Checkpoint(name, run, one.number, directory).key: directory.encode_part(one) for one in parts}
        )

    async def _store_split(
        self, txn: AsyncTransaction, run: int, old: list[JobPart], new: list[JobPart]
    ) -> list[JobPart] | None:
        """Store and return the `new`, finer parts. Return None if a worker has advanced an `old` part meanwhile."""
        changed = [part for part in new if part.number >= len(old) or part != old[part.number]]
        checkpoints = {part.number: Checkpoint(self.label.name, run, part.number, self._directory) for part in changed}
        for number, checkpoint in checkpoints.items():
            if number < len(old) and await checkpoint.read(txn) != old[number]:
                return None
        await self._write_parts(txn, run, changed)
        return new

    def checkpoint(self, number: int) -> Checkpoint:
        return Checkpoint(self.label.name, self._run, number, self._directory)

    async def poll(self, record: Record) -> Record:
        stored = await self._directory.read_record(snapshot_at(backend_of(self._db), None), self.label.name)
        return self._directory.still_running(stored, self.label.name, self._run)

    async def confirm(self, parts: list[JobPart]) -> list[JobPart]:
        snapshot = snapshot_at(backend_of(self._db), None)
        stored = await self._directory.read_record(snapshot, self.label.name)
        self._directory.still_running(stored, self.label.name, self._run)
        return await self._directory.read_parts(snapshot, self._run)

    async def close(self) -> None:
        """Delete the finished job. If this raises, the job is still stored, so a repeated call does no work twice."""
        name = self.label.name
        for attempt in range(LOST_COMMITS):
            try:
                await run_own(self._db, functools.partial(_forget, name, self._run), isolation="SI", pessimistic=True)
                return
            except CommitUndetermined:
                continue
            except TikvError:
                if not attempt:
                    raise
                break
        # The job may have been deleted. An error would make the application call again, and so repeat all the work.
        logger.warning(
            "job %r has finished, but its checkpoints may still be stored, because the database has not responded. "
            "If `pytikv jobs ls` "
            "lists it, cancel it, or the next call with its name will do nothing",
            name,
        )


async def _forget(name: str, run: int | None, txn: AsyncTransaction) -> None:
    record = await RESERVED.lock_record(txn, name)
    if record is not None and run in (None, record.run):
        await _delete_parts(txn, RESERVED, record.run)
        await txn.delete(RESERVED.record_key(name))


async def forget_job(db: AsyncTransactionClient, name: str, run: int | None = None) -> None:
    """Delete a finished or obsolete job, if it is stored. With `run`, a later job with the same name is kept."""
    if run is not None or await RESERVED.read_record(snapshot_at(backend_of(db), None), name) is not None:
        await change(db, functools.partial(_forget, name, run))


async def forget_jobs(db: AsyncTransactionClient, is_void: Callable[[Label], bool]) -> None:
    """Delete every job in `RESERVED` for whose label `is_void` returns True."""
    for record in await RESERVED.read_records(snapshot_at(backend_of(db), None)):
        if is_void(record.label):
            await forget_job(db, record.label.name, record.run)


async def forget_abandoned(db: AsyncTransactionClient, kind: str) -> None:
    """Delete the jobs of this kind that have been idle for a day. Use it only for kinds that need not be resumed."""
    now_ts = await db.current_timestamp()
    snapshot = snapshot_at(backend_of(db), now_ts)
    for record in await RESERVED.read_records(snapshot):
        if record.label.kind != kind:
            continue
        if status_of(record, await RESERVED.read_parts(snapshot, record.run), now_ts).idle >= ABANDONED_S:
            await forget_job(db, record.label.name, record.run)


async def cancel_jobs(
    db: AsyncTransactionClient, directory: Directory, is_void: Callable[[Label], bool], reason: str
) -> None:
    """Cancel every unfinished job in `directory` for whose label `is_void` returns True."""
    for record in await directory.read_records(snapshot_at(backend_of(db), None)):
        if record.state == "unfinished" and is_void(record.label):
            # The job may have finished since it was listed.
            with contextlib.suppress(InvalidArgument):
                await cancel_job(db, record.label.name, directory, reason)


async def jobs_in(db: AsyncTransactionClient, directories: Iterable[Directory]) -> list[JobStatus]:
    """Return the status of all jobs in the directories, including those that have ended. Writes nothing."""
    now_ts = await db.current_timestamp()
    snapshot = snapshot_at(backend_of(db), now_ts)
    found = []
    for directory in directories:
        for record in await directory.read_records(snapshot):
            if record.identity == MOVED and await _is_in_its_table(snapshot, record.label):
                continue
            status = status_of(record, await directory.read_parts(snapshot, record.run), now_ts)
            found.append(status._replace(once=bool(directory.table)))
    return found


async def _is_in_its_table(snapshot: Reader, label: Label) -> bool:
    for directory in await noted_directories(snapshot):
        if directory.table == label.table:
            return await directory.read_record(snapshot, label.name) is not None
    return False


async def known_directories(db: AsyncTransactionClient) -> list[Directory]:
    """Return `RESERVED` and all registered directories. That of a restored table is registered at its first use."""
    return [RESERVED, *await noted_directories(snapshot_at(backend_of(db), None))]


async def list_jobs(db: AsyncTransactionClient) -> list[JobStatus]:
    """Return the status of all unfinished jobs, whether or not a process is running them. Writes nothing."""
    return [job for job in await jobs_in(db, await known_directories(db)) if job.state == "unfinished"]


def _no_job(name: str) -> InvalidArgument:
    return InvalidArgument(f"there is no unfinished job {name!r}: `pytikv jobs ls` lists them")


async def _lock_to_edit(txn: AsyncTransaction, directory: Directory, name: str) -> Record | None:
    key = directory.record_key(name)
    if directory.table and (run := await unfinished_run(txn, [(key, key + b"\0")])):
        raise RestoreUnfinished(
            f"job {name!r} was not changed, because its table is being written by {run}: finish that first"
        )
    return await directory.lock_record(txn, name)


async def limit_job(db: AsyncTransactionClient, name: str, rate: float | None, directory: Directory = RESERVED) -> None:
    """Change a job's rate limit until the job is next resumed. None removes the limit.

    Raises InvalidArgument if no unfinished job has this name.
    """

    async def limit(txn: AsyncTransaction) -> None:
        record = await _lock_to_edit(txn, directory, name)
        if record is None or record.state != "unfinished":
            raise _no_job(name)
        await txn.put(directory.record_key(name), encode(record._replace(rate=check_rate(rate, record.label.unit))))

    await change(db, limit)


async def cancel_job(db: AsyncTransactionClient, name: str, directory: Directory = RESERVED, reason: str = "") -> None:
    """Cancel a job, so that no further step commits. Its committed steps are not undone.

    Its callers raise JobCancelled. Raises InvalidArgument for an unknown job.
    """

    async def cancel(txn: AsyncTransaction) -> None:
        record = await _lock_to_edit(txn, directory, name)
        if record is None or record.is_finished:
            raise _no_job(name)
        if not record.is_cancelled:
            notes = {**record.notes, "cause": reason} if reason else record.notes
            await end_job(txn, directory, record._replace(is_cancelled=True, notes=notes))

    await change(db, cancel)


async def free_name(db: AsyncTransactionClient, name: str, directory: Directory) -> None:
    """Delete the record of an ended job, so that its name can be reused. Raises InvalidArgument if it is unfinished."""

    async def delete(txn: AsyncTransaction) -> None:
        left = await RESERVED.lock_record(txn, name)
        if left is not None and (left.identity, left.label.table) == (MOVED, directory.table):
            await txn.delete(RESERVED.record_key(name))
        record = await _lock_to_edit(txn, directory, name)
        if record is not None and record.state == "unfinished":
            raise InvalidArgument(f"job {name!r} is unfinished: stop it first with `pytikv jobs cancel {name}`")
        await txn.delete(directory.record_key(name))

    await change(db, delete)
