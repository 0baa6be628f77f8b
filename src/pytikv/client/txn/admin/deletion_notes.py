r"""The notes that tell backups, exports and starting watches of a range delete that has bypassed transactions.

Such a delete is `unsafe_destroy_range`, or the `delete_range` of a client of version 0.7. It removes old versions too,
and sends no change to watches. So it commits one note before it deletes, and another one afterwards. A reader that
depends on the timestamp T has lost data if a note for its keys exists now, and did not exist at T. The first note stops
a reader that ends during the delete, and the second one a reader that began during the delete.

The key of a note is `\xff\xffpytikv/unfinished/record/~~deleted/DUE:TS:START:END`. DUE is a timestamp by which the note
should commit, and TS is the start_ts of its transaction, both in 16 hex digits. START and END are the range in Base64.
A note that commits after DUE is followed by another. So every range delete that a reader has not seen at T leaves a
note whose DUE is after T, and the reader skips all older keys, however many there are.

The value has the form of a restore's record without ranges, which earlier releases pass over. It is short, so with API
v1 it stays out of the column family of raw data. A note never changes, and range deletes spare all notes.
"""

import base64
import contextlib
import operator
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from pytikv.calls.outcome import uncounted
from pytikv.client.arguments import prefix_end
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import ReadOptions, TxnOptions
from pytikv.client.txn.reads.restores import encode_record
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import DELETION_NOTE_PREFIX
from pytikv.client.watch.changes import HIDDEN_SOURCE
from pytikv.errors import DeadlineExceeded, StorageError, TikvError, format_key
from pytikv.types import LOGICAL_BITS, Timestamp

NOTE_VALUE: Final = encode_record("delete_range", [], 0)
LEAD_MS: Final = 1000
"""The time that a note's first commit attempt may take. Readers see each note in their scans for this long."""
MARGIN_MS: Final = 60_000
"""A note is deleted when the safe point is this far past it, so that the polling watches of 0.7 can find it."""
_ATTEMPTS: Final = 5
_BORDER_BYTES: Final = 1024
"""Longer range bounds are rounded outwards, so that the key of a note stays within the size limit for keys."""
_REMOVED_AT_ONCE: Final = 1024


class DeletionNote(NamedTuple):
    """The note of a range delete. `start` and `end` are user keys; an empty end means no limit."""

    due_ts: int
    """The timestamp by which the note should commit."""
    ts: int
    """The start_ts of the note's transaction."""
    start: bytes
    end: bytes

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Return True if the deleted range has a key in common with a range of user keys."""
        return (not end or self.start < end) and (not self.end or start < self.end)


def encode_note(note: DeletionNote) -> bytes:
    """Return the key of a note."""
    start = note.start[:_BORDER_BYTES]
    end = note.end if len(note.end) <= _BORDER_BYTES else prefix_end(note.end[:_BORDER_BYTES])
    return b":".join([_key_at(note.due_ts), b"%016x" % note.ts, base64.b64encode(start), base64.b64encode(end)])


def decode_note(key: bytes) -> DeletionNote:
    """Return the note with this key. Raises StorageError."""
    try:
        due_ts, ts, start, end = key.removeprefix(DELETION_NOTE_PREFIX).split(b":")
        return DeletionNote(int(due_ts, 16), int(ts, 16), base64.b64decode(start), base64.b64decode(end))
    except ValueError:
        raise StorageError(f"the reserved key {format_key(key)} is not a valid range delete note: delete it") from None


def _key_at(ts: int) -> bytes:
    return DELETION_NOTE_PREFIX + b"%016x" % ts


def _options() -> TxnOptions:
    # Destroying a range is a way to free a disk that is almost full.
    return TxnOptions(isolation="SI", disk_full="almost_full", txn_source=HIDDEN_SOURCE)


async def _commit[T](backend: TxnBackend, write: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    attempts = Attempts(backend, None, is_own=True)
    # Notes are no data, so they do not count for the outcome of an error.
    return await uncounted(run_retried(AsyncTransaction, backend, write, (), attempts, _options))


async def leave_note(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Commit a note for a delete of the user keys `[start, end)`. Repeat it until a note commits by its due time."""

    async def write(txn: AsyncTransaction) -> AsyncTransaction:
        await txn.put(encode_note(DeletionNote(txn.start_ts + lead, txn.start_ts, start, end)), NOTE_VALUE)
        return txn

    lead = LEAD_MS << LOGICAL_BITS
    for _ in range(_ATTEMPTS):
        txn = await _commit(backend, write)
        assert txn.commit_ts is not None
        needed = txn.commit_ts - txn.start_ts
        if needed <= lead:
            return
        lead = 4 * needed
    raise DeadlineExceeded(
        "the range delete could not notify backups and watches, because commits are too slow: retry it"
    )


async def _notes_due_after(backend: TxnBackend, after_ts: int, ts: int | None) -> list[DeletionNote]:
    """Return the notes that are due after `after_ts`, as of `ts` (None: now). Raises SnapshotTooOld."""
    snapshot = AsyncSnapshot(backend, ts, ReadOptions())
    pairs = snapshot.scan(_key_at(after_ts + 1), prefix_end(DELETION_NOTE_PREFIX), keys_only=True)
    return [decode_note(key) async for key, _ in pairs]


async def range_delete_since(backend: TxnBackend, ts: int, ranges: Sequence[tuple[bytes, bytes]]) -> str:
    """Describe the first range delete that has begun or ended in ranges of user keys after `ts`, or return "".

    Raises SnapshotTooOld.
    """
    notes = [note for note in await _notes_due_after(backend, ts, None) if any(note.overlaps(*one) for one in ranges)]
    if notes and ts:
        earlier = set(await _notes_due_after(backend, ts, ts))
        notes = [note for note in notes if note not in earlier]
    if not notes:
        return ""
    first = notes[0]
    end = format_key(first.end) if first.end else "the end"
    at = Timestamp(first.ts).datetime.isoformat(timespec="seconds")
    return f"a range delete from {format_key(first.start)} to {end} at {at}"


async def remove_old_notes(backend: TxnBackend, safe_point: int) -> None:
    """Delete the notes below the GC safe point, which no reader needs. Errors are ignored: a later call retries."""
    if (until_ms := Timestamp(safe_point).physical_ms - MARGIN_MS) <= 0:
        return
    with contextlib.suppress(TikvError):
        end = _key_at(Timestamp.compose(until_ms))
        old = AsyncSnapshot(backend, None, ReadOptions()).scan(DELETION_NOTE_PREFIX, end, keys_only=True)
        keys = [key async for key, _ in old]
        for at in range(0, len(keys), _REMOVED_AT_ONCE):
            await _commit(backend, operator.methodcaller("batch_delete", keys[at : at + _REMOVED_AT_ONCE]))
