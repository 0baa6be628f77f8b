"""Further ledgers in the store: one that a job keeps for good, and two that last for a single call."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from typing import Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, run_own, snapshot_at, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.jobs.continuing import Restart, reason_to_restart
from pytikv.jobs.detached import run_detached
from pytikv.jobs.fence import Fence
from pytikv.jobs.ledgers import MemoryLedger, State, terms_of
from pytikv.jobs.parts import Label, Part, Record
from pytikv.jobs.slots import RECEIPTS, RESERVED, Directory, Slot, change, encode
from pytikv.jobs.stored import MOVED, StoreLedger, end_job, forget_job, jobs_in
from pytikv.jobs.table_notes import note_directory
from pytikv.types import Timestamp

UNNAMED: Final = "unnamed"
"""The kind of the jobs of `CallLedger`."""
_ABANDONED_S: Final = 24 * 3600
_SAME_CALL: Final = (
    "repeat that call, with fixed values in its conditions. A job with another name would also change the rows that "
    "are done"
)


class OnceLedger(StoreLedger):
    """Keeps a job among the keys of its table, and keeps its record after its end.

    Backups have these keys together with the rows, so the positions hold in every life of the table.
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
            advice = Restart(_SAME_CALL, with_other_identity=False)
            reason_to_restart(record._replace(life=None), terms_of(self), advice, f"job {name!r} is {record.state}")
        self._directory.still_running(record, name, record.run)
        return True

    async def adopt(self, earlier: StoreLedger) -> None:
        """Take over the positions of an unfinished job that began without `once`. Its callers stop; see `MOVED`."""
        name = self.label.name

        async def move(txn: AsyncTransaction) -> None:
            record = await RESERVED.lock_record(txn, name)
            if record is None or record.is_cancelled or await self._directory.lock_record(txn, name) is not None:
                return
            await self.fence.check(backend_of(txn))
            for part in await RESERVED.read_parts(snapshot_at(backend_of(txn), None), record.run):
                slot = Slot(name, record.run, part.number)
                await slot._replace(directory=self._directory).write(txn, await slot.read(txn))
            await write_all(txn, {self._directory.record_key(name): encode(record._replace(identity=self.identity))})
            await end_job(txn, RESERVED, record)
            moved = record._replace(identity=MOVED, run=int(txn.start_ts), life=self.fence.life)
            await txn.put(RESERVED.record_key(name), encode(moved))

        try:
            if await earlier.load() is not None:
                await change(self._db, move)
        except InvalidArgument:
            # Another caller may have just adopted the job.
            if await self._directory.read_record(snapshot_at(backend_of(self._db), None), name) is None:
                raise

    async def close(self) -> None:
        """See `Ledger.close`."""

        async def finish(txn: AsyncTransaction) -> None:
            record = await self._directory.lock_record(txn, self.label.name)
            # A restore may have brought back this record with earlier positions.
            await self.fence.check(backend_of(txn))
            if record is not None and record.run == self._run and record.state == "unfinished":
                await end_job(txn, self._directory, record._replace(is_finished=True))

        await change(self._db, finish)


class CallLedger(StoreLedger):
    """Keeps the positions of one call with workers, so that a repeated task does no step twice."""

    is_repeatable = False

    async def load(self) -> State | None:
        """See `Ledger.load`. This removes what killed calls have left long ago."""
        for job in await jobs_in(self._db, [RESERVED]):
            if job.label.kind == UNNAMED and job.idle > _ABANDONED_S:
                await forget_job(self._db, job.label.name)
        return None

    async def close(self) -> None:
        """See `Ledger.close`. An error here would make the program repeat work that is done."""
        await self.abandon()

    async def abandon(self) -> None:
        """See `Ledger.abandon`."""
        await run_detached(backend_of(self._db).rt, functools.partial(forget_job, self._db, self.label.name))


class ReceiptLedger(MemoryLedger):
    """Like `CallLedger` with far fewer requests, for a call without workers.

    The caller knows all positions, except after a commit whose response was lost. So a step only leaves its part as a
    receipt for its own next attempt. `run` is a timestamp of this call.
    """

    is_repeatable = False

    def __init__(self, db: AsyncTransactionClient, label: Label, fence: Fence, run: int) -> None:
        super().__init__(label, fence=fence)
        self._db = db
        self._run = run
        self._steps = 0
        self._receipts: set[bytes] = set()

    def slot(self, number: int) -> Slot:
        """See `Ledger.slot`."""
        return Slot(self.label.name, self._run, number, RECEIPTS)

    def note(self, part: Part) -> None:
        """See `Ledger.note`."""
        self._steps += 1
        if part.counts.get("changed"):
            self._receipts.add(self.slot(part.number).key)

    async def close(self) -> None:
        """See `CallLedger.close`. A call of a single step saves the search for the receipts of killed calls."""
        if self._steps > 1:
            await self.abandon()
        elif self._receipts:
            await self._try(lambda txn: txn.batch_delete(self._receipts))

    async def abandon(self) -> None:
        """See `Ledger.abandon`. This also removes what killed calls have left long ago."""

        async def delete(txn: AsyncTransaction) -> None:
            keys = [key async for key, _ in txn.scan_prefix(RECEIPTS.parts_head(self._run), keys_only=True)]
            long_ago = max(txn.start_ts - Timestamp.compose(_ABANDONED_S * 1000), 0)
            # A scan of the later runs would pass over all their deleted receipts.
            async for key, value in txn.scan(RECEIPTS.head, RECEIPTS.parts_head(long_ago)):
                if RECEIPTS.decode_part(key, value).updated_ts < long_ago:
                    keys.append(key)
            await txn.batch_delete(keys)

        await self._try(delete)

    async def _try(self, delete: Callable[[AsyncTransaction], Awaitable[object]]) -> None:
        await run_detached(backend_of(self._db).rt, lambda: run_own(self._db, delete, isolation="SI", causal=True))
