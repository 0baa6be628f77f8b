"""The I/O of a call that writes rows: its reads, and its changes until they enter the transaction's buffer."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Sequence
from typing import Any

from pytikv.client.txn.access import show_unchanged, write_all, write_at_once
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.rows.changes import Write


def read_to_write(txn: AsyncTransaction, keys: Sequence[bytes]) -> Awaitable[dict[bytes, bytes]]:
    """Read keys that a change depends on. A pessimistic transaction locks them."""
    return txn.batch_get_for_update(keys) if txn.is_pessimistic else txn.batch_get(keys)


class Pending:
    """What a call has decided so far. The writes that it causes, also in other tables, share it."""

    __slots__ = ("decided", "shared", "txn", "writes")

    def __init__(self, txn: AsyncTransaction) -> None:
        self.txn = txn
        self.decided: list[Write[Any]] = []
        self.writes: dict[bytes, bytes | None] = {}
        self.shared: dict[object, Any] = {}
        """What participants remember during the call."""

    async def read(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Like `read_to_write`, as if the decided changes were made."""
        found = await read_to_write(self.txn, keys)
        if not self.writes:
            return found
        values = ((key, self.writes.get(key, found.get(key))) for key in keys)
        return {key: value for key, value in values if value is not None}

    async def fetch(self, write: Write[Any], keys: Iterable[bytes]) -> None:
        """Add keys to `write.seen`, with one request for those that it lacks."""
        seen = write.seen
        if missing := [key for key in keys if key not in seen]:
            seen |= dict.fromkeys(missing)
            seen |= await self.read(missing)

    async def read_rows(self, write: Write[Any], keys: Iterable[bytes]) -> None:
        """Like `fetch`, and give each row whose key was read its old form."""
        await self.fetch(write, keys)
        has_indexes = bool(write.duty.layout.schema.indexes)
        for row in write.rows:
            if write.seen.get(row.row_key) is not None:
                row.old = write.encoder.old_row(row.encoded_key, row.row_key, row.new, write.seen, has_indexes)

    async def apply(self) -> None:
        """Put all changes into the transaction's buffer, or none."""
        txn = self.txn
        if locks := [key for write in self.decided for key in write.locks]:
            await txn.lock_keys(locks)
        if write_at_once(txn, self.writes):
            return
        await write_all(txn, self.writes)
        # Queries of a pessimistic transaction must find the entries that rows keep, also those newer than its start.
        for write in self.decided if txn.is_pessimistic else ():
            for entry in [entry for row in write.rows for entry in row.before]:
                if entry.key not in self.writes and entry.index_name not in write.duty.unsettled:
                    show_unchanged(txn, entry.key, entry.value)
