"""Reads keys at a timestamp, for transactions and snapshots.

If a read meets a lock, the lock is resolved (`locks.resolver`) and the key read again, after a wait if the lock's
transaction is alive. The reader remembers which locks to ignore or to read behind. Reads add nothing to the backend's
fast path until that happens. The keys of a batch are read from all regions at once, and their locks resolved together.

What is remembered is valid for the reader's timestamp, up to `_MAX_IDS` transactions of each kind. A reader at the
largest timestamp ("the latest") has no fixed moment. Such a reader reads single keys only, and remembers neither locks
nor values. In one read it resolves only the first lock and ignores the others, whose transactions cannot have committed
before the read began. Otherwise the read might never end on a key that is written all the time.

Values are cached for repeated reads, up to `CACHE_BYTES`. A read whose values do not fit any more is not cached. What
was read ahead is held for one read even then. An answer at a fixed timestamp never changes, so a wrong guess about the
next read costs only its request.

Reads change nothing, so the outcome of every error is NOT_APPLIED, even if resolving a lock failed halfway.
"""

import dataclasses
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from types import CoroutineType
from typing import Any, Final

from pytikv.calls.current import end_of_call
from pytikv.client.connections import backoff
from pytikv.client.pages import PageSize, Pair, ScanSpec
from pytikv.client.requests.by_region import halves, run_by_region
from pytikv.client.requests.call import Call
from pytikv.client.scanning import Scan
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.locks.decisions import longest_pause_s
from pytikv.client.txn.locks.resolver import LockResolver, TxnStatusCache
from pytikv.client.txn.options import ReadOptions
from pytikv.errors import InvalidArgument, Outcome, TikvError
from pytikv.observe.telemetry import as_step
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import MAX_TIMESTAMP

CACHE_BYTES: Final = 64 << 20
"""Size of the keys and values that one reader caches."""
KEYS_PER_REQUEST: Final = 5120  # as client-go, txnkv/txnsnapshot/snapshot.go
_MAX_IDS: Final = 1024
_ENTRY_BYTES: Final = 100  # approximate overhead of a dict entry
_SINGLE_KEYS_ONLY: Final = "the timestamp 2**64 - 1 reads single keys only: read several at a timestamp from PD"

_Values = dict[bytes, bytes]
"""Values by wire key."""
_Locks = dict[bytes, kvrpcpb.LockInfo]
"""The wire keys that must be read again, each with the lock that was in its way."""


class SnapshotReader:
    """Reads users' keys at `start_ts`. Safe for many tasks and threads."""

    before_resolve: Callable[[Sequence[kvrpcpb.LockInfo]], Awaitable[None]] | None = None
    """A hook that gets the locks that a read has met, before they are resolved. It may raise to end the read."""
    before_wait: Callable[[Sequence[kvrpcpb.LockInfo]], None] | None = None
    """A hook that gets the unresolved locks, before the reader waits for them. It may raise to end the read."""
    scans_ahead: dict[ScanSpec, tuple[Scan, Sequence[Pair]]] | None = None
    """The scans that were begun ahead, each with its first page; see `reads.scan`."""
    _ahead: dict[bytes, bytes | None] | None = None
    """The values of the last `read_ahead` that are not in the cache."""
    _scanned: set[bytes] | None = None
    """The keys that scans have put into the cache. A retry scans them again, so it need not fetch them ahead."""
    _scanned_bytes = 0

    def __init__(self, backend: TxnBackend, start_ts: int, options: ReadOptions) -> None:
        self.options = options
        self.start_ts = start_ts
        self.backend = backend
        self.context = options.context()
        """The context of requests, with the locks that were met so far."""
        self._is_latest = start_ts == MAX_TIMESTAMP
        self._visibility = backend.shared.get(Visibility) or Visibility.of(backend)
        self._prefix = backend.codec.prefix
        self._keeps = options.cache and not self._is_latest
        self._cache: dict[bytes, bytes | None] = {}
        self._cache_left = CACHE_BYTES
        self._now = backend.rt.now

    def _needed_ts(self) -> int:
        return self.start_ts

    async def get(self, key: bytes) -> bytes | None:
        """Return the value at the timestamp, or None if the key does not exist."""
        if key in self._cache:
            return self._cache[key]
        if self._ahead and (taken := self._take_ahead((key,))):
            return taken[key]
        began = self._now()
        wire = self._prefix + key
        answer = await self.backend.get(wire, self.start_ts, None, self.context)
        if answer is not None and type(answer) is not bytes:
            answer = await self._get_past_locks(wire, answer, self.backend.call(self._deadline(began)))
            answer = None if answer.not_found else answer.value
        if not self._visibility.allows(self.start_ts):
            await self._visibility.ensure(self.start_ts, self._deadline(began))
        if self._keeps:
            # The code of `_keep` is repeated here to save a call and a dict.
            left = self._cache_left - _ENTRY_BYTES - len(key) - len(answer or b"")
            if left >= 0:
                self._cache_left, self._cache[key] = left, answer
        value: bytes | None = answer
        return value

    def keep(self, pairs: Mapping[bytes, bytes]) -> None:
        """Cache pairs that a scan has read at this timestamp, if there is room."""
        if not self._keeps:
            return
        new, left = {key: value for key, value in pairs.items() if key not in self._cache}, self._cache_left
        self._keep(new, sum(map(len, new)) + sum(map(len, new.values())))
        if self._cache_left < left:
            self._scanned = self._scanned or set()
            self._scanned.update(new)
            self._scanned_bytes += left - self._cache_left

    def cached_keys(self, most_bytes: int) -> list[bytes]:
        """Return the cached keys, except those from scans. Return [] if their entries exceed `most_bytes`."""
        if CACHE_BYTES - self._cache_left - self._scanned_bytes > most_bytes:
            return []
        return [key for key in self._cache if key not in (self._scanned or ())]

    async def get_with_commit_ts(self, key: bytes) -> tuple[bytes, int] | None:
        """Return the value and its commit timestamp, or None if the key does not exist."""
        began = self._now()
        wire = self._prefix + key
        answer = await self.backend.get(wire, self.start_ts, None, self.context, need_commit_ts=True)
        call = self.backend.call(self._deadline(began))
        answer = await self._get_past_locks(wire, answer, call, need_commit_ts=True)
        await self.ensure_visible(call)
        return None if answer.not_found else (answer.value, answer.commit_ts)

    async def _get_past_locks(self, wire: bytes, answer: Any, call: Call, *, need_commit_ts: bool = False) -> Any:
        """Resolve the lock in `answer` and read again, until the response has no error."""
        context = self.context
        first_ts = 0
        while True:
            if not isinstance(answer, kvrpcpb.GetResponse):
                return kvrpcpb.GetResponse(value=answer or b"", not_found=answer is None)
            if not answer.HasField("error"):
                return answer
            lock = self.lock_in(answer.error)
            if self._is_latest and first_ts not in (0, lock.lock_version):
                context = _with_locks(context, (lock.lock_version,), ())
            else:
                first_ts = lock.lock_version
                context = await self.resolve([lock], call, context, at_once=need_commit_ts)
            answer = await self.backend.get(wire, self.start_ts, call, context, need_commit_ts=need_commit_ts)

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the pairs that exist, in the order of `keys`, which are distinct."""
        # `get` is quicker, and is the only way to read at the latest timestamp.
        if len(keys) == 1:
            value = await self.get(keys[0])
            return {} if value is None else {keys[0]: value}
        if self._is_latest and keys:
            raise InvalidArgument(_SINGLE_KEYS_ONLY)
        if self._ahead and (taken := self._take_ahead(keys)):
            taken |= await self.batch_get([key for key in keys if key not in taken])
            return {key: value for key in keys if (value := taken.get(key)) is not None}
        cache = self._cache
        missing = [key for key in keys if key not in cache] if cache else keys
        values: dict[bytes, Any] = {}  # None: the key does not exist
        if missing:
            began = self._now()
            prefix = self._prefix
            wire = [prefix + key for key in missing] if prefix else missing
            found = await self._read(wire, began)
            if not self._visibility.allows(self.start_ts):
                await self._visibility.ensure(self.start_ts, self._deadline(began))
            # Usually all keys exist and come in the order of the request.
            is_as_asked = not prefix and list(found) == missing
            values = found if is_as_asked else dict(zip(missing, map(found.get, wire), strict=True))
            if self._keeps:
                self._keep(values, sum(map(len, missing)) + sum(map(len, found.values())))
            if len(found) == len(keys):
                return values
        return {key: value for key in keys if (value := values[key] if key in values else cache[key]) is not None}

    def has(self, key: bytes) -> bool:
        """Return True if the next read of a key needs no request."""
        return key in self._cache or key in (self._ahead or ())

    async def read_ahead(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Like `batch_get`, but also keep the values until their next read, even if the cache is full or disabled."""
        found = await self.batch_get(keys)
        self._ahead = {key: found.get(key) for key in keys if key not in self._cache}
        return found

    def _take_ahead(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Remove and return those keys that were read ahead."""
        ahead, taken = self._ahead or {}, dict[bytes, bytes | None]()
        for key in keys:
            # Another thread may take the same key.
            if (value := ahead.pop(key, ...)) is not ...:
                taken[key] = value
        return taken

    async def _read(self, wire: Sequence[bytes], began: float) -> _Values:
        """Return the values of those keys that exist. Keys that fit into one request take the backend's fast path."""
        backend, context, size = self.backend, self.context, self._batch_size()
        found: _Values = {}
        locks: _Locks = {}
        call = None
        region = backend.fast_region(min(wire), max(wire) + b"\x00", context) if len(wire) <= size.pairs else None
        if region is not None:
            answer = await backend.batch_get(region, wire, self.start_ts, None, context)
            if isinstance(answer, Call):
                call = answer
            else:
                self._take(answer, wire, size, found, locks)
                if not locks:
                    return found
        await self._read_by_region(wire, call or backend.call(self._deadline(began)), context, found, locks)
        return found

    async def _read_by_region(
        self, wire: Sequence[bytes], call: Call, context: RequestContext, found: _Values, locks: _Locks
    ) -> None:
        """Read keys into `found` from all regions at once. If there are `locks`, resolve them and read their keys."""
        rt, limit = self.backend.rt, self.backend.config.batch_concurrency
        while True:
            if locks:
                context = await self.resolve(list(locks.values()), call, context)
                wire, locks = list(locks), {}
            read = partial(self._read_part, context, found, locks)
            await run_by_region(rt, wire, call, self._divide, read, limit=limit, stops=True, smaller=halves)
            if not locks:
                return

    async def _divide(self, wire: Sequence[bytes], call: Call) -> list[tuple[Any, Sequence[bytes]]]:
        most = self._batch_size().pairs
        groups = await self.backend.group(wire, None, call)
        return [(region, group[at : at + most]) for region, group in groups for at in range(0, len(group), most)]

    async def _read_part(
        self, context: RequestContext, found: _Values, locks: _Locks, region: Any, keys: Sequence[bytes], call: Call
    ) -> None:
        """Read keys of one region into `found` and `locks`."""
        call.can_ask_less = len(keys) > 1
        answer = await self.backend.batch_get(region, keys, self.start_ts, call, context)
        self._take(answer, keys, self._batch_size(), found, locks)

    def _take(self, answer: Any, keys: Sequence[bytes], size: PageSize, found: _Values, locks: _Locks) -> None:
        """Add the response for `keys` to `found` and `locks`, and adapt the batch `size` to the size of the values."""
        if isinstance(answer, tuple):
            found.update(zip(*answer, strict=True))
            size.learn(len(answer[1]), sum(map(len, answer[1])))
        elif answer.HasField("error"):
            # After an error of the whole request, the pairs are incomplete.
            locks.update(dict.fromkeys(keys, self.lock_in(answer.error)))
        else:
            for pair in answer.pairs:
                if pair.HasField("error"):
                    lock = self.lock_in(pair.error)
                    locks[pair.key or lock.key] = lock
                else:
                    found[pair.key] = pair.value
            size.learn(len(answer.pairs), sum([len(pair.value) for pair in answer.pairs]))

    def _batch_size(self) -> PageSize:
        """Return the number of keys per request.

        All readers of a client share this size, because most read only once.
        """
        shared = self.backend.shared
        return shared.get(PageSize) or shared.setdefault(PageSize, PageSize(KEYS_PER_REQUEST, KEYS_PER_REQUEST))

    def lock_in(self, error: kvrpcpb.KeyError) -> kvrpcpb.LockInfo:
        """Return the lock in a store's error. Any other error is raised."""
        if error.HasField("locked"):
            return error.locked
        raise key_error(error, self.backend.codec, self.start_ts)

    def resolve(
        self, locks: Sequence[kvrpcpb.LockInfo], call: Call, context: RequestContext, *, at_once: bool = False
    ) -> CoroutineType[Any, Any, RequestContext]:
        """Resolve locks, wait if needed, and return the context for reading again."""
        return as_step(self._now, "lock_wait", "read", self._resolve(locks, call, context, at_once=at_once))

    async def _resolve(
        self, locks: Sequence[kvrpcpb.LockInfo], call: Call, context: RequestContext, *, at_once: bool
    ) -> RequestContext:
        if self.before_resolve is not None:
            await self.before_resolve(locks)
        known = (len(context.resolved_locks), len(context.committed_locks))
        try:
            resolver = LockResolver.of(self.backend)
            asked = _worth_asking(locks, resolver.statuses, passed=sum(known))
            found = await resolver.resolve_for_read(asked, self.start_ts, call, at_once=at_once)
            context = _with_locks(context, found.ignore, found.access)
            if not self._is_latest:
                self.context = _with_locks(self.context, found.ignore, found.access)
            if found.wait_ms and self.before_wait is not None:
                passed = {*found.ignore, *found.access}
                self.before_wait([lock for lock in locks if lock.lock_version not in passed])
            is_news = known != (len(context.resolved_locks), len(context.committed_locks))
            if found.wait_ms or not is_news:
                cause = f"locked by transaction {locks[0].lock_version}"
                most_s = found.wait_ms / 1000 if found.wait_ms else 0.002
                most_s = longest_pause_s(locks[0], most_s, call.backoffer.uses(backoff.TXN_LOCK_FAST))
                await call.backoffer.backoff(backoff.TXN_LOCK_FAST, cause, at_most_s=most_s)
        except TikvError as error:
            error.outcome = Outcome.NOT_APPLIED
            raise
        # A replica may not know that the lock was resolved.
        if context.stale_read:
            context = dataclasses.replace(context, stale_read=False, replica_read="leader")
        return context

    async def ensure_visible(self, call: Call) -> None:
        """Raise SnapshotTooOld if garbage collection may have removed a part of what was read."""
        if not self._visibility.allows(self.start_ts):
            await self._visibility.ensure(self.start_ts, call.backoffer.deadline)

    def _deadline(self, began: float) -> float:
        return end_of_call(began, self.backend.config)

    def _keep(self, values: Mapping[bytes, bytes | None], size: int) -> None:
        """Cache values whose keys and values have `size` bytes, if there is room."""
        size += len(values) * _ENTRY_BYTES
        if size <= self._cache_left:
            self._cache_left -= size
            self._cache.update(values)


def _worth_asking(locks: Sequence[kvrpcpb.LockInfo], ended: TxnStatusCache, passed: int) -> Sequence[kvrpcpb.LockInfo]:
    """Return the locks whose status to request now. The next read meets the others again if they are still there.

    A lock without `min_commit_ts` cannot be pushed. One running transaction of this kind makes the reader wait anyway,
    and most others are gone after that wait. So only the oldest is resolved, plus one more for each of the `passed`
    transactions that the reader has already got past. If all owners are dead, the number thus doubles with each read.
    """
    checks = {lock.lock_version for lock in locks if not lock.min_commit_ts}
    unknown = sorted(start_ts for start_ts in checks if ended.get(start_ts) is None)
    later = set(unknown[1 + passed :])
    return [lock for lock in locks if lock.lock_version not in later]


def _with_locks(context: RequestContext, ignore: Sequence[int], access: Sequence[int]) -> RequestContext:
    if not ignore and not access:
        return context
    return dataclasses.replace(
        context,
        resolved_locks=_newest(context.resolved_locks, ignore),
        committed_locks=_newest(context.committed_locks, access),
    )


def _newest(kept: tuple[int, ...], more: Sequence[int]) -> tuple[int, ...]:
    return tuple(dict.fromkeys((*kept, *more)))[-_MAX_IDS:]
