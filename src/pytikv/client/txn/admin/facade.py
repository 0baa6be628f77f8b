"""The asyncio methods for administration. They import the modules that do the work, which few applications need.

Every method can be repeated after a failure, and all except `gc` affect only the client's keyspace. Unless a docstring
says otherwise, `timeout` limits each step (a region, a store, a request to PD) and not the whole call.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import TYPE_CHECKING

from pytikv.calls.iterators import take_all
from pytikv.client.arguments import (
    check_barrier_name,
    check_barrier_ttl,
    check_count,
    check_key,
    check_keys,
    check_range,
    range_to_delete,
)
from pytikv.client.base import AsyncBase
from pytikv.client.observed import recorded
from pytikv.client.txn.backend.interface import GcState, TxnBackend
from pytikv.client.txn.gc.barrier_names import stored_name
from pytikv.types import MAX_TIMESTAMP, Consistency

if TYPE_CHECKING:
    from pytikv.client.txn.admin.gc import GcReport
    from pytikv.client.txn.admin.locks import LockInfo
    from pytikv.client.txn.admin.mvcc import MvccInfo
    from pytikv.client.txn.admin.range_task import OnProgress, Progress


class AsyncAdministration(AsyncBase[TxnBackend]):
    """The methods of `AsyncTransactionClient` for administration."""

    __slots__ = ()

    def _deadline(self) -> float:
        return self._backend.call().backoffer.deadline

    @recorded
    async def gc(
        self, life_time: float = 600.0, *, timeout: float | None = None, on_progress: OnProgress | None = None
    ) -> GcReport:
        """Collect garbage: remove versions that were replaced more than `life_time` seconds ago.

        Older transactions and snapshots get SnapshotTooOld. In a cluster this takes at least 100 seconds, because other
        clients must learn of the safe point first; the stores then remove the versions in the background. An embedded
        store removes them before this returns. All keyspaces are collected together. In a keyspace with
        `gc_management_type=keyspace_level`, the call does nothing.

        If less was collected than requested, `blocker` in the report says why, for example a barrier, TiDB or the
        timeout. `timeout` limits the whole call. If it is too short to wait for the other clients, the call returns
        without waiting, and this client's next call continues the collection. `on_progress` is called after each region
        that was searched for locks.
        """
        from pytikv.client.txn.admin.gc import collect_garbage

        return await collect_garbage(self._backend, life_time, timeout=timeout, on_progress=on_progress)

    @recorded
    async def gc_state(self) -> GcState:
        """Return the safe points that PD has now."""
        return await self._backend.gc_state(self._deadline())

    @recorded
    async def set_gc_barrier(self, name: str, ts: int, ttl: int | timedelta) -> None:
        """Keep the data of the timestamp `ts` readable for `ttl`, in seconds or as a timedelta.

        The call replaces this keyspace's barrier of the same name. The barrier holds back the collection in all
        keyspaces, and PD lists it as `NAME@KEYSPACE`. Raises InvalidArgument if the safe point is already later, and
        for a name with `.` or `..` between slashes.
        """
        check_barrier_name(name)
        check_count("ts", ts, high=MAX_TIMESTAMP - 1)
        name = stored_name(name, self._backend.config.keyspace)
        await self._backend.set_gc_barrier(name, ts, check_barrier_ttl("ttl", ttl), self._deadline())

    @recorded
    async def delete_gc_barrier(self, name: str) -> None:
        """Remove a barrier of this keyspace. The barrier need not exist."""
        check_barrier_name(name)
        await self._backend.delete_gc_barrier(stored_name(name, self._backend.config.keyspace), self._deadline())

    @recorded
    async def list_locks(
        self,
        start: bytes | None = None,
        end: bytes | None = None,
        *,
        max_ts: int | None = None,
        limit: int | None = None,
    ) -> list[LockInfo]:
        """Return up to `limit` locks on the keys of `[start, end)`, in the order of their keys.

        With `max_ts`, only the locks of transactions that began at or before that timestamp are returned. TiKV before
        7.6 omits most pessimistic locks, and the call then logs a warning.
        """
        low, high = self._wire_range(start, end)
        if limit is not None:
            check_count("limit", limit)
        from pytikv.client.txn.admin.locks import list_locks, warn_of_unlisted_locks

        warn_of_unlisted_locks(self._backend)
        return await list_locks(self._backend, low, high, _check_ts(max_ts), limit)

    @recorded
    async def resolve_locks(
        self,
        start: bytes | None = None,
        end: bytes | None = None,
        *,
        max_ts: int | None = None,
        on_progress: OnProgress | None = None,
    ) -> Progress:
        """Resolve all locks on the keys of `[start, end)` of transactions that began at `max_ts` or before (None: all).

        Transactions that still run are rolled back. `items` of the result is the number of locks. TiKV before 7.6
        leaves out most pessimistic locks, as in `list_locks`.
        """
        low, high = self._wire_range(start, end)
        from pytikv.client.txn.admin.locks import resolve_locks, warn_of_unlisted_locks

        warn_of_unlisted_locks(self._backend)
        return await resolve_locks(self._backend, low, high, _check_ts(max_ts), on_progress=on_progress)

    @recorded
    async def delete_range(
        self, start: bytes | None, end: bytes | None, *, on_progress: OnProgress | None = None
    ) -> None:
        """Delete all keys of `[start, end)` in many small transactions, in several regions at once. None is no limit.

        Snapshots, watches and backups see these transactions like any others, and garbage collection frees the space.
        The call works on almost full disks. It is not atomic: keys that are written meanwhile may survive, and after an
        error, a part of the range may be deleted. Repeat the call for the rest. `on_progress` is called after each
        transaction, with the number of deleted keys in `items`.

        pytikv's reserved keys stay, unless the range begins among them. Deleting all keys also resets unfinished jobs.
        To empty one table, use `truncate`, which resets the table's jobs. To delete a range atomically, use the
        transaction's `delete_range`.

        Raises InvalidArgument if `end` is empty or below `start`, or if the range overlaps the keys of a TiDB that uses
        the cluster.
        """
        from pytikv.client.txn.admin.range_deletes import delete_range

        await delete_range(self._backend, *range_to_delete(start, end), on_progress=on_progress)

    @recorded
    async def unsafe_destroy_range(self, start: bytes | None, end: bytes | None) -> None:
        """Remove all versions of the keys of `[start, end)` from the disks of all stores. This cannot be undone.

        Use it only for data that nobody reads, writes or watches. The call bypasses transactions, so snapshots lose the
        data too, and open watches do not notice. Running backups, copies and exports of these keys fail, and a backup
        or copy with `--follow` ends permanently. A replica that returns later may bring data back.

        The call first resolves the locks of the keyspace, and raises KeyLocked or DeadlineExceeded if a transaction
        that uses the range does not end within `timeout`. The removal may then take five minutes. Raises ServerError
        with the stores that failed, and InvalidArgument like `delete_range`. With API v1, the range needs both bounds,
        and must have no raw keys.
        """
        from pytikv.client.txn.admin.range_deletes import unsafe_destroy_range

        await unsafe_destroy_range(self._backend, *range_to_delete(start, end))

    @recorded
    async def split(self, keys: Iterable[bytes], *, scatter: bool = False, wait: bool = False) -> list[int]:
        """Split regions so that a region begins at each of `keys`. Return the ids of the new regions.

        With `scatter`, PD is asked to spread the new regions over the stores, and with `wait`, the call waits until
        that is done. Keys where a region already begins are skipped. An embedded store has no regions, so the result is
        empty.
        """
        from pytikv.client.txn.admin import ranges

        wanted = check_keys(keys)
        made = await ranges.split(self._backend, sorted(self._backend.codec.encode_key(key) for key in wanted if key))
        if scatter and made:
            await ranges.scatter(self._backend, made, wait=wait)
        return made

    @recorded
    async def scatter(self, region_ids: Iterable[int], *, wait: bool = False) -> None:
        """Ask PD to spread regions over the stores. With `wait`, wait until that is done or raise DeadlineExceeded.

        If some of the regions no longer exist, the others are still scattered, and then ServerError is raised.
        """
        from pytikv.client.txn.admin import ranges

        wanted = [check_count("region_ids", region_id) for region_id in take_all(region_ids)]
        await ranges.scatter(self._backend, wanted, wait=wait)

    @recorded
    async def mvcc(self, key: bytes) -> MvccInfo:
        """Return everything that the store has for `key`: its lock and all versions, newest first."""
        check_key(key)
        from pytikv.client.txn.admin.mvcc import mvcc_by_key

        return await mvcc_by_key(self._backend, key)

    @recorded
    async def mvcc_by_start_ts(self, start_ts: int) -> list[MvccInfo]:
        """Return the lock and versions of keys that the transaction `start_ts` wrote or locked, one key per region.

        The call reads all data, so it suits only small databases.
        """
        check_count("start_ts", start_ts, high=MAX_TIMESTAMP)
        from pytikv.client.txn.admin.mvcc import mvcc_by_start_ts

        return await mvcc_by_start_ts(self._backend, start_ts)

    @recorded
    async def check_consistency(self) -> Consistency:
        """Compare the locks, records and values of an embedded store with each other, in all keyspaces.

        The call reads all data. Raises UnsupportedByServer for other stores.
        """
        return await self._backend.check_consistency()

    def _wire_range(self, start: bytes | None, end: bytes | None) -> tuple[bytes, bytes]:
        return self._backend.codec.encode_range(*check_range(start, end))


def _check_ts(ts: int | None) -> int | None:
    return None if ts is None else check_count("max_ts", ts, low=0, high=MAX_TIMESTAMP)
