"""A client for TiKV, the distributed key-value store.

    with pytikv.connect("embedded://:memory:") as db:
        db.put(b"k", b"v")

`connect` and `connect_async` open a client for transactions, and for the typed tables of `pytikv.model`. They take a
URL: a store in this process (``embedded://``) or a cluster (``tikv://``). `RawClient` and `AsyncRawClient` read and
write single keys without transactions.
"""

# Clients and submodules are imported when they are first used. So `import pytikv` is fast, and a blocking program does
# not load asyncio.

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

# This must precede the package's other imports.
if sys.version_info >= (3, 15):
    from pytikv._support.eager_imports import keep_imports_eager

    keep_imports_eager()

from pytikv._support.lazy import LazyNames, advise_on_imports
from pytikv._version import __version__
from pytikv.calls.current import context, deadline
from pytikv.calls.interceptors import Interceptor, Proceed, RpcInfo
from pytikv.errors import (
    AssertionFailed,
    BatchError,
    CircuitOpen,
    ClientClosed,
    CommitUndetermined,
    ConfigError,
    ConnectionFailed,
    DeadlineExceeded,
    Deadlock,
    IncompleteWrite,
    InvalidArgument,
    KeyExists,
    KeyLocked,
    LockTimeout,
    Outcome,
    Overloaded,
    ReadConflict,
    RegionUnavailable,
    ServerError,
    SnapshotTooOld,
    StorageError,
    TikvError,
    TransactionAborted,
    TransactionError,
    TransactionTooLarge,
    UnsupportedByServer,
    WaitForEntry,
    WatchBroken,
    WriteConflict,
    WrongType,
    redact_keys,
)
from pytikv.observe.redaction import log_keys, redact_logs
from pytikv.rt.tls import TLS
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.policies import (
    BreakerPolicy,
    BulkheadPolicy,
    KindPolicy,
    LimitPolicy,
    RetryBudgetPolicy,
    RetryPolicy,
)
from pytikv.types import KEEP, NO_EXPIRY, Checksum, CompareAndSwap, Consistency, KeyRange, Timestamp, Versioned

if TYPE_CHECKING:
    from pytikv import backup as backup
    from pytikv import cluster as cluster
    from pytikv import errors as errors
    from pytikv import jobs as jobs
    from pytikv import k8s as k8s
    from pytikv import keys as keys
    from pytikv import logging
    from pytikv import metrics as metrics
    from pytikv import model as model
    from pytikv import observe as observe
    from pytikv import testing as testing
    from pytikv import tracing as tracing
    from pytikv import types as types
    from pytikv.client.raw.blocking import RawClient
    from pytikv.client.raw.client import AsyncRawClient
    from pytikv.client.txn.admin.gc import GcReport
    from pytikv.client.txn.admin.locks import LockInfo
    from pytikv.client.txn.admin.mvcc import MvccInfo, MvccLock, MvccVersion
    from pytikv.client.txn.admin.range_task import Progress
    from pytikv.client.txn.backend.interface import GcState
    from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
    from pytikv.client.txn.client import AsyncTransactionClient
    from pytikv.client.txn.connect import connect, connect_async
    from pytikv.client.txn.options import ReadOptions, TxnOptions
    from pytikv.client.txn.snapshot import AsyncSnapshot
    from pytikv.client.txn.transaction import AsyncTransaction
    from pytikv.client.watch.blocking import Watch
    from pytikv.client.watch.changes import Change, ChangeSet, Lag
    from pytikv.client.watch.watch import AsyncWatch
    from pytikv.observe.profile import profile

__all__ = [
    "KEEP",
    "NO_EXPIRY",
    "TLS",
    "AssertionFailed",
    "AsyncRawClient",
    "AsyncSnapshot",
    "AsyncTransaction",
    "AsyncTransactionClient",
    "AsyncWatch",
    "BatchError",
    "BreakerPolicy",
    "BulkheadPolicy",
    "Change",
    "ChangeSet",
    "Checksum",
    "CircuitOpen",
    "ClientClosed",
    "ClientConfig",
    "CommitUndetermined",
    "CompareAndSwap",
    "ConfigError",
    "ConnectionFailed",
    "Consistency",
    "DeadlineExceeded",
    "Deadlock",
    "GcReport",
    "GcState",
    "IncompleteWrite",
    "Interceptor",
    "InvalidArgument",
    "KeyExists",
    "KeyLocked",
    "KeyRange",
    "KindPolicy",
    "Lag",
    "LimitPolicy",
    "LockInfo",
    "LockTimeout",
    "MvccInfo",
    "MvccLock",
    "MvccVersion",
    "Outcome",
    "Overloaded",
    "Proceed",
    "Progress",
    "RawClient",
    "ReadConflict",
    "ReadOptions",
    "RegionUnavailable",
    "RetryBudgetPolicy",
    "RetryPolicy",
    "RpcInfo",
    "ServerError",
    "Snapshot",
    "SnapshotTooOld",
    "StorageError",
    "TikvError",
    "Timestamp",
    "Transaction",
    "TransactionAborted",
    "TransactionClient",
    "TransactionError",
    "TransactionTooLarge",
    "TxnOptions",
    "UnsupportedByServer",
    "Versioned",
    "WaitForEntry",
    "Watch",
    "WatchBroken",
    "WriteConflict",
    "WrongType",
    "__version__",
    "connect",
    "connect_async",
    "context",
    "deadline",
    "log_keys",
    "logging",
    "profile",
    "redact_keys",
]

_LAZY = {
    "AsyncRawClient": "pytikv.client.raw.client",
    "AsyncSnapshot": "pytikv.client.txn.snapshot",
    "AsyncTransaction": "pytikv.client.txn.transaction",
    "AsyncTransactionClient": "pytikv.client.txn.client",
    "AsyncWatch": "pytikv.client.watch.watch",
    "Change": "pytikv.client.watch.changes",
    "ChangeSet": "pytikv.client.watch.changes",
    "GcReport": "pytikv.client.txn.admin.gc",
    "GcState": "pytikv.client.txn.backend.interface",
    "Lag": "pytikv.client.watch.changes",
    "LockInfo": "pytikv.client.txn.admin.locks",
    "MvccInfo": "pytikv.client.txn.admin.mvcc",
    "MvccLock": "pytikv.client.txn.admin.mvcc",
    "MvccVersion": "pytikv.client.txn.admin.mvcc",
    "Progress": "pytikv.client.txn.admin.range_task",
    "RawClient": "pytikv.client.raw.blocking",
    "ReadOptions": "pytikv.client.txn.options",
    "Snapshot": "pytikv.client.txn.blocking.client",
    "Transaction": "pytikv.client.txn.blocking.client",
    "TransactionClient": "pytikv.client.txn.blocking.client",
    "TxnOptions": "pytikv.client.txn.options",
    "Watch": "pytikv.client.watch.blocking",
    "connect": "pytikv.client.txn.connect",
    "connect_async": "pytikv.client.txn.connect",
    "profile": "pytikv.observe.profile",
}
_MODULES = frozenset(
    {"backup", "cluster", "jobs", "k8s", "keys", "logging", "metrics", "model", "observe", "testing", "tracing"}
)
"""Only `logging` is in `__all__`, because others need packages that may not be installed."""

# A type checker that saw `__getattr__` would accept every misspelt name.
if not TYPE_CHECKING:
    __getattr__ = LazyNames(globals(), _LAZY, _MODULES).get

advise_on_imports()
redact_logs()


def __dir__() -> list[str]:
    return sorted(__all__)
