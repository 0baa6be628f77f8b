"""Converts what a store says about a key (kvrpcpb.KeyError) to the exceptions that users see.

Callers first handle what the protocol can resolve (`locked`, `commit_ts_expired` and others). A message can hold
several kinds; the most specific one counts, because a conflict also fills `retryable`, a text for old clients.

Keys arrive in wire form and are shown as users' keys, unless they belong to another keyspace. The outcome is
NOT_APPLIED, which is true for the request that got the response; callers that know more about the transaction change
the outcome.

Source: TiKV src/storage/errors.rs, extract_key_error.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from pytikv.client.regions.store_errors import raw_error
from pytikv.codec.api import KeyCodec
from pytikv.errors import (
    AssertionFailed,
    Deadlock,
    InvalidArgument,
    KeyExists,
    KeyLocked,
    ServerError,
    TikvError,
    TransactionAborted,
    TransactionTooLarge,
    WaitForEntry,
    WriteConflict,
    format_key,
)
from pytikv.observe.redaction import containing, quote_store
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


def user_key(key: bytes, codec: KeyCodec) -> bytes:
    """Convert a wire key to the user's key. A key of another keyspace is returned unchanged."""
    try:
        return codec.decode_key(key)
    except ValueError:
        return key


def key_error(error: kvrpcpb.KeyError, codec: KeyCodec, start_ts: int) -> TikvError:
    """Return the exception for a store's response to the transaction `start_ts`."""
    for field, build in _KINDS:
        if error.HasField(field):
            return build(getattr(error, field), codec, start_ts)
    # TiKV before 9.0 has no field for this error.
    if "TxnLockNotFound" in error.retryable:
        return _rolled_back(None, codec, start_ts)
    if error.retryable:
        aborted = TransactionAborted(f"transaction {start_ts} must be retried: {_shown(error.retryable)}")
        return containing(aborted, quote_store(error.retryable))
    if error.abort:
        return raw_error(error.abort)
    return ServerError(f"the store refused a request of transaction {start_ts} without a reason")


def locks_met(errors: Sequence[kvrpcpb.KeyError]) -> list[kvrpcpb.LockInfo]:
    """Return the locks in key errors. A shared lock counts once for each holder."""
    found: list[kvrpcpb.LockInfo] = []
    for error in errors:
        if error.HasField("locked"):
            found += error.locked.shared_lock_infos or [error.locked]
    return found


def refused_entry(error: InvalidArgument, entries: Iterable[tuple[bytes, int]], codec: KeyCodec) -> TikvError:
    """If `error` says that an entry is too large, return an error that names its key. Otherwise return `error`.

    `entries` has the request's wire keys, each with the size of its key and value. The largest one is blamed.
    """
    text = str(error)
    if "raft-entry-max-size" in text or "raft entry is too large" in text:
        key, size = max(entries, key=lambda entry: entry[1])
        key = user_key(key, codec)
        return TransactionTooLarge(
            f"key {format_key(key)} and its value have {size} bytes, which is too large for the store: {text}", key=key
        )
    if "max-key-size" in text or "max key size" in text:
        key = user_key(max((key for key, _ in entries), key=len), codec)
        return InvalidArgument(
            f"key {format_key(key, 32)} is too long for the store: its limit storage.max-key-size "
            "(default 8 KiB) applies to the encoded key, which has nine bytes for every eight"
        )
    return error


def _shown(text: str) -> str:
    return text if format_key(b"") != "?" else "(hidden: keys are redacted)"


def _conflict(found: kvrpcpb.WriteConflict, codec: KeyCodec, start_ts: int) -> TikvError:
    key = user_key(found.key, codec)
    reason = kvrpcpb.WriteConflict.Reason.Name(found.reason)
    other = found.conflict_commit_ts or found.conflict_ts
    # The usual conflict needs no name.
    why = "" if reason == "Optimistic" else f" ({reason})"
    text = f"key {format_key(key)} was changed at {other}, after transaction {start_ts} began{why}"
    if reason == "SelfRolledBack":
        text = f"transaction {start_ts} was rolled back by another client, because its locks had expired: retry it"
    return WriteConflict(
        text,
        key=key,
        start_ts=found.start_ts or start_ts,
        conflict_start_ts=found.conflict_ts,
        conflict_commit_ts=found.conflict_commit_ts,
        reason=reason,
    )


def _exists(found: kvrpcpb.AlreadyExist, codec: KeyCodec, start_ts: int) -> TikvError:
    key = user_key(found.key, codec)
    return KeyExists(f"key {format_key(key)} exists already", key=key)


def _locked(found: kvrpcpb.LockInfo, codec: KeyCodec, start_ts: int) -> TikvError:
    key = user_key(found.key, codec)
    text = f"key {format_key(key)} is locked by transaction {found.lock_version}"
    return KeyLocked(text, key=key, lock_ts=found.lock_version)


def _deadlock(found: kvrpcpb.Deadlock, codec: KeyCodec, start_ts: int) -> TikvError:
    key = user_key(found.lock_key, codec)
    chain = tuple(
        WaitForEntry(edge.txn, edge.wait_for_txn, user_key(edge.key, codec), edge.resource_group_tag)
        for edge in found.wait_chain
    )
    text = (
        f"deadlock: transaction {start_ts} waits for key {format_key(key)}, which transaction {found.lock_ts} has "
        f"locked, and transaction {found.lock_ts} waits for {start_ts}"
    )
    return Deadlock(text, key=key, lock_ts=found.lock_ts, wait_chain=chain)


def _assertion(found: kvrpcpb.AssertionFailed, codec: KeyCodec, start_ts: int) -> TikvError:
    key = user_key(found.key, codec)
    asserted = "exists" if found.assertion == kvrpcpb.Exist else "does not exist"
    return AssertionFailed(
        f"the assertion that key {format_key(key)} {asserted} is false",
        key=key,
        start_ts=found.start_ts or start_ts,
        existing_start_ts=found.existing_start_ts,
        existing_commit_ts=found.existing_commit_ts,
    )


def _aborted(why: str) -> Callable[[Any, KeyCodec, int], TikvError]:
    def build(found: Any, codec: KeyCodec, start_ts: int) -> TikvError:
        key = user_key(found.key, codec) if getattr(found, "key", b"") else None
        at = f" (key {format_key(key)})" if key is not None else ""
        return TransactionAborted(f"transaction {start_ts} {why}{at}: retry it", key=key)

    return build


_rolled_back: Final = _aborted("was rolled back by another client, because its locks had expired")

_KINDS: Final[tuple[tuple[Any, Callable[[Any, KeyCodec, int], TikvError]], ...]] = (
    ("locked", _locked),
    ("conflict", _conflict),
    ("already_exist", _exists),
    ("deadlock", _deadlock),
    ("assertion_failed", _assertion),
    ("txn_lock_not_found", _rolled_back),
    ("txn_not_found", _aborted("is unknown to the store: it was rolled back, or its locks expired")),
    ("commit_ts_expired", _aborted("used a commit timestamp that is too old for concurrent readers")),
    ("commit_ts_too_large", _aborted("needs a later commit timestamp than it allows")),
    ("primary_mismatch", _aborted("has a different primary key than its locks say")),
    ("lock_upgrade_conflict", _aborted("could not upgrade its shared lock to an exclusive one")),
    ("shared_lock_lost", _aborted("has lost a shared lock")),
)
"""Ordered by precedence, for messages that hold several kinds."""
