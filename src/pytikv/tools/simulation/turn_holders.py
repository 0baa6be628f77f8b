"""An interceptor that sees when a simulated client has the lock of a turn, so that it can be killed just then."""

from __future__ import annotations

from collections.abc import Callable

from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.client.txn.retries.turns.store_locks import TURN_PREFIX
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


class TurnLocks:
    """Follows the requests of one client. `on_taken` is called whenever the client has got the lock of a turn."""

    def __init__(self, on_taken: Callable[[TurnLocks], None]) -> None:
        self._on_taken = on_taken
        self.keys: set[bytes] = set()
        """The encoded keys of all turns that the client has asked for."""
        self.held: set[int] = set()
        """The start_ts of the locks that the client has, and has not begun to release."""

    async def intercept(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        if TURN_PREFIX not in rpc.request:
            return await proceed(rpc)
        if rpc.name == "KVPessimisticRollback":
            self.held.discard(kvrpcpb.PessimisticRollbackRequest.FromString(rpc.request).start_version)
        if rpc.name != "KvPessimisticLock":
            return await proceed(rpc)

        request = kvrpcpb.PessimisticLockRequest.FromString(rpc.request)
        self.keys.update(mutation.key for mutation in request.mutations)
        answer = await proceed(rpc)
        response = kvrpcpb.PessimisticLockResponse.FromString(answer)
        if not response.errors and not response.HasField("region_error"):
            self.held.add(request.start_version)
            self._on_taken(self)
        return answer
