"""Writes a pipelined transaction in portions, for a caller that never reads them back."""

from __future__ import annotations

from collections.abc import Mapping

from pytikv.client.txn.transaction import AsyncTransaction


async def flush_portion(txn: AsyncTransaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Send writes to the stores now. None deletes. Raises UnsupportedByServer before TiKV 8.0.

    Unlike `put`, this takes empty values. Only the transaction's own reads would mistake them for deletions.
    """
    with txn._life:
        for key, value in writes.items():
            txn._buffer.delete(key) if value is None else txn._buffer.put(key, value)
        await txn._writes.flush()
