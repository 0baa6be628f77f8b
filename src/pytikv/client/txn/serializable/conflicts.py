"""The errors for reads that no longer hold. No I/O."""

from typing import Final

from pytikv.client.txn.serializable.read_ranges import ReadRange
from pytikv.errors import ReadConflict, WriteConflict, format_key
from pytikv.observe.key_owners import Owner, owner_of, shown_owner

_RETRY: Final = ": nothing was written, so retry the transaction"


def key_changed(key: bytes, start_ts: int) -> ReadConflict:
    """Return the error for a key that has changed since the transaction read it."""
    owner = owner_of(key)
    text = f"key {format_key(key)}{shown_owner(owner)} has changed since transaction {start_ts} read it"
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts))


def key_expired(key: bytes, start_ts: int) -> ReadConflict:
    """Return the error for a row that the transaction read, and whose TTL has run out since."""
    owner = owner_of(key)
    text = f"key {format_key(key)}{shown_owner(owner)} has expired since transaction {start_ts} began"
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts))


def range_changed(read_range: ReadRange, key: bytes | None, start_ts: int) -> ReadConflict:
    """Return the error for a range that has changed. `key` is the first key that differs, if that is known."""
    owner = owner_of(read_range.start if key is None else key)
    where = "" if key is None else f", at key {format_key(key)}"
    text = (
        f"{shown_range(read_range.start, read_range.end)}{shown_owner(owner)} has changed since transaction "
        f"{start_ts} read it{where}"
    )
    return _conflict(
        text, owner, ReadConflict(key=key, start_ts=start_ts, key_range=(read_range.start, read_range.end))
    )


def key_is_changing(key: bytes, start_ts: int, lock_ts: int) -> ReadConflict:
    """Return the error for a read key that another transaction has locked, when the check does not wait."""
    owner = owner_of(key)
    text = (
        f"transaction {lock_ts} is committing a write of key {format_key(key)}{shown_owner(owner)}, which transaction "
        f"{start_ts} has read"
    )
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts, conflict_start_ts=lock_ts))


def must_wait(start: bytes, end: bytes | None, start_ts: int) -> WriteConflict:
    """Return the error for a commit that must queue behind other transactions.

    They compete for the range `[start, end)`, or for the single key `start` if `end` is None.
    """
    owner = owner_of(start)
    others = f"{shown_owner(owner)} before transaction {start_ts}"
    if end is None:
        text = f"other transactions are writing key {format_key(start)}{others}"
        return WriteConflict(text + _RETRY, key=start, start_ts=start_ts)
    text = f"other transactions are changing {shown_range(start, end)}{others}"
    return _conflict(text, owner, ReadConflict(start_ts=start_ts, key_range=(start, end)))


def shown_range(start: bytes, end: bytes) -> str:
    """Format a range for an error message."""
    return f"the range from {format_key(start)} to {format_key(end) if end else 'the last key'}"


def _conflict(text: str, owner: Owner | None, error: ReadConflict) -> ReadConflict:
    error.args = (text + _RETRY,)
    if owner is not None:
        error.table, error.index = owner
    return error
