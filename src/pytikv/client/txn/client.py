"""The asyncio client for transactions: begins transactions and snapshots, and retries them.

Any number of tasks of one event loop may share a client; the calls of a transaction run in order. `with_options`
returns another client and does not affect transactions that have begun.

`close` waits up to `timeout` for the background work of committed transactions. Transactions that are still open cannot
be used any more, and their locks expire.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Self

from pytikv.calls.current import deadline, end_of_call, seconds_of_call
from pytikv.client.arguments import check_barrier_ttl, check_count, check_key, check_value
from pytikv.client.base import PING_KEY
from pytikv.client.batch_result import MAX_BYTES
from pytikv.client.missing_methods import NeedsTransaction
from pytikv.client.observed import recorded
from pytikv.client.txn import engine, one_line_calls
from pytikv.client.txn.admin.facade import AsyncAdministration
from pytikv.client.txn.backend.interface import STOP_SAFE_TIMESTAMP, WATCHES, TxnBackend, open_txn_backend
from pytikv.client.txn.batches.record_batches import AsyncBatchWriter
from pytikv.client.txn.factories import PLAIN, Factories
from pytikv.client.txn.options import TxnOptions, read_options, txn_options, usual_options
from pytikv.client.txn.retries.arguments import NOT_GIVEN, check_keywords, shows_none
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.retries.scheduler import Scheduler
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.state.nesting import check_key_read, check_key_write
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import ClientClosed, WrongType
from pytikv.observe.telemetry import Telemetry
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig, view_options
from pytikv.types import MAX_TIMESTAMP, Timestamp

if TYPE_CHECKING:
    from typing import Unpack

    from pytikv.client.option_types import ViewOptions
    from pytikv.client.txn.option_types import SnapshotOptions, TransactionOptions
    from pytikv.client.watch.changes import Change
    from pytikv.client.watch.watch import AsyncWatch
    from pytikv.settings.url import Target


async def _open_with_engine(rt: Runtime, target: Target, config: ClientConfig) -> TxnBackend:
    engine.load()
    return await open_txn_backend(rt, target, config)


class AsyncTransactionClient(AsyncAdministration, NeedsTransaction):
    """Begins transactions and snapshots. Open it with `connect`, close it with `close` or an `async with` statement.

    Keys and values are bytes. A range `[start, end)` excludes its end; None or `b""` means no limit. With API v2, keys
    of transactions and of `AsyncRawClient` are separate.
    """

    __slots__ = ("_factories",)
    _factories: Factories
    _VIEW_OPTIONS = view_options("all")
    _open_backend = staticmethod(_open_with_engine)

    def _observe(self, telemetry: Telemetry | None) -> None:
        if telemetry is None:
            self._factories = PLAIN
        else:
            from pytikv.client.txn.observed import OBSERVED

            self._backend.shared[Telemetry] = telemetry
            self._factories = OBSERVED

    def _begin_work(self, backend: TxnBackend) -> None:
        if backend.config.gc_interval is not None:
            from pytikv.client.txn.admin.gc import start_collections

            self._connection.collector = start_collections(backend, backend.config.gc_interval)

    async def _finish(self, backend: TxnBackend) -> None:
        if feeds := list(backend.shared.get(WATCHES) or ()):
            await backend.rt.gather(*(feed.close(ClientClosed("the client was closed")) for feed in feeds))
        if (stop := backend.shared.get(STOP_SAFE_TIMESTAMP)) is not None:
            stop()
        if (scheduler := backend.shared.get(Scheduler)) is not None:
            scheduler.close()
        engine.SharedCommits.of(backend).close()
        engine.Heartbeats.of(backend).close()
        await engine.Background.of(backend).drain(backend.rt.now() + backend.config.timeout)

    def _refuse_work(self, backend: TxnBackend) -> None:
        engine.Background.of(backend).close()

    def with_options(
        self,
        *,
        timeout: float | None = None,
        replica_read: str | None = None,
        priority: str | None = None,
        **options: Unpack[ViewOptions],
    ) -> Self:
        """Return a client with other options that shares the connections. None keeps an option.

        Further options: service_class, rpc_timeout, match_labels, request_source, resource_group, resource_group_tag,
        batch_concurrency, share_requests, sync, isolation, causal, max_entry_bytes, max_txn_bytes, strict, disk_full.
        `service_class` is an alternative to `timeout`. Raises ConfigError.
        """
        return self._view({"timeout": timeout, "replica_read": replica_read, "priority": priority, **options})

    def begin(self, pessimistic: bool = False, **options: Unpack[TransactionOptions]) -> AsyncTransaction:
        """Return a transaction.

        In an `async with` statement the transaction commits at the end and rolls back on an exception.
        Otherwise await the transaction, and call its `commit` or `rollback`. `options` are the fields of `TxnOptions`.
        Raises WrongType, InvalidArgument. The timestamp is fetched when the transaction is entered or awaited.
        """
        txn = self._factories.transaction(self._backend, self._txn_options(pessimistic, options))
        txn._connection = self._connection
        return txn

    def _txn_options(self, pessimistic: bool, options: Mapping[str, Any]) -> TxnOptions:
        """Return the options for the arguments of `begin`. Raises WrongType, InvalidArgument."""
        config = self._backend.config
        if pessimistic is False and not options:
            return usual_options(config.isolation, config.causal, config.max_entry_bytes, config.max_txn_bytes)
        defaults = {
            "isolation": config.isolation,
            "causal": config.causal,
            "max_entry_bytes": config.max_entry_bytes,
            "max_txn_bytes": config.max_txn_bytes,
        }
        return txn_options({**defaults, "pessimistic": pessimistic, **options})

    @shows_none
    async def run[*Ts, T](
        self,
        fn: Callable[[AsyncTransaction, Unpack[Ts]], Awaitable[T]],
        *args: *Ts,
        attempts: int | None = NOT_GIVEN,
        pessimistic: bool = False,
        **options: Unpack[TransactionOptions],
    ) -> T:
        """Await `fn(txn, *args)` in a transaction, commit, and return the function's result.

        After a retryable error, such as a conflict, `fn` is called again with a new transaction. It must therefore have
        no side effects that cannot be repeated. Conflicting transactions wait for each other in the order of their
        arrival. New attempts start until `timeout` has passed, or up to `attempts` times, and then the last error is
        raised. A running attempt is never interrupted.

        A commit whose response was lost is not retried: `run` raises CommitUndetermined. `options` are the fields of
        `TxnOptions`.
        """
        if not callable(fn):
            raise WrongType(f"run needs an async function, fn(txn, *args), not {type(fn).__name__}")
        if options or pessimistic or attempts is not NOT_GIVEN:
            strict = self.config.strict
            check_keywords(fn, args, options, strict, attempts=attempts, pessimistic=pessimistic or NOT_GIVEN)
        attempts = None if attempts is NOT_GIVEN else attempts
        wanted = self._txn_options(pessimistic, options)
        tries = self._factories.attempts(self._backend, attempts)
        return await run_retried(self._factories.retried, self._backend, fn, args, tries, lambda: wanted)

    def _attempts(self, limit: int | None) -> Attempts:
        return self._factories.attempts(self._backend, limit)

    def _run[T](
        self, fn: Callable[..., Awaitable[T]], args: tuple[Any, ...], tries: Attempts, options: Callable[[], TxnOptions]
    ) -> Coroutine[Any, Any, T]:
        """Like `run`, but call `options()` before each attempt to get that attempt's options."""
        return run_retried(self._factories.retried, self._backend, fn, args, tries, options)

    def snapshot(self, ts: int | None = None, **options: Unpack[SnapshotOptions]) -> AsyncSnapshot:
        """Return a read-only snapshot of the data at the timestamp `ts`. `options` are the fields of `ReadOptions`.

        If `ts` is None, the snapshot takes a new timestamp at its first read, or at `await db.snapshot()`. With `2**64
        - 1`, it reads the newest value of single keys without asking PD for a timestamp.

        Raises WrongType, InvalidArgument. Reads raise InvalidArgument for a timestamp in the future, and SnapshotTooOld
        if garbage collection removed the data.
        """
        if ts is not None:
            check_count("ts", ts, high=MAX_TIMESTAMP)
        snapshot = self._factories.snapshot(self._backend, ts, read_options(options))
        snapshot._connection = self._connection
        return snapshot

    async def get(self, key: bytes) -> bytes | None:
        """Return the newest value of `key`, or None if it does not exist. Each call reads a new snapshot.

        Raises InvalidArgument inside the block of a transaction, whose writes it would miss.
        """
        check_key(key)
        check_key_read(self._backend)
        backend = self._backend
        if self._factories is PLAIN and backend.fast_writes is not None:
            # A snapshot would only add records and the protection from an embedded store's collection.
            ts = await backend.read_timestamp(end_of_call(backend.rt.now(), backend.config))
            return await engine.SnapshotReader(backend, ts, one_line_calls.UNCACHED).get(key)
        value: bytes | None = await one_line_calls.read(self, lambda snapshot: snapshot.get(key))
        return value

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a pair in a transaction of its own. Conflicts are retried, so the last write wins.

        To write a value that depends on a read, use `run`. Raises TransactionTooLarge, CommitUndetermined, and
        InvalidArgument inside the block of a transaction, whose rollback would not undo the write.
        """
        check_key(key)
        check_value(value)
        check_key_write(self._backend, "put")
        await one_line_calls.write(self, lambda txn, key: txn.put(key, value), key)

    async def delete(self, key: bytes) -> None:
        """Delete a key in a transaction of its own. The key need not exist. Otherwise like `put`."""
        check_key(key)
        check_key_write(self._backend, "delete")
        await one_line_calls.write(self, lambda txn, key: txn.delete(key), key)

    def batch(
        self, *, max_items: int | None = None, max_bytes: int = MAX_BYTES, concurrency: int = 8
    ) -> AsyncBatchWriter:
        """Return a batch writer for the records of tables (`pytikv.model.batch`). Use it in a `with` statement.

        If some records fail, the others are still written, and the end of the block raises IncompleteWrite, whose
        `result` lists the errors. The writer flushes when it has collected `max_items` records or `max_bytes` bytes,
        and runs up to `concurrency` transactions at once.
        """
        return AsyncBatchWriter(self, max_items=max_items, max_bytes=max_bytes, concurrency=concurrency)

    def watch(
        self,
        prefix: bytes | None = None,
        *,
        start: bytes | None = None,
        end: bytes | None = None,
        start_ts: int | None = None,
        ordered: bool = True,
        keep: str | None = None,
        keep_ttl: int | timedelta = 86_400,
        progress: float | None = None,
        buffer_bytes: int = 64 << 20,
        skip_source: int | None = None,
        api_v1: bool = False,
        any_version: bool = False,
    ) -> AsyncWatch[Change]:
        """Return the committed changes of the keys with `prefix`, or of `[start, end)`, for a `with` statement.

        Each change comes once, and whole transactions come in commit order. The stores do not report garbage
        collection, `unsafe_destroy_range`, and transactions with a `txn_source` above 255.

        Args:
            prefix: the beginning of the keys. Without a prefix or a range, all keys are watched.
            start: the first key.
            end: the end of the range, which is excluded.
            start_ts: deliver the changes after this timestamp, such as a snapshot's `ts` or a stored `resume_ts`. None:
                after the beginning of the watch. A Unix time is refused.
            ordered: with False, each change comes as soon as it is committed, and only each key is in order.
            keep: the name of a GC barrier that keeps the changes until they are confirmed with `done`. Each reader in
                a keyspace needs its own name. The barrier is no stored position: pass `start_ts` to continue.
            keep_ttl: how long the barrier stays after the watch has ended, in seconds or as a timedelta.
            progress: `transactions` returns a progress mark after so many seconds without a change.
            buffer_bytes: the memory for changes that were not read yet. A larger backlog stays in the stores, and is
                sorted in a temporary file when it is fetched. If `ordered`, a transaction may take 8 times as much.
            skip_source: leave out the transactions that have this `txn_source`, from 1 to 255.
            api_v1: allow a store with API v1. There, a raw put into a watched region can crash TiKV.
            any_version: allow the versions of TiKV that a watch can crash, for builds that have the fix.

        Raises InvalidArgument, UnsupportedByServer, and SnapshotTooOld if `start_ts` is below the GC safe point, or
        before an `unsafe_destroy_range` or a restore in the watched keys.
        """
        from pytikv.client.txn.watching import new_watch

        return new_watch(
            self._connection,
            self._backend,
            prefix,
            start,
            end,
            start_ts=start_ts,
            ordered=ordered,
            keep=keep,
            keep_ttl=check_barrier_ttl("keep_ttl", keep_ttl),
            progress=progress,
            buffer_bytes=buffer_bytes,
            skip_source=skip_source,
            api_v1=api_v1,
            any_version=any_version,
        )

    @recorded
    async def ping(self) -> None:
        """Check that PD and the store of one region respond, for a readiness probe. Nothing is written.

        Raises the error that an ordinary read would get, after `timeout` or at the deadline. Other stores may be down
        although this call succeeds.
        """
        with deadline(seconds_of_call(self.config)):
            await AsyncSnapshot(self._backend, None, read_options({})).get(PING_KEY)

    @recorded
    async def current_timestamp(self) -> Timestamp:
        """Return a new timestamp from PD, larger than all earlier timestamps."""
        return await self._backend.timestamp(self._deadline())

    @recorded
    async def safe_timestamp(self) -> Timestamp:
        """Return the newest timestamp that every replica can serve, for `snapshot(ts, stale_read=True)`.

        The timestamp lags behind the present, so such a snapshot may lack this client's own latest commits. It never
        decreases. Stores that do not respond are ignored. The first call asks the stores. Later calls return at once,
        because the client refreshes the timestamp in the background while it is in use. Raises ConnectionFailed if no
        store responds, and DeadlineExceeded if none has a safe timestamp yet.
        """
        return await self._backend.safe_timestamp(self._deadline())
