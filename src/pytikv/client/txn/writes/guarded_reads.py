"""Decides which reads of a serializable transaction its own locks guard, and makes the check of the others."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.check import ReadCheck
from pytikv.client.txn.serializable.decisions import (
    Guard,
    unguarded,
    waves,
)
from pytikv.client.txn.serializable.read_log import ReadLog
from pytikv.client.txn.serializable.stretches import Seen, is_as_seen
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.writes.plan import is_locked_by_prewrite, is_only_checked


class HeldLocks(Protocol):
    """The locks of a pessimistic transaction."""

    def is_unchanged_since(self, key: bytes, ts: int) -> bool:
        """Return whether a key is locked, and has no version after `ts`."""
        ...

    def stored(self, key: bytes) -> tuple[bool, bytes] | None:
        """Return whether a locked key exists, and its value. None if that is not known."""
        ...


def check_of(
    backend: TxnBackend,
    options: TxnOptions,
    log: ReadLog,
    buffer: WriteBuffer,
    locks: HeldLocks | None,
    own_id: int,
) -> ReadCheck | None:
    """Return the check that a commit needs, or None if its locks guard all its reads. Raises ReadConflict."""
    keys, stretches = log.used()
    if locks is None:
        keys = _left_by_prewrite(keys, buffer, log.owners)
    else:
        keys = unguarded(keys, buffer, partial(_guard_of_lock, locks, log.read_ts), log.read_ts)
    if not keys and not stretches:
        return None
    return ReadCheck(backend, options, waves(keys, stretches), stretches, log.read_ts, own_id)


def _left_by_prewrite(
    keys: list[tuple[bytes, Seen]], buffer: WriteBuffer, owners: Mapping[bytes, bytes]
) -> list[tuple[bytes, Seen]]:
    """Return the reads that no lock of an optimistic prewrite guards."""
    unlocked = {key: flags for key, flags in buffer.flagged() if not is_locked_by_prewrite(flags)}
    if unlocked:
        # A key that was inserted and deleted again must not exist, but gets no lock that would keep it so.
        keys = keys + [(key, None) for key in sorted(unlocked) if is_only_checked(unlocked[key])]
    if not keys:
        return keys
    locked = set(buffer.sorted_keys()).difference(unlocked)
    return [(key, seen) for key, seen in keys if key not in locked and owners.get(key) not in locked]


def _guard_of_lock(locks: HeldLocks, read_ts: int, key: bytes, seen: Seen) -> Guard:
    # Whether a key exists may have been learned at a later timestamp than `read_ts`.
    if not isinstance(seen, bool) and locks.is_unchanged_since(key, read_ts):
        return Guard.HOLDS
    found = locks.stored(key)
    if found is None:
        return Guard.NONE
    exists, value = found
    return Guard.HOLDS if is_as_seen(seen, value if exists else None) else Guard.BROKEN
