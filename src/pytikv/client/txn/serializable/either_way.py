"""Lets a check pass the lock of a writer that does not change what was read, without waiting for its outcome.

A locked key has one of two values at the check's timestamp: the one in the lock, or the one below it. A store returns
the first to a request that names the writer in `committed_locks`, and the second if it is in `resolved_locks`. If a
read holds with both, it holds whatever the writer does. Whoever locks the key after these reads commits after the
timestamp.

This is tried only for reads of a part of a value, because a write nearly always changes the whole one.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from pytikv.client.requests.by_region import run_bounded
from pytikv.client.txn.backend.interface import RequestContext
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.errors import ReadConflict
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

Compare = Callable[[SnapshotReader], Awaitable[None]]
"""Repeats some reads, and raises ReadConflict if they differ."""


class _Holds(Exception):
    """Ends a comparison that need not wait any more."""


class _OtherLock(Exception):
    """Ends a comparison that has met a further writer."""


async def compare_past_locks(reader: SnapshotReader, compare: Compare, is_part: Callable[[bytes], bool]) -> None:
    """Run a comparison. `is_part` tells whether only a part of a key's value was read."""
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
    except (ReadConflict, _OtherLock):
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
