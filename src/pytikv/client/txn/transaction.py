"""The asyncio transaction: its state, and the calls that change it. The blocking class runs these coroutines.

Each method checks its arguments, takes the token, and delegates to the component that does the work:

    Lifecycle           whether it is open, and that one operation runs at a time          `state.lifecycle`
    WriteBuffer         its writes until the commit                                        `state.buffer`
    Tracker             asyncio: reports a write that may lose another task's update       `state.sharing`
    TransactionReads    reads the buffer and the stores                                    `operations.reads`
    TransactionWrites   writes and locks; has the savepoints, locks and pipeline           `operations.writes`
    ReadLog             serializable: what was read, for the check at the commit           `serializable.read_log`
    CommitCoordinator   runs the commit, where an optimistic transaction finds conflicts   `writes.coordinator`

All methods may raise WrongType and InvalidArgument (also if the transaction is not open, or another thread is using
it), ClientClosed, ConnectionFailed, DeadlineExceeded, Overloaded, RegionUnavailable and ServerError. Reads may
raise SnapshotTooOld and KeyLocked. `outcome` and `commit_ts` are valid after every exception, also CancelledError and
KeyboardInterrupt. A transaction that is dropped without an end emits a ResourceWarning, and its locks expire.
"""

import contextlib
import logging
import sys
import weakref
from collections.abc import Container, Coroutine, Generator, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, Self

from pytikv.calls.blocks import Block, current_block, set_block, surrounding_transactions
from pytikv.calls.current import end_of_call
from pytikv.calls.iterators import UsedIterators, iterator_of, note_committed
from pytikv.calls.outcome import count_writes
from pytikv.client.arguments import (
    check_key,
    check_keys,
    check_pairs,
    check_seconds,
    check_value,
    prefix_to_delete,
    range_to_delete,
    refuse_unix_time,
)
from pytikv.client.missing_methods import HasNoSet
from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.scans import AsyncScans, drain_all
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.shared_state import SPARE
from pytikv.client.txn.operations.range_deletes import delete_scanned
from pytikv.client.txn.operations.reads import TransactionReads, TransactionScan
from pytikv.client.txn.operations.writes import Disarmed, DropGuard, Retry, TransactionWrites
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.read_log import ReadLog
from pytikv.client.txn.state.buffer import ASSERT_EXIST, ASSERT_NOT_EXIST, WriteBuffer
from pytikv.client.txn.state.conditions import Condition
from pytikv.client.txn.state.lifecycle import COMMITTED, FAILED, NEW, OPEN, ROLLED_BACK, Lifecycle, State
from pytikv.client.txn.state.nesting import Conflicts, Nest, explain_conflict, runner_of
from pytikv.client.txn.state.savepoint import Savepoint
from pytikv.client.txn.state.sharing.tracker import Tracker
from pytikv.client.txn.state.task_order import wait_for_token
from pytikv.errors import ClientClosed, InvalidArgument, KeyExists, Outcome, WriteConflict, format_key
from pytikv.observe.key_owners import METADATA_KEYS, refuse_metadata
from pytikv.types import Timestamp

logger: Final = logging.getLogger("pytikv")

_SHARED_SAVEPOINT: Final = (
    "another operation of this transaction is still running: await it first. Calls cannot overlap a savepoint or each "
    "other inside one, because its rollback would undo the writes of all tasks"
)
# Looking up a member of an enum is slow.
_APPLIED: Final = Outcome.APPLIED
_NOT_APPLIED: Final = Outcome.NOT_APPLIED
_UNDETERMINED: Final = Outcome.UNDETERMINED


class AsyncTransaction(AsyncScans, HasNoSet):
    """A transaction, which reads one consistent state and applies all its writes or none.

    `AsyncTransactionClient.begin` creates it. Keys and values are bytes. A range `[start, end)` excludes its end; None
    or `b""` means no limit. Calls of several tasks, as in `asyncio.gather`, run one after another. If another task has
    changed a key since this task read it, a write of that key raises InvalidArgument.
    """

    __slots__ = (
        "__weakref__",
        "_backend",
        "_begun_s",
        "_block",
        "_buffer",
        "_calls",
        "_commit_ts",
        "_conditions",
        "_connection",
        "_drop_guard",
        "_id",
        "_lifecycle",
        "_made_reads",
        "_options",
        "_outcome",
        "_runner",
        "_start_ts",
        "_writes",
    )
    _WRITES: type[TransactionWrites] = TransactionWrites
    _is_observed = False
    """Whether calls are recorded (`client.txn.observed`)."""
    _connection: object
    """A reference that keeps the client's connection open while the transaction is in use."""

    def __init__(self, backend: TxnBackend, options: TxnOptions) -> None:
        """For internal use: call `begin` of a client instead."""
        self._backend = backend
        self._options = options
        self._lifecycle = Lifecycle()
        self._calls: Lifecycle | None = None  # the order of the calls of tables; see `access.in_order`
        self._buffer = buffer = WriteBuffer(
            options.max_entry_bytes, None if options.pipelined else options.max_txn_bytes
        )
        # A blocking transaction has no tasks.
        self._writes = self._WRITES(backend, buffer, None if backend.rt.exclusive_connections else Tracker())
        self._made_reads: TransactionReads | None = None
        self._start_ts: Timestamp | None = None
        self._id: Timestamp | None = None  # the start_ts in its locks and records
        self._commit_ts: Timestamp | None = None
        self._outcome = _NOT_APPLIED
        self._begun_s = 0.0
        self._conditions: dict[object, Condition] = {}  # by their owners
        self._drop_guard: Disarmed | None = None
        self._block: Block | None = None
        self._runner: object = None  # the thread or task that uses the transaction, until it ends

    def __repr__(self) -> str:
        kind = "pessimistic" if self._options.pessimistic else "optimistic"
        return f"<AsyncTransaction start_ts={self._start_ts} {kind} {self._lifecycle.state.name.lower()}>"

    # --- begin and state ----------------------------------------------------------------------------------------------

    def __await__(self) -> Generator[Any, Any, Self]:
        return self._begin().__await__()

    async def _begin(self) -> Self:
        """Fetch start_ts. Raises InvalidArgument if the transaction has already begun."""
        if self._lifecycle.state is not NEW:
            raise InvalidArgument("the transaction has already begun")
        backend, options, writes = self._backend, self._options, self._writes
        retry = writes.retry
        self._lifecycle.enter()
        try:
            self._begun_s = now = backend.rt.now()
            ts = await backend.timestamp(end_of_call(now, backend.config))
            if options.start_ts is None:
                self._start_ts = self._id = ts
            else:
                ts = await self._begin_at(Timestamp(options.start_ts), ts)
            if options.pessimistic:
                writes.locks = engine.PessimisticLocks(backend, options, ts, self._begun_s, self._buffer)
            if options.pipelined:
                writes.pipeline = engine.Pipeline(backend, options, ts, self._begun_s, self._buffer)
            if retry is not None and retry.locks_first:
                await self._lock_first(retry, ts)
            self._drop_guard = DropGuard(ts, writes)
            if (spare := backend.shared.get(SPARE)) is not None:
                spare(self)
            if current_block():
                self._begin_inside(surrounding_transactions())
            if options.isolation == "serializable":
                writes.log = ReadLog(self._start_ts or self.start_ts)
            if retry is not None and retry.likely_keys:
                await self._reads().fetch_ahead(retry.likely_keys)
            self._lifecycle.state = OPEN
        except BaseException:
            # No rollback follows a failed begin, so the retry locks that were already taken are released here.
            if retry is not None and retry.locks_first:
                await self._release(waits=False)
            raise
        finally:
            self._lifecycle.leave()
        return self

    def _needed_ts(self) -> int | None:
        """See `Reader`. A variable often outlives its `with` block, so an ended transaction must need nothing."""
        if self._lifecycle.state not in (NEW, OPEN):
            return None
        return min(self.start_ts, self.id)

    async def _lock_first(self, retry: Retry, now_ts: Timestamp) -> None:
        """Take the retry locks of this attempt, and choose a read timestamp that is newer than those locks."""
        writes = self._writes
        self._start_ts = await retry.lock_first(writes, now_ts)
        self._begun_s = self._backend.rt.now()
        if writes.locks is None:
            self._id = self._start_ts if writes.held is None else writes.held.id

    async def _begin_at(self, given: Timestamp, newest: Timestamp) -> Timestamp:
        """Begin at the application's timestamp `given`, and return the transaction's id.

        Stores cannot tell apart two transactions with the same id, and an application may give a timestamp twice. So
        the id is `newest`, which is fresh from PD. A pipelined transaction keeps `given` as its id, because only the
        stores can find its conflicts.
        """
        refuse_unix_time(given, newest.physical_ms / 1000)
        await self._backend.validate_read_ts(given, end_of_call(self._backend.rt.now(), self._backend.config))
        own_id = given if self._options.pipelined else max(newest, given)
        # Stores count the TTL of locks from the id.
        self._begun_s -= max(0, newest.physical_ms - own_id.physical_ms) / 1000
        self._start_ts, self._id = given, own_id
        return own_id

    async def __aenter__(self) -> Self:
        if self._lifecycle.state is NEW:
            await self._begin()
        self._enter_block(runner_of(self._backend.rt))
        return self

    @property
    def start_ts(self) -> Timestamp:
        """The transaction's read timestamp. Raises InvalidArgument before the transaction begins."""
        if self._start_ts is None:
            raise InvalidArgument(f"the transaction {NEW.value}")
        return self._start_ts

    @property
    def id(self) -> Timestamp:
        """The `start_ts` under which watches and locks report this transaction.

        The id is final only after the commit, because a commit that waits for a pessimistic lock may take a new id. It
        can differ from `start_ts`, for example in a retry that has locked its rows. Raises InvalidArgument before the
        transaction begins.
        """
        if self._id is None:
            raise InvalidArgument(f"the transaction {NEW.value}")
        return self._id

    @property
    def commit_ts(self) -> Timestamp | None:
        """The timestamp of the writes, or None if the transaction is not committed or wrote nothing."""
        return self._commit_ts

    @property
    def outcome(self) -> Outcome:
        """Whether the writes were applied: NOT_APPLIED until the transaction is committed."""
        return self._outcome

    @property
    def is_open(self) -> bool:
        """Whether the transaction has begun and not ended."""
        return self._lifecycle.state is OPEN

    @property
    def is_pessimistic(self) -> bool:
        """Whether the transaction locks keys when it writes them."""
        return self._options.pessimistic

    @property
    def is_pipelined(self) -> bool:
        """Whether the transaction sends writes to the stores while it runs."""
        return self._options.pipelined

    async def _wait(self, order: Lifecycle | None = None) -> None:
        """Wait for the token of `order`, or by default for this transaction's own token."""
        order = order or self._lifecycle
        if order.resume():
            return
        if self._buffer.stages:
            raise InvalidArgument(_SHARED_SAVEPOINT)
        await wait_for_token(order, self._backend.rt)

    async def _wait_for_all(self) -> None:
        """Wait until all operations have ended, including table calls, which consist of several operations."""
        if self._calls is not None and not self._calls.token:
            await wait_for_token(self._calls, self._backend.rt)
            with self._calls:
                pass  # this passes the token on
        if not self._lifecycle.token:
            await wait_for_token(self._lifecycle, self._backend.rt)

    # --- inner transactions and retries -------------------------------------------------------------------------------

    def _enter_block(self, runner: object) -> None:
        """Record that the thread or task `runner` has entered the `with` block of this transaction."""
        self._runner = runner
        block = [weakref.ref(self)]
        if current_block() and (outer := surrounding_transactions()):
            block += map(weakref.ref, outer)
        else:
            self._block = block
        set_block(block)

    def _begin_inside(self, outer: list[AsyncTransaction]) -> None:
        retry = self._writes.retry
        if outer and not (retry is not None and retry.is_own):
            self._runner = runner_of(self._backend.rt)
            self._nest().begin_inside(self, outer)

    def _nest(self) -> Nest:
        if self._writes.nest is None:
            self._writes.nest = Nest()
        return self._writes.nest

    def _inner_conflicts(self, error: BaseException) -> Conflicts:
        """Return the writes of inner transactions that may have caused `error` in this transaction."""
        nest = self._writes.nest
        if nest is None:
            return Conflicts()
        # A pessimistic transaction reports a conflict with a newer row as a retryable KeyExists.
        if isinstance(error, KeyExists) and error.retryable:
            return nest.conflicts(error, ())
        if not isinstance(error, WriteConflict) or error.start_ts not in (self._start_ts, self._id):
            return Conflicts()
        return nest.conflicts(error, () if self._options.pessimistic else self._buffer.sorted_keys())

    def _note_source(self, values: object) -> None:
        if self._writes.nest is not None and (iterator := iterator_of(values)) is not None:
            self._writes.nest.sources.append(iterator)

    def _used_iterators(self) -> UsedIterators | None:
        retry = self._writes.retry
        return None if retry is None else retry.used_iterators()

    # --- reading ------------------------------------------------------------------------------------------------------

    def _reads(self) -> TransactionReads:
        """Return the object that performs the reads. It is created lazily, because many transactions only write."""
        if self._made_reads is None:
            self._made_reads = TransactionReads(self._options, self._start_ts or self.start_ts, self._writes)
        return self._made_reads

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""
        if type(key) is not bytes:
            check_key(key)
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            return await self._reads().get(key)

    async def batch_get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the pairs of those keys that exist, in the order of `keys` and without duplicates."""
        wanted = check_keys(keys)
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            return await self._reads().batch_get(wanted)

    def _is_strict(self) -> bool:
        return self._backend.config.strict

    def _pages(self, spec: ScanSpec) -> Pages:
        return self._recorded(TransactionScan(self._lifecycle, self._wait, self._start_scan, spec))

    async def _scan_all(self, specs: Sequence[ScanSpec]) -> list[list[Pair]]:
        if not self._lifecycle.token:
            await self._wait()
        # This is one operation, so that all scans see the same writes.
        with self._lifecycle:
            scans = await self._reads().whole_scans(specs)
            return await drain_all(self._backend.rt, [self._recorded(pages) for pages in scans])

    def _recorded(self, pages: Pages) -> Pages:
        """Return `pages`. The observed subclass wraps the scan, so that each page is recorded as a call."""
        return pages

    def _start_scan(self, spec: ScanSpec) -> Coroutine[Any, Any, Pages]:
        return self._reads().scan(spec)

    # --- writing ------------------------------------------------------------------------------------------------------

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a pair. A pessimistic transaction locks the key first, and raises the errors of `lock_keys`.

        Raises TransactionTooLarge. Some other clients read an empty value as a missing key, and pipelined transactions
        refuse empty values.
        """
        if self._put_at_once(key, value):
            return
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            await self._writes.write(key, value)

    async def insert(self, key: bytes, value: bytes) -> None:
        """Write a pair whose key must not exist. Otherwise like `put`.

        Raises KeyExists at the commit, or at once if the transaction is pessimistic or has written the key.
        """
        check_key(key)
        check_value(value)
        if key in METADATA_KEYS:
            refuse_metadata([key])
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            await self._writes.insert(key, value)

    async def delete(self, key: bytes) -> None:
        """Delete a key. The key need not exist. A pessimistic transaction locks the key, as in `put`."""
        check_key(key)
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            await self._writes.write(key, None)

    async def batch_put(self, pairs: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]]) -> None:
        """Write several pairs like `put`, given as a mapping or an iterable of (key, value).

        If a key is repeated, its last value is written. If one pair is refused, none is written, unless the transaction
        is pipelined. A pessimistic transaction locks all keys together.
        """
        checked = check_pairs(pairs, None)
        if any(ttl for _, _, ttl in checked):
            raise InvalidArgument("the pairs of a transaction have no ttl: pass (key, value)")
        writes = {key: value for key, value, _ in checked}
        refuse_metadata(writes)
        await self._write_all(writes)
        self._note_source(pairs)

    async def batch_delete(self, keys: Iterable[bytes]) -> None:
        """Delete keys. They need not exist. Otherwise like `batch_put`."""
        await self._write_all(dict.fromkeys(check_keys(keys)))
        self._note_source(keys)

    async def delete_range(self, start: bytes | None, end: bytes | None) -> None:
        """Delete all keys of `[start, end)`, including those that this transaction has written.

        The call equals a scan of the keys and a `batch_delete`. If it fails, it deletes nothing. If another transaction
        inserts a key into the range meanwhile, the commit of a serializable transaction raises ReadConflict. With other
        isolation levels, that key survives.

        None is no limit. Raises TransactionTooLarge if the keys exceed `max_txn_bytes`. Raises InvalidArgument if `end`
        is empty or below `start`, in a pipelined transaction, and with `strict` if a key belongs to a table that this
        process declares.
        """
        low, high = range_to_delete(start, end)
        if self._options.pipelined:
            raise InvalidArgument(
                "a pipelined transaction cannot delete a range, because it cannot scan its own writes. Nothing was "
                "deleted: scan the keys in a snapshot, and pass them to batch_delete"
            )
        spec = ScanSpec(low, high, limit=None, reverse=False, keys_only=True, paging=self._PAGING)
        if not self._lifecycle.token:
            await self._wait()
        # This is one operation, so that no other task writes between the scan and the deletes.
        with self._lifecycle:
            pages = self._recorded(await self._start_scan(spec))
            await delete_scanned(pages, self._writes, self._options.max_txn_bytes)

    async def delete_prefix(self, prefix: bytes) -> None:
        """Delete all keys that begin with `prefix`, which must not be empty. Otherwise like `delete_range`."""
        await self.delete_range(*prefix_to_delete(prefix))

    async def _write_all(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Write all pairs, or none if one is refused (too large, or locked by another transaction). None deletes."""
        if self._write_at_once(writes):
            return
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            await self._writes.write_all(writes)

    def _put_at_once(self, key: bytes, value: bytes) -> bool:
        """Try the fast path of `put`, which needs no coroutine. Return False if a lock, flush or wait may be needed."""
        if type(key) is not bytes or type(value) is not bytes:
            check_key(key)
            check_value(value)
        if key in METADATA_KEYS:
            refuse_metadata([key])
        writes = self._writes
        if writes.locks is not None or writes.pipeline is not None or not self._lifecycle.token:
            return False
        self._lifecycle.enter_open()
        try:
            if writes.tracker is None or (writes.savepoints is None and writes.tracker.is_alone()):
                writes.buffer.put(key, value)
            else:
                writes.buffer_one(key, value, 0)
        finally:
            self._lifecycle.leave()
        return True

    def _write_at_once(self, writes: Mapping[bytes, bytes | None], new: Container[bytes] = ()) -> bool:
        """Put, delete (None) or insert (keys in `new`) all pairs or none, if no lock, flush or wait can be needed.

        Otherwise do nothing and return False. The caller has checked that keys and values are bytes.
        """
        if self._writes.locks is not None or self._writes.pipeline is not None or not self._lifecycle.token:
            return False
        with self._lifecycle:
            self._writes.write_at_once(writes, new)
        return True

    def savepoint(self) -> Savepoint:
        """Return a savepoint for `with` or `async with`. An exception that leaves the block undoes the block's writes.

        The savepoint's `rollback()` undoes the writes without an exception. Keys that were locked stay locked. If a
        rollback undoes a write of an asyncio task outside the block, the commit raises InvalidArgument. Pipelined
        transactions have no savepoints.
        """
        if self._lifecycle.state is not OPEN:
            raise InvalidArgument(f"the transaction {self._lifecycle.state.value}")
        if self._options.pipelined:
            raise InvalidArgument("a pipelined transaction has no savepoints: writes that were sent cannot be undone")
        if not self._lifecycle.token or (self._calls is not None and not self._calls.token):
            raise InvalidArgument(_SHARED_SAVEPOINT)
        return self._writes.savepoint()

    def assert_exists(self, key: bytes) -> None:
        """Let the stores check at the commit that a key existed before this transaction wrote it.

        If not, the commit raises AssertionFailed. Raises InvalidArgument if the key was not written, or the option
        `assertions` is off.
        """
        self._assert(key, ASSERT_EXIST, ASSERT_NOT_EXIST)

    def assert_not_exists(self, key: bytes) -> None:
        """Like `assert_exists`, but the key must not have existed.

        Use `insert` instead for a key that may legitimately exist.
        """
        self._assert(key, ASSERT_NOT_EXIST, ASSERT_EXIST)

    def _assert(self, key: bytes, flag: int, other: int) -> None:
        check_key(key)
        with self._lifecycle:
            if self._options.assertions == "off":
                raise InvalidArgument("assertions are off: begin the transaction with assertions='fast' or 'strict'")
            if self._buffer.written(key) is None:
                raise InvalidArgument(
                    f"key {format_key(key)} has not been written in this transaction: write it before you assert its "
                    f"existence"
                )
            self._buffer.mark(key, add=flag, drop=other)

    # --- locking ------------------------------------------------------------------------------------------------------

    async def lock_keys(self, keys: Iterable[bytes], *, wait: float | None = None, shared: bool = False) -> None:
        """Keep other transactions from writing `keys` until this transaction ends.

        A pessimistic transaction locks the keys now. `wait` is the longest wait for another transaction's lock, in
        seconds: with 0 the call raises KeyLocked at once, and with None it waits until its timeout. With `shared`,
        other transactions may take shared locks on the same keys. A transaction's first lock cannot be shared.

        Raises KeyLocked, LockTimeout (the transaction stays usable), Deadlock, TransactionAborted. Stores do not detect
        a deadlock that involves shared locks, so the waiting transactions get LockTimeout instead.

        An optimistic transaction sends nothing now. Its commit raises WriteConflict if another transaction wrote one of
        the keys.
        """
        wanted = check_keys(keys)
        wait_s = None if wait is None else check_seconds("wait", wait)
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            await self._writes.lock(wanted, engine.LockSpec(wait_s=wait_s, is_shared=bool(shared)))

    async def get_for_update(
        self, key: bytes, *, wait: float | None = None, only_if_exists: bool = False
    ) -> bytes | None:
        """Lock a key and return its value.

        A pessimistic transaction returns the newest value, and an optimistic transaction the value at `start_ts`.

        With `only_if_exists`, a missing key is not locked (pessimistic only). Otherwise like `lock_keys`.
        """
        found = await self.batch_get_for_update([key], wait=wait, only_if_exists=only_if_exists)
        return found.get(key)

    async def batch_get_for_update(
        self, keys: Iterable[bytes], *, wait: float | None = None, only_if_exists: bool = False
    ) -> dict[bytes, bytes]:
        """Like `get_for_update` for many keys. Return the pairs of those that exist, in the order of `keys`.

        With `only_if_exists`, each missing key costs a round trip until the transaction has its first lock. If
        thousands of keys may be missing, lock another key first.
        """
        wanted = check_keys(keys)
        wait_s = None if wait is None else check_seconds("wait", wait)
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            spec = engine.LockSpec(wait_s=wait_s, returns_values=True, only_if_exists=bool(only_if_exists))
            found = await self._writes.lock(wanted, spec)
        if not self._options.pessimistic:
            return await self.batch_get(wanted)
        return self._writes.locked_pairs(wanted, found)

    async def exists_for_update(self, key: bytes, *, wait: float | None = None) -> bool:
        """Lock a key and return whether it exists, without reading its value. Otherwise like `get_for_update`."""
        check_key(key)
        wait_s = None if wait is None else check_seconds("wait", wait)
        if not self._options.pessimistic:
            return await self.get_for_update(key, wait=wait) is not None
        if not self._lifecycle.token:
            await self._wait()
        with self._lifecycle:
            found = await self._writes.lock([key], engine.LockSpec(wait_s=wait_s, checks_existence=True))
            return key in self._writes.locked_pairs([key], found)

    # --- commit and rollback ------------------------------------------------------------------------------------------

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._lifecycle.state is not OPEN:
            return
        if error is None:
            await self.commit()
        else:
            await self._abandon(error, waits=isinstance(error, Exception))

    async def commit(self) -> None:
        """Make all writes visible at once, at `commit_ts`. Without writes, nothing is sent.

        The transaction ends in any case. If the commit raises WriteConflict, ReadConflict, KeyExists, KeyLocked,
        TransactionAborted, AssertionFailed or TransactionTooLarge, nothing was written. After CommitUndetermined, read
        the data before you repeat the transaction.
        """
        if self._calls is not None or not self._lifecycle.token:
            await self._wait_for_all()
        with self._lifecycle:
            state, writes, coordinator = FAILED, self._writes, None
            try:
                if (
                    self._buffer.byte_count
                    or len(self._buffer)
                    or writes.pipeline is not None
                    or (writes.log and writes.log.presences)
                ):
                    coordinator = self._coordinator()
                    await coordinator.commit(self._conditions.values() if self._conditions else ())
                else:
                    self._outcome = _APPLIED
                state = COMMITTED
            except WriteConflict as error:
                # Within `run`, the retry logic explains such a conflict instead.
                if writes.retry is None and (keys := self._inner_conflicts(error).keys):
                    explain_conflict(error, min(keys), self._nest().applied)
                raise
            finally:
                if coordinator is not None:
                    self._outcome = coordinator.outcome
                    self._commit_ts = coordinator.commit_ts
                    self._id = coordinator.own_id
                if self._conditions:
                    for condition in self._conditions.values():
                        condition.end_commit()
                self._end(state)
                if self._commit_ts is not None or self._outcome is _UNDETERMINED:
                    count_writes()
                    if writes.nest is not None:
                        writes.nest.note_commit(self._backend, self._buffer)
                if writes.nest is not None and state is COMMITTED:
                    for iterator in writes.nest.sources:
                        note_committed(iterator)
                if writes.locks is not None:
                    # If the client is closed, the locks expire instead.
                    with contextlib.suppress(ClientClosed):
                        await writes.locks.release_in_doubt()

    def _coordinator(self) -> engine.CommitCoordinator:
        own_id, read_ts = self._id, self._start_ts
        assert own_id is not None
        assert read_ts is not None
        holder = self._writes.locks or self._writes.held
        begun_s = self._begun_s if holder is None else holder.begun_s
        return engine.CommitCoordinator(self._options, self._writes, read_ts, own_id, begun_s)

    async def rollback(self) -> None:
        """Discard the writes and release the locks. Does nothing if the transaction has ended or never began.

        If the client is closed, the locks expire instead. A pessimistic serializable transaction raises ReadConflict
        after the rollback if its reads did not come from one consistent state, unless the caller is handling a
        retryable error.
        """
        if self._lifecycle.state is OPEN:
            await self._wait_for_all()
        if self._lifecycle.state in (NEW, OPEN):
            self._lifecycle.enter()
            try:
                await self._abandon(sys.exception(), waits=True)
            finally:
                self._lifecycle.leave()

    async def _abandon(self, reason: BaseException | None, *, waits: bool) -> None:
        """Roll back. `waits`: return after the locks are released, instead of releasing them in the background.

        An operation may still run, if its caller was cancelled. That operation gets no more locks.
        """
        if self._writes.locks is not None:
            self._writes.locks.refuse()
            if self._writes.log is not None and self._id is not None:
                self._lifecycle.state = ROLLED_BACK
                try:
                    await engine.check_reads_at_rollback(self._writes, self._options, self._id, reason)
                except BaseException as error:
                    await self._release(waits=isinstance(error, Exception))
                    raise
        await self._release(waits=waits)

    async def _release(self, *, waits: bool) -> None:
        try:
            self._end(ROLLED_BACK)
            await self._writes.roll_back(waits=waits)
        except ClientClosed:
            logger.info("the client is closed: the locks of transaction %s will expire", self._id)

    def _end_unsent(self) -> None:
        """End the transaction after its client was closed: nothing can be sent any more."""
        if self._lifecycle.state in (NEW, OPEN):
            self._end(ROLLED_BACK)

    def _end(self, state: State) -> None:
        self._lifecycle.state = state
        self._runner = None
        if self._block is not None:
            self._block.clear()
        if self._drop_guard is not None:
            self._drop_guard.__class__ = Disarmed
        if self._writes.locks is not None:
            self._writes.locks.end_beat()
        if self._writes.held is not None:
            self._writes.held.release()
