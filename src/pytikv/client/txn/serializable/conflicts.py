"""The errors for reads that no longer hold. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pytikv.client.txn.serializable.stretches import Stretch
from pytikv.errors import ReadConflict, format_key

Owner = tuple[str, str | None]
"""The name of a table, and that of an index or None."""

OWNER_FINDERS: Final[list[Callable[[bytes], Owner | None]]] = []
"""Functions that return what a key belongs to. `pytikv.model` adds its own when it is imported."""


def key_changed(key: bytes, start_ts: int) -> ReadConflict:
    """Return the error for a single key."""
    owner = _owner_of(key)
    text = f"key {format_key(key)}{_shown(owner)} has changed since transaction {start_ts} read it"
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts))


def key_expired(key: bytes, start_ts: int) -> ReadConflict:
    """Return the error for a row that was live when the transaction began."""
    owner = _owner_of(key)
    text = f"key {format_key(key)}{_shown(owner)} has expired since transaction {start_ts} began"
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts))


def range_changed(stretch: Stretch, key: bytes | None, start_ts: int) -> ReadConflict:
    """Return the error for a range. `key`: the first one that differs, if it is known."""
    owner = _owner_of(stretch.start if key is None else key)
    end = format_key(stretch.end) if stretch.end else "the last key"
    where = "" if key is None else f", at key {format_key(key)}"
    text = (
        f"the range from {format_key(stretch.start)} to {end}{_shown(owner)} has changed since transaction "
        f"{start_ts} read it{where}"
    )
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts, key_range=(stretch.start, stretch.end)))


def key_is_changing(key: bytes, start_ts: int, lock_ts: int) -> ReadConflict:
    """Return the error for a key whose writer the check does not wait for."""
    owner = _owner_of(key)
    text = (
        f"transaction {lock_ts} is committing a write of key {format_key(key)}{_shown(owner)}, which transaction "
        f"{start_ts} has read"
    )
    return _conflict(text, owner, ReadConflict(key=key, start_ts=start_ts, conflict_start_ts=lock_ts))


def _conflict(text: str, owner: Owner | None, error: ReadConflict) -> ReadConflict:
    error.args = (f"{text}: nothing was written, so retry the transaction",)
    if owner is not None:
        error.table, error.index = owner
    return error


def _owner_of(key: bytes) -> Owner | None:
    return next(filter(None, (find(key) for find in OWNER_FINDERS)), None)


def _shown(owner: Owner | None) -> str:
    if owner is None:
        return ""
    table, index = owner
    return f" of table {table!r}" if index is None else f" of index {index!r} of table {table!r}"
