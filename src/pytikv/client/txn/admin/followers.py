"""The notes that followers keep in the database that they follow. `docs/reference/backup-format.md` has the format.

A follower (`backup --follow`, `copy --follow`) receives no change event for `unsafe_destroy_range`. So that call first
removes the notes of the followers of its range, and a follower forwards changes only while its note exists.
"""

import base64
import json
from typing import Final, NamedTuple

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import ReadOptions, TxnOptions
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RECORD_PREFIX
from pytikv.errors import StorageError, format_key

NOTE_PREFIX: Final = RECORD_PREFIX + b"follower/"
BARRIER_PREFIX: Final = "pytikv-follow-"
"""A follower's GC barrier protects its position. Its name is this prefix and the id in the note's key."""


class Note(NamedTuple):
    """The record that a follower is following `[start, end)` from the timestamp `since`.

    `run` identifies the process that may follow. Change logs that can replace each other have the same `series`, and
    `name` distinguishes their folders. The follower has forwarded no commit after `reached`.
    """

    start: bytes
    end: bytes
    since: int
    run: str = ""
    series: str = ""
    name: str = ""
    reached: int = 0

    def encode(self) -> bytes:
        """Return the value of the note's key."""
        start, end = (base64.b64encode(key).decode() for key in (self.start, self.end))
        # For other readers of reserved keys, this is a record without ranges and a marker without spans.
        record = {"operation": "follow", "source": "", "spans": [], "identity": "", "ts": 0, "written": []}
        return json.dumps({**record, "follower": self._asdict() | {"start": start, "end": end}}).encode()


def decode_note(key: bytes, value: bytes) -> Note:
    """Parse the stored `value` of a follower's note. Raises StorageError."""
    try:
        fields = json.loads(value)["follower"]
        start, end = base64.b64decode(fields["start"]), base64.b64decode(fields["end"])
        # The notes of earlier releases do not say what they have reached.
        reached = int(fields.get("reached", 0))
        return Note(start, end, int(fields["since"]), fields["run"], fields["series"], fields["name"], reached)
    except ValueError, TypeError, KeyError:
        raise StorageError(f"the reserved key {format_key(key)} is not a valid follower note: delete it") from None


def _options() -> TxnOptions:
    # Destroying a range is a way to free a disk that is almost full.
    return TxnOptions(disk_full="almost_full")


async def stop_followers(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Remove the notes of the followers that have keys in `[start, end)`. Without any, nothing is written."""
    keys = []
    async for key, value in AsyncSnapshot(backend, None, ReadOptions()).scan_prefix(NOTE_PREFIX):
        note = decode_note(key, value)
        if (not end or note.start < end) and (not note.end or start < note.end):
            keys.append(key)
    if keys:
        # A follower that starts writes its note, so there may be a conflict.
        tries = Attempts(backend, None, is_own=True)
        await run_retried(AsyncTransaction, backend, AsyncTransaction.batch_delete, (keys,), tries, _options)
