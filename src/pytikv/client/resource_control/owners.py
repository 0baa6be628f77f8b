"""Decides which requests do not wait for request units. The rule: a lock's owner does not queue behind its waiters.

These are the requests that release locks or keep them alive, and those of a transaction for which another request of
this client is waiting. They still pay, so the others wait longer and the group keeps to its budget. No I/O.
"""

import contextlib
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError

from pytikv.calls.interceptors import RpcInfo
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.locks import mutex

_MAX_KEYS: Final = 50_000
_LOCK: Final = "KvPessimisticLock"
_NEVER_WAITING: Final = frozenset(("KvCommit", "KvBatchRollback", "KVPessimisticRollback", "KvTxnHeartBeat"))
_START_TS: Final[dict[str, tuple[Any, str]]] = {
    "KvGet": (kvrpcpb.GetRequest, "version"),
    "KvBatchGet": (kvrpcpb.BatchGetRequest, "version"),
    "KvScan": (kvrpcpb.ScanRequest, "version"),
    "KvPrewrite": (kvrpcpb.PrewriteRequest, "start_version"),
    "KvFlush": (kvrpcpb.FlushRequest, "start_ts"),
    _LOCK: (kvrpcpb.PessimisticLockRequest, "start_version"),
}
"""The message of a request, and the field that names its transaction."""


class LockOwners:
    """Learns from the requests of one client which transactions wait for which. Thread-safe."""

    def __init__(self) -> None:
        self._lock = mutex()
        self._owners: OrderedDict[int, int] = OrderedDict()
        """The last owner of a key, by the key's hash. An owner that has ended does no harm, since it sends nothing."""
        self._locking: dict[object, tuple[int, Sequence[int]]] = {}
        """The transaction and the keys of each running lock request."""
        self._checking: dict[object, int] = {}
        """The owner about which each running check of a lock asks."""

    @contextlib.contextmanager
    def running(self, rpc: RpcInfo) -> Iterator[object]:
        """Count a request as a possible waiter, also while it waits for units. Yield a ticket for `note_answer`."""
        ticket = object()
        try:
            self._add(ticket, rpc)
            yield ticket
        finally:
            with self._lock:
                self._locking.pop(ticket, None)
                self._checking.pop(ticket, None)

    def _add(self, ticket: object, rpc: RpcInfo) -> None:
        if rpc.name == _LOCK:
            request = kvrpcpb.PessimisticLockRequest.FromString(rpc.request)
            with self._lock:
                self._locking[ticket] = (request.start_version, [hash(one.key) for one in request.mutations])
        elif rpc.name == "KvCheckTxnStatus":
            with self._lock:
                self._checking[ticket] = kvrpcpb.CheckTxnStatusRequest.FromString(rpc.request).lock_ts

    def note_answer(self, ticket: object, answer: bytes) -> None:
        """Remember the locks that a response has granted."""
        if ticket not in self._locking or not _is_granted(answer):
            return
        with self._lock:
            start_ts, keys = self._locking[ticket]
            for key in keys:
                self._owners[key] = start_ts
                self._owners.move_to_end(key)
            while len(self._owners) > _MAX_KEYS:
                self._owners.popitem(last=False)

    def goes_first(self, rpc: RpcInfo) -> bool:
        """Tell whether a request is sent at once, although its group has no units left."""
        if rpc.name not in _START_TS:
            return rpc.name in _NEVER_WAITING
        message, field = _START_TS[rpc.name]
        request = message.FromString(rpc.request)
        # The check of a serializable commit reads at a newer timestamp, and names its transaction in `resolved_locks`.
        senders = (getattr(request, field), *request.context.resolved_locks)
        with self._lock:
            return any(map(self._has_waiter, senders))

    def _has_waiter(self, start_ts: int) -> bool:
        for waiter, keys in self._locking.values():
            if waiter != start_ts and start_ts in map(self._owners.get, keys):
                return True
        return start_ts in self._checking.values()


def _is_granted(answer: bytes) -> bool:
    try:
        response = kvrpcpb.PessimisticLockResponse.FromString(answer)
    except DecodeError:
        return False
    return not response.errors and not response.HasField("region_error")
