"""Checks the reads of a pessimistic serializable transaction that ends without a commit.

Its plain reads see the data at start_ts, and its locking reads see the newest values. If the two are inconsistent, the
application may have given up because of a state that never existed. It then gets ReadConflict instead of its own
result, and `run` retries it.
"""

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
    """Raise ReadConflict if the transaction's reads did not come from one consistent state.

    `reason` is the exception that caused the rollback, if any. Call this before the locks are released.
    """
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
        text = f"the reads of transaction {log.read_ts} could not be checked, and may be inconsistent"
        if reason is None:
            logger.warning("%s: %s", text, failure)
        else:
            reason.add_note(f"{text}: {failure}")


def _may_come_from_data(reason: BaseException | None) -> bool:
    """Return True if the rollback's `reason` may result from what was read, and would not cause a retry anyway."""
    if reason is None:
        return True
    return isinstance(reason, Exception) and not isinstance(reason, _NOT_FROM_DATA) and not may_retry(reason, None)
