"""The reserved keys that restores and copies leave in their target. `docs/reference/backup-format.md` has the format.

A *marker* exists while a restore or copy is unfinished. A *record* stays, and says which ranges were written and when.
Restored pairs get new commit timestamps, and their values may be older than those they replace. Watches and leases ask
here whether that has happened to their keys.
"""

import base64
import json
from collections.abc import AsyncIterable, Iterable, Sequence
from typing import Final, Protocol

from pytikv.client.unfinished import RECORD_PREFIX, RESERVED_PREFIX
from pytikv.errors import StorageError, format_key

TABLE_NOTE_PREFIX: Final = RECORD_PREFIX + b"~table/"
"""The keys of `jobs.table_notes`. They sort after the records, and scans hide them likewise."""


def encode_record(operation: str, ranges: Iterable[tuple[bytes, bytes]], ts: int) -> bytes:
    """Encode a record which says that `operation` wrote the transactional `ranges` up to the timestamp `ts`."""
    written = [[base64.b64encode(key).decode() for key in bounds] for bounds in ranges]
    # Releases that know no records read this as a marker without spans, which blocks nothing.
    marker = {"operation": operation, "source": "", "spans": [], "identity": ""}
    return json.dumps({**marker, "ts": int(ts), "written": written}).encode()


class _View(Protocol):
    """A snapshot or a transaction."""

    async def get(self, key: bytes, /) -> bytes | None: ...

    def scan(self, start: bytes, end: bytes, /) -> AsyncIterable[tuple[bytes, bytes]]: ...


async def unfinished_run(view: _View, ranges: Sequence[tuple[bytes, bytes]]) -> str:
    """Describe the unfinished restore or copy that writes to any of `ranges`, or return "". Raises StorageError."""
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
    except ValueError, TypeError, KeyError:
        raise StorageError(
            f"the reserved key {format_key(key)} is not a valid restore marker: delete that key"
        ) from None
    return ""


async def restore_state(
    view: _View,
    ranges: Sequence[tuple[bytes, bytes]],
    others: Sequence[tuple[bytes, bytes]] = (),
    *,
    counts_standby: bool = False,
) -> tuple[str, int]:
    """Return the results of `unfinished_run` and `last_restore` with one scan.

    `others` are further ranges that count only for the first result. A standby that has all data counts as finished,
    except with `counts_standby`.
    """
    unfinished, restored = "", 0
    async for key, value in view.scan(RESERVED_PREFIX, TABLE_NOTE_PREFIX):
        if key < RECORD_PREFIX:
            unfinished = _run_into(key, value, [*ranges, *others], counts_standby=counts_standby) or unfinished
        else:
            restored = max(restored, _written_until(key, value, ranges) or 0)
    return unfinished, restored


async def last_restore(view: _View, ranges: Sequence[tuple[bytes, bytes]]) -> int:
    """Return the timestamp of the last restore or copy into any of `ranges`, or 0. Raises StorageError."""
    return max((await _records(view, ranges)).values(), default=0)


async def ended_between(then: _View, now: _View, ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return True if a restore or copy into any of `ranges` had its marker in `then`, and has none in `now`.

    The record's timestamp cannot show this: if a marker is deleted by hand, as in a fail-over, the record keeps the
    time at which the operation began.
    """
    for marker in await _records(now, ranges):
        if await now.get(marker) is None and await then.get(marker) is not None:
            return True
    return False


async def _records(view: _View, ranges: Sequence[tuple[bytes, bytes]]) -> dict[bytes, int]:
    """Return the timestamp of each record that overlaps `ranges`, by the key of its marker."""
    found: dict[bytes, int] = {}
    async for key, value in view.scan(RECORD_PREFIX, TABLE_NOTE_PREFIX):
        if (ts := _written_until(key, value, ranges)) is not None:
            found[RESERVED_PREFIX + key.removeprefix(RECORD_PREFIX)] = ts
    return found


def _written_until(key: bytes, value: bytes, ranges: Sequence[tuple[bytes, bytes]]) -> int | None:
    try:
        record = json.loads(value)
        return int(record["ts"]) if _overlap(record["written"], ranges) else None
    except ValueError, TypeError, KeyError:
        raise StorageError(f"the reserved key {format_key(key)} is not a valid restore record: delete it") from None


def _overlap(encoded: Iterable[tuple[str, str]], ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return True if one of the Base64 ranges `encoded` overlaps one of `ranges`."""
    written = [(base64.b64decode(low), base64.b64decode(high)) for low, high in encoded]
    return any((not end or low < end) and (not high or start < high) for low, high in written for start, end in ranges)
