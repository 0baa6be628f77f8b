# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   TransactionClient from client/txn/client.py:AsyncTransactionClient
"""The blocking transactional client. Each method runs the coroutine of its asyncio version in the calling thread
(`rt.caller`).

Any number of threads may share a client or a snapshot. A transaction serves one thread at a time, and a scan belongs to
the thread that iterates. `run` calls the program's own code, so it has its own loop, with the same retry rules
(`retries`).
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Self

from pytikv.client.batch_result import MAX_BYTES
from pytikv.client.missing_methods import NeedsTransaction
from pytikv.client.txn.admin.blocking import Administration
from pytikv.client.txn.batches.record_batches import BatchWriter
from pytikv.client.txn.blocking.snapshot import Snapshot
from pytikv.client.txn.blocking.transaction import Transaction
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.arguments import NOT_GIVEN, check_keywords, plain_result, shows_none
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.errors import WrongType
from pytikv.rt.locks import release_leaked
from pytikv.types import Timestamp

if TYPE_CHECKING:
    from typing import Unpack

    from pytikv.client.option_types import ViewOptions
    from pytikv.client.txn.option_types import SnapshotOptions, TransactionOptions
    from pytikv.client.watch.blocking import Watch
    from pytikv.client.watch.changes import Change

__all__ = ["Snapshot", "Transaction", "TransactionClient"]


class TransactionClient(Administration[AsyncTransactionClient], NeedsTransaction):
    """Begins transactions and snapshots. Open it with `connect`, close it with `close` or a `with` statement.

    Keys and values are bytes. A range `[start, end)` excludes its end; None or `b""` means no limit. With API v2, keys
    of transactions and of `RawClient` are separate. Any number of threads may share a client.
    """

    __slots__ = ()
    _CORE = AsyncTransactionClient

    def _run[T](
        self, fn: Callable[..., T], args: tuple[Any, ...], tries: Attempts, options: Callable[[], TxnOptions]
    ) -> T:
        """Like `run`, with options that are made for each attempt."""
        client = self._core
        rt, kind, backend = self._rt, client._factories.retried, client._backend
        tries.note_arguments(fn, args)
        try:
            tries.enter()
            while True:
                core = kind(backend, options())
                tries.begin(core)
                try:
                    rt.run(core._begin())
                    with Transaction(core, rt) as txn:
                        return plain_result(fn(txn, *args))
                except Exception as error:
                    if not tries.failed(error, core) or not rt.run(tries.wait(error)):
                        raise
        except BaseException as error:
            release_leaked(error)
            tries.note_raised(error)
            raise
        finally:
            try:
                tries.end()
            except BaseException as error:
                release_leaked(error)
                raise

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
        return type(self)(
            self._core.with_options(timeout=timeout, replica_read=replica_read, priority=priority, **options), self._rt
        )

    # By hand: a blocking transaction has its timestamp when this method returns.
    def begin(self, pessimistic: bool = False, **options: Unpack[TransactionOptions]) -> Transaction:
        """Return a transaction. In a `with` statement it commits at the end and rolls back on an exception.

        Otherwise call its `commit` or `rollback`. `options` are the fields of `TxnOptions`. Raises WrongType,
        InvalidArgument, and ConnectionFailed, DeadlineExceeded or ServerError if PD gives no timestamp.
        """
        rt, core = self._rt, self._core.begin(pessimistic, **options)
        rt.run(core._begin())
        return Transaction(core, rt)

    # By hand: `fn` is a plain function.
    @shows_none
    def run[*Ts, T](
        self,
        fn: Callable[[Transaction, Unpack[Ts]], T],
        *args: *Ts,
        attempts: int | None = NOT_GIVEN,
        pessimistic: bool = False,
        **options: Unpack[TransactionOptions],
    ) -> T:
        """Call `fn(txn, *args)` in a transaction, commit, and return its result.

        If an error says that a retry is safe and useful, the function is called again with a new transaction. `fn`
        must therefore do nothing else that cannot be repeated. Transactions that conflict wait for each other in the
        order of their arrival. New attempts start until `timeout`
        has passed, or up to `attempts` times; a running one is never cut short. Then the last error is raised. A commit
        whose response was lost is not retried: it raises CommitUndetermined. `options` are the fields of `TxnOptions`.
        """
        if not callable(fn):
            raise WrongType(f"run needs a function, fn(txn, *args), not {type(fn).__name__}")
        if options or pessimistic or attempts is not NOT_GIVEN:
            strict = self.config.strict
            check_keywords(fn, args, options, strict, attempts=attempts, pessimistic=pessimistic or NOT_GIVEN)
        attempts = None if attempts is NOT_GIVEN else attempts
        core = self._core
        wanted = core._txn_options(pessimistic, options)
        return self._run(fn, args, core._attempts(attempts), lambda: wanted)

    # By hand: a blocking snapshot has its timestamp when this method returns.
    def snapshot(self, ts: int | None = None, **options: Unpack[SnapshotOptions]) -> Snapshot:
        """Return the data as of the timestamp `ts`, to read only. `options` are the fields of `ReadOptions`.

        None is the present. `2**64 - 1` reads the newest value of single keys without a timestamp. Raises WrongType,
        InvalidArgument (also for a timestamp in the future). Reads raise SnapshotTooOld if garbage collection removed
        the data.
        """
        core = self._core.snapshot(ts, **options)
        self._rt.run(core._begin_alone())
        return Snapshot(core, self._rt)

    def get(self, key: bytes) -> bytes | None:
        """Return the newest value of `key`, or None if it does not exist. Each call reads a new snapshot.

        Raises InvalidArgument inside the block of a transaction, whose writes it would miss.
        """
        return self._rt.run(self._core.get(key))

    def put(self, key: bytes, value: bytes) -> None:
        """Write a pair in a transaction of its own. Conflicts are retried, so the last write wins.

        To write a value that depends on a read, use `run`. Raises TransactionTooLarge, CommitUndetermined, and
        InvalidArgument inside the block of a transaction, whose rollback would not undo the write.
        """
        self._rt.run(self._core.put(key, value))

    def delete(self, key: bytes) -> None:
        """Delete a key in a transaction of its own. The key need not exist. Otherwise like `put`."""
        self._rt.run(self._core.delete(key))

    def batch(self, *, max_items: int | None = None, max_bytes: int = MAX_BYTES, concurrency: int = 8) -> BatchWriter:
        """Return a batch writer for the records of tables (`pytikv.model.batch`). Use it in a `with` statement.

        If some records fail, the others are still written, and the end of the block raises IncompleteWrite, whose
        `result` lists the errors. The writer flushes when it has collected `max_items` records or `max_bytes` bytes,
        and runs up to `concurrency` transactions at once.
        """
        return BatchWriter(
            self._core.batch(max_items=max_items, max_bytes=max_bytes, concurrency=concurrency), self._rt
        )

    def watch(
        self,
        prefix: bytes | None = None,
        *,
        start: bytes | None = None,
        end: bytes | None = None,
        start_ts: int | None = None,
        ordered: bool = True,
        keep: str | None = None,
        keep_ttl: int | timedelta = 86400,
        progress: float | None = None,
        buffer_bytes: int = 64 << 20,
        skip_source: int | None = None,
        api_v1: bool = False,
        any_version: bool = False,
    ) -> Watch[Change]:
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
        # By hand: a blocking watch has begun when this method returns.
        from pytikv.client.watch.blocking import Watch

        core = self._core.watch(
            prefix,
            start=start,
            end=end,
            start_ts=start_ts,
            ordered=ordered,
            keep=keep,
            keep_ttl=keep_ttl,
            progress=progress,
            buffer_bytes=buffer_bytes,
            skip_source=skip_source,
            api_v1=api_v1,
            any_version=any_version,
        )
        return Watch(self._rt.run(core.__aenter__()), self._rt)

    def ping(self) -> None:
        """Check that PD and the store of one region respond, for a readiness probe. Nothing is written.

        Raises the error that an ordinary read would get, after `timeout` or at the deadline. Other stores may be down
        although this call succeeds.
        """
        self._rt.run(self._core.ping())

    def current_timestamp(self) -> Timestamp:
        """Return a new timestamp from PD, larger than all earlier timestamps."""
        return self._rt.run(self._core.current_timestamp())

    def safe_timestamp(self) -> Timestamp:
        """Return the newest timestamp that every replica can serve, for `snapshot(ts, stale_read=True)`.

        The timestamp lags behind the present, so such a snapshot may lack this client's own latest commits. It never
        decreases. Stores that do not respond are ignored. The first call asks the stores. Later calls return at once,
        because the client refreshes the timestamp in the background while it is in use. Raises ConnectionFailed if no
        store responds, and DeadlineExceeded if none has a safe timestamp yet.
        """
        return self._rt.run(self._core.safe_timestamp())
