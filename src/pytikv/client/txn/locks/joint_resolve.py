"""Resolves the locks of many transactions in a region with one request, shared by all callers.

For such a request (ResolveLock with `txn_infos`) the store scans every lock of the region. A large write meets old
locks in many batches at once; a request for each batch would repeat that scan.

So requests are collected in *rounds*. The first caller opens a round, and others join until the round is sent. A round
is sent when the previous round is over and all ready tasks have run. Each caller keeps its own deadline and gets its
own error (`client.connections.shared_loads`). If the sender of a round is cancelled, another caller sends the round
again.

Safe for threads and tasks. There are at most two rounds per region.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from pytikv._interrupts import ignore_timeout
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.requests.call import Call
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

SendResolve = Callable[[Any, kvrpcpb.ResolveLockRequest, Call], Awaitable[None]]


class _Round:
    """The content of one request: commit_ts by start_ts; 0: rolled back."""

    def __init__(self, before: _Round | None) -> None:
        self.ended: dict[int, int] = {}
        self.is_open = True
        self.before = before
        self.over: SharedFuture[None] = SharedFuture()


class JointResolve:
    """Resolves the locks of many transactions with one request per region.

    All views of a connection share one instance.
    """

    def __init__(self, rt: Runtime, loads: SharedLoads, send: SendResolve) -> None:
        """`send` sends a request to a region, and raises RegionStale or a TikvError."""
        self._rt = rt
        self._loads = loads
        self._send = send
        self._mutex = mutex()
        self._last: dict[Any, _Round] = {}

    async def resolve(self, region: Any, ended: Mapping[int, int], call: Call) -> None:
        """Resolve all locks in `region` of ended transactions, given as commit_ts by start_ts (0: rolled back).

        Raises RegionStale, and the TikvError that ends the call.
        """
        with self._mutex:
            joined = self._last.get(region)
            if joined is None or not joined.is_open:
                joined = self._last[region] = _Round(joined)
            joined.ended.update(ended)
        await self._loads.run(joined, partial(self._run, region, joined, call), call.backoffer.deadline)

    async def _run(self, region: Any, own: _Round, call: Call) -> None:
        try:
            await self._rt.sleep(0)
            if own.before is not None:
                # `_send` then raises the proper error.
                with ignore_timeout():
                    await self._rt.wait(own.before.over, call.backoffer.deadline)
                own.before = None
            with self._mutex:
                own.is_open = False
            infos = [kvrpcpb.TxnInfo(txn=start_ts, status=commit_ts) for start_ts, commit_ts in own.ended.items()]
            await self._send(region, kvrpcpb.ResolveLockRequest(txn_infos=infos), call)
        finally:
            own.over.set_result(None)
            with self._mutex:
                own.is_open = False
                if self._last.get(region) is own:
                    del self._last[region]
