"""The transactional backend for a store inside the process. It passes `TxnBackend`'s messages to the commands without
serializing them.

The protocol of `client.txn` runs unchanged, with locks, lock resolution, heartbeats and fallbacks. Only simple
transactions are committed directly (`commit_directly`), as a prewrite with 1PC would commit them. If anything is in the
way, the protocol takes over. The differences from a cluster are below the protocol:

* *Regions*: there is only one region, and it never changes. A prewrite can be large, because no connection limits it,
  so transactions up to `prewrite_bytes` use 1PC.
* *Lock waits*: the command returns a `Waiting`, which any thread may end, even for a transaction of another event loop.
  The backend waits for the result through a `SharedFuture`, up to the store's limit and the call's deadline. A
  cancelled waiter leaves the queue.
* *Deadlines*: a command that has begun to write is completed. Its waits for a thread and for latches end at the call's
  deadline.
* *Durability*: after a crash the engine keeps a prefix of its changes. So only the commit point waits for the disk: a
  commit, or a prewrite that may commit (async commit, 1PC). Everything before the commit point is then on disk too.
  With `sync=off` nothing waits.
* *Time and garbage*: see `EmbeddedPd`.

Work on more than `INLINE_KEYS` keys and on ranges runs in another thread. After `close`, remaining transactions raise
ClientClosed.
"""

import contextlib
import math
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, cast

from google.protobuf.message import Message

from pytikv._support.interrupts import ignore_timeout, pass_interrupt
from pytikv.calls.current import end_of_call
from pytikv.calls.outcome import count_writes
from pytikv.client.connections.backoff import Backoffer, RetryRules
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.connections.rpcs import KV_BATCH_GET, KV_GET, KV_PESSIMISTIC_LOCK, KV_SCAN, SPLIT_REGION, Rpc
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, GcBarrier, GcState, RequestContext, TxnBackend
from pytikv.client.txn.backend.shared_state import SET_LIFE_TIME, SPARE, Shared, new_shared
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.check import ReadCheck
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.state.conditions import OWN_STORE
from pytikv.client.txn.writes.committer import DirectCommit, undetermined
from pytikv.client.txn.writes.plan import lock_ttl_ms
from pytikv.codec.columns import Columns
from pytikv.embedded.direct_commit import may_be_direct, range_lock_checks, read_count, simple_mutations
from pytikv.embedded.read_validation import ReadValidation
from pytikv.embedded.store import INLINE_KEYS, EmbeddedView, Opened, open_embedded
from pytikv.errors import ClientClosed, ConfigError, DeadlineExceeded, InvalidArgument, Outcome, StorageError, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.forks import FORKED
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.server.engine.interface import ScanTooLarge
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.tso import BoundReached
from pytikv.server.services.lock_waits import answer_of
from pytikv.server.storage.actions.model import TransactionProperties
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.latches import run_until
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.server.storage.txn_waits import Done, Waiting
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.types import MAX_TIMESTAMP, Consistency, KeyRange, Timestamp

# --- txn pd -----------------------------------------------------------------------------------------------------------
# The part of the embedded `TxnBackend` that a cluster's PD serves: timestamps, safe points and GC barriers.
#
# * *Time* comes from PD's oracle in the process. The oracle saves its limit about every 1.5 s of use, in another
#   thread.
# * *Garbage*: raising the GC safe point removes the versions below it at once, in another thread. The store's own
#   collection (`collector`) removes them in steps instead.

_TXN_KEYS: Final = 8
"""A transaction takes at least as long as work on so many keys."""


class OwnVisibility(Visibility):
    """Reads the safe point directly, without a cache."""

    notice_s = 0.0

    def __init__(self, backend: TxnBackend, pd: PdServer) -> None:
        super().__init__(backend)
        self._pd = pd

    def allows(self, read_ts: int) -> bool:
        return read_ts >= self._pd.gc_states.txn_safe_point

    async def ensure(self, read_ts: int, deadline: float) -> None:
        if not self.allows(read_ts):
            self.tell(self._pd.gc_states.txn_safe_point)
            await super().ensure(read_ts, deadline)


class EmbeddedPd(EmbeddedView):
    """The base of `EmbeddedTxn` that uses the store's PD."""

    def __init__(self, rt: Runtime, opened: Opened) -> None:
        super().__init__(rt, opened)
        self._pd = opened.store.pd
        self._take = self._pd.oracle.try_take_one

    async def timestamp(self, deadline: float) -> Timestamp:
        self._check_process()
        self._turn -= _TXN_KEYS
        if self._turn < 0:
            await self._end_turn()
        try:
            return self._take()
        except BoundReached:
            # The oracle must write its limit to disk first.
            return await self.rt.run_blocking(self._pd.get_ts)

    async def read_timestamp(self, deadline: float) -> Timestamp:
        return await self.timestamp(deadline)

    async def low_resolution_timestamp(self, max_age_s: float, deadline: float) -> Timestamp:
        """Return a new timestamp, because the oracle is in the process."""
        return await self.timestamp(deadline)

    async def validate_read_ts(self, read_ts: int, deadline: float) -> None:
        if read_ts != MAX_TIMESTAMP and read_ts > (now := await self.timestamp(deadline)):
            raise InvalidArgument(f"the read timestamp {read_ts} is in the future: the store's time is {int(now)}")

    async def gc_state(self, deadline: float) -> GcState:
        states = self._pd.gc_states
        return GcState(states.txn_safe_point, states.gc_safe_point)

    async def advance_txn_safe_point(self, target: int, deadline: float) -> GcState:
        target, blocker = self._store.collector.limit(target, self.config.keyspace)
        states = self._pd.gc_states
        if target < states.txn_safe_point:
            return GcState(states.txn_safe_point, states.gc_safe_point, blocker)
        moved = await self._ask_pd(self._pd.advance_txn_safe_point, target)
        if moved.blocker is not None:
            blocker = moved.blocker.service_id
        return GcState(moved.new, self._pd.gc_states.gc_safe_point, blocker)

    async def advance_gc_safe_point(self, target: int, deadline: float) -> GcState:
        """See `TxnBackend`. Returns after the versions were removed."""
        safe_point = await self._ask_pd(self._pd.update_gc_safe_point, target)
        position: bytes | None = b""
        while position is not None:
            position = await self.rt.run_blocking(self._store.txn.gc_step, safe_point, position)
        return await self.gc_state(deadline)

    async def set_gc_barrier(self, barrier_id: str, barrier_ts: int, ttl_s: int, deadline: float) -> None:
        if barrier_ts < self._pd.gc_states.txn_safe_point:
            raise InvalidArgument(
                f"the GC barrier {barrier_id!r} at {barrier_ts} is too late: the transaction safe point is already "
                f"{self._pd.gc_states.txn_safe_point}"
            )
        await self._ask_pd(self._pd.set_gc_barrier, barrier_id, barrier_ts, ttl_s)

    async def delete_gc_barrier(self, barrier_id: str, deadline: float) -> None:
        await self._ask_pd(self._pd.delete_gc_barrier, barrier_id)

    async def gc_barriers(self, deadline: float) -> list[GcBarrier]:
        now_s = int(self._pd.now_s())
        barriers = self._pd.gc_states.barriers(now_s)
        return [GcBarrier(one.service_id, one.ts, one.expires_at_s - now_s) for one in barriers]

    async def has_tidb(self, deadline: float) -> bool:
        return False

    async def _ask_pd(self, question: Callable[..., Any], *args: object) -> Any:
        try:
            response = await self.rt.run_blocking(question, *args)
        except PdError as error:
            raise InvalidArgument(str(error)) from error
        # All these requests change a safe point or a barrier.
        count_writes()
        return response

    async def scatter_region(self, region_id: int, deadline: float) -> bool:
        """See `TxnBackend`. Does nothing."""
        return True

    async def is_scattered(self, region_id: int, deadline: float) -> bool:
        return True


# --- txn --------------------------------------------------------------------------------------------------------------


_REGION: Final = "the embedded store"
_LARGE_PAGE: Final = "the page of a scan is too large"
_NO_THREAD: Final = "the call timed out while all threads of the embedded store were busy; nothing was written"
_LOCKING_S: Final = 10.0
"""How long a cancelled lock request may go on."""


class EmbeddedTxn(EmbeddedPd):
    """`TxnBackend` for a store in the process."""

    prewrite_bytes = 1 << 20
    fast_writes = None

    def __init__(self, rt: Runtime, opened: Opened, commands: Commands, shared: Shared) -> None:
        super().__init__(rt, opened)
        self.shared = shared
        self._commands = commands
        self._collector = opened.store.collector
        self._rules = RetryRules.of(self.config.retry, None)

    def with_config(self, config: ClientConfig) -> EmbeddedTxn:
        return EmbeddedTxn(self.rt, self._opened._replace(config=config), self._commands, self.shared)

    async def first_raw_keys(self, start_key: bytes, end_key: bytes, limit: int) -> Sequence[bytes]:
        scan = partial(self._store.raw.scan_columns, start_key, end_key, limit, key_only=True)
        return (await self.rt.run_blocking(scan)).keys

    async def close(self) -> None:
        self._commands.disable("the client was closed")
        await super().close()

    def abandon(self, *, forked: bool) -> None:
        self._commands.disable(FORKED if forked else "the client was closed")
        super().abandon(forked=forked)

    def observe(self, is_observed: bool) -> None:
        """See `TxnBackend`. Observed transactions use the protocol, whose steps are recorded."""
        if is_observed:
            self.shared.pop(DirectCommit, None)
        else:
            self.shared[DirectCommit] = EmbeddedTxn.commit_directly

    async def commit_directly(
        self,
        start_ts: int,
        begun_s: float,
        writes: WriteBuffer,
        options: TxnOptions,
        check: ReadCheck | None,
        range_locks: Iterable[bytes],
    ) -> Timestamp | None:
        """See `DirectCommit`. Simple transactions lock no keys, and write up to 64 MiB."""
        self._check_process()
        now = self.rt.now()
        deadline = end_of_call(now, self.config)
        if start_ts >= self._collector.due_ts:
            await self._collector.collect(self, self._store.txn, len(writes), deadline)
            now = self.rt.now()
        is_alive = now < deadline and start_ts >= self._pd.gc_states.txn_safe_point
        if not is_alive or not may_be_direct(writes, options, now - begun_s):
            return None
        reads = 0 if check is None else read_count(check.read_batches)
        if reads is None:
            return None
        prefix = self.codec.prefix
        if self.rt.exclusive_connections or len(writes) <= INLINE_KEYS:
            mutations = simple_mutations(writes, prefix)
        else:
            mutations = await self.rt.run_blocking(simple_mutations, writes, prefix)
        if mutations is None:
            return None
        primary = prefix + writes.sorted_keys()[0]
        # Above all timestamps so far, so that the commit follows every transaction that has ended.
        props = TransactionProperties(start_ts, primary, min_commit_ts=self._pd.oracle.last + 1)
        commit = self._commands.commit
        if check is not None:
            # A reader that has met the memory locks must not roll back a transaction that goes on with the protocol.
            props.lock_ttl_ms = lock_ttl_ms(writes.byte_count, int((now - begun_s) * 1000), options.lock_ttl_ms)
            mutations.add_checks(range_lock_checks(range_locks, writes, prefix))
            # Waiting for the oracle's disk write costs a large commit less than starting again with the protocol.
            take = self._take if len(mutations.keys) + reads <= INLINE_KEYS else self._pd.get_ts
            validate = ReadValidation(self._store.txn.reads, take, self.codec, start_ts, check.read_batches)
            commit = partial(commit, validate=validate)
        try:
            done = await self._run(len(mutations.keys) + reads, deadline, commit, props, mutations)
            if done is not None and self._is_durable:
                await self._wait_durable(done[1])
        except (StorageError, DeadlineExceeded) as error:
            if error.outcome is Outcome.UNDETERMINED:
                raise undetermined(start_ts, error) from error
            raise
        return None if done is None else Timestamp(done[0])

    async def _run[T](self, keys: float, deadline: float, command: Callable[..., T], *args: Any) -> T:
        """Run a command here or in another thread, depending on its number of keys.

        While a long command is running, event loops start no short commands, which might have to wait for its keys.
        """
        long_commands = self._store.long_commands
        if keys <= INLINE_KEYS:
            if self.rt.exclusive_connections or not long_commands:
                self._turn -= keys
                return run_until(self.rt.now, deadline, command, *args)
            return await self._begin_by(deadline, command, *args)
        long_commands.append(None)
        try:
            return await self._begin_by(deadline, command, *args)
        finally:
            long_commands.pop()

    async def _begin_by[T](self, deadline: float, command: Callable[..., T], *args: Any) -> T:
        """Run a command in another thread. Raises DeadlineExceeded if all threads are busy until `deadline`."""
        command = partial(run_until, self.rt.now, deadline, command)
        if not self._is_async:
            return await self._run_elsewhere(command, *args)
        # Either the thread takes this lock and runs the command, or the timer takes it and ends the call.
        claim = threading.Lock()

        def run(*args: Any) -> T:
            if not claim.acquire(blocking=False):
                raise DeadlineExceeded(_NO_THREAD)
            return command(*args)

        def extend() -> float | None:
            return None if claim.acquire(blocking=False) else self.rt.now() + _LOCKING_S

        try:
            return await self.rt.with_deadline(self._run_elsewhere(run, *args), deadline, extend)
        except DeadlineExceeded:
            raise
        except TimeoutError:
            pass_interrupt()
            raise DeadlineExceeded(_NO_THREAD) from None

    async def _run_elsewhere[T](self, command: Callable[..., T], *args: Any) -> T:
        """Run a command in another thread. A cancelled lock request ends first, because its locks are released next."""
        if args[0] != KV_PESSIMISTIC_LOCK.name:
            return await self.rt.run_blocking(command, *args)
        begun = is_cancelled = False
        ended: SharedFuture[T] = SharedFuture()

        def run() -> T:
            nonlocal begun
            begun = True
            try:
                if is_cancelled:
                    raise DeadlineExceeded("the lock request was cancelled")
                ended.set_result(command(*args))
            except BaseException as error:
                ended.set_exception(error)
            return ended.result()

        try:
            return await self.rt.run_blocking(run)
        except self.rt.Cancelled:
            is_cancelled = True
            if begun:
                with ignore_timeout(), contextlib.suppress(TikvError):
                    done = await self.rt.wait(ended, self.rt.now() + _LOCKING_S)
                    if isinstance(done, Waiting):
                        done.cancel()
            raise

    # --- requests -----------------------------------------------------------------------------------------------------

    def call(self, deadline: float | None = None) -> Call:
        self._check_process()
        if deadline is None:
            deadline = end_of_call(self.rt.now(), self.config)
        return Call(Backoffer(self.rt, deadline, self._rules))

    async def find(self, key: bytes, call: Call) -> Any:
        return _REGION

    async def group[ItemT](
        self, items: Sequence[ItemT], key_of: Callable[[ItemT], bytes] | None, call: Call
    ) -> list[tuple[Any, Sequence[ItemT]]]:
        return [(_REGION, items)]

    async def pieces(self, start_key: bytes, end_key: bytes, call: Call) -> list[Piece]:
        return [Piece(_REGION, start_key, end_key)]

    async def first_piece(self, start_key: bytes, end_key: bytes, call: Call, *, reverse: bool = False) -> Piece:
        return Piece(_REGION, start_key, end_key)

    async def get(
        self,
        key: bytes,
        version: int,
        call: Call | None,
        context: RequestContext = DEFAULT_CONTEXT,
        *,
        need_commit_ts: bool = False,
    ) -> Any:
        await self._begin()
        if context is DEFAULT_CONTEXT and not need_commit_ts:
            try:
                return self._commands.get(key, version)
            except MvccError as error:
                return kvrpcpb.GetResponse(error=error.key_error())
        request = kvrpcpb.GetRequest(key=key, version=version, need_commit_ts=need_commit_ts)
        return await self.send(KV_GET, _REGION, request, call or self.call(), context)

    def fast_region(self, start_key: bytes, end_key: bytes, context: RequestContext) -> str | None:
        return _REGION if context is DEFAULT_CONTEXT else None

    async def batch_get(
        self,
        region: Any,
        keys: Sequence[bytes],
        version: int,
        call: Call | None,
        context: RequestContext = DEFAULT_CONTEXT,
    ) -> Any:
        if context is DEFAULT_CONTEXT:
            await self._begin(0)
            deadline = end_of_call(self.rt.now(), self.config) if call is None else call.backoffer.deadline
            # After an error, the full command below runs and reports all locks.
            with contextlib.suppress(MvccError):
                return await self._run(len(keys), deadline, self._get_all, keys, version)
        request = kvrpcpb.BatchGetRequest(keys=keys, version=version)
        return await self.send(KV_BATCH_GET, region, request, call or self.call(), context)

    def _get_all(self, keys: Sequence[bytes], version: int) -> tuple[list[bytes], list[bytes]]:
        """Return the keys that exist, and their values."""
        values = self._commands.get_all(keys, version)
        if None not in values:
            return list(keys), cast("list[bytes]", values)
        found = {key: value for key, value in zip(keys, values, strict=True) if value is not None}
        return list(found), list(found.values())

    async def scan(self, region: Any, request: kvrpcpb.ScanRequest, call: Call | None, context: RequestContext) -> Any:
        if call is not None:
            return await self._scan(region, request, call, context)
        call = self.call()
        try:
            return await self._scan(region, request, call, context)
        except AnswerTooLarge:
            # The caller's slow path asks for fewer pairs.
            return call

    async def _scan(self, region: Any, request: kvrpcpb.ScanRequest, call: Call, context: RequestContext) -> Any:
        is_plain = context.isolation == DEFAULT_CONTEXT.isolation and not request.sample_step
        deadline = call.backoffer.deadline
        if is_plain and self.rt.now() < deadline:
            if self._turn < 0:
                await self._end_turn()
            try:
                found = await self._run(request.limit, deadline, self._commands.scan, request, call.max_response_bytes)
            except ScanTooLarge:
                raise AnswerTooLarge(_LARGE_PAGE) from None
            if found is not None:
                return found
        return await self.send(KV_SCAN, region, request, call, context)

    async def send(
        self, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext = DEFAULT_CONTEXT
    ) -> Any:
        name = rpc.name
        deadline = call.backoffer.deadline
        if self.rt.now() >= deadline:
            raise call.backoffer.exhausted()
        if context is not DEFAULT_CONTEXT:
            fill_context(request, context)
        if rpc is SPLIT_REGION:
            return kvrpcpb.SplitRegionResponse()
        if name in _WRITES and self._pd.oracle.last >= self._collector.due_ts:
            await self._collector.collect(self, self._store.txn, int(key_count(name, request)), deadline)
        if self._turn < 0:
            await self._end_turn()
        try:
            done = await self._run(key_count(name, request), deadline, self._commands.execute, name, request)
        except ScanTooLarge:
            raise AnswerTooLarge(_LARGE_PAGE) from None
        if isinstance(done, Waiting):
            done = await answer_of(self.rt, done, min(deadline, self.rt.now() + done.deadline_s))
        if done.ticket and self._is_durable and is_commit_point(name, request):
            await self._wait_durable(done.ticket, deadline)
        return done.response

    def supports(self, feature: object) -> bool:
        return True

    async def send_to_all_stores(self, rpc: Rpc, request: Message, call: Call) -> list[tuple[str, Any]]:
        try:
            return [(_REGION, await self.send(rpc, _REGION, request, call))]
        except TikvError as error:
            return [(_REGION, error)]

    async def safe_timestamp(self, deadline: float) -> Timestamp:
        safe_ts = await self._run(math.inf, deadline, self._commands.safe_ts, KeyRange(b"", b""))
        return Timestamp(max(safe_ts, self._pd.gc_states.txn_safe_point))

    async def check_consistency(self) -> Consistency:
        found = await self.rt.run_blocking(self._store.txn.check_consistency)
        return Consistency(
            keys=found.keys,
            locks=found.locks,
            writes=found.writes,
            values=found.values,
            damage=found.damage,
            leftovers=found.leftovers,
            problems=tuple(map(str, found.problems)),
        )


async def open_txn(rt: Runtime, target: Target, config: ClientConfig) -> EmbeddedTxn:
    """Open the store at `target`. Called by `client.txn.backend.interface.open_txn_backend`."""
    opened = await open_embedded(rt, target, config, is_raw=False)
    if opened.store.api_version is ApiVersion.V1TTL:
        opened.store.release()
        raise ConfigError(f"{target} has ttl=True and allows raw data only: use another path for transactions")
    return txn_backend(rt, opened)


def txn_backend(rt: Runtime, opened: Opened) -> EmbeddedTxn:
    """Return the first view of an opened store."""
    backend = EmbeddedTxn(rt, opened, Commands(opened.store.txn), new_shared())
    backend.shared[Visibility] = OwnVisibility(backend, opened.store.pd)
    backend.shared[DirectCommit] = EmbeddedTxn.commit_directly
    backend.shared[OWN_STORE] = opened.store
    backend.shared[SPARE] = opened.store.collector.readers.add
    backend.shared[SET_LIFE_TIME] = opened.store.collector.set_life_time
    return backend


# --- txn commands -----------------------------------------------------------------------------------------------------
# The store's transactional commands, and what `EmbeddedTxn` must know about their requests.

# Commands that read a whole range.
_WALKS: Final = frozenset({"KvScanLock", "KvDeleteRange", "UnsafeDestroyRange", "MvccGetByStartTs"})
_WRITES: Final = frozenset({"KvPrewrite", "KvFlush"})
_ALWAYS_DURABLE: Final = frozenset({"KvCommit", "KvDeleteRange", "UnsafeDestroyRange"})


class Commands:
    """The commands that all views call. `close` disables them."""

    __slots__ = ("commit", "execute", "get", "get_all", "safe_ts", "scan")

    def __init__(self, storage: TxnStorage) -> None:
        self.commit: Callable[..., tuple[int, int] | None]
        self.commit = partial(storage.runner.commit_at_once, is_limited=False)
        self.execute: Callable[[str, Message], Done | Waiting] = storage.execute
        self.get: Callable[[bytes, int], bytes | None] = storage.get
        self.get_all: Callable[[Sequence[bytes], int], list[bytes | None]] = storage.reads.get_all
        self.safe_ts: Callable[[KeyRange], int] = storage.ranges.safe_ts
        self.scan: Callable[[kvrpcpb.ScanRequest, int | None], Columns | None] = storage.reads.scan_columns

    def disable(self, message: str) -> None:
        """Let all commands raise ClientClosed."""

        def refuse(*_: object, **__: object) -> Any:
            raise ClientClosed(message)

        self.commit = self.execute = self.get = self.get_all = self.safe_ts = self.scan = refuse


def fill_context(request: Any, context: RequestContext) -> None:
    """Set the fields of a request's context that the commands use."""
    target = request.context
    target.isolation_level = context.isolation
    target.txn_source = context.txn_source
    target.resolved_locks[:] = context.resolved_locks
    target.committed_locks[:] = context.committed_locks


def key_count(name: str, request: Any) -> float:
    """Return the number of keys that a command works on. Infinite if it reads a whole range."""
    if name in _WRITES:
        return len(request.mutations)
    if name == "KvScan":
        return int(request.limit)
    if name in _WALKS:
        return math.inf
    return len(getattr(request, "keys", (None,))) or math.inf


def is_commit_point(name: str, request: Any) -> bool:
    """Return whether the write must be on disk before the response, because it may commit a transaction."""
    return name in _ALWAYS_DURABLE or (name == "KvPrewrite" and (request.try_one_pc or request.use_async_commit))
