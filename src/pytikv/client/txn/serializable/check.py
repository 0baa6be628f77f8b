"""The check of a serializable commit: reads again at the commit timestamp, and compares.

    prewrite -> commit_ts from PD -> this check -> commit the primary

A read at a timestamp never changes afterwards: the stores and PD give every later commit a larger one. So a transaction
that passes has read what it would have read at its commit timestamp. `docs/decisions/0020` has the argument.

The requests are ordinary gets and scans. They name the transaction in `resolved_locks`, and so see the stored data
below its own locks.
"""

import contextlib
import copy
import dataclasses
import itertools
import operator
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from pytikv.calls.current import deadline
from pytikv.client.arguments import MAX_SCAN_PAGE
from pytikv.client.pages import Paging, Pair, ScanSpec, drain
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.options import TxnOptions, at_leaders
from pytikv.client.txn.reads.scan import SnapshotScan
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.serializable import conflicts
from pytikv.client.txn.serializable.decisions import ReadBatch, lock_to_yield_to, may_take_long, patience_s
from pytikv.client.txn.serializable.read_log import ReadLog
from pytikv.client.txn.serializable.read_ranges import Digest, Parts, Range, ReadRange, Seen, is_as_seen
from pytikv.errors import ReadConflict
from pytikv.observe.telemetry import as_step
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

_SHARED_CONNECTION_REQUESTS: Final = 1024
_seen_of: Final = operator.itemgetter(1)


async def check_now(backend: TxnBackend, log: ReadLog, check: ReadCheck | None, call: Call) -> None:
    """Check the reads of a transaction that commits nothing at a new timestamp. Raise ReadConflict if one differs."""
    if check is None and log.first_expiry is None:
        return
    ts = await backend.timestamp(call.backoffer.deadline)
    log.refuse_expired(ts)
    if check is not None:
        await check.run(ts, call)


class ReadCheck:
    """The check of one commit's reads. Create it just before the prewrite, whose duration it measures."""

    def __init__(
        self,
        backend: TxnBackend,
        options: TxnOptions,
        reads: list[ReadBatch],
        read_ranges: Sequence[ReadRange],
        read_ts: int,
        own_id: int,
    ) -> None:
        self.read_ranges = read_ranges
        """The read ranges of all batches."""
        self._backend = backend
        self._options = at_leaders(options.read_options())
        self.read_batches = reads
        self._read_ts = read_ts
        self._own_id = own_id
        self._made_s = backend.rt.now()
        self._patience_s = 0.0
        self._waits_since: dict[int, float] = {}  # by the start_ts of the lock

    @property
    def is_large(self) -> bool:
        """Whether the check may take so long that the transaction's locks need a heartbeat."""
        return may_take_long(self.read_batches)

    async def run(self, ts: int, call: Call) -> None:
        """Repeat the reads at `ts`, which is from PD. Raises ReadConflict if one differs, and the errors of reads."""
        now = self._backend.rt.now
        self._patience_s = patience_s(now() - self._made_s)
        reader = SnapshotReader(self._backend, ts, self._options)
        reader.context = dataclasses.replace(reader.context, resolved_locks=(self._own_id,))
        reader.before_wait = self._before_wait
        with deadline(max(0.0, call.backoffer.deadline - now())):
            await as_step(now, "phase", "check", self._run(reader))

    async def _run(self, reader: SnapshotReader) -> None:
        for keys, read_ranges in self.read_batches:
            self._waits_since.clear()
            jobs = [partial(self._check_range, reader, read_range) for read_range in read_ranges]
            if keys:
                jobs.append(partial(self._check_keys, reader, keys))
            await run_bounded(self._backend.rt, jobs, self._concurrency())

    def _concurrency(self) -> int:
        config = self._backend.config
        # Each request of a blocking client takes a connection, and a concurrency limit would refuse a large burst.
        if self._backend.rt.exclusive_connections or config.bulkhead is not None or config.adaptive_limit is not None:
            return config.batch_concurrency
        return max(config.batch_concurrency, _SHARED_CONNECTION_REQUESTS)

    async def _check_keys(self, reader: SnapshotReader, keys: Sequence[tuple[bytes, Seen]]) -> None:
        compare = partial(self._compare_keys, keys)
        if Parts not in map(type, map(_seen_of, keys)):
            await compare(reader)
            return
        in_part = {key for key, seen in keys if isinstance(seen, Parts)}
        await compare_past_locks(reader, compare, in_part.__contains__)

    async def _compare_keys(self, keys: Sequence[tuple[bytes, Seen]], reader: SnapshotReader) -> None:
        found = await reader.batch_get(list(dict(keys)))
        for key, seen in keys:
            value = found.get(key)
            if value != seen and not is_as_seen(seen, value):
                raise conflicts.key_changed(key, self._read_ts)

    async def _check_range(self, reader: SnapshotReader, read_range: ReadRange) -> None:
        compare = partial(self._compare_range, read_range)
        if read_range.kind.part is None or isinstance(read_range.pairs, Digest):
            await compare(reader)
        else:
            await compare_past_locks(reader, compare, lambda key: True)

    async def _compare_range(self, read_range: ReadRange, reader: SnapshotReader) -> None:
        # The limit allows one extra pair, which reveals an insert into the range.
        limit = read_range.length + len(read_range.own) + 1
        paging = Paging(min(limit, MAX_SCAN_PAGE), growth=1, long_after=None)
        ranges = await self._by_region(read_range)
        parts: list[list[Pair]] = [[] for _ in ranges]

        async def read(at: int) -> None:
            spec = ScanSpec(*ranges[at], limit, False, read_range.kind.keys_only, paging)
            parts[at] = await drain(SnapshotScan(reader, spec, hides=read_range.kind.hides_records))

        await run_bounded(self._backend.rt, [partial(read, at) for at in range(len(ranges))], self._concurrency())
        stored = parts[0] if len(parts) == 1 else list(itertools.chain.from_iterable(parts))
        if not read_range.is_same(stored):
            raise conflicts.range_changed(read_range, read_range.first_change(stored), self._read_ts)

    async def _by_region(self, read_range: ReadRange) -> list[Range]:
        """Split a read range at region borders, so that its regions can be scanned concurrently."""
        backend = self._backend
        pieces = await backend.pieces(*backend.codec.encode_range(read_range.start, read_range.end), backend.call())
        borders = [backend.codec.decode_key(piece.start_key) for piece in pieces[1:]]
        return list(itertools.pairwise([read_range.start, *borders, read_range.end]))

    def _before_wait(self, locks: Sequence[kvrpcpb.LockInfo]) -> None:
        """Raise ReadConflict unless the check may wait for these locks."""
        now = self._backend.rt.now()
        since = min([self._waits_since.setdefault(lock.lock_version, now) for lock in locks], default=now)
        is_patience_over = now - since >= self._patience_s
        lock = lock_to_yield_to(locks, self._own_id, is_patience_over=is_patience_over)
        if lock is not None:
            key = self._backend.codec.decode_key(lock.key)
            raise conflicts.key_is_changing(key, self._read_ts, lock.lock_version)


# --- passing locks ----------------------------------------------------------------------------------------------------
# Lets a check pass the lock of a writer that does not change what was read, without waiting for the writer's outcome.
#
# A locked key has one of two values at the check's timestamp: the value in the lock, or the committed value below it. A
# store returns the first to a request that names the writer in `committed_locks`, and the second if the writer is in
# `resolved_locks`. If a read holds with both values, it holds whatever the writer does. A transaction that locks the
# key after these reads commits after the check's timestamp.
#
# This is tried only for reads of a value part, because a write nearly always changes the value as a whole.

Compare = Callable[[SnapshotReader], Awaitable[None]]
"""Repeats some reads, and raises ReadConflict if they differ."""


class _Holds(Exception):
    """Ends a comparison early, because the reads hold whether or not the lock's transaction commits."""


class _OtherLock(Exception):
    """Ends a comparison that has met the lock of yet another writer."""


async def compare_past_locks(reader: SnapshotReader, compare: Compare, is_part: Callable[[bytes], bool]) -> None:
    """Run `compare`, without waiting for locks whose outcome cannot affect the result.

    `is_part` returns True for a key of which only a value part was read. Only the locks of such keys are passed.
    """
    tried: set[int] = set()

    async def try_both_values(locks: Sequence[kvrpcpb.LockInfo]) -> None:
        writers = {lock.lock_version for lock in locks}
        if writers <= tried or not all(is_part(reader.backend.codec.decode_key(lock.key)) for lock in locks):
            return
        tried.update(writers)
        if await _holds_either_way(own_reader, compare, tuple(sorted(writers))):
            raise _Holds

    own_reader = copy.copy(reader)
    own_reader.before_resolve = try_both_values
    try:
        with contextlib.suppress(_Holds):
            await compare(own_reader)
    finally:
        # The reader and the function refer to each other.
        own_reader.before_resolve = None


async def _holds_either_way(reader: SnapshotReader, compare: Compare, writers: tuple[int, ...]) -> bool:
    context = reader.context
    committed = dataclasses.replace(context, committed_locks=(*context.committed_locks, *writers))
    rolled_back = dataclasses.replace(context, resolved_locks=(*context.resolved_locks, *writers))
    jobs = [partial(_compare_in, reader, one, compare) for one in (committed, rolled_back)]
    # A key may pass from one writer to another between the two reads. Only a later read below the locks then shows
    # what the first writer has left.
    at_once = 2 if len(writers) == 1 else 1
    try:
        await run_bounded(reader.backend.rt, jobs, at_once)
    except ReadConflict, _OtherLock:
        return False
    return True


async def _compare_in(reader: SnapshotReader, context: RequestContext, compare: Compare) -> None:
    # These values rest on an assumption, so they must stay out of the cache of the check's reader.
    assuming = SnapshotReader(reader.backend, reader.start_ts, reader.options)
    assuming.context = context
    assuming.before_resolve = _give_up
    await compare(assuming)


async def _give_up(locks: Sequence[kvrpcpb.LockInfo]) -> None:
    raise _OtherLock
