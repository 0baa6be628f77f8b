"""Removes the locks of transactions that have ended.

* **Small transactions**: key by key. If `TOGETHER` or more of them were met at once, one request per region resolves
  them all, with a single scan.
* **Large transactions** (from `LITE_BELOW_KEYS` keys): all their locks in the regions that were met.
* **Pessimistic locks**: by PessimisticRollback, never by ResolveLock, because their transaction may continue.

For readers this happens in the background (`txn.background`). If that fails, the next reader resolves the locks.
Identical requests at the same time are sent once (`client.connections.shared_loads`).

Source: client-go txnkv/txnlock/lock_resolver.go.
"""

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.client.connections import rpcs
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.regions.features import Feature
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch, send_checked
from pytikv.client.txn.backend.sizes import BATCH_BYTES
from pytikv.client.txn.locks.decisions import LockGroup, TxnStatus
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

TOGETHER: Final = 16
"""With at least this many transactions, one request per region resolves all their locks."""

_BACKGROUND_S: Final = 40.0


class LockRemoval:
    """Removes the locks of ended transactions. Shared by all views of a connection; safe for threads and tasks."""

    def __init__(self, backend: TxnBackend, loads: SharedLoads) -> None:
        self._backend = backend
        self._rt = backend.rt
        self._limit = backend.config.batch_concurrency
        self._loads = loads
        self._joint = JointResolve(backend.rt, loads, self.send_resolve)

    async def resolve_small(
        self, small: Sequence[tuple[LockGroup, TxnStatus]], call: Call, *, in_background: bool
    ) -> None:
        """Resolve the locks of small transactions: key by key, or together if there are many."""
        if len(small) < TOGETHER:
            jobs = [
                partial(self.resolve, group, None, status, call.fork(), in_background=in_background)
                for group, status in small
            ]
            await run_bounded(self._rt, jobs, self._limit)
            return
        keys = {key: (group.start_ts, status.commit_ts) for group, status in small for key in group.left(status)}
        if keys:
            work = partial(self._resolve_together, keys)
            await self._do(work, call, f"resolve locks of {len(small)} transactions", in_background=in_background)

    async def _resolve_together(self, keys: dict[bytes, tuple[int, int]], call: Call) -> None:
        async def send(region: Any, part: Sequence[bytes], own: Call) -> None:
            await self._joint.resolve(region, dict(keys[key] for key in part), own)

        await for_each_batch(self._backend, list(keys), call, send, most=None)

    async def resolve(
        self, group: LockGroup, keys: list[bytes] | None, status: TxnStatus, call: Call, *, in_background: bool
    ) -> None:
        """Resolve the locks of one transaction: those in `group`, and on `keys` if given."""
        whole_regions = keys is None and group.is_large
        if keys is not None:
            keys = list(dict.fromkeys([*keys, *group.locks]))
        else:
            keys = list(group.locks) if whole_regions else group.left(status)
        if keys:
            work = partial(self._resolve_keys, group.start_ts, status.commit_ts, keys, whole_regions)
            await self._do(work, call, f"resolve locks of transaction {group.start_ts}", in_background=in_background)

    async def _do(self, work: Callable[[Call], Awaitable[None]], call: Call, name: str, *, in_background: bool) -> None:
        if not in_background:
            await work(call)
            return

        async def later() -> None:
            await work(self._backend.call(self._rt.now() + _BACKGROUND_S))

        await Background.of(self._backend).submit(later, name)

    async def _resolve_keys(
        self, start_ts: int, commit_ts: int, keys: Sequence[bytes], whole_regions: bool, call: Call
    ) -> None:
        async def send(region: Any, part: Sequence[bytes], own: Call) -> None:
            request = kvrpcpb.ResolveLockRequest(start_version=start_ts, commit_version=commit_ts)
            if not whole_regions:
                request.keys.extend(part)
            what: Hashable = region if whole_regions else tuple(part)
            load = partial(self.send_resolve, region, request, own)
            await self._loads.run(("resolve", start_ts, commit_ts, what), load, own.backoffer.deadline)

        await for_each_batch(self._backend, keys, call, send, most=None if whole_regions else BATCH_BYTES)

    async def send_resolve(self, region: Any, request: kvrpcpb.ResolveLockRequest, call: Call) -> None:
        """Send a ResolveLock. Raises RegionStale and TikvError."""
        await send_checked(self._backend, rpcs.KV_RESOLVE_LOCK, region, request, call)

    async def roll_back_pessimistic(
        self, group: LockGroup, status: TxnStatus, call: Call, *, region_wide: bool = False
    ) -> None:
        """Roll back pessimistic locks, each up to the for_update_ts that was seen.

        With `region_wide`, the transaction's other pessimistic locks in these regions follow in the background, if
        the stores can find them. Otherwise each is rolled back when a writer meets it.
        """
        region_wide = region_wide and self._backend.supports(Feature.REGION_ROLLBACK)
        for for_update_ts, keys in group.by_for_update_ts(status).items():
            send = partial(self._send_pessimistic_rollback, group.start_ts, for_update_ts)
            await for_each_batch(self._backend, keys, call, send)
            if region_wide:
                work = partial(self._roll_back_regions, group.start_ts, for_update_ts, keys)
                name = f"roll back pessimistic locks of transaction {group.start_ts}"
                await self._do(work, call, name, in_background=True)

    async def _roll_back_regions(self, start_ts: int, for_update_ts: int, keys: Sequence[bytes], call: Call) -> None:
        async def send(region: Any, part: Sequence[bytes], own: Call) -> None:
            await self._send_pessimistic_rollback(start_ts, for_update_ts, region, (), own)

        await for_each_batch(self._backend, keys, call, send, most=None)

    async def _send_pessimistic_rollback(
        self, start_ts: int, for_update_ts: int, region: Any, keys: Sequence[bytes], call: Call
    ) -> None:
        request = kvrpcpb.PessimisticRollbackRequest(start_version=start_ts, for_update_ts=for_update_ts, keys=keys)
        load = partial(send_checked, self._backend, rpcs.KV_PESSIMISTIC_ROLLBACK, region, request, call)
        what = ("roll back", start_ts, for_update_ts, tuple(keys) or region)
        await self._loads.run(what, load, call.backoffer.deadline)


# --- joint resolve ----------------------------------------------------------------------------------------------------
# Resolves the locks of many transactions in a region with one request, shared by all callers.
#
# For such a request (ResolveLock with `txn_infos`) the store scans every lock of the region. A large write meets old
# locks in many batches at once; a request for each batch would repeat that scan.
#
# So requests are collected in *rounds*. The first caller opens a round, and others join until the round is sent. A
# round is sent when the previous round is over and all ready tasks have run. Each caller keeps its own deadline and
# gets its own error (`client.connections.shared_loads`). If the sender of a round is cancelled, another caller sends
# the round again.
#
# Safe for threads and tasks. There are at most two rounds per region.

SendResolve = Callable[[Any, kvrpcpb.ResolveLockRequest, Call], Awaitable[None]]


class _Round:
    """One shared ResolveLock request. `ended` maps each start_ts to its commit_ts, or to 0 for a rollback."""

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
                # After a timeout, `_send` raises the proper error.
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
