"""The writes and locks of a transaction before its commit.

A write goes into the buffer. Before that, a pessimistic transaction locks the key, and with asyncio the tracker and the
savepoints check the write. After that, a pipelined transaction may send the buffer to the stores.

The caller has checked the arguments, and holds the transaction's token (`state.lifecycle`).
"""

import sys
import warnings
from collections.abc import Container, Mapping, Sequence
from typing import Final, Protocol

from pytikv.calls.current import end_of_call
from pytikv.calls.iterators import UsedIterators
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.serializable.range_lock_keys import RangesByLockKey
from pytikv.client.txn.serializable.read_log import ReadLog
from pytikv.client.txn.serializable.read_ranges import ReadRange
from pytikv.client.txn.state.buffer import LOCKED, MUST_NOT_EXIST, WriteBuffer
from pytikv.client.txn.state.nesting import Nest
from pytikv.client.txn.state.savepoint import AllOrNone, Savepoint, Savepoints
from pytikv.client.txn.state.sharing.tracker import Tracker
from pytikv.errors import InvalidArgument, KeyExists, LockTimeout, format_key
from pytikv.rt import forks
from pytikv.types import Timestamp

_NO_RANGE_LOCKS: Final[RangesByLockKey] = {}


class Retry(Protocol):
    """What a transaction needs from the `run` call of which it is an attempt; see `retries.attempts`."""

    is_own: bool
    likely_keys: Sequence[bytes]
    replaceable_keys: Container[bytes]
    has_free_moves: bool
    guesses_new_keys: bool
    locks_first: bool

    async def lock_first(self, writes: TransactionWrites, now_ts: Timestamp) -> Timestamp:
        """Take the attempt's retry locks, and return its read timestamp. Call this only if `locks_first`."""
        ...

    def admit(self, writes: TransactionWrites, read_ranges: Sequence[ReadRange], start_ts: int) -> None:
        """Raise WriteConflict if the attempt should wait for its turn."""

    def has_partners(self) -> bool:
        """Return True if the attempt is a one-line write that may find others with which to share a request."""
        ...

    def can_avoid(self, writes: TransactionWrites, key: bytes) -> bool:
        """Return True if the commit should fail at a lock on `key`, because the retry can use another key."""
        ...

    def used_iterators(self) -> UsedIterators:
        """Return the iterators that the attempts have used."""
        ...


class TransactionWrites:
    """Every write and lock of one transaction goes through this object."""

    __slots__ = (
        "backend",
        "buffer",
        "held",
        "locks",
        "log",
        "needs_one_request",
        "nest",
        "pipeline",
        "range_locks",
        "retry",
        "savepoints",
        "tracker",
    )

    def __init__(self, backend: TxnBackend, buffer: WriteBuffer, tracker: Tracker | None) -> None:
        self.backend = backend
        self.buffer = buffer
        self.tracker = tracker
        self.locks: engine.PessimisticLocks | None = None
        self.held: engine.HeldKeys | None = None
        """The locks that an optimistic retry has taken before its reads."""
        self.range_locks: RangesByLockKey = _NO_RANGE_LOCKS
        """The range lock keys that the commit checks, with their ranges."""
        self.pipeline: engine.Pipeline | None = None
        self.savepoints: Savepoints | None = None
        self.log: ReadLog | None = None
        """What a serializable transaction has read."""
        self.retry: Retry | None = None
        self.nest: Nest | None = None
        """Set if the transaction has begun inside the block of another one, or another one inside its block."""
        self.needs_one_request = False
        """Whether the commit must be aborted instead of being divided into several prewrites."""

    # --- without a request: only if there is no `pipeline`, and no key needs a lock -----------------------------------

    def write_at_once(self, writes: Mapping[bytes, bytes | None], new: Container[bytes]) -> None:
        """Put, delete (None) or insert (keys in `new`) all pairs or none."""
        self._check(writes)
        if not self.buffer.fill(writes, new):
            self._buffer_each(writes, new)
        self._note(writes)

    def _buffer_each(self, writes: Mapping[bytes, bytes | None], new: Container[bytes]) -> None:
        buffer = self.buffer
        with AllOrNone(buffer):
            for key, value in writes.items():
                if value is None:
                    buffer.delete(key)
                elif key in new:
                    entry = buffer.written(key)
                    if entry is not None and entry.found is not None:
                        raise _exists(key)
                    buffer.put(key, value, add_flags=MUST_NOT_EXIST if entry is None else 0)
                else:
                    buffer.put(key, value)

    def buffer_one(self, key: bytes, value: bytes | None, flags: int) -> None:
        """Put a pair with `flags`, or with None delete a key."""
        writes = {key: value}
        self._check(writes)
        if value is None:
            self.buffer.delete(key)
        else:
            self.buffer.put(key, value, flags)
        self._note(writes)

    def _check(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Raise InvalidArgument for writes that the running task must not make."""
        if self.tracker is not None:
            self.tracker.check(writes, self.backend.config)
            if self.savepoints is not None:
                self.savepoints.check_write()

    def _note(self, writes: Mapping[bytes, bytes | None]) -> None:
        if self.tracker is not None:
            changes = self.tracker.wrote(writes, may_be_undone=self.savepoints is not None)
            if self.savepoints is not None:
                self.savepoints.wrote(changes)

    # --- in any transaction -------------------------------------------------------------------------------------------

    async def write(self, key: bytes, value: bytes | None, *, must_not_exist: bool = False) -> None:
        """Put a pair, or with None delete a key."""
        if self.pipeline is not None and value == b"":
            raise InvalidArgument("a pipelined transaction cannot write an empty value: delete the key")
        if self.locks is not None:
            # The limits are checked before the key is locked.
            self.buffer.check(key, value or b"")
            await self.lock([key], engine.LockSpec(must_not_exist=must_not_exist))
        self.buffer_one(key, value, MUST_NOT_EXIST if must_not_exist else 0)
        if self.pipeline is not None:
            await self._flush_if_due(self.pipeline)

    async def write_unshared(self, key: bytes, value: bytes) -> None:
        """Put a key that no other transaction writes, and that this one never reads. It needs no lock."""
        self.buffer_one(key, value, 0)
        if self.pipeline is not None:
            await self._flush_if_due(self.pipeline)

    async def _flush_if_due(self, pipeline: engine.Pipeline) -> None:
        pipeline.check()
        if pipeline.is_due():
            await self.flush()

    async def insert(self, key: bytes, value: bytes) -> None:
        """Write a pair whose key must not exist."""
        entry = self.buffer.written(key)
        if entry is not None and entry.found is not None:
            raise _exists(key)
        is_deleted = entry is not None
        if self.pipeline is not None and not is_deleted:
            flushed = await self.pipeline.read([key])
            if flushed.get(key) is not None:
                raise _exists(key)
            is_deleted = key in flushed
        await self.write(key, value, must_not_exist=not is_deleted)

    async def write_all(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Write all pairs, or none if one is refused (too large, or locked by another transaction). None deletes."""
        if self.pipeline is not None or len(writes) < 2:
            self._check(writes)
            for key, value in writes.items():
                await self.write(key, value)
            return
        if self.locks is not None:
            await self.lock(list(writes), engine.LockSpec())  # one request for all that are not locked yet
        self.write_at_once(writes, ())

    async def flush(self) -> None:
        """Send the buffer of a pipelined transaction to the stores."""
        assert self.pipeline is not None
        await self.pipeline.flush(self.backend.call())

    def savepoint(self) -> Savepoint:
        """Return a block whose writes can be undone."""
        if self.savepoints is None:
            on_undo = None if self.tracker is None else self.tracker.undid
            self.savepoints = Savepoints(self.buffer, on_undo)
        return Savepoint(self.savepoints)

    async def lock(self, keys: Sequence[bytes], spec: engine.LockSpec) -> dict[bytes, engine.LockResult]:
        """Lock distinct keys now and return what `spec` asks for. An optimistic transaction only marks them."""
        if self.pipeline is not None:
            raise InvalidArgument("a pipelined transaction cannot lock keys")
        is_plain_mark = self.locks is None and not spec.is_shared and not spec.only_if_exists
        if is_plain_mark and self.buffer.mark_new(keys, LOCKED):
            return {}
        for key in keys:
            self.buffer.check(key, b"")
        if self.locks is None:
            if spec.is_shared or spec.only_if_exists:
                raise InvalidArgument("shared locks and only_if_exists need a pessimistic transaction")
            for key in keys:
                self.buffer.mark(key, add=LOCKED)
            return {}
        if not keys:
            return {}
        # A wait with a limit ends by itself, and the application may expect its usual error.
        if self.nest is not None and spec.wait_s is None:
            self.nest.refuse_wait(self.backend, keys, LockTimeout, spec.is_shared)
        # The wait for locks is added to the time of a call.
        end = end_of_call(self.backend.rt.now(), self.backend.config, spec.wait_s or 0.0)
        if self.log is None:
            found = await self.locks.lock(keys, spec, self.backend.call(end))
        else:
            found = await self._lock_and_log(self.locks, self.log, keys, spec, end)
        if self.tracker is not None and (spec.returns_values or spec.checks_existence):
            self.tracker.read(keys)
        return found

    async def _lock_and_log(
        self, locks: engine.PessimisticLocks, log: ReadLog, keys: Sequence[bytes], spec: engine.LockSpec, end: float
    ) -> dict[bytes, engine.LockResult]:
        """Lock `keys` in a serializable transaction. Log the existence of the keys that end up without a lock."""
        unlocked = [key for key in keys if not self.buffer.flags(key) & LOCKED]
        # The value shows whether an earlier read still holds, so that the commit need not read the key again.
        if len(unlocked) == len(keys) and any(map(log.has_key, keys)):
            spec = spec._replace(returns_values=True)
        try:
            found = await locks.lock(keys, spec, self.backend.call(end))
        except KeyExists as error:
            if error.key is not None:
                log.note_presence(error.key, True)
            raise
        for key in unlocked:
            if not self.buffer.flags(key) & LOCKED:
                log.note_presence(key, False)
        return found

    def locked_pairs(self, keys: Sequence[bytes], found: Mapping[bytes, engine.LockResult]) -> dict[bytes, bytes]:
        """Return the pairs that exist, from the result of `lock` and the transaction's own writes."""
        pairs = {}
        for key in keys:
            entry = self.buffer.written(key)
            if entry is None:
                if key in found and found[key].exists:
                    pairs[key] = found[key].value
            elif entry.found is not None:
                pairs[key] = entry.found
        return pairs

    def check_commit(self, read_ranges: Sequence[ReadRange], start_ts: int) -> None:
        """Raise an error if a nested transaction or a wait queue forbids this commit now."""
        if self.nest is not None:
            if self.locks is None:
                self.nest.refuse_commit(self.backend, self.buffer.sorted_keys())
            self.nest.refuse_repetition(self.backend, self.buffer)
            self.nest.warn_of_repetition()
        if self.retry is not None:
            self.retry.admit(self, read_ranges, start_ts)

    def has_partners(self) -> bool:
        """See `Retry`."""
        return self.retry is not None and self.retry.has_partners()

    def can_avoid(self, key: bytes) -> bool:
        """Return True if the commit should fail at a lock on `key`, because the retry can use another key."""
        return self.retry is not None and self.retry.can_avoid(self, key)

    async def roll_back(self, *, waits: bool) -> None:
        """Remove what the stores hold of the transaction. Without `waits`, locks are released in the background."""
        if self.pipeline is not None:
            await self.pipeline.roll_back()
        if self.locks is not None:
            await self.locks.roll_back(waits=waits)


def _exists(key: bytes) -> KeyExists:
    return KeyExists(f"key {format_key(key)} exists: this transaction wrote it", key=key)


# --- drop guard -------------------------------------------------------------------------------------------------------
# Notices a transaction that is dropped while it is open.
#
# The transaction has no destructor itself, because Python drops a signal handler's exception if it arrives in one. Its
# guard gets the class `Disarmed` when the transaction ends, so no code runs when an ended transaction is dropped.


class Disarmed:
    """The guard of a transaction that has ended."""

    __slots__ = ("_depth", "_start_ts", "_writes")

    def __init__(self, start_ts: int, writes: TransactionWrites) -> None:
        self._depth = forks.depth
        self._start_ts, self._writes = start_ts, writes


class DropGuard(Disarmed):
    """Lets the locks of a dropped transaction expire, and warns if it had writes."""

    __slots__ = ()

    def __del__(self) -> None:
        # Ctrl-C may have come before `__init__`. At interpreter exit the modules may be gone.
        if not hasattr(self, "_writes") or sys is None or warnings is None:
            return
        forks.notice_fork()
        # The transaction goes on in the parent process.
        if self._depth != forks.depth:
            return
        writes = self._writes
        holder = writes.locks or writes.pipeline
        # At exit no heartbeat runs any more, and its module may be empty.
        if holder is not None and not sys.is_finalizing():
            holder.end_beat()
        if len(writes.buffer) or (writes.pipeline is not None and writes.pipeline.has_flushed):
            text = f"transaction {self._start_ts} was neither committed nor rolled back"
            warnings.warn(text, ResourceWarning, source=self, stacklevel=2)
