"""The records that restores and copies leave in their target. `docs/reference/backup-format.md` has their format.

Restored pairs get new commit timestamps, and values may go back in time. Watches and leases ask here whether that has
happened to their keys.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterable, Iterable, Sequence
from typing import Final, Protocol

from pytikv.client.unfinished import RESERVED_PREFIX
from pytikv.errors import StorageError, format_key

RECORD_PREFIX: Final = RESERVED_PREFIX + b"record/"
TABLE_NOTE_PREFIX: Final = RECORD_PREFIX + b"~table/"
"""The keys of `jobs.table_notes`. They sort after the records, and scans hide them likewise."""


def hides_records(start: bytes, end: bytes) -> bool:
    """Return whether a scan passes over records. Only a scan that begins among the reserved keys returns them."""
    return start < RESERVED_PREFIX and (not end or end > RECORD_PREFIX)


def encode_record(operation: str, ranges: Iterable[tuple[bytes, bytes]], ts: int) -> bytes:
    """Return the record that ranges of transactional keys were written up to `ts`."""
    written = [[base64.b64encode(key).decode() for key in bounds] for bounds in ranges]
    # Releases that know no records read this as the marker of a run without spans, which is in nobody's way.
    marker = {"operation": operation, "source": "", "spans": [], "identity": ""}
    return json.dumps({**marker, "ts": int(ts), "written": written}).encode()


class _View(Protocol):
    """A snapshot or a transaction."""

    async def get(self, key: bytes, /) -> bytes | None: ...

    def scan(self, start: bytes, end: bytes, /) -> AsyncIterable[tuple[bytes, bytes]]: ...


async def unfinished_run(view: _View, ranges: Sequence[tuple[bytes, bytes]]) -> str:
    """Name the unfinished restore or copy that writes to any of some ranges, or return "". Raises StorageError."""
    found = ""
    async for key, value in view.scan(RESERVED_PREFIX, RECORD_PREFIX):
        found = _run_into(key, value, ranges, counts_standby=True) or found
    return found


def _run_into(key: bytes, value: bytes, ranges: Sequence[tuple[bytes, bytes]], *, counts_standby: bool) -> str:
    try:
        marker = json.loads(value)
        spans = [(span["start"], span["end"]) for span in marker["spans"] if span["kind"] == "txn"]
        is_whole = marker.get("position") is not None and not marker.get("source_holds")
        if _overlap(spans, ranges) and (counts_standby or not is_whole):
            return f"an unfinished {marker['operation']} from {marker['source']}"
    except (ValueError, TypeError, KeyError):
        raise StorageError(f"the reserved key {format_key(key)} is no marker: delete that key") from None
    return ""


async def restore_state(
    view: _View, ranges: Sequence[tuple[bytes, bytes]], others: Sequence[tuple[bytes, bytes]] = ()
) -> tuple[str, int]:
    """Return `unfinished_run` and `last_restore` with one scan. Only the first also looks at the ranges `others`.

    A standby that has all data counts as finished.
    """
    unfinished, restored = "", 0
    async for key, value in view.scan(RESERVED_PREFIX, TABLE_NOTE_PREFIX):
        if key < RECORD_PREFIX:
            unfinished = _run_into(key, value, [*ranges, *others], counts_standby=False) or unfinished
        else:
            restored = max(restored, _written_until(key, value, ranges) or 0)
    return unfinished, restored


async def last_restore(view: _View, ranges: Sequence[tuple[bytes, bytes]]) -> int:
    """Return the timestamp of the last restore or copy into any of some ranges, or 0. Raises StorageError."""
    return max((await _records(view, ranges)).values(), default=0)


async def ended_between(then: _View, now: _View, ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return whether a restore or copy into any of some ranges has lost its marker between two views.

    A marker that is deleted by hand, as in a fail-over, leaves the record with the time at which the run began.
    """
    for marker in await _records(now, ranges):
        if await now.get(marker) is None and await then.get(marker) is not None:
            return True
    return False


async def _records(view: _View, ranges: Sequence[tuple[bytes, bytes]]) -> dict[bytes, int]:
    """Return the timestamps of the records that concern some ranges, by the keys of their markers."""
    found: dict[bytes, int] = {}
    async for key, value in view.scan(RECORD_PREFIX, TABLE_NOTE_PREFIX):
        if (ts := _written_until(key, value, ranges)) is not None:
            found[RESERVED_PREFIX + key.removeprefix(RECORD_PREFIX)] = ts
    return found


def _written_until(key: bytes, value: bytes, ranges: Sequence[tuple[bytes, bytes]]) -> int | None:
    try:
        record = json.loads(value)
        return int(record["ts"]) if _overlap(record["written"], ranges) else None
    except (ValueError, TypeError, KeyError):
        raise StorageError(f"the reserved key {format_key(key)} is no record of a restore: delete it") from None


def _overlap(encoded: Iterable[tuple[str, str]], ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return whether ranges in Base64 have a key in common with others."""
    written = [(base64.b64decode(low), base64.b64decode(high)) for low, high in encoded]
    return any((not end or low < end) and (not high or start < high) for low, high in written for start, end in ranges)
