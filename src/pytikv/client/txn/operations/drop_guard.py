"""Notices a transaction that is dropped while it is open.

The transaction has no destructor itself, because Python drops a signal handler's exception if it arrives in one. Its
guard gets the class `Disarmed` when the transaction ends, so no code runs when an ended transaction is dropped.
"""

from __future__ import annotations

import sys
import warnings

from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.rt import forks


class Disarmed:
    """The guard of a transaction that has ended."""

    __slots__ = ("_depth", "_start_ts", "_writes")

    def __init__(self, start_ts: int, writes: TransactionWrites) -> None:
        self._depth = forks.depth
        self._start_ts, self._writes = start_ts, writes


class DropGuard(Disarmed):
    """Lets the locks of a dropped transaction expire, and warns if it had writes."""

    __slots__ = ()

    def __del__(self) -> None:
        # Ctrl-C may have come before `__init__`. At interpreter exit the modules may be gone.
        if not hasattr(self, "_writes") or sys is None or warnings is None:
            return
        forks.notice_fork()
        # The transaction goes on in the parent process.
        if self._depth != forks.depth:
            return
        writes = self._writes
        holder = writes.locks or writes.pipeline
        # At exit no heartbeat runs any more, and its module may be empty.
        if holder is not None and not sys.is_finalizing():
            holder.end_beat()
        if len(writes.buffer) or (writes.pipeline is not None and writes.pipeline.has_flushed):
            text = f"transaction {self._start_ts} was neither committed nor rolled back"
            warnings.warn(text, ResourceWarning, source=self, stacklevel=2)
