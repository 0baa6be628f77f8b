# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   Transaction from client/txn/transaction.py:AsyncTransaction
"""The blocking transaction. Each method runs the coroutine of its asyncio version in the calling thread."""

from collections.abc import Iterable, Mapping
from threading import get_ident
from types import TracebackType

from pytikv.client.blocking_base import listed
from pytikv.client.missing_methods import HasNoSet
from pytikv.client.scans import Scans
from pytikv.client.txn.state.lifecycle import OPEN
from pytikv.client.txn.state.savepoint import Savepoint
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import ClientClosed, Outcome
from pytikv.rt.caller import CallerRuntime
from pytikv.types import Timestamp


class Transaction(Scans[AsyncTransaction], HasNoSet):
    """Reads one consistent state and writes all its keys or none. Made by `TransactionClient.begin`.

    Keys and values are bytes. A range `[start, end)` excludes its end; None or `b""` means no limit. Only one thread at
    a time may use it.
    """

    __slots__ = ("__weakref__", "_core", "_rt")

    def __init__(self, core: AsyncTransaction, rt: CallerRuntime) -> None:
        """Use `begin` of a client instead: this is for the library itself."""
        self._core = core
        self._rt = rt

    def __repr__(self) -> str:
        return repr(self._core).replace("Async", "", 1)

    def __enter__[Txn: Transaction](self: Txn) -> Txn:
        self._core._enter_block(get_ident())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        core = self._core
        try:
            commits = error is None and core._lifecycle.state is OPEN
            self._rt.run(core.commit() if commits else core.__aexit__(kind, error, traceback))
        except ClientClosed:
            core._end_unsent()
            if error is None:
                raise

    @property
    def start_ts(self) -> Timestamp:
        """The transaction's read timestamp. Raises InvalidArgument before the transaction begins."""
        return self._core.start_ts

    @property
    def id(self) -> Timestamp:
        """The `start_ts` under which watches and locks report this transaction.

        The id is final only after the commit, because a commit that waits for a pessimistic lock may take a new id. It
        can differ from `start_ts`, for example in a retry that has locked its rows. Raises InvalidArgument before the
        transaction begins.
        """
        return self._core.id

    @property
    def commit_ts(self) -> Timestamp | None:
        """The timestamp of the writes, or None if the transaction is not committed or wrote nothing."""
        return self._core.commit_ts

    @property
    def outcome(self) -> Outcome:
        """Whether the writes were applied: NOT_APPLIED until the transaction is committed."""
        return self._core.outcome

    @property
    def is_open(self) -> bool:
        """Whether the transaction has begun and not ended."""
        return self._core.is_open

    @property
    def is_pessimistic(self) -> bool:
        """Whether the transaction locks keys when it writes them."""
        return self._core.is_pessimistic

    @property
    def is_pipelined(self) -> bool:
        """Whether the transaction sends writes to the stores while it runs."""
        return self._core.is_pipelined

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""
        return self._rt.run(self._core.get(key))

    def batch_get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the pairs of those keys that exist, in the order of `keys` and without duplicates."""
        return self._rt.run(self._core.batch_get(listed(keys)))

    def put(self, key: bytes, value: bytes) -> None:
        """Write a pair. A pessimistic transaction locks the key first, and raises the errors of `lock_keys`.

        Raises TransactionTooLarge. Some other clients read an empty value as a missing key, and pipelined transactions
        refuse empty values.
        """
        # By hand: a write that is only buffered needs no runtime.
        core = self._core
        if self._rt.is_closed or not core._put_at_once(key, value):
            self._rt.run(core.put(key, value))

    def insert(self, key: bytes, value: bytes) -> None:
        """Write a pair whose key must not exist. Otherwise like `put`.

        Raises KeyExists at the commit, or at once if the transaction is pessimistic or has written the key.
        """
        self._rt.run(self._core.insert(key, value))

    def delete(self, key: bytes) -> None:
        """Delete a key. The key need not exist. A pessimistic transaction locks the key, as in `put`."""
        self._rt.run(self._core.delete(key))

    def batch_put(self, pairs: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]]) -> None:
        """Write several pairs like `put`, given as a mapping or an iterable of (key, value).

        If a key is repeated, its last value is written. If one pair is refused, none is written, unless the transaction
        is pipelined. A pessimistic transaction locks all keys together.
        """
        self._rt.run(self._core.batch_put(listed(pairs)))

    def batch_delete(self, keys: Iterable[bytes]) -> None:
        """Delete keys. They need not exist. Otherwise like `batch_put`."""
        self._rt.run(self._core.batch_delete(listed(keys)))

    def delete_range(self, start: bytes | None, end: bytes | None) -> None:
        """Delete all keys of `[start, end)`, including those that this transaction has written.

        The call equals a scan of the keys and a `batch_delete`. If it fails, it deletes nothing. If another transaction
        inserts a key into the range meanwhile, the commit of a serializable transaction raises ReadConflict. With other
        isolation levels, that key survives.

        None is no limit. Raises TransactionTooLarge if the keys exceed `max_txn_bytes`. Raises InvalidArgument if `end`
        is empty or below `start`, in a pipelined transaction, and with `strict` if a key belongs to a table that this
        process declares.
        """
        self._rt.run(self._core.delete_range(start, end))

    def delete_prefix(self, prefix: bytes) -> None:
        """Delete all keys that begin with `prefix`, which must not be empty. Otherwise like `delete_range`."""
        self._rt.run(self._core.delete_prefix(prefix))

    def savepoint(self) -> Savepoint:
        """Return a savepoint for `with` or `async with`. An exception that leaves the block undoes the block's writes.

        The savepoint's `rollback()` undoes the writes without an exception. Keys that were locked stay locked. If a
        rollback undoes a write of an asyncio task outside the block, the commit raises InvalidArgument. Pipelined
        transactions have no savepoints.
        """
        return self._core.savepoint()

    def assert_exists(self, key: bytes) -> None:
        """Let the stores check at the commit that a key existed before this transaction wrote it.

        If not, the commit raises AssertionFailed. Raises InvalidArgument if the key was not written, or the option
        `assertions` is off.
        """
        self._core.assert_exists(key)

    def assert_not_exists(self, key: bytes) -> None:
        """Like `assert_exists`, but the key must not have existed.

        Use `insert` instead for a key that may legitimately exist.
        """
        self._core.assert_not_exists(key)

    def lock_keys(self, keys: Iterable[bytes], *, wait: float | None = None, shared: bool = False) -> None:
        """Keep other transactions from writing `keys` until this transaction ends.

        A pessimistic transaction locks the keys now. `wait` is the longest wait for another transaction's lock, in
        seconds: with 0 the call raises KeyLocked at once, and with None it waits until its timeout. With `shared`,
        other transactions may take shared locks on the same keys. A transaction's first lock cannot be shared.

        Raises KeyLocked, LockTimeout (the transaction stays usable), Deadlock, TransactionAborted. Stores do not detect
        a deadlock that involves shared locks, so the waiting transactions get LockTimeout instead.

        An optimistic transaction sends nothing now. Its commit raises WriteConflict if another transaction wrote one of
        the keys.
        """
        self._rt.run(self._core.lock_keys(listed(keys), wait=wait, shared=shared))

    def get_for_update(self, key: bytes, *, wait: float | None = None, only_if_exists: bool = False) -> bytes | None:
        """Lock a key and return its value.

        A pessimistic transaction returns the newest value, and an optimistic transaction the value at `start_ts`.

        With `only_if_exists`, a missing key is not locked (pessimistic only). Otherwise like `lock_keys`.
        """
        return self._rt.run(self._core.get_for_update(key, wait=wait, only_if_exists=only_if_exists))

    def batch_get_for_update(
        self, keys: Iterable[bytes], *, wait: float | None = None, only_if_exists: bool = False
    ) -> dict[bytes, bytes]:
        """Like `get_for_update` for many keys. Return the pairs of those that exist, in the order of `keys`.

        With `only_if_exists`, each missing key costs a round trip until the transaction has its first lock. If
        thousands of keys may be missing, lock another key first.
        """
        return self._rt.run(self._core.batch_get_for_update(listed(keys), wait=wait, only_if_exists=only_if_exists))

    def exists_for_update(self, key: bytes, *, wait: float | None = None) -> bool:
        """Lock a key and return whether it exists, without reading its value. Otherwise like `get_for_update`."""
        return self._rt.run(self._core.exists_for_update(key, wait=wait))

    def commit(self) -> None:
        """Make all writes visible at once, at `commit_ts`. Without writes, nothing is sent.

        The transaction ends in any case. If the commit raises WriteConflict, ReadConflict, KeyExists, KeyLocked,
        TransactionAborted, AssertionFailed or TransactionTooLarge, nothing was written. After CommitUndetermined, read
        the data before you repeat the transaction.
        """
        self._rt.run(self._core.commit())

    def rollback(self) -> None:
        """Discard the writes and release the locks. Does nothing if the transaction has ended or never began.

        If the client is closed, the locks expire instead. A pessimistic serializable transaction raises ReadConflict
        after the rollback if its reads did not come from one consistent state, unless the caller is handling a
        retryable error.
        """
        # By hand: a closed runtime runs nothing, but the transaction must end.
        try:
            self._rt.run(self._core.rollback())
        except ClientClosed:
            self._core._end_unsent()
