"""An interceptor that sees when a retry has its locks, so that a fault can come just then."""

from __future__ import annotations

from collections.abc import Callable

from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.client.txn.locks.quick_beat import MANAGED_TTL_MS
from pytikv.client.txn.writes.retry_locks import TTL_MS
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


class TurnLocks:
    """Follows the requests of one client. `on_taken` is called whenever a retry has got locks."""

    def __init__(self, on_taken: Callable[[TurnLocks, kvrpcpb.PessimisticLockRequest], None]) -> None:
        self._on_taken = on_taken
        self.keys: set[bytes] = set()
        """The encoded keys that retries have asked for."""
        self.held: set[int] = set()
        """The ids that have locks, and have not begun to release or to commit them."""

    async def intercept(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        if rpc.name == "KVPessimisticRollback":
            self.held.discard(kvrpcpb.PessimisticRollbackRequest.FromString(rpc.request).start_version)
        if rpc.name == "KvPrewrite":
            self.held.discard(kvrpcpb.PrewriteRequest.FromString(rpc.request).start_version)
        if rpc.name != "KvPessimisticLock":
            return await proceed(rpc)

        request = kvrpcpb.PessimisticLockRequest.FromString(rpc.request)
        # The locks of pessimistic transactions have other TTLs.
        if not request.check_existence or not TTL_MS <= request.lock_ttl < MANAGED_TTL_MS:
            return await proceed(rpc)
        self.keys.update(mutation.key for mutation in request.mutations)
        answer = await proceed(rpc)
        response = kvrpcpb.PessimisticLockResponse.FromString(answer)
        if not response.errors and not response.HasField("region_error"):
            self.held.add(request.start_version)
            self._on_taken(self, request)
        return answer
