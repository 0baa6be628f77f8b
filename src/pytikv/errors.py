"""The errors of pytikv. `TikvError` is the base class of them all.

Every error has three attributes:

* `code`: a stable short name for logs and metrics, such as ``"DeadlineExceeded"``.
* `retryable`: whether doing the same thing again, later, can succeed.
* `outcome`: whether the write was applied. `Outcome.NOT_APPLIED`: nothing was changed. `Outcome.APPLIED`: the change
  was made. `Outcome.UNDETERMINED`: the request may or may not have taken effect; read before acting.

`outcome` tells whether a retry is *safe*, `retryable` whether a retry is *useful*. Reads always carry NOT_APPLIED.

Invariants: every class below `TikvError` can be pickled. Keys are shown escaped, or not at all after
`redact_keys(True)`. The public tree is a contract; add to it, never rename.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final


class Outcome(enum.Enum):
    """Whether the write was applied."""

    NOT_APPLIED = "not_applied"
    APPLIED = "applied"
    UNDETERMINED = "undetermined"


_redact = False


def redact_keys(on: bool) -> None:
    """Hide keys in errors and profiles from now on, for the whole process.

    The errors of tables then also hide the values that they quote. Logs, spans and metrics hide both by default.
    """
    global _redact
    _redact = on


def are_keys_redacted() -> bool:
    """Return what `redact_keys` has set. For the library itself."""
    return _redact


def format_key(key: bytes, limit: int = 64) -> str:
    """Return `key` readable for a message: escaped and cut after `limit` bytes, or ``?`` when keys are redacted.

    >>> format_key(b"user_1")
    "b'user_1'"
    """
    if _redact:
        return "?"
    return repr(key) if len(key) <= limit else f"{key[:limit]!r}... ({len(key)} bytes)"


_ARGS: Final = vars(BaseException)["args"]
_SUFFIXES: Final = {outcome: f" [outcome: {outcome.value}]" for outcome in Outcome}


class TikvError(Exception):
    """Base class of all errors of pytikv."""

    code: str = "TikvError"
    retryable: bool = False
    outcome: Outcome = Outcome.NOT_APPLIED
    _quotes_values: bool = True
    """Whether the text can quote a value, and so stays out of logs and spans; see `observe.redaction`."""
    _redactions: tuple[tuple[str, str], ...] = ()
    """Parts of the text, each with what logs and spans show in its place."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if "code" not in cls.__dict__:
            cls.code = cls.__name__

    def __init__(self, message: str = "", *, outcome: Outcome | None = None, retryable: bool | None = None) -> None:
        super().__init__(message)
        if isinstance(message, str) and message.endswith("]"):
            self.args = (message,)
        if outcome is not None:
            self.outcome = outcome
        if retryable is not None:
            self.retryable = retryable

    # Type checkers know `args` as a plain attribute, which a property cannot override.
    if not TYPE_CHECKING:

        @property
        def args(self) -> tuple[Any, ...]:
            """The message. It ends with the outcome if that is not the default of the class.

            Task queues such as Celery send only the class and `args`, and the constructor reads the outcome from there.
            """
            args: tuple[Any, ...] = _ARGS.__get__(self)
            if self.outcome is type(self).outcome or not args or not isinstance(args[0], str):
                return args
            return (args[0] + _SUFFIXES[self.outcome], *args[1:])

        @args.setter
        def args(self, args: tuple[Any, ...]) -> None:
            for outcome, suffix in _SUFFIXES.items():
                if args and isinstance(args[0], str) and args[0].endswith(suffix):
                    self.outcome = outcome
                    args = (args[0].removesuffix(suffix), *args[1:])
                    break
            _ARGS.__set__(self, args)

    def __reduce__(self) -> tuple[Any, ...]:
        # Exception's own way calls the class with `args`, which loses keyword-only fields: restore the dict instead.
        return (_rebuild, (type(self), self.args, self.__dict__))


def _rebuild(cls: type[TikvError], args: tuple[Any, ...], state: dict[str, Any]) -> TikvError:
    error = cls.__new__(cls, *args)
    error.args = args
    error.__dict__.update(state)
    return error


# --- misuse -----------------------------------------------------------------------------------------------------------


class InvalidArgument(TikvError, ValueError):
    """An argument is malformed or out of range. Nothing was sent."""


class WrongType(InvalidArgument, TypeError):
    """An argument has the wrong type. Nothing was sent. Also a ValueError and a TypeError."""

    code = "InvalidArgument"


class ClientClosed(TikvError):
    """The client is closed, or was opened by the parent process."""

    _quotes_values = False


class UnsupportedByServer(TikvError):
    """The store lacks this feature or has it switched off."""

    _quotes_values = False


class ConfigError(TikvError):
    """The configuration is wrong or does not fit the cluster. The message names the option and the remedy."""

    _quotes_values = False


class IncompleteWrite(TikvError):
    """A batch or load has not written all its items.

    `result` is the `BatchResult` or the `LoadReport`. The outcome is UNDETERMINED if some items may have been written.
    """

    def __init__(self, message: str = "", *, result: Any = None, outcome: Outcome | None = None) -> None:
        super().__init__(message, outcome=outcome)
        self.result = result


# --- the way to the data ----------------------------------------------------------------------------------------------


class ConnectionFailed(TikvError, ConnectionError):
    """A connection could not be opened, or it broke. The message names the address and the reason."""

    retryable = True
    _quotes_values = False


class DeadlineExceeded(TikvError, TimeoutError):
    """The call took too long. The message contains the last causes."""

    retryable = True
    _quotes_values = False


class Overloaded(TikvError):
    """The store, or a limit of this client, refuses more requests at the moment."""

    retryable = True
    _quotes_values = False


class CircuitOpen(Overloaded):
    """The circuit breaker of a store or PD member is open, because too many requests failed or were slow. Nothing was
    sent.

    `address` is `host:port`. `retry_in_s` is the number of seconds until the next test request, or 0 if a test request
    is running.
    """

    def __init__(self, message: str = "", *, address: str = "", retry_in_s: float = 0.0) -> None:
        super().__init__(message)
        self.address = address
        self.retry_in_s = retry_in_s


class RegionUnavailable(TikvError):
    """No replica of the key's region could serve the request in time."""

    retryable = True
    _quotes_values = False


class ServerError(TikvError):
    """The server returned an error that has no class of its own. The message is the server's."""

    _quotes_values = False


class BatchError(TikvError):
    """Some keys of a batch failed. `failed` maps each of these keys to its error; all other keys succeeded.

    Its outcome is NOT_APPLIED only if no key of the batch was written.
    """

    _quotes_values = False

    def __init__(self, message: str = "", *, failed: Mapping[bytes, TikvError] | None = None) -> None:
        super().__init__(message)
        if failed is None:
            # The error is rebuilt from its `args`. An empty `failed` would say that all keys are done.
            return
        self.failed = dict(failed)
        outcomes = {error.outcome for error in self.failed.values()}
        self.outcome = outcomes.pop() if len(outcomes) == 1 else Outcome.UNDETERMINED
        self.retryable = all(error.retryable for error in self.failed.values())


# --- transactions -----------------------------------------------------------------------------------------------------


class TransactionError(TikvError):
    """Base class of all errors of transactions. `key` is the key concerned, or None if it is not known."""

    _quotes_values = False

    def __init__(
        self,
        message: str = "",
        *,
        key: bytes | None = None,
        outcome: Outcome | None = None,
        retryable: bool | None = None,
    ) -> None:
        super().__init__(message, outcome=outcome, retryable=retryable)
        self.key = key


class WriteConflict(TransactionError):
    """Another transaction wrote the key after this transaction began. Run the whole transaction again.

    `start_ts` belongs to this transaction, `conflict_start_ts` and `conflict_commit_ts` to the other transaction; they
    are 0 if the store did not name them. `reason` is the store's name for the kind of conflict, such as
    ``"Optimistic"``, or empty.
    """

    retryable = True

    def __init__(
        self,
        message: str = "",
        *,
        key: bytes | None = None,
        start_ts: int = 0,
        conflict_start_ts: int = 0,
        conflict_commit_ts: int = 0,
        reason: str = "",
    ) -> None:
        super().__init__(message, key=key)
        self.start_ts = start_ts
        self.conflict_start_ts = conflict_start_ts
        self.conflict_commit_ts = conflict_commit_ts
        self.reason = reason


class ReadConflict(WriteConflict):
    """Another transaction changed what this serializable transaction has read. Run the whole transaction again.

    `key_range` is `(start, end)` if the read was a scan, otherwise None. `key` is the key that changed, or None if the
    scan was too large to tell. `table` and `index` are the names of what the key belongs to, or None.
    """

    def __init__(
        self,
        message: str = "",
        *,
        key: bytes | None = None,
        start_ts: int = 0,
        conflict_start_ts: int = 0,
        key_range: tuple[bytes, bytes] | None = None,
        table: str | None = None,
        index: str | None = None,
    ) -> None:
        super().__init__(message, key=key, start_ts=start_ts, conflict_start_ts=conflict_start_ts)
        self.key_range = key_range
        self.table = table
        self.index = index


class KeyExists(TransactionError):
    """An insert failed, because `key` already exists."""


class KeyLocked(TransactionError):
    """Another transaction holds the key, and the caller did not want to wait.

    `lock_ts` is the start_ts of that transaction, 0 if it is not known. A pessimistic transaction stays usable.
    """

    retryable = True

    def __init__(self, message: str = "", *, key: bytes | None = None, lock_ts: int = 0) -> None:
        super().__init__(message, key=key)
        self.lock_ts = lock_ts


class LockTimeout(TransactionError):
    """The lock did not become free in time. The transaction stays usable. `lock_ts` is the same as in KeyLocked."""

    retryable = True

    def __init__(self, message: str = "", *, key: bytes | None = None, lock_ts: int = 0) -> None:
        super().__init__(message, key=key)
        self.lock_ts = lock_ts


@dataclasses.dataclass(frozen=True, slots=True)
class WaitForEntry:
    """One wait in a deadlock: the transaction `txn` waits for `key`, which `wait_for_txn` has locked.

    Transactions are identified by their start_ts. `key` is `b""` if the store did not name the key.
    """

    txn: int
    wait_for_txn: int
    key: bytes = b""
    resource_group_tag: bytes = b""


class Deadlock(TransactionError):
    """Transactions wait for each other in a cycle, and this one was chosen as the victim. Run it again.

    `wait_chain` lists the waits of the cycle; the last wait closed the cycle. `lock_ts` is the start_ts of the
    transaction that holds `key`.
    """

    retryable = True

    def __init__(
        self,
        message: str = "",
        *,
        key: bytes | None = None,
        lock_ts: int = 0,
        wait_chain: tuple[WaitForEntry, ...] = (),
    ) -> None:
        super().__init__(message, key=key)
        self.lock_ts = lock_ts
        self.wait_chain = wait_chain


class TransactionAborted(TransactionError):
    """Another client rolled the transaction back, usually because its locks expired."""

    retryable = True


class AssertionFailed(TransactionError):
    """A write asserted that its key exists, or that it does not exist, and the assertion was wrong.

    `start_ts` belongs to this transaction, `existing_start_ts` and `existing_commit_ts` to the version found, or are 0.
    """

    def __init__(
        self,
        message: str = "",
        *,
        key: bytes | None = None,
        start_ts: int = 0,
        existing_start_ts: int = 0,
        existing_commit_ts: int = 0,
    ) -> None:
        super().__init__(message, key=key)
        self.start_ts = start_ts
        self.existing_start_ts = existing_start_ts
        self.existing_commit_ts = existing_commit_ts


class SnapshotTooOld(TransactionError):
    """The timestamp lies below the GC safe point, so its data may be gone.

    Read at a newer timestamp, or use a longer GC life time."""


class TransactionTooLarge(TransactionError):
    """The transaction, or one of its entries, is too large. The write that exceeded the limit was not added."""

    _quotes_values = True


class CommitUndetermined(TransactionError):
    """The response to a commit was lost, so the commit may have happened.

    Read the data before you repeat the transaction.
    """

    outcome = Outcome.UNDETERMINED
    _primary: bytes | None = None
    """The transaction's primary key in wire form. The store records the outcome there."""


# --- watches ----------------------------------------------------------------------------------------------------------


class WatchBroken(TikvError):
    """A watch cannot go on without missing a change. The message names the reason and the remedy.

    All changes up to `resume_ts` were delivered, so a new watch can start there.
    """

    _quotes_values = False

    def __init__(self, message: str = "", *, resume_ts: int = 0) -> None:
        super().__init__(message)
        self.resume_ts = resume_ts


# --- storage ----------------------------------------------------------------------------------------------------------


class StorageError(TikvError):
    """Stored data is damaged, or the embedded store is full, read-only or open in another process."""

    _quotes_values = False
