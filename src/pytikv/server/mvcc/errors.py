"""Errors of transactional commands, each with the kvrpcpb.KeyError that a client receives.

Clients decide by the field that is set: they resolve `locked` and wait, restart the transaction for `conflict`, get a
new timestamp for `commit_ts_expired`, and give up for `abort`. So each error fills the fields that TiKV fills. A write
conflict and a lost lock of a commit also fill `retryable`, a text that old clients check.

Texts are Rust's debug form of the error, nested like the layers of TiKV (storage, transaction, versions), because some
libraries search them. Keys in errors are wire keys. If an action raises an error, the command's changes are dropped.

Sources: TiKV src/storage/mvcc/mod.rs (the errors), src/storage/errors.rs (extract_key_error).
"""

import dataclasses
import enum
from collections.abc import Sequence
from typing import ClassVar, dataclass_transform

from pytikv.proto import deadlock_pb2 as deadlock
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


def _bytes(data: bytes) -> str:
    return f"[{', '.join(map(str, data))}]"


def _other(text: str) -> str:
    text = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'Other("{text}")'


def _value(name: str, value: object) -> str:
    if isinstance(value, bytes):
        return _bytes(value)
    if isinstance(value, bool):
        return str(value).lower()
    return f"TimeStamp({value})" if name.endswith("_ts") else str(value)


class MvccError(Exception):
    """Base class. Unless a subclass sets a better field, the client gets the text as `abort` and gives up."""

    def key_error(self) -> kvrpcpb.KeyError:
        """Return the error for the client."""
        return kvrpcpb.KeyError(abort=self.debug())

    def debug(self) -> str:
        """Return the text of the error as TiKV writes it into `abort` and `retryable`."""
        return f"Error(Txn(Error({self._txn_layer()})))"

    def _txn_layer(self) -> str:
        return f"Mvcc(Error({self._inner()}))"

    def _inner(self) -> str:
        return _other(str(self))


@dataclass_transform(eq_default=False)
class _Struct(MvccError):
    """An error with fields: each subclass is a dataclass. `_message` is the format of `str(error)`."""

    _message: ClassVar[str]

    def __init_subclass__(cls) -> None:
        dataclasses.dataclass(eq=False)(cls)

    def __str__(self) -> str:
        return self._message.format_map(vars(self))

    def _inner(self) -> str:
        return self._struct()

    def _struct(self, **others: str) -> str:
        """Return Rust's debug form of a struct with this error's fields. `others` replaces or adds some."""
        texts = {name: _value(name, value) for name, value in vars(self).items()} | others
        name = type(self).__name__.removesuffix("Error")
        return f"{name} {{ {', '.join(f'{field}: {text}' for field, text in texts.items())} }}"


class InvalidCommandError(MvccError):
    """An invalid request, which no correct client sends. `str(error)` explains it."""

    def _txn_layer(self) -> str:
        return self._inner()


class InvalidTxnTsoError(_Struct):
    """The commit timestamp is not above the start timestamp."""

    _message = "commit_ts {commit_ts} is not above start_ts {start_ts}"
    start_ts: int
    commit_ts: int

    def _txn_layer(self) -> str:
        return self._struct()


class KeyIsLocked(_Struct):
    """Another transaction has locked the key. `lock_info` has all that a client needs to resolve the lock."""

    _message = "key is locked by the transaction {lock_info.lock_version}"
    lock_info: kvrpcpb.LockInfo

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(locked=self.lock_info)


class WriteConflictError(_Struct):
    """Another transaction has written the key since, or this transaction was rolled back there."""

    _message = "write conflict of {start_ts} with {conflict_start_ts}, committed at {conflict_commit_ts}"
    start_ts: int
    conflict_start_ts: int
    conflict_commit_ts: int
    key: bytes
    primary: bytes
    reason: kvrpcpb.WriteConflict.Reason

    def key_error(self) -> kvrpcpb.KeyError:
        conflict = kvrpcpb.WriteConflict(
            start_ts=self.start_ts,
            conflict_ts=self.conflict_start_ts,
            conflict_commit_ts=self.conflict_commit_ts,
            key=self.key,
            primary=self.primary,
            reason=self.reason,
        )
        return kvrpcpb.KeyError(conflict=conflict, retryable=self.debug())

    def _inner(self) -> str:
        return self._struct(reason=kvrpcpb.WriteConflict.Reason.Name(self.reason))


class AlreadyExistError(_Struct):
    """An insert found an existing value, written by the transaction that started at `existing_start_ts`."""

    _message = "the key exists, written by the transaction {existing_start_ts}"
    key: bytes
    existing_start_ts: int

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(already_exist=kvrpcpb.AlreadyExist(key=self.key))


class CommitTsExpiredError(_Struct):
    """A commit below the lock's min_commit_ts. A reader relies on this transaction committing later."""

    _message = "commit_ts {attempted_commit_ts} is below min_commit_ts {min_commit_ts}"
    start_ts: int
    attempted_commit_ts: int
    key: bytes
    min_commit_ts: int

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(commit_ts_expired=kvrpcpb.CommitTsExpired(**vars(self)))


class TxnLockNotFoundError(_Struct):
    """A commit found neither the transaction's lock nor its commit, so the transaction was rolled back."""

    _message = "the lock of the transaction {start_ts} does not exist"
    start_ts: int
    commit_ts: int
    key: bytes

    def key_error(self) -> kvrpcpb.KeyError:
        lost = kvrpcpb.TxnLockNotFound(key=self.key)
        return kvrpcpb.KeyError(txn_lock_not_found=lost, retryable=self.debug())

    def _inner(self) -> str:
        return self._struct(mvcc_info="None")


class TxnNotFoundError(_Struct):
    """The primary key has no trace of the transaction, or for a heartbeat no lock."""

    _message = "the key has no trace of the transaction {start_ts}"
    start_ts: int
    primary_key: bytes

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(txn_not_found=kvrpcpb.TxnNotFound(**vars(self)))


class AssertionFailedError(_Struct):
    """The key's previous version is not what the client asserted: its index and its data disagree.

    Both timestamps are 0 if there is no version.
    """

    _message = "an assertion about the key failed"
    start_ts: int
    key: bytes
    assertion: kvrpcpb.Assertion
    existing_start_ts: int = 0
    existing_commit_ts: int = 0

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(assertion_failed=kvrpcpb.AssertionFailed(**vars(self)))


class PrimaryMismatchError(_Struct):
    """The status of a transaction was requested at a key that is not its primary.

    The lock names the right primary key.
    """

    _message = "the key is not the primary of its lock"
    lock_info: kvrpcpb.LockInfo

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(primary_mismatch=kvrpcpb.PrimaryMismatch(lock_info=self.lock_info))


class DeadlockError(_Struct):
    """Waiting would close a cycle. `wait_chain` has all its edges, the closing one last.

    `lock_ts` and `lock_key`: the lock that the victim wanted.
    """

    _message = "deadlock with the transaction {lock_ts}"
    lock_ts: int
    lock_key: bytes
    deadlock_key_hash: int
    wait_chain: Sequence[deadlock.WaitForEntry]

    def key_error(self) -> kvrpcpb.KeyError:
        return kvrpcpb.KeyError(deadlock=kvrpcpb.Deadlock(**vars(self)))


class CommittedError(_Struct):
    """A rollback of a committed transaction."""

    _message = "the transaction {start_ts} has been committed at {commit_ts}"
    start_ts: int
    commit_ts: int
    key: bytes


class PessimisticLockRolledBackError(_Struct):
    """A pessimistic lock for a transaction that was rolled back on this key."""

    _message = "the transaction {start_ts} has been rolled back"
    start_ts: int
    key: bytes


class LockLost(enum.StrEnum):
    """Why a pessimistic lock counts as lost. The values are TiKV's names."""

    LOCK_TS_MISMATCH = "LockTsMismatch"
    LOCK_MISSING_AMEND_FAIL = "LockMissingAmendFail"
    LOCK_FOR_UPDATE_TS_MISMATCH = "LockForUpdateTsMismatch"
    NON_LOCK_KEY_CONFLICT = "NonLockKeyConflict"


class PessimisticLockNotFoundError(_Struct):
    """A prewrite needs a pessimistic lock that is gone, and the data may have changed since."""

    _message = "the pessimistic lock of the transaction {start_ts} is gone: {reason}"
    start_ts: int
    key: bytes
    reason: LockLost


class LockTypeNotMatchError(_Struct):
    """An optimistic prewrite of a key with the transaction's own pessimistic lock (`pessimistic`), or the reverse."""

    _message = "the transaction {start_ts} has a lock of another type on the key"
    start_ts: int
    key: bytes
    pessimistic: bool


class LockIfExistsFailedError(_Struct):
    """lock_only_if_exists without return_values. The client could not know whether it has the lock."""

    _message = "lock_only_if_exists needs return_values"
    start_ts: int
    key: bytes


class GenerationOutOfOrderError(MvccError):
    """A flush older than the last one of the same key. The server ignores the mutation; no client sees this error."""
