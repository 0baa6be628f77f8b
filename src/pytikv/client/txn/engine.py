"""Lazy access to the modules that use kvproto messages. They are imported when a client connects.

Together with protobuf, they would take a quarter of the import time of the clients. The public classes and
`pytikv.model` reach them only through this module, so an application can declare its tables without that cost.

Each name is listed twice: in `_HOMES` for the interpreter, and as an import for type checkers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pytikv._support.lazy import LazyNames

_HOMES: Final = {
    "Background": "pytikv.client.txn.backend.background",
    "CommitCoordinator": "pytikv.client.txn.writes.coordinator",
    "LockResult": "pytikv.client.txn.writes.lock_requests",
    "Heartbeats": "pytikv.client.txn.writes.heartbeat",
    "HeldKeys": "pytikv.client.txn.writes.retry_locks",
    "LockSpec": "pytikv.client.txn.writes.lock_requests",
    "PessimisticLocks": "pytikv.client.txn.writes.pessimistic",
    "Pipeline": "pytikv.client.txn.writes.pipelined",
    "RetryLocks": "pytikv.client.txn.writes.retry_locks",
    "SharedCommits": "pytikv.client.txn.writes.shared_commits",
    "SnapshotReader": "pytikv.client.txn.reads.snapshot_reader",
    "SnapshotScan": "pytikv.client.txn.reads.scan",
    "Visibility": "pytikv.client.txn.gc.visibility",
    "batches": "pytikv.client.txn.backend.sizes",
    "end_transaction": "pytikv.client.txn.writes.cleanup",
    "check_reads_at_rollback": "pytikv.client.txn.writes.rollback_check",
    "run_bounded": "pytikv.client.requests.by_region",
    "scan_ahead": "pytikv.client.txn.reads.scan",
}

_PARTS: Final = LazyNames(globals(), _HOMES)


def load() -> None:
    """Import all listed modules now, so that no request or finalizer has to import one."""
    _PARTS.load()


if TYPE_CHECKING:
    from pytikv.client.requests.by_region import run_bounded as run_bounded
    from pytikv.client.txn.backend.background import Background as Background
    from pytikv.client.txn.backend.sizes import batches as batches
    from pytikv.client.txn.gc.visibility import Visibility as Visibility
    from pytikv.client.txn.reads.scan import SnapshotScan as SnapshotScan
    from pytikv.client.txn.reads.scan import scan_ahead as scan_ahead
    from pytikv.client.txn.reads.snapshot_reader import SnapshotReader as SnapshotReader
    from pytikv.client.txn.writes.cleanup import end_transaction as end_transaction
    from pytikv.client.txn.writes.coordinator import CommitCoordinator as CommitCoordinator
    from pytikv.client.txn.writes.heartbeat import Heartbeats as Heartbeats
    from pytikv.client.txn.writes.lock_requests import LockResult as LockResult
    from pytikv.client.txn.writes.lock_requests import LockSpec as LockSpec
    from pytikv.client.txn.writes.pessimistic import PessimisticLocks as PessimisticLocks
    from pytikv.client.txn.writes.pipelined import Pipeline as Pipeline
    from pytikv.client.txn.writes.retry_locks import HeldKeys as HeldKeys
    from pytikv.client.txn.writes.retry_locks import RetryLocks as RetryLocks
    from pytikv.client.txn.writes.rollback_check import check_reads_at_rollback as check_reads_at_rollback
    from pytikv.client.txn.writes.shared_commits import SharedCommits as SharedCommits
else:
    # A transaction on a backend that `connect` did not open, as in a simulation, loads the parts at their first use.
    def __getattr__(name: str) -> object:
        part = _PARTS.get(name)
        load()
        return part
