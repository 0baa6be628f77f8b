"""Lists the locks of transactions, and resolves them.

All calls read a range region by region, `PAGE` locks at a time. `max_version` is the largest start_ts that counts. This
limit is never later than the present, because a store treats a future timestamp as a broken clock and may end its
process.

The outcome of each transaction is looked up at its primary key, as readers do. But `resolve_locks` does not wait: a
transaction below `max_version` that is still running is rolled back. Garbage collection needs this.

Before 7.6, TiKV leaves out the pessimistic locks that it keeps in memory. Garbage collection stays safe: such a lock
has no value, so a writer that meets it later rolls it back, whatever became of the record at its primary key.

Sources: client-go tikv/gc.go; TiKV src/storage/mod.rs (scan_lock), src/storage/mvcc/reader/reader.rs (its limit).
"""

import dataclasses
import logging
from collections.abc import Iterable
from typing import Final

from pytikv.client.connections import backoff
from pytikv.client.connections.rpcs import KV_SCAN_LOCK
from pytikv.client.regions.features import Feature
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call
from pytikv.client.txn.admin.range_task import OnProgress, Progress, RangeTask
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_errors import key_error, user_key
from pytikv.client.txn.locks.decisions import LockGroup, group_locks, without_mark
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.codec.api import KeyCodec
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.tracebacks import to_raise
from pytikv.types import Timestamp

PAGE: Final = 1024

logger: Final = logging.getLogger("pytikv")


@dataclasses.dataclass(frozen=True, slots=True)
class LockInfo:
    """A lock of a transaction on a key. A shared lock appears once for each holder."""

    key: bytes
    primary: bytes
    """The key whose lock decides about the whole transaction."""
    start_ts: Timestamp
    """The transaction that holds the lock."""
    kind: str
    """Purpose of the lock: `Put`, `Del`, `Lock`, `PessimisticLock`, `SharedLock`."""
    ttl_ms: int
    """Milliseconds after `start_ts` at which the lock expires, unless its owner extends the TTL."""
    for_update_ts: Timestamp
    min_commit_ts: Timestamp
    txn_size: int
    """Number of keys that the transaction locks in this region, as far as its client knew."""
    use_async_commit: bool
    secondaries: tuple[bytes, ...]
    """For the primary key of an async commit: the other keys of the transaction."""


def lock_infos(found: kvrpcpb.LockInfo, codec: KeyCodec) -> list[LockInfo]:
    """Convert a store's lock to the form for users. A shared lock becomes one entry for each holder."""
    return [_lock_info(lock, found.lock_type, codec) for lock in found.shared_lock_infos or (found,)]


def _lock_info(lock: kvrpcpb.LockInfo, kind: kvrpcpb.Op, codec: KeyCodec) -> LockInfo:
    return LockInfo(
        key=user_key(lock.key, codec),
        primary=user_key(lock.primary_lock, codec),
        start_ts=Timestamp(lock.lock_version),
        kind=kvrpcpb.Op.Name(kind),
        ttl_ms=lock.lock_ttl,
        for_update_ts=Timestamp(lock.lock_for_update_ts),
        min_commit_ts=Timestamp(lock.min_commit_ts),
        txn_size=without_mark(lock.txn_size),
        use_async_commit=lock.use_async_commit,
        secondaries=tuple(user_key(key, codec) for key in lock.secondaries),
    )


async def scan_page(
    backend: TxnBackend, piece: Piece, max_version: int, call: Call
) -> tuple[list[kvrpcpb.LockInfo], bytes | None]:
    """Return about PAGE locks, and the key to continue at (None: done). Each shared lock has all its holders.

    Raises RegionStale, TikvError.
    """

    async def scan(start_key: bytes, end_key: bytes, limit: int) -> list[kvrpcpb.LockInfo]:
        request = kvrpcpb.ScanLockRequest(max_version=max_version, start_key=start_key, end_key=end_key, limit=limit)
        while True:
            response = await backend.send(KV_SCAN_LOCK, piece.region, request, call)
            if not response.HasField("error"):
                return list(response.locks)
            error = key_error(response.error, backend.codec, max_version)
            if not response.error.HasField("locked"):
                raise to_raise(error)
            # The store lists no locks while it writes a 1PC or async commit that began by `max_version`.
            await call.backoffer.backoff(backoff.TXN_LOCK_FAST, str(error))

    locks = await scan(piece.start_key, piece.end_key, PAGE)
    if _count(locks) < PAGE:
        return locks, None
    last_key = locks[-1].key
    if locks[-1].shared_lock_infos:
        # The limit may have cut off some holders of the last key, so that key is read again without a limit.
        locks[-1:] = await scan(last_key, last_key + b"\x00", 0)
    next_key = last_key + b"\x00"
    # The end of the piece may be a rounded raw border, where no scan of this region can start.
    return locks, None if next_key == piece.end_key else next_key


def _count(locks: Iterable[kvrpcpb.LockInfo]) -> int:
    """Count locks as the limit of ScanLock does: a shared lock counts once for each holder."""
    return sum(len(lock.shared_lock_infos) or 1 for lock in locks)


def warn_of_unlisted_locks(backend: TxnBackend) -> None:
    """Log a warning if the stores are too old to list all pessimistic locks."""
    feature = Feature.LISTED_PESSIMISTIC_LOCKS
    if not backend.supports(feature):
        logger.warning(
            "this call cannot see pessimistic locks, because TiKV before %s keeps them in memory and does not list "
            "them. "
            "The next writer of a key removes its lock once it has expired",
            feature.since,
        )


async def _until_now(backend: TxnBackend, max_version: int | None) -> int:
    now = await backend.timestamp(backend.call().backoffer.deadline)
    return now if max_version is None else min(max_version, now)


async def list_locks(
    backend: TxnBackend, start_key: bytes, end_key: bytes, max_version: int | None, limit: int | None
) -> list[LockInfo]:
    """Return up to `limit` locks of a range of wire keys, in key order."""
    version = await _until_now(backend, max_version)
    found: list[kvrpcpb.LockInfo] = []

    async def step(piece: Piece, call: Call) -> tuple[int, bytes | None]:
        locks, rest = await scan_page(backend, piece, version, call)
        found.extend(locks)
        # Regions are read at the same time, so locks of later regions must not count towards the limit.
        if rest is not None and limit is not None and _count(lock for lock in found if lock.key < rest) >= limit:
            rest = None
        return _count(locks), rest

    await RangeTask(backend, start_key, end_key, step).run()
    holders = [holder for lock in found for holder in lock_infos(lock, backend.codec)]
    return sorted(holders, key=lambda lock: (lock.key, lock.start_ts))[:limit]


async def resolve_locks(
    backend: TxnBackend,
    start_key: bytes,
    end_key: bytes,
    max_version: int | None,
    *,
    on_progress: OnProgress | None = None,
) -> Progress:
    """Resolve all locks in a range of wire keys. `items` of the result is the number of locks."""
    version = await _until_now(backend, max_version)
    resolver = LockResolver.of(backend)

    async def step(piece: Piece, call: Call) -> tuple[int, bytes | None]:
        locks, rest = await scan_page(backend, piece, version, call)
        await resolver.resolve_for_gc(locks, piece.region, call)
        return _count(locks), rest

    return await RangeTask(backend, start_key, end_key, step, on_progress=on_progress).run()


async def release_range(backend: TxnBackend, start_key: bytes, end_key: bytes) -> None:
    """Resolve the keyspace's locks as a reader does, until none depends on a record in a range of wire keys.

    Running transactions are never rolled back. The call waits for those that depend on the range, and raises KeyLocked
    if one does not end in time. Transactions that begin during the call are ignored.
    """
    version = await _until_now(backend, None)
    resolver = LockResolver.of(backend)

    def depends(group: LockGroup) -> bool:
        # The outcome of an async commit is in the records of all its keys, which only its primary lock lists.
        keys = (group.primary, *group.locks)
        return group.first.use_async_commit or any(start_key <= key < end_key for key in keys)

    async def step(piece: Piece, call: Call) -> tuple[int, bytes | None]:
        met = 0
        while True:
            locks, rest = await scan_page(backend, piece, version, call)
            await resolver.resolve_for_write(locks, 0, call)
            if not any(map(depends, group_locks(locks))):
                return met, rest
            met += 1
            await call.backoffer.backoff(backoff.TXN_LOCK_FAST, "a running transaction uses the range")

    # A transaction that was waited for may have left locks in a region that the same pass had already searched.
    while (await RangeTask(backend, *backend.codec.encode_range(b"", b""), step).run()).items:
        pass
