r"""The notes that tell backups, exports and watches of a range delete.

A range delete removes old versions too, and sends no change to watches. So it commits one note before it deletes, and
another one afterwards. A reader that depends on the timestamp T has lost data if a note for its keys exists now, and
did not exist at T. The first note stops a reader that ends during the delete, and the second one a reader that began
during the delete.

The key of a note is `\xff\xffpytikv/unfinished/record/~~deleted/TS`, where TS is the start_ts of its transaction in 16
hex digits. The value has the form of a restore's record without ranges, which earlier releases pass over. Its member
`deleted` has the start and the end of the range in Base64. A note never changes, and range deletes spare all notes.
"""

from __future__ import annotations

import base64
import contextlib
import json
import operator
from collections.abc import Awaitable, Callable
from typing import Final

from pytikv.calls.outcome import uncounted
from pytikv.client.arguments import prefix_end
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import ReadOptions, TxnOptions
from pytikv.client.txn.reads.restores import RECORD_PREFIX, encode_record
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.watch.changes import HIDDEN_SOURCE
from pytikv.errors import StorageError, TikvError, format_key
from pytikv.types import Timestamp

NOTE_PREFIX: Final = RECORD_PREFIX + b"~~deleted/"
"""Scans hide these keys like records. They sort last, so that a search for restores does not read them."""
MARGIN_MS: Final = 60_000
"""The safe point must be this far past a note. A note commits after the timestamp in its key, and an open watch needs
time to find it even if the life time is 0."""
_REMOVED_AT_ONCE: Final = 1024


def encode_note(start: bytes, end: bytes) -> bytes:
    """Return the value of a note for a range of user keys."""
    deleted = [base64.b64encode(key).decode() for key in (start, end)]
    return json.dumps({**json.loads(encode_record("delete_range", [], 0)), "deleted": deleted}).encode()


def decode_note(key: bytes, value: bytes) -> tuple[bytes, bytes]:
    """Return the range in a note. Raises StorageError."""
    try:
        start, end = map(base64.b64decode, json.loads(value)["deleted"])
    except (ValueError, TypeError, KeyError):
        raise StorageError(f"the reserved key {format_key(key)} is no note of a range delete: delete it") from None
    return start, end


def _key_at(ts: int) -> bytes:
    return NOTE_PREFIX + b"%016x" % ts


def around_notes(keyspace_prefix: bytes, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
    """Return what is left of a bounded range of wire keys without the keys of notes."""
    first = keyspace_prefix + NOTE_PREFIX
    sides = [(low, min(high, first)), (max(low, prefix_end(first)), high)]
    return [(start, end) for start, end in sides if start < end]


def _options() -> TxnOptions:
    # A range delete is the way to free a disk that is almost full.
    return TxnOptions(isolation="SI", disk_full="almost_full", txn_source=HIDDEN_SOURCE)


async def _commit(backend: TxnBackend, write: Callable[[AsyncTransaction], Awaitable[None]]) -> None:
    # Notes are no data, so they do not count for the outcome of an error.
    await uncounted(run_retried(AsyncTransaction, backend, write, (), Attempts(backend, None, is_own=True), _options))


async def leave_note(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Commit a new note for a range of user keys."""
    await _commit(backend, lambda txn: txn.put(_key_at(txn.start_ts), encode_note(start, end)))


async def notes_at(backend: TxnBackend, ts: int | None, start: bytes, end: bytes) -> set[bytes]:
    """Return the keys of the notes that concern a range of user keys, as of a timestamp (None: now)."""
    found = set()
    async for key, value in AsyncSnapshot(backend, ts, ReadOptions()).scan_prefix(NOTE_PREFIX):
        low, high = decode_note(key, value)
        if (not end or low < end) and (not high or start < high):
            found.add(key)
    return found


async def is_deleted_since(backend: TxnBackend, ts: int, start: bytes, end: bytes) -> bool:
    """Return True if a range delete has begun or ended in a range of user keys after `ts`. Raises SnapshotTooOld."""
    notes = await notes_at(backend, None, start, end)
    return bool(notes) and not notes <= await notes_at(backend, ts, start, end)


async def remove_old_notes(backend: TxnBackend, safe_point: int) -> None:
    """Delete the notes behind the GC safe point, which no reader needs. After an error, they stay for the next call."""
    if (until_ms := Timestamp(safe_point).physical_ms - MARGIN_MS) <= 0:
        return
    with contextlib.suppress(TikvError):
        old = AsyncSnapshot(backend, None, ReadOptions()).scan(NOTE_PREFIX, _key_at(Timestamp.compose(until_ms)))
        keys = [key async for key, _ in old]
        for at in range(0, len(keys), _REMOVED_AT_ONCE):
            await _commit(backend, operator.methodcaller("batch_delete", keys[at : at + _REMOVED_AT_ONCE]))
