"""The store's transactional commands, and what `EmbeddedTxn` must know about their requests."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.client.txn.backend.interface import RequestContext
from pytikv.codec.columns import Columns
from pytikv.errors import ClientClosed
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.storage.actions.model import Mutation, TransactionProperties
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.server.storage.txn_waits import Done, Waiting
from pytikv.types import KeyRange

# Commands that read a whole range.
_WALKS: Final = frozenset({"KvScanLock", "KvDeleteRange", "UnsafeDestroyRange", "MvccGetByStartTs"})
_ALWAYS_DURABLE: Final = frozenset({"KvCommit", "KvDeleteRange", "UnsafeDestroyRange"})


class Commands:
    """The commands that all views call. `close` disables them."""

    __slots__ = ("commit", "execute", "get", "safe_ts", "scan")

    def __init__(self, storage: TxnStorage) -> None:
        self.commit: Callable[[TransactionProperties, list[Mutation]], tuple[int, int] | None]
        self.commit = partial(storage.runner.commit_at_once, is_limited=False)
        self.execute: Callable[[str, Message], Done | Waiting] = storage.execute
        self.get: Callable[[bytes, int], bytes | None] = storage.get
        self.safe_ts: Callable[[KeyRange], int] = storage.ranges.safe_ts
        self.scan: Callable[[kvrpcpb.ScanRequest, int | None], Columns | None] = storage.reads.scan_columns

    def disable(self, message: str) -> None:
        """Let all commands raise ClientClosed."""

        def refuse(*_: object) -> Any:
            raise ClientClosed(message)

        self.commit = self.execute = self.get = self.safe_ts = self.scan = refuse


def fill_context(request: Any, context: RequestContext) -> None:
    """Set the fields of a request's context that the commands use."""
    target = request.context
    target.isolation_level = context.isolation
    target.txn_source = context.txn_source
    target.resolved_locks[:] = context.resolved_locks
    target.committed_locks[:] = context.committed_locks


def key_count(name: str, request: Any) -> float:
    """Return the number of keys that a command works on. Infinite if it reads a whole range."""
    if name in ("KvPrewrite", "KvFlush"):
        return len(request.mutations)
    if name == "KvScan":
        return int(request.limit)
    if name in _WALKS:
        return math.inf
    return len(getattr(request, "keys", (None,))) or math.inf


def is_commit_point(name: str, request: Any) -> bool:
    """Return whether the write must be on disk before the response, because it may commit a transaction."""
    return name in _ALWAYS_DURABLE or (name == "KvPrewrite" and (request.try_one_pc or request.use_async_commit))
