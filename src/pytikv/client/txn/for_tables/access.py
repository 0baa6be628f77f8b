"""Functions through which the library's tables use the internals of clients, transactions and snapshots.

Code in `model/` touches no private attribute of the client, which the linter checks. It calls these functions instead,
so the type checkers see every use. A blocking object wraps an asyncio object, its *core*, which does the work.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, overload

from pytikv._support.context_vars import reset_variable
from pytikv.calls.current import end_of_call
from pytikv.client.pages import Pages, Pair, drain
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.interface import shared_service as shared_service
from pytikv.client.txn.backend.shared_state import SPARE
from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.factories import PLAIN
from pytikv.client.txn.for_tables.parallel_reads import ParallelReads as ParallelReads
from pytikv.client.txn.for_tables.parallel_reads import ReadsAhead as ReadsAhead
from pytikv.client.txn.operations.reads import QueryView
from pytikv.client.txn.options import OWN_DEFAULTS, ReadOptions, txn_options
from pytikv.client.txn.retries.arguments import TakesFields as TakesFields
from pytikv.client.txn.retries.arguments import check_keywords as check_keywords
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.serializable.read_log import CountedPage as CountedPage
from pytikv.client.txn.serializable.read_log import Progress as Progress
from pytikv.client.txn.serializable.read_log import Unused as Unused
from pytikv.client.txn.serializable.read_ranges import ValuePart as ValuePart
from pytikv.client.txn.serializable.read_ranges import existence as existence
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.state.appends import Appends
from pytikv.client.txn.state.buffer import MUST_NOT_EXIST
from pytikv.client.txn.state.conditions import OWN_STORE, Condition
from pytikv.client.txn.state.lifecycle import OPEN, Lifecycle
from pytikv.client.txn.state.sharing.tracker import READS, Intent, TableCall, count_call, table_call
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import (
    CommitUndetermined,
    KeyExists,
    KeyLocked,
    Outcome,
    TikvError,
    TransactionAborted,
    WriteConflict,
)
from pytikv.observe.telemetry import Telemetry
from pytikv.rt.caller import CallerRuntime
from pytikv.types import MAX_TIMESTAMP, Timestamp

if TYPE_CHECKING:
    from pytikv.client.lifetime import Connection
    from pytikv.client.watch.feed import Feed
    from pytikv.client.watch.options import WatchPlan
    from pytikv.client.watch.watch import AsyncWatch


Reader = AsyncTransaction | AsyncSnapshot
"""A transaction or a snapshot."""

_READ_OPTIONS: Final = ReadOptions()

# --- blocking objects -------------------------------------------------------------------------------------------------


@overload
def core_of(one: TransactionClient | AsyncTransactionClient) -> AsyncTransactionClient: ...
@overload
def core_of(one: Transaction | AsyncTransaction) -> AsyncTransaction: ...
@overload
def core_of(one: Snapshot | AsyncSnapshot) -> AsyncSnapshot: ...
def core_of(
    one: TransactionClient | AsyncTransactionClient | Transaction | Snapshot | Reader,
) -> AsyncTransactionClient | Reader:
    """Return the asyncio core of a blocking object, or the object itself if it is an asyncio object."""
    return one._core if isinstance(one, (TransactionClient, Transaction, Snapshot)) else one


def runtime_of(blocking: TransactionClient | Transaction | Snapshot) -> CallerRuntime:
    """Return the runtime whose `run` runs a coroutine of the core in the calling thread."""
    return blocking._rt


def unwrap(blocking: Transaction | Snapshot) -> tuple[Reader, CallerRuntime, bool]:
    """Return `core_of`, `runtime_of` and `is_observed` in one call, since every read of a row needs all three."""
    core = blocking._core
    return core, blocking._rt, core._is_observed


# --- the connection ---------------------------------------------------------------------------------------------------


def backend_of(one: AsyncTransactionClient | Reader) -> TxnBackend:
    """Return the backend, which has the runtime, the options and the timestamps."""
    return one._backend


def for_deleting(db: AsyncTransactionClient) -> AsyncTransactionClient:
    """Return a view for a job that frees space. Stores accept its transactions when their disks are almost full."""
    return db.with_options(disk_full="almost_full")


def own_store(backend: TxnBackend) -> object | None:
    """Return an object that identifies the embedded store, or None if other processes can use the store."""
    return backend.shared.get(OWN_STORE)


async def now_ts(backend: TxnBackend) -> int:
    """Return a new timestamp."""
    return int(await backend.timestamp(end_of_call(backend.rt.now(), backend.config)))


def snapshot_at(backend: TxnBackend, ts: int | None) -> AsyncSnapshot:
    """Return a snapshot for the library's own reads, which are not recorded. None is the present."""
    return AsyncSnapshot(backend, ts, _READ_OPTIONS)


async def snapshot_past_locks(backend: TxnBackend, ts: int, txn_ids: tuple[int, ...]) -> AsyncSnapshot:
    """Like `snapshot_at`, but reads ignore the locks of these transactions."""
    snapshot = snapshot_at(backend, ts)
    reader = await snapshot._begin_alone()
    reader.context = dataclasses.replace(reader.context, resolved_locks=txn_ids)
    return snapshot


class OwnTransaction(AsyncTransaction):
    """An internal transaction that is safe to repeat, and so does not count as nested in the application's block."""

    __slots__ = ()

    def _begin_inside(self, outer: list[AsyncTransaction]) -> None:
        pass


async def run_own[T](
    db: AsyncTransactionClient, work: Callable[[AsyncTransaction], Awaitable[T]], **given: object
) -> T:
    """Like `db.run`, for internal work that is safe to repeat. A retry of a surrounding block gives no warning."""
    options = db._txn_options(False, {**OWN_DEFAULTS, **given})
    tries = db._factories.attempts(db._backend, None, is_own=True)
    return await db._run(work, (), tries, lambda: options)


async def run_alone[T](
    backend: TxnBackend, work: Callable[[AsyncTransaction], Awaitable[T]], *, causal: bool = False
) -> T:
    """Like `run_own`, for code that has no client. The transaction is independent of the caller's, and uses SI."""
    factories = PLAIN
    if Telemetry in backend.shared:
        from pytikv.client.txn.observed import OBSERVED

        factories = OBSERVED
    tries = factories.attempts(backend, None, is_own=True)
    options = txn_options({"isolation": "SI", "causal": causal})
    return await run_retried(factories.retried, backend, work, (), tries, lambda: options)


def spare_versions(backend: TxnBackend, watch: AsyncWatch[Any]) -> None:
    """Keep an embedded store from collecting the changes that `watch` has not delivered."""
    if (spare := backend.shared.get(SPARE)) is not None:
        spare(watch)


def watch_parts(watch: AsyncWatch[Any]) -> tuple[Connection, WatchPlan, Callable[[], Coroutine[Any, Any, Feed]]]:
    """Return the constructor arguments of an unstarted `watch`, so that a subclass of `AsyncWatch` can replace it."""
    return watch._connection, watch._plan, watch._start


# --- reading ----------------------------------------------------------------------------------------------------------


def reads_newest(txn: Reader) -> bool:
    """Return True if each read of `txn` sees the newest data, instead of the data at a fixed timestamp."""
    if isinstance(txn, AsyncTransaction):
        return txn._options.isolation == "RC"
    return txn._ts == MAX_TIMESTAMP


def is_serializable(txn: Reader) -> bool:
    """Return True if the commit of a transaction checks its reads. A read through `snapshot_at` is never checked."""
    return isinstance(txn, AsyncTransaction) and txn._writes.log is not None


def reads_single_keys(txn: Reader) -> bool:
    """Return True if this is a snapshot of the latest values, which refuses scans and batches."""
    return isinstance(txn, AsyncSnapshot) and txn._ts == MAX_TIMESTAMP


def reads_before(txn: Reader, backend: object, ts: int) -> bool:
    """Return True if `txn` uses `backend` and has a read timestamp below `ts`."""
    own = txn._last_ts if isinstance(txn, AsyncSnapshot) else txn._start_ts
    return own is not None and own < ts and txn._backend is backend


def fixed_ts(txn: Reader, backend: object) -> int | None:
    """Return the timestamp of all reads of `txn`, or None if it varies or `txn` has none or another backend."""
    if txn._backend is not backend:
        return None
    if isinstance(txn, AsyncTransaction):
        return None if txn._options.isolation == "RC" else txn._start_ts
    return None if txn._reader is None or txn._ts == MAX_TIMESTAMP else txn._last_ts


def has_given_start(txn: AsyncTransaction) -> bool:
    """Return True if the application passed `start_ts` to the transaction."""
    return txn._options.start_ts is not None


def use_start_ts_as_id(txn: AsyncTransaction) -> None:
    """Let a new optimistic transaction use its given start_ts as its id, as other clients do. For simulations."""
    txn._id = txn._start_ts


def has_one_timestamp(snapshot: AsyncSnapshot) -> bool:
    """Return True if all reads of a snapshot see the same data."""
    if snapshot._ts is None:
        return snapshot._options.isolation != "RC"
    return snapshot._ts != MAX_TIMESTAMP


async def read_ts(txn: Reader) -> int:
    """Return the timestamp at which a transaction or snapshot reads."""
    if reads_newest(txn):
        return await now_ts(txn._backend)
    if isinstance(txn, AsyncTransaction):
        return txn.start_ts
    reader = txn._reader or await txn._begin()
    return int(reader.start_ts)


def timestamp_from_pd(txn: Reader) -> tuple[int, float] | None:
    """Return the timestamp with which `txn` began, and the time (`rt.now()`) at which it asked PD for it.

    Return None if the application gave the timestamp, or if there is none yet.
    """
    if isinstance(txn, AsyncTransaction):
        return None if has_given_start(txn) else (txn.start_ts, txn._begun_s)
    if txn._ts is not None or txn._reader is None:
        return None
    return txn._reader.start_ts, txn._begun_s


def can_read_ahead(txn: Reader) -> bool:
    """Return True if `txn` may prefetch keys, because the stores would return the same values to a later read."""
    if isinstance(txn, AsyncSnapshot):
        return has_one_timestamp(txn)
    # A pipelined transaction sends its writes to the stores while it runs.
    return not reads_newest(txn) and not txn.is_pipelined


async def read_ahead(txn: Reader, keys: Iterable[bytes]) -> dict[bytes, bytes]:
    """Prefetch `keys` together, so that the next read of each needs no request. Return the stored pairs.

    Check `can_read_ahead` first. A serializable commit checks a prefetched key only if it is read afterwards.
    """
    if isinstance(txn, AsyncSnapshot):
        return await (txn._reader or await txn._begin()).read_ahead(list(dict.fromkeys(keys)))
    if not txn._lifecycle.token:
        await txn._wait()
    with txn._lifecycle:
        return await txn._reads().fetch_ahead(list(dict.fromkeys(keys)))


def needs_request(txn: AsyncTransaction, keys: Iterable[bytes]) -> bool:
    """Return True if reading `keys` needs a request, because one of them is neither written nor cached."""
    return txn._reads().needs_request(keys)


async def read_unchecked(txn: AsyncTransaction, keys: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return the stored pairs of distinct keys, without the transaction's writes. A commit does not check this read."""
    if not txn._lifecycle.token:
        await txn._wait()
    with txn._lifecycle:
        return await (await txn._reads().reader()).batch_get(keys)


def part_reader(txn: Reader, part: ValuePart | None) -> Callable[[Sequence[bytes]], Awaitable[dict[bytes, bytes]]]:
    """Return a `batch_get` function for a caller that uses only `part` of each value.

    A serializable commit then checks only that part.
    """
    if part is None or not isinstance(txn, AsyncTransaction) or txn._writes.log is None:
        return txn.batch_get
    read = partial(_batch_get_part, txn, part)
    if not txn._is_observed:
        return read
    from pytikv.client.txn.observed import record_batch_get

    return partial(record_batch_get, txn, read)


async def _batch_get_part(txn: AsyncTransaction, part: ValuePart, keys: Sequence[bytes]) -> dict[bytes, bytes]:
    if not txn._lifecycle.token:
        await txn._wait()
    with txn._lifecycle:
        return await txn._reads().batch_get(list(dict.fromkeys(keys)), part)


async def batch_get_as_of(txn: AsyncTransaction, own: QueryView, keys: Sequence[bytes]) -> dict[bytes, bytes]:
    """Like `txn.batch_get`, but ignore the writes that were made after the query view `own` was taken."""
    if own.reads is not None:
        # The query may later discard some of these reads, so they are logged for the query and not as direct reads.
        if not txn._lifecycle.token:
            await txn._wait()
        with txn._lifecycle:
            return await txn._reads().batch_get_in(own, keys)

    written = txn._buffer.written
    later = [key for key in keys if written(key) is not None]
    found = await txn.batch_get(keys)
    # A pipelined transaction cannot read past the writes that it has sent.
    if not later or txn.is_pipelined:
        return found

    stored = [key for key in later if key not in own]
    before: dict[bytes, bytes | None] = {key: own.value(key) for key in later if key in own}
    if stored:
        before |= await (await txn._reads().reader()).batch_get(stored)
    if txn._writes.tracker is not None:
        # The caller gets older values of these keys than `batch_get` has noted.
        txn._writes.tracker.read([key for key in later if before.get(key) != found.get(key)], moment=0)
    for key in later:
        found.pop(key, None)
    return found | {key: value for key, value in before.items() if value is not None}


# --- writing ----------------------------------------------------------------------------------------------------------


def has_writes(txn: Reader) -> bool:
    """Return True if this is a transaction that has written or locked a key."""
    return isinstance(txn, AsyncTransaction) and len(txn._buffer) > 0


def call_of(txn: AsyncTransaction) -> object:
    """Return an object that is the same for all attempts of one call."""
    return txn._writes.retry or txn


def set_replaceable_keys(txn: AsyncTransaction, keys: Container[bytes]) -> None:
    """Let an optimistic commit raise KeyLocked, instead of waiting, at a pessimistic lock on one of `keys`.

    The retry can then choose another key. Outside of `run`, this has no effect.
    """
    if txn._writes.retry is not None:
        txn._writes.retry.replaceable_keys = keys


def allow_free_moves(txn: AsyncTransaction) -> None:
    """Let the call retry after a conflict on a replaceable key, even if its `attempts` are used up."""
    if txn._writes.retry is not None:
        txn._writes.retry.has_free_moves = True


def begun_s(txn: AsyncTransaction) -> float:
    """Return when a transaction began, as a value of `rt.now()`."""
    return txn._begun_s


def has_written(txn: AsyncTransaction, key: bytes) -> bool:
    """Return True if a transaction has written or deleted a key."""
    return txn._buffer.written(key) is not None


def max_txn_bytes(txn: AsyncTransaction) -> int:
    """Return the transaction's option `max_txn_bytes`."""
    return txn._options.max_txn_bytes


def write_limit_bytes(txn: AsyncTransaction) -> int | None:
    """Return the total size that `txn` may write, or None for a pipelined transaction, which has no limit."""
    return None if txn._options.pipelined else txn._options.max_txn_bytes


def in_order[T](
    txn: AsyncTransaction, call: Callable[..., Awaitable[T]], *args: object, intent: Intent = READS
) -> Coroutine[Any, Any, T]:
    """Await the table call `call(*args)` after the earlier table calls of `txn`. `call` must not use `in_order` itself.

    A table call reads and then writes. If two of them overlapped, both could find a unique value free.
    """
    # The caller is the task that makes the coroutine, even if another task awaits it.
    return _in_order(txn, (txn._writes.tracker, count_call(), intent), call, args)


async def _in_order[T](
    txn: AsyncTransaction, declared: TableCall, call: Callable[..., Awaitable[T]], args: tuple[object, ...]
) -> T:
    calls = txn._calls
    if calls is None:
        calls = txn._calls = Lifecycle(OPEN)
    elif not calls.token:
        await txn._wait(calls)
    calls.token.pop()
    outer = table_call.set(declared)
    try:
        return await call(*args)
    finally:
        calls.leave()
        reset_variable(outer)


def write_at_once(txn: AsyncTransaction, writes: Mapping[bytes, bytes | None], new: Container[bytes] = ()) -> bool:
    """Put or delete (None) all pairs or none. If a key in `new` exists, the commit raises KeyExists.

    If that needs a request, as in a pessimistic or pipelined transaction, write nothing and return False.
    """
    return txn._write_at_once(writes, new)


async def write_in_order(txn: AsyncTransaction, writes: Mapping[bytes, bytes | None], new: Container[bytes]) -> None:
    """Like `write_at_once` in an optimistic transaction, after the operations that other tasks have started."""
    if not txn._lifecycle.token:
        await txn._wait()
    with txn._lifecycle:
        txn._writes.write_at_once(writes, new)


async def fits_one_request(txn: AsyncTransaction, pairs: Mapping[bytes, bytes]) -> bool:
    """Return True if a commit of only these pairs would be one request, according to the cached regions."""
    if len(pairs) == 1:
        return True
    backend = txn._backend
    keys = list(map(backend.codec.encode_key, pairs))
    if sum(map(len, keys)) + sum(map(len, pairs.values())) >= backend.prewrite_bytes:
        return False
    return len(await backend.group(keys, None, backend.call())) == 1


def require_one_request(txn: AsyncTransaction) -> None:
    """Let the commit raise TransactionAborted, before it locks a key, if it turns out to need several requests."""
    txn._writes.needs_one_request = True


async def commit_if_new(txn: AsyncTransaction) -> bool:
    """Commit `txn` now if it has inserted keys without reading them. Return True if it commits or has no such keys.

    Return False if a key exists or is locked, or if the commit was aborted, as by `require_one_request`. The caller
    must then read the keys. A read finds an existing key at once, whereas a second commit would wait for the key's lock
    or in its wait queue.
    """
    inserted = {key for key, flags in txn._buffer.flagged() if flags & MUST_NOT_EXIST}
    if not inserted:
        return True
    set_replaceable_keys(txn, inserted)
    try:
        await txn.commit()
    except (KeyExists, KeyLocked, TransactionAborted, WriteConflict) as error:
        if error.outcome is not Outcome.NOT_APPLIED:
            raise
        return False
    return True


async def was_committed(txn: AsyncTransaction, lost: CommitUndetermined) -> bool | None:
    """Find out whether a commit that raised `lost` was applied, and make that outcome final. Return None if unknown.

    The transaction's `outcome` and `commit_ts` are updated to match the result.
    """
    if txn.outcome is not Outcome.UNDETERMINED:
        return txn.outcome is Outcome.APPLIED
    if lost._primary is None or txn._id is None:
        return None
    backend, call = txn._backend, txn._backend.call()
    try:
        # A commit that has withdrawn goes on under a new id, which is not its start_ts.
        if commit_ts := await engine.end_transaction(backend, lost._primary, txn._id, call):
            txn._outcome, txn._commit_ts = Outcome.APPLIED, Timestamp(commit_ts)
            return True
        # Garbage collection may have removed the record of the commit.
        await engine.Visibility.of(backend).ensure(txn._id, call.backoffer.deadline)
    except TikvError:
        return None
    txn._outcome = Outcome.NOT_APPLIED
    return False


def write_all(txn: AsyncTransaction, writes: Mapping[bytes, bytes | None]) -> Coroutine[Any, Any, None]:
    """Like `txn.batch_put`, for pairs that are known to be bytes. None deletes a key."""
    return txn._write_all(writes)


def scan_all(txn: Reader, start: bytes, end: bytes, limit: int, batch_size: int) -> Coroutine[Any, Any, list[Pair]]:
    """Like `txn.scan`, but return a list. That saves a coroutine for each pair."""
    return drain(txn._scan(start, end, limit, False, False, batch_size))


def scan_pages(txn: Reader, start: bytes, end: bytes, batch_size: int) -> Pages:
    """Like `txn.scan`, but return the pages. None is read ahead, so the caller may stop at any time."""
    return txn._scan(start, end, None, False, False, batch_size)


async def append_entry(txn: AsyncTransaction, queue: bytes, value: bytes) -> None:
    """Write an entry to the `queue` of a log; see `state.appends`."""
    if not txn._lifecycle.token:
        await txn._wait()
    with txn._lifecycle:
        appends = txn._conditions.get(Appends)
        if not isinstance(appends, Appends):
            appends = txn._conditions[Appends] = Appends(txn.id)
        await txn._writes.write_unshared(appends.new_key(queue, value), value)


async def note_scanned(txn: AsyncTransaction, values: Mapping[bytes, bytes]) -> None:
    """Cache `values` that `txn` scanned before its first write, so that reading them by key needs no request."""
    # A pessimistic transaction reads the newest values, with locks.
    if not txn.is_pessimistic:
        (await txn._reads().reader()).keep(values)


def show_unchanged(txn: AsyncTransaction, key: bytes, value: bytes) -> None:
    """Make `txn` read `value` for `key`, without writing it. This is for a value that was committed after start_ts.

    The caller must hold a lock that keeps other transactions from changing the key.
    """
    txn._buffer.show(key, value)


def guard_read(txn: AsyncTransaction, key: bytes, owner: bytes) -> None:
    """Declare that `key` only changes together with `owner`, so that a commit that locks `owner` need not check `key`.

    The caller has just read `key`. If that read returned the transaction's own write, it says nothing about the stored
    key, and the call has no effect.
    """
    if txn._writes.log is not None and not has_written(txn, key):
        txn._writes.log.note_owner(key, owner)


def note_presence(txn: AsyncTransaction, key: bytes, *, exists: bool) -> None:
    """Make a serializable commit check that `key` still `exists` or not, as a read through `snapshot_at` found."""
    if txn._writes.log is not None:
        txn._writes.log.note_presence(key, exists)


def note_later_read(txn: AsyncTransaction) -> None:
    """Record that a serializable transaction has read at a newer timestamp, under the protection of its locks.

    The result may be inconsistent with the reads at start_ts. A commit checks those reads anyway, and after this call a
    rollback checks them too.
    """
    if txn._writes.log is not None:
        txn._writes.log.has_later_reads = True


def note_expiry(txn: AsyncTransaction, key: bytes, ts: int) -> None:
    """Require a serializable transaction to commit below `ts`, when the value read for `key` expires."""
    if txn._writes.log is not None:
        txn._writes.log.note_expiry(key, ts)


def conditions_of(txn: AsyncTransaction) -> dict[object, Condition]:
    """Return the commit conditions of `txn` by owner. Each owner may add, replace and remove its own condition."""
    return txn._conditions


# --- metrics, traces and logs -----------------------------------------------------------------------------------------


def is_observed(txn: Reader) -> bool:
    """Return True if the calls of a transaction or snapshot are recorded."""
    return txn._is_observed


def record_call[T](
    txn: Reader, method: str, facts: Mapping[str, object], work: Callable[..., Coroutine[Any, Any, T]], *args: object
) -> Coroutine[Any, Any, T]:
    """Return `work(*args)` as a recorded call of an observed transaction or snapshot."""
    telemetry = txn._backend.shared[Telemetry]
    start_ts = txn._start_ts if isinstance(txn, AsyncTransaction) else txn._known_ts()
    return telemetry.call(method, {**facts, "start_ts": start_ts}, work, *args)


def telemetry_of(db: AsyncTransactionClient) -> Telemetry | None:
    """Return the `Telemetry` that records the calls of `db`, or None if the client is not observed."""
    return db._connection.telemetry


def note_source(txn: AsyncTransaction, values: object) -> None:
    """Record that `txn` has written all items of the iterable `values`; see `calls.iterators`."""
    txn._note_source(values)


# --- portions ---------------------------------------------------------------------------------------------------------


async def flush_portion(txn: AsyncTransaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Send writes to the stores now. None deletes. Raises UnsupportedByServer before TiKV 8.0.

    Unlike `put`, this takes empty values. Only the transaction's own reads would mistake them for deletions.
    """
    with txn._lifecycle:
        for key, value in writes.items():
            txn._buffer.delete(key) if value is None else txn._buffer.put(key, value)
        await txn._writes.flush()
