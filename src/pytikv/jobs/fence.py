"""Fencing: keep a job's steps from committing after their table was replaced, or after their call has ended.

A restore, a copy or a truncation begins a new *generation* of a table. A call reads the generation when it begins, and
its steps check that it is unchanged. A call that ends while workers still have its tasks stores its id as *revoked*,
which the steps check too.

A check allows commits for `LEASE_S`, as measured by PD's timestamps, so a suspended worker cannot commit later.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of, conditions_of, snapshot_at
from pytikv.client.txn.reads.restores import TABLE_NOTE_PREFIX, encode_record, restore_state
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.errors import TransactionAborted
from pytikv.jobs.continuing import changed_life
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.parts import Life
from pytikv.jobs.slots import Directory, change, decode
from pytikv.types import Timestamp

LEASE_S = 2.0
_REVOKED_CALLS: Final = 64
"""How many revoked call ids are stored for a table. The oldest are dropped."""


class Scope(NamedTuple):
    """The table that a fence protects: its `Label.table` and the key range of its rows.

    `has_files` is set for loads and exports. Only for those does a truncation or another database count as a new
    generation, because a job on stored rows notices by itself that they are gone.

    `related` are other tables whose rows the steps read. No restore of them may be in progress, but their generations
    may change.
    """

    table: str
    keys: tuple[bytes, bytes]
    has_files: bool = False
    related: tuple[Scope, ...] = ()


class Fence(NamedTuple):
    """The conditions under which a call's steps may commit.

    Without a `scope`, nothing is checked. `call` is the id of the call, which is set only if it has workers.
    """

    scope: Scope | None = None
    life: Life | None = None
    call: str = ""

    async def check(self, backend: TxnBackend, ts: int | None = None) -> Fence:
        """Check the fence at `ts`, or now if that is None. Raises JobCancelled, RestoreUnfinished.

        Return the fence with the table's generation filled in.
        """
        if self.scope is None:
            return self
        table, keys, has_files, related = self.scope
        snapshot, note = await snapshot_at(backend, ts), TableNote()
        restores = restore_state(snapshot, [keys], [one.keys for one in related])
        if has_files or self.call:
            both: list[Any] = await gather_parts(backend.rt, restores, read_note(snapshot, table))
            (unfinished, restored), note = both
        else:
            unfinished, restored = await restores
        if unfinished:
            # If a related table is the incomplete one, its own check raises an error that names it.
            for one in related:
                await Fence(one).check(backend, snapshot.ts)
            raise RestoreUnfinished(f"table {table!r} is incomplete, because of {unfinished}: finish that first")
        if self.call in note.revoked:
            raise JobCancelled("the call that started this task has ended")
        life = (self.life or Life())._replace(restored=restored, emptied=note.emptied if has_files else 0)
        if reason := changed_life(self.life, life):
            raise JobCancelled(f"the job on table {table!r} has stopped, because {reason} while it ran")
        return self._replace(life=life)

    def relying_on(self, related: Iterable[Scope]) -> Fence:
        """Return a copy of the fence that also requires the `related` tables to be complete."""
        return self if self.scope is None else self._replace(scope=self.scope._replace(related=tuple(related)))

    async def revoke(self, db: AsyncTransactionClient) -> None:
        """Store this call as revoked, so that all later checks of its fence fail."""

        def add(note: TableNote, _: int) -> TableNote:
            return note._replace(revoked=[*note.revoked, self.call][-_REVOKED_CALLS:])

        if self.scope is not None:
            await change_note(db, self.scope.table, add)


NO_FENCE: Final = Fence()


async def read_fence(db: AsyncTransactionClient, scope: Scope, ts: int | None = None) -> Fence:
    """Return a fence for the table's generation at `ts`, or now if that is None. Raises RestoreUnfinished."""
    fence = await Fence(scope).check(backend_of(db), ts)
    assert fence.life is not None
    if not scope.has_files:
        return fence
    return fence._replace(life=fence.life._replace(store=f"{db.cluster_id}/{db.config.keyspace or ''}"))


async def begin_new_life(db: AsyncTransactionClient, table: str) -> None:
    """Record that a table is being truncated or dropped, which stops its loads and exports."""
    await change_note(db, table, lambda note, ts: note._replace(emptied=ts))


class FenceLease:
    """Allows commits for `LEASE_S` after each successful check of a fence; see `client.txn.state.conditions`."""

    def __init__(self, backend: TxnBackend, fence: Fence) -> None:
        self._backend = backend
        self._fence = fence
        self._until = 0

    async def check(self, ts: int | None = None) -> None:
        """Check the fence at `ts`, or now if that is None, and extend the lease. Raises like `Fence.check`."""
        if self._fence.scope is not None:
            snapshot = await snapshot_at(self._backend, ts)
            assert snapshot.ts is not None
            self._fence = await self._fence.check(self._backend, snapshot.ts)
            self._until = max(self._until, snapshot.ts + Timestamp.compose(int(LEASE_S * 1000)))

    async def cover(self, txn: AsyncTransaction) -> None:
        """Make a valid lease a condition for the commit of `txn`. Raises like `check`."""
        if self._fence.scope is not None:
            if self._until <= txn.start_ts:
                await self.check()
            conditions_of(txn)[self] = self

    def begin_commit(self) -> bool:
        return True

    def holds_until(self) -> int:
        return self._until

    async def renew(self) -> None:
        """Check the fence again. A failure aborts the transaction, whose retry gets the real error from `cover`."""
        try:
            await self.check()
        except (JobCancelled, RestoreUnfinished) as error:
            raise TransactionAborted(str(error)) from error

    def end_commit(self) -> None:
        """Do nothing, because a lease holds no resource."""


# --- table notes ------------------------------------------------------------------------------------------------------
# What a store remembers about the jobs of a table. A note outlasts its table, and backups and scans leave it out.


class TableNote(NamedTuple):
    """The state that all jobs of one table share.

    Attributes:
        emptied: The timestamp at which a truncation or a drop last began or ended, or 0.
        revoked: The ids of the latest calls that ended while workers still had their tasks.
        directory: `head` and `base` of the table's `Directory` in hex, once a job with `once=True` has used it.
        swept: The position of the last sweep for expired rows, if that sweep deleted nothing.
    """

    emptied: int = 0
    revoked: Sequence[str] = ()
    directory: Sequence[str] = ()
    swept: Sequence[Any] = ()


def _from_json(held: Mapping[str, Any]) -> TableNote:
    return TableNote(**{name: held[name] for name in TableNote._fields if name in held})


def _decode(key: bytes, value: bytes | None) -> TableNote:
    return TableNote() if value is None else decode(key, value, _from_json)


async def read_note(txn: Reader, table: str) -> TableNote:
    """Return the note of a table, given its `Label.table`. A table without a note gets an empty one."""
    key = TABLE_NOTE_PREFIX + table.encode()
    return _decode(key, await txn.get(key))


async def change_note(db: AsyncTransactionClient, table: str, edit: Callable[[TableNote, int], TableNote]) -> None:
    """Replace a table's note by `edit(note, timestamp)`. Retries may call `edit` several times."""
    key = TABLE_NOTE_PREFIX + table.encode()

    async def write(txn: AsyncTransaction) -> None:
        note = edit(_decode(key, await txn.get_for_update(key)), int(txn.start_ts))
        # The value has the form of an empty restore record, which pytikv versions without notes ignore.
        await txn.put(key, json.dumps({**json.loads(encode_record("job", [], 0)), "job": note._asdict()}).encode())

    await change(db, write)


async def note_directory(db: AsyncTransactionClient, directory: Directory) -> None:
    """Register the directory of a table's `once=True` jobs, so that `noted_directories` finds it."""
    place = [directory.head.hex(), directory.base.hex()]
    if (await read_note(await db.snapshot(), directory.table)).directory != place:
        await change_note(db, directory.table, lambda note, _: note._replace(directory=place))


async def noted_directories(txn: Reader) -> list[Directory]:
    """Return all directories that `note_directory` has registered."""
    found = []
    async for key, value in txn.scan_prefix(TABLE_NOTE_PREFIX):
        if place := _decode(key, value).directory:
            head, base = map(bytes.fromhex, place)
            found.append(Directory(head, base, key.removeprefix(TABLE_NOTE_PREFIX).decode()))
    return found
