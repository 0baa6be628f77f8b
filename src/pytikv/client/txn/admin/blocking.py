# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   Administration from client/txn/admin/facade.py:AsyncAdministration
"""The blocking methods for administration. Each runs its asyncio version."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import TYPE_CHECKING

from pytikv.client.blocking_base import BlockingBase, listed
from pytikv.client.txn.admin.facade import AsyncAdministration
from pytikv.client.txn.backend.interface import GcState
from pytikv.types import Consistency

if TYPE_CHECKING:
    from pytikv.client.txn.admin.gc import GcReport
    from pytikv.client.txn.admin.locks import LockInfo
    from pytikv.client.txn.admin.mvcc import MvccInfo
    from pytikv.client.txn.admin.range_task import OnProgress, Progress


class Administration[CoreT: AsyncAdministration](BlockingBase[CoreT]):
    """The methods of `TransactionClient` for administration."""

    __slots__ = ()

    def gc(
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
        return self._rt.run(self._core.gc(life_time, timeout=timeout, on_progress=on_progress))

    def gc_state(self) -> GcState:
        """Return the safe points that PD has now."""
        return self._rt.run(self._core.gc_state())

    def set_gc_barrier(self, name: str, ts: int, ttl: int | timedelta) -> None:
        """Keep the data of the timestamp `ts` readable for `ttl`, in seconds or as a timedelta.

        The call replaces this keyspace's barrier of the same name. The barrier holds back the collection in all
        keyspaces, and PD lists it as `NAME@KEYSPACE`. Raises InvalidArgument if the safe point is already later, and
        for a name with `.` or `..` between slashes.
        """
        self._rt.run(self._core.set_gc_barrier(name, ts, ttl))

    def delete_gc_barrier(self, name: str) -> None:
        """Remove a barrier of this keyspace. The barrier need not exist."""
        self._rt.run(self._core.delete_gc_barrier(name))

    def list_locks(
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
        return self._rt.run(self._core.list_locks(start, end, max_ts=max_ts, limit=limit))

    def resolve_locks(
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
        return self._rt.run(self._core.resolve_locks(start, end, max_ts=max_ts, on_progress=on_progress))

    def delete_range(self, start: bytes | None, end: bytes | None, *, on_progress: OnProgress | None = None) -> None:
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
        self._rt.run(self._core.delete_range(start, end, on_progress=on_progress))

    def unsafe_destroy_range(self, start: bytes | None, end: bytes | None) -> None:
        """Remove all versions of the keys of `[start, end)` from the disks of all stores. This cannot be undone.

        Use it only for data that nobody reads, writes or watches. The call bypasses transactions, so snapshots lose the
        data too, and open watches do not notice. Running backups, copies and exports of these keys fail, and a backup
        or copy with `--follow` ends permanently. A replica that returns later may bring data back.

        The call first resolves the locks of the keyspace, and raises KeyLocked or DeadlineExceeded if a transaction
        that uses the range does not end within `timeout`. The removal may then take five minutes. Raises ServerError
        with the stores that failed, and InvalidArgument like `delete_range`. With API v1, the range needs both bounds,
        and must have no raw keys.
        """
        self._rt.run(self._core.unsafe_destroy_range(start, end))

    def split(self, keys: Iterable[bytes], *, scatter: bool = False, wait: bool = False) -> list[int]:
        """Split regions so that a region begins at each of `keys`. Return the ids of the new regions.

        With `scatter`, PD is asked to spread the new regions over the stores, and with `wait`, the call waits until
        that is done. Keys where a region already begins are skipped. An embedded store has no regions, so the result is
        empty.
        """
        return self._rt.run(self._core.split(listed(keys), scatter=scatter, wait=wait))

    def scatter(self, region_ids: Iterable[int], *, wait: bool = False) -> None:
        """Ask PD to spread regions over the stores. With `wait`, wait until that is done or raise DeadlineExceeded.

        If some of the regions no longer exist, the others are still scattered, and then ServerError is raised.
        """
        self._rt.run(self._core.scatter(listed(region_ids), wait=wait))

    def mvcc(self, key: bytes) -> MvccInfo:
        """Return everything that the store has for `key`: its lock and all versions, newest first."""
        return self._rt.run(self._core.mvcc(key))

    def mvcc_by_start_ts(self, start_ts: int) -> list[MvccInfo]:
        """Return the lock and versions of keys that the transaction `start_ts` wrote or locked, one key per region.

        The call reads all data, so it suits only small databases.
        """
        return self._rt.run(self._core.mvcc_by_start_ts(start_ts))

    def check_consistency(self) -> Consistency:
        """Compare the locks, records and values of an embedded store with each other, in all keyspaces.

        The call reads all data. Raises UnsupportedByServer for other stores.
        """
        return self._rt.run(self._core.check_consistency())
