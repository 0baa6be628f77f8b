"""Fencing: keep a job's steps from committing after their table was replaced, or after their call has ended.

A restore, a copy or a truncation begins a new *generation* of a table. A call reads the generation when it begins, and
its steps check that it is unchanged. A call that ends while workers still have its tasks stores its id as *revoked*,
which the steps check too.

A check allows commits for `LEASE_S`, as measured by PD's timestamps, so a suspended worker cannot commit later.
"""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, conditions_of, snapshot_at
from pytikv.client.txn.reads.restores import restore_state
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.errors import TransactionAborted
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.parts import Generation
from pytikv.jobs.resuming import describe_new_generation
from pytikv.jobs.table_notes import TableNote, change_note, read_note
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
    generation: Generation | None = None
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
            raise JobCancelled("this task was stopped, because the call that started its job has ended")
        generation = (self.generation or Generation())._replace(
            restored=restored, emptied=note.emptied if has_files else 0
        )
        if reason := describe_new_generation(self.generation, generation):
            raise JobCancelled(f"the job on table {table!r} has stopped, because {reason} while it ran")
        return self._replace(generation=generation)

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
    assert fence.generation is not None
    if not scope.has_files:
        return fence
    return fence._replace(generation=fence.generation._replace(store=f"{db.cluster_id}/{db.config.keyspace or ''}"))


async def begin_new_generation(db: AsyncTransactionClient, table: str) -> None:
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

    async def renew(self, txn_id: int) -> None:
        """Check the fence again. A failure aborts the transaction, whose retry gets the real error from `cover`."""
        try:
            await self.check()
        except (JobCancelled, RestoreUnfinished) as error:
            raise TransactionAborted(str(error)) from error

    def end_commit(self) -> None:
        """Do nothing, because a lease holds no resource."""
