"""The I/O of a call that writes rows: its reads, and its changes until they enter the transaction's buffer."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Collection, Coroutine, Iterable, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import (
    can_read_ahead,
    needs_request,
    read_ahead,
    show_unchanged,
    write_all,
    write_at_once,
    write_in_order,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.rows.changes import PROGRAM, Write


def read_to_write(txn: AsyncTransaction, keys: Sequence[bytes]) -> Awaitable[dict[bytes, bytes]]:
    """Read keys that a change depends on. A pessimistic transaction locks them."""
    return txn.batch_get_for_update(keys) if txn.is_pessimistic else txn.batch_get(keys)


def read_ahead_to_write(
    txn: AsyncTransaction, keys: Sequence[bytes], wait: float | None = None
) -> Coroutine[Any, Any, dict[bytes, bytes]]:
    """Fetch keys so that `read_to_write` needs no request. A pessimistic transaction keeps the values of its locks."""
    return txn.batch_get_for_update(keys, wait=wait) if txn.is_pessimistic else read_ahead(txn, keys)


def _shows_entries(write: Write[Any], index: str) -> bool:
    """Tell whether the transaction may take the computed entries of old rows for stored ones.

    An index that is not ready may lack them, and the job that builds it must see that.
    """
    return index in write.duty.ready or (write.source == PROGRAM and index not in write.duty.unsettled)


class Pending:
    """What a call has decided so far. The writes that it causes, also in other tables, share it."""

    __slots__ = ("_assumed", "decided", "shared", "txn", "writes")

    def __init__(self, txn: AsyncTransaction) -> None:
        self.txn = txn
        self.decided: list[Write[Any]] = []
        self.writes: dict[bytes, bytes | None] = {}
        self.shared: dict[object, Any] = {}
        """What participants remember during the call."""
        self._assumed: Collection[bytes] = ()

    async def read(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Like `read_to_write`, as if the decided changes were made."""
        found = await read_to_write(self.txn, keys)
        if not self.writes:
            return found
        values = ((key, self.writes.get(key, found.get(key))) for key in keys)
        return {key: value for key, value in values if value is not None}

    async def fetch(self, write: Write[Any], keys: Iterable[bytes], ahead: Sequence[bytes] = ()) -> None:
        """Add keys to `write.seen`, with one request for those that it lacks.

        If there is a request, it also reads ahead what the write will probably need later, and the keys in `ahead`.
        """
        seen = write.seen
        if missing := list(itertools.filterfalse(seen.__contains__, keys)):
            if ahead or write.foresights:
                await self._read_ahead(write, missing, ahead)
            seen |= dict.fromkeys(missing)
            seen |= await (self.read(missing) if self.writes else read_to_write(self.txn, missing))

    async def _read_ahead(self, write: Write[Any], keys: Sequence[bytes], ahead: Sequence[bytes]) -> None:
        txn = self.txn
        if txn.is_pessimistic or not can_read_ahead(txn) or not needs_request(txn, keys):
            return
        if later := [*ahead, *write.keys_ahead()]:
            await read_ahead(txn, [*keys, *later])

    def assume_missing(self, write: Write[Any], keys: Sequence[bytes]) -> None:
        """Like `fetch` without a request, for keys that the write will store. The commit checks that they are new.

        The transaction must be optimistic, and its owner must repeat the call with a read if that check fails.
        """
        write.seen |= dict.fromkeys(keys)
        self._assumed = frozenset(keys)

    async def apply(self) -> None:
        """Put all changes into the transaction's buffer, or none."""
        txn = self.txn
        for write in self.decided:
            if write.locks:
                await txn.lock_keys(write.locks)
        if write_at_once(txn, self.writes, self._assumed):
            return
        if self._assumed:
            await write_in_order(txn, self.writes, self._assumed)
            return
        await write_all(txn, self.writes)
        # Queries of a pessimistic transaction must find the entries that rows keep, also those newer than its start.
        for write in self.decided if txn.is_pessimistic else ():
            for entry in [entry for row in write.rows for entry in row.before]:
                if entry.key not in self.writes and _shows_entries(write, entry.index_name):
                    show_unchanged(txn, entry.key, entry.value)
