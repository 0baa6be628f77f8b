"""The ledger in the store, and the calls that list, limit and cancel the jobs there. `slots` has the keys.

A finished job leaves no keys. A cancelled job keeps its record, without parts, so that its callers can tell it from a
job that another caller has finished.
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeVar

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of, run_own, snapshot_at, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, InvalidArgument, TikvError
from pytikv.jobs.arguments import check_rate
from pytikv.jobs.ledgers import State
from pytikv.jobs.parts import Label, Part, Record, totals, units_left
from pytikv.jobs.slots import (
    RECORDS,
    Slot,
    attachments_head,
    decode,
    encode,
    parts_head,
    read_parts,
    read_record,
    record_key,
    still_running,
)
from pytikv.types import Timestamp

T = TypeVar("T")

_LOST_COMMITS: Final = 20

logger: Final = logging.getLogger("pytikv")


async def _delete_parts(txn: AsyncTransaction, run: int) -> None:
    # The parts go first, because no step can add an attachment once its part is locked.
    for head in (parts_head(run), attachments_head(run)):
        # A lock may have waited for another program, which wrote keys after this transaction began.
        newest = snapshot_at(backend_of(txn), None)
        await txn.batch_delete([key async for key, _ in newest.scan_prefix(head, keys_only=True)])


async def _change(db: AsyncTransactionClient, edit: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    """Commit a change that is safe to repeat. It takes locks, because the steps of a job write all the time."""
    for _ in range(_LOST_COMMITS):
        with contextlib.suppress(CommitUndetermined):
            return await run_own(db, edit, isolation="SI", pessimistic=True)
    return await run_own(db, edit, isolation="SI", pessimistic=True)


async def _lock_record(txn: AsyncTransaction, name: str) -> Record | None:
    value = await txn.get_for_update(record_key(name))
    return None if value is None else decode(record_key(name), value, Record.from_json)


class StoreLedger:
    """Keeps a job in a store, under the name of its label.

    If a stored job has that name and another `identity`, it is discarded if `replaces` is set. Otherwise the call
    raises InvalidArgument.
    """

    def __init__(self, db: AsyncTransactionClient, label: Label, identity: str, *, replaces: bool = False) -> None:
        self.label = label
        self.identity = identity
        self._db = db
        self._replaces = replaces
        self._run = 0

    async def load(self) -> State | None:
        """See `Ledger.load`."""
        snapshot = snapshot_at(backend_of(self._db), None)
        record = await read_record(snapshot, self.label.name)
        if record is None or not self._continues(record):
            return None
        return State(record, await read_parts(snapshot, record.run))

    def _continues(self, record: Record) -> bool:
        if record.is_cancelled:
            return False
        if record.identity != self.identity and not self._replaces:
            name = self.label.name
            raise InvalidArgument(
                f"job {name!r} is unfinished, and had other arguments or data: repeat that call, choose another name, "
                f"or give it up with `pytikv jobs cancel {name}`"
            )
        return record.identity == self.identity

    async def begin(self, state: State, found: State | None) -> State:
        """See `Ledger.begin`."""
        name = self.label.name

        async def enter(txn: AsyncTransaction) -> State:
            stored = await _lock_record(txn, name)
            if found is not None:
                stored = still_running(stored, name, found.record.run)
            if stored is not None and self._continues(stored):
                record = stored._replace(rate=state.record.rate)
                parts = await read_parts(snapshot_at(backend_of(txn), None), stored.run)
                if found is not None and len(found.parts) == len(parts) < len(state.parts):
                    parts = await self._recut(txn, stored.run, found.parts, state.parts) or parts
            else:
                if stored is not None:
                    await _delete_parts(txn, stored.run)
                record, parts = state.record._replace(run=int(txn.start_ts)), state.parts
                await write_all(txn, {Slot(name, record.run, part.number).key: encode(part) for part in parts})
            record = record._replace(resumed_ts=int(txn.start_ts), resumed_units=totals(parts)[self.label.unit])
            await txn.put(record_key(name), encode(record))
            return State(record, parts)

        begun = await _change(self._db, enter)
        self._run = begun.record.run
        return begun

    async def _recut(self, txn: AsyncTransaction, run: int, old: list[Part], new: list[Part]) -> list[Part] | None:
        """Store parts that were cut smaller, and return them. Return None if a worker has advanced one meanwhile."""
        changed = [part for part in new if part.number >= len(old) or part != old[part.number]]
        slots = {part.number: Slot(self.label.name, run, part.number) for part in changed}
        for number, slot in slots.items():
            if number < len(old) and await slot.read(txn) != old[number]:
                return None
        await write_all(txn, {slots[part.number].key: encode(part) for part in changed})
        return new

    def slot(self, number: int) -> Slot:
        """See `Ledger.slot`."""
        return Slot(self.label.name, self._run, number)

    def note(self, part: Part) -> None:
        """See `Ledger.note`: the step has stored it."""

    async def poll(self, record: Record) -> Record:
        """See `Ledger.poll`."""
        stored = await read_record(snapshot_at(backend_of(self._db), None), self.label.name)
        return still_running(stored, self.label.name, self._run)

    async def confirm(self, parts: list[Part]) -> list[Part]:
        """See `Ledger.confirm`."""
        snapshot = snapshot_at(backend_of(self._db), None)
        still_running(await read_record(snapshot, self.label.name), self.label.name, self._run)
        return await read_parts(snapshot, self._run)

    async def close(self) -> None:
        """See `Ledger.close`. After an error the job is still stored, so a repeated call does no work twice."""
        name = self.label.name
        forget = functools.partial(_forget, name, self._run)
        with contextlib.suppress(CommitUndetermined):
            await run_own(self._db, forget, isolation="SI", pessimistic=True)
            return
        try:
            await _change(self._db, forget)
        except TikvError as error:
            # The job may be gone. An error would make the program call again, which would then repeat all the work.
            logger.warning(
                "job %r has finished, but may still be stored (%s). If `pytikv jobs ls` lists it, cancel it, or the "
                "next call with its name will do nothing",
                name,
                error,
            )


async def _forget(name: str, run: int | None, txn: AsyncTransaction) -> None:
    record = await _lock_record(txn, name)
    if record is not None and run in (None, record.run):
        await _delete_parts(txn, record.run)
        await txn.delete(record_key(name))


async def forget_job(db: AsyncTransactionClient, name: str, run: int | None = None) -> None:
    """Delete a job that is finished or obsolete, if it is stored. With `run`, a later job with that name stays."""
    if run is not None or await read_record(snapshot_at(backend_of(db), None), name) is not None:
        await _change(db, functools.partial(_forget, name, run))


async def forget_jobs(db: AsyncTransactionClient, is_void: Callable[[Label], bool]) -> None:
    """Like `forget_job`, for all jobs whose labels pass a test."""
    for record in await _read_records(snapshot_at(backend_of(db), None)):
        if is_void(record.label):
            await forget_job(db, record.label.name, record.run)


async def cancel_jobs(db: AsyncTransactionClient, is_void: Callable[[Label], bool]) -> None:
    """Like `cancel_job`, for all jobs whose labels pass a test."""
    for record in await _read_records(snapshot_at(backend_of(db), None)):
        if is_void(record.label):
            # The job may have finished since it was listed.
            with contextlib.suppress(InvalidArgument):
                await cancel_job(db, record.label.name)


async def _read_records(txn: Reader) -> list[Record]:
    return [decode(key, value, Record.from_json) async for key, value in txn.scan_prefix(RECORDS)]


class JobStatus(NamedTuple):
    """The progress of a stored job.

    Attributes:
        label: What the job is called.
        parts: The number of its parts.
        finished_parts: How many of them are done.
        units: The units that are done, as `label.unit` names them.
        units_left: An estimate of the remaining units, or None.
        speed: Units per second, from the start of the latest call to its last step.
        rate: The limit in units per second, or None.
        age: Seconds since the job began.
        idle: Seconds since its last step. If this is minutes, no program runs the job.
    """

    label: Label
    parts: int
    finished_parts: int
    units: int
    units_left: int | None
    speed: float
    rate: float | None
    age: float
    idle: float

    @property
    def seconds_left(self) -> float | None:
        """An estimate of the remaining time at that speed, or None."""
        if self.units_left is None or not self.speed:
            return None
        return self.units_left / min(self.speed, self.rate or self.speed)


def status_of(record: Record, parts: list[Part], now_ts: int) -> JobStatus:
    """Return the progress of a job at a timestamp."""

    def seconds(since: int, until: int) -> float:
        return max(Timestamp(until).physical_ms - Timestamp(since).physical_ms, 0) / 1000

    unit = record.label.unit
    units = totals(parts)[unit]
    last_ts = max([record.resumed_ts, *(part.updated_ts for part in parts)])
    worked_s = seconds(record.resumed_ts, last_ts)
    return JobStatus(
        record.label,
        parts=len(parts),
        finished_parts=sum(part.is_done for part in parts),
        units=units,
        units_left=units_left(parts, unit),
        speed=(units - record.resumed_units) / worked_s if worked_s else 0.0,
        rate=record.rate,
        age=seconds(record.run, now_ts),
        idle=seconds(last_ts, now_ts),
    )


async def list_jobs(db: AsyncTransactionClient) -> list[JobStatus]:
    """Return the unfinished jobs of a store, running or not, in the order of their names. Writes nothing."""
    now_ts = await db.current_timestamp()
    snapshot = snapshot_at(backend_of(db), now_ts)
    records = await _read_records(snapshot)
    return [status_of(one, await read_parts(snapshot, one.run), now_ts) for one in records if not one.is_cancelled]


def _no_job(name: str) -> InvalidArgument:
    return InvalidArgument(f"there is no unfinished job {name!r}: `pytikv jobs ls` lists them")


async def limit_job(db: AsyncTransactionClient, name: str, rate: float | None) -> None:
    """Change the rate of a job until its next call. None lifts the limit. Raises InvalidArgument for an unknown job."""

    async def limit(txn: AsyncTransaction) -> None:
        record = await _lock_record(txn, name)
        if record is None or record.is_cancelled:
            raise _no_job(name)
        await txn.put(record_key(name), encode(record._replace(rate=check_rate(rate, record.label.unit))))

    await _change(db, limit)


async def cancel_job(db: AsyncTransactionClient, name: str) -> None:
    """End a job, so that no further step commits and its next call starts again. Its work so far stays.

    Its callers raise JobCancelled. Raises InvalidArgument for an unknown job.
    """

    async def cancel(txn: AsyncTransaction) -> None:
        record = await _lock_record(txn, name)
        if record is None:
            raise _no_job(name)
        await _delete_parts(txn, record.run)
        await txn.put(record_key(name), encode(record._replace(is_cancelled=True)))

    await _change(db, cancel)
