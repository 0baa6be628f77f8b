"""Connects a watch (`client.watch`) to a transactional backend. Imported by the first call of `watch`."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from pytikv.client.lifetime import Connection
from pytikv.client.requests.call import RegionStale
from pytikv.client.txn.admin.deletion_notes import range_delete_since
from pytikv.client.txn.admin.locks import scan_page
from pytikv.client.txn.backend.interface import WATCHES, TxnBackend
from pytikv.client.txn.backend.key_errors import user_key
from pytikv.client.txn.backend.shared_state import SPARE
from pytikv.client.txn.gc.barrier_names import stored_name
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.client.txn.options import ReadOptions
from pytikv.client.txn.reads.restores import ended_between, last_restore
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.writes.cleanup import record_rollbacks
from pytikv.client.watch.changes import Change
from pytikv.client.watch.feed import start_feed
from pytikv.client.watch.options import WatchPlan, check_flag, watched_range
from pytikv.client.watch.stores import Holder
from pytikv.client.watch.watch import AsyncWatch
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp

_WRITES: Final = (kvrpcpb.Put, kvrpcpb.Del)
"""Other kinds of locks do not hold a resolved timestamp back."""


def new_watch(
    connection: Connection,
    backend: TxnBackend,
    prefix: bytes | None,
    start: bytes | None,
    end: bytes | None,
    *,
    api_v1: bool = False,
    any_version: bool = False,
    **options: Any,
) -> AsyncWatch[Change]:
    """Return a watch that has not begun. `options` are fields of `WatchPlan`."""
    check_flag("any_version", any_version)
    start_key, end_key = watched_range(backend.codec, prefix, start, end, api_v1=api_v1)
    plan = WatchPlan(start_key, end_key, len(backend.codec.prefix), backend.config.timeout, **options)
    stores, running = backend.watched_stores(any_version=any_version), backend.shared.setdefault(WATCHES, {})
    begin = partial(start_feed, backend.rt, plan, stores, _History(backend), running)
    watch: AsyncWatch[Change] = AsyncWatch(connection, plan, begin)
    if (spare := backend.shared.get(SPARE)) is not None:
        spare(watch)
    return watch


class _History:
    """Implements the watch's `History` protocol with a transactional backend."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend

    def _deadline(self) -> float:
        return self._backend.call().backoffer.deadline

    async def now(self) -> Timestamp:
        return await self._backend.timestamp(self._deadline())

    async def safe_point(self) -> int:
        state = await self._backend.gc_state(self._deadline())
        return max(state.txn_safe_point, state.gc_safe_point)

    async def last_restore(self, start_key: bytes, end_key: bytes) -> int:
        return await last_restore(self._snapshot(None), [self._user_range(start_key, end_key)])

    async def restore_ended_after(self, start_key: bytes, end_key: bytes, ts: int) -> bool:
        then, now = self._snapshot(Timestamp(ts)), self._snapshot(None)
        return await ended_between(then, now, [self._user_range(start_key, end_key)])

    async def range_delete_since(self, start_key: bytes, end_key: bytes, ts: int) -> str:
        return await range_delete_since(self._backend, ts, [self._user_range(start_key, end_key)])

    def _snapshot(self, ts: Timestamp | None) -> AsyncSnapshot:
        return AsyncSnapshot(self._backend, ts, ReadOptions())

    def _user_range(self, start_key: bytes, end_key: bytes) -> tuple[bytes, bytes]:
        # Without the keyspace's prefix, nothing is left of the end of a whole keyspace.
        size = len(self._backend.codec.prefix)
        return start_key[size:], end_key[size:]

    async def set_barrier(self, name: str, ts: int, ttl_s: int) -> None:
        await self._backend.set_gc_barrier(
            stored_name(name, self._backend.config.keyspace), ts, ttl_s, self._deadline()
        )

    async def resolve_expired(self, start_key: bytes, end_key: bytes, ts: int) -> Holder | int:
        now = await self.now()
        clear_ts, ended = int(now), None
        # A region may reach into other keyspaces.
        low, high = self._backend.codec.encode_range(b"", b"")
        position: bytes | None = max(start_key, low)
        while position is not None:
            locks, position = await self._page(position, min(end_key or high, high or end_key), now)
            old = [lock for lock in locks if lock.lock_version <= ts]
            clear_ts = min([clear_ts, *(lock.lock_version for lock in locks)])
            if (holder := await self._resolve(old)) is not None:
                return holder
            if old:
                ended = self._holder(old, 0)
            # A dead client may have left many transactions, which would otherwise stop the watch one after another.
            await self._resolve([lock for lock in locks if lock.lock_version > ts])
        return ended or clear_ts

    async def _page(self, start_key: bytes, end_key: bytes, now: int) -> tuple[list[kvrpcpb.LockInfo], bytes | None]:
        """Return one page of the Put and Del locks in a range, and the key to continue at (None: done)."""
        call = self._backend.call()
        while True:
            piece = await self._backend.first_piece(start_key, end_key, call)
            try:
                locks, rest = await scan_page(self._backend, piece, now, call)
            except RegionStale:
                continue
            rest = rest or piece.end_key
            is_done = not rest or (end_key != b"" and rest >= end_key)
            return [lock for lock in locks if lock.lock_type in _WRITES], None if is_done else rest

    async def _resolve(self, locks: list[kvrpcpb.LockInfo]) -> Holder | None:
        """Resolve the locks that have expired. Return the oldest transaction that is still running."""
        if not locks:
            return None
        resolver = LockResolver.of(self._backend)
        wait_ms = await resolver.resolve_for_write(locks, 0, self._backend.call())
        if not wait_ms:
            return None
        running = [lock for lock in locks if resolver.statuses.get(lock.lock_version) is None] or locks
        return self._holder(running, wait_ms)

    def _holder(self, locks: list[kvrpcpb.LockInfo], wait_ms: int) -> Holder:
        oldest = min(locks, key=lambda lock: lock.lock_version)
        return Holder(oldest.lock_version, user_key(oldest.key, self._backend.codec), wait_ms / 1000)

    async def record_rollbacks(self, locks: Sequence[tuple[int, bytes]]) -> None:
        await record_rollbacks(self._backend, locks)
