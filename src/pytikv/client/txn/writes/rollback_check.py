"""The check of a pessimistic serializable transaction that ends without a commit.

Its plain reads see its start, and its locks see the newest values. If the two do not fit together, the program may have
given up because of a state that never existed. It then gets ReadConflict in place of its own result, and is retried.
"""

from __future__ import annotations

import logging
from typing import Final

from pytikv.calls.outcome import may_retry
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.check import check_now
from pytikv.client.txn.writes.coordinator import Writes, check_of
from pytikv.errors import ClientClosed, ConnectionFailed, DeadlineExceeded, ReadConflict, TikvError

logger: Final = logging.getLogger("pytikv")

_NOT_FROM_DATA: Final = (ClientClosed, ConnectionFailed, DeadlineExceeded)


async def check_reads_at_rollback(
    writes: Writes, options: TxnOptions, own_id: int, reason: BaseException | None
) -> None:
    """Raise ReadConflict from `reason` unless the transaction has seen one state. It must still hold its locks."""
    backend, log, locks = writes.backend, writes.log, writes.locks
    if log is None or locks is None or not _may_come_from_data(reason):
        return
    # A lock request moves on to a later timestamp only after it has met a newer version or failed.
    if locks.for_update_ts <= log.read_ts and not log.presences and not log.has_later_reads:
        return
    try:
        check = check_of(backend, options, log, writes.buffer, locks, own_id)
        await check_now(backend, log, check, backend.call())
    except ReadConflict as conflict:
        raise conflict from reason
    except TikvError as failure:
        text = f"the reads of transaction {log.read_ts} could not be checked, and may not fit together"
        if reason is None:
            logger.warning("%s: %s", text, failure)
        else:
            reason.add_note(f"{text}: {failure}")


def _may_come_from_data(reason: BaseException | None) -> bool:
    """Tell whether a transaction may have ended because of what it has read, and would not be retried anyway."""
    if reason is None:
        return True
    return isinstance(reason, Exception) and not isinstance(reason, _NOT_FROM_DATA) and not may_retry(reason, None)
