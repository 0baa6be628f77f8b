"""Begins and commits the transactions of one queue. It runs in the background, and calls no code of the program."""

from __future__ import annotations

import contextlib
import logging
from typing import Final

from pytikv._interrupts import ignore_timeout
from pytikv.calls.current import context, deadline
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, own_store, was_committed
from pytikv.client.txn.for_tables.lending import Lender, run_shared
from pytikv.errors import CommitUndetermined, KeyExists, Outcome, TikvError, WriteConflict
from pytikv.model.patterns.group_commit.queue import Group, Member, Queue, Signal
from pytikv.observe.redaction import quote_error

logger: Final = logging.getLogger("pytikv")

ATTEMPTS: Final = 8
"""A group that still conflicts may have a call that can never commit."""
PATIENCE_S: Final = 1.0
"""A function or a commit may hold up the other calls for this time."""
_SLOW_COMMIT: Final = 4
"""On a slow link, a commit may instead take so many times as long as the one before."""


class Committer:
    """One call of `run` for the calls at the head of a queue. Each of its attempts is a group."""

    def __init__(self, db: AsyncTransactionClient, queue: Queue) -> None:
        self._db = db
        self._rt = backend_of(db).rt
        self._queue = queue
        self._longest_s = backend_of(db).config.timeout / 4
        self._patience_s = min(PATIENCE_S, self._longest_s)
        self._is_embedded = own_store(backend_of(db)) is not None
        self._last_number = 0
        self._conflicted: list[Member] | None = None

    async def run(self) -> None:
        """Commit one group, or decide how its calls go on."""
        try:
            await run_shared(self._db, self._attempt, ATTEMPTS, self._note_arrivals)
        except TikvError as error:
            logger.debug("the calls of a group commit go on alone: %s", error)
            self._queue.dismiss(self._conflicted)

    def _note_arrivals(self) -> None:
        self._last_number = self._queue.last_number

    async def _attempt(self, txn: Lender) -> None:
        queue = self._queue
        group = queue.open(txn, self._last_number, self._rt.now())
        try:
            await self._wait_for_functions(group)
            if queue.begin_commit(group):
                await self._commit(group)
        finally:
            if txn.outcome is Outcome.NOT_APPLIED:
                queue.dissolve(group, queue.limits.calls)
            else:
                queue.announce(group, Signal.COMMITTED if txn.outcome is Outcome.APPLIED else Signal.UNDETERMINED)

    async def _wait_for_functions(self, group: Group) -> None:
        """Wait until the group is closed, or until a slow function has kept its other calls for too long."""
        began, seconds = self._rt.now(), self._queue.limits.seconds
        with ignore_timeout():
            await self._rt.wait(group.closed, began + seconds)
            return
        # The other calls need the rest of their time for a second attempt.
        halfway = [(began + member.deadline) / 2 for member in tuple(group.members)]
        with ignore_timeout():
            await self._rt.wait(group.closed, min([began + seconds + self._patience_s, *halfway]))
        while group.running is not None and not (group.closed.done() or group.members or self._queue.waiting):
            with ignore_timeout():
                await self._rt.wait(group.closed, self._rt.now() + seconds)

    async def _commit(self, group: Group) -> None:
        queue, began = self._queue, self._rt.now()
        patience_s = max(self._patience_s, _SLOW_COMMIT * queue.commit_s)
        # An embedded store cannot tell afterwards what became of a commit that was cut short.
        if self._is_embedded:
            patience_s = max(patience_s, self._longest_s)
        try:
            with deadline(patience_s), _common_context(list(group.members)):
                await group.txn.commit()
        except WriteConflict as error:
            self._conflicted = list(group.members)
            if queue.is_new_conflict(error.key) and _is_about_one_call(error, self._conflicted):
                queue.group_size = len(self._conflicted) // 2
            raise
        except KeyExists:
            await self._separate_duplicates(group)
        except TikvError as error:
            # Halving would wait again at each step, for example for the lock on one call's row.
            was_slow = self._rt.now() - began >= patience_s / 2
            await self._recover(group, error, largest_group=0 if was_slow else len(group.members) // 2)
        queue.commit_s = min(self._rt.now() - began, patience_s)

    async def _separate_duplicates(self, group: Group) -> None:
        """Let the calls that have inserted an existing key run alone. The error of the commit names only one."""
        members, taken = list(group.members), set[bytes]()
        with contextlib.suppress(TikvError), deadline(self._patience_s):
            taken.update(await self._db.snapshot().batch_get(group.txn.inserted_keys()))
        duplicates = [member for member in members if not taken.isdisjoint(member.keys)]
        self._queue.dissolve(group, len(members) if duplicates else len(members) // 2)
        self._queue.dismiss(duplicates)

    async def _recover(self, group: Group, error: TikvError, largest_group: int) -> None:
        """Find out whether a failed commit is applied, and dissolve its group if it is not."""
        group.lost_commit = quote_error(error)
        if isinstance(error, CommitUndetermined):
            await was_committed(group.txn, error)
        if group.txn.outcome is Outcome.NOT_APPLIED:
            self._queue.dissolve(group, largest_group)


def _common_context(members: list[Member]) -> context:
    """Attribute a commit to the tenant and the source of its calls, where they all agree."""
    tenant_id = _common({member.context.tenant_id for member in members})
    request_source = _common({member.context.request_source for member in members})
    return context(tenant_id=tenant_id, request_source=request_source)


def _common(values: set[str | None]) -> str | None:
    return values.pop() if len(values) == 1 else None


def _is_about_one_call(error: WriteConflict, members: list[Member]) -> bool:
    """Tell whether a smaller group would conflict less. At the busy row or range itself, only turns help."""
    if len(members) < 2 or getattr(error, "key_range", None) is not None:
        return False
    return sum(error.key in member.keys for member in members) <= 1
