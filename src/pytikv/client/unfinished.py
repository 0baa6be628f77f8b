"""The check with which `connect` refuses a keyspace that has only a part of its data.

An unfinished restore or copy keeps a *marker* in its target (`backup/markers.py`). The key of a marker is a hash of the
restored ranges, so the markers of a whole keyspace have fixed keys, and one batch read finds them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pytikv.errors import TikvError
from pytikv.settings.strictness import Hazard, report

if TYPE_CHECKING:
    from pytikv.client.lifetime import Backend

RESERVED_PREFIX: Final = b"\xff\xffpytikv/unfinished/"
JOB_PREFIX: Final = RESERVED_PREFIX + b"running/"
RECEIPT_PREFIX: Final = JOB_PREFIX + b"step/"
"""The receipts of restores and copies. They sort after all keys of jobs."""
RECORD_PREFIX: Final = RESERVED_PREFIX + b"record/"
DELETION_NOTE_PREFIX: Final = RECORD_PREFIX + b"~~deleted/"
"""The notes of range deletes. Scans hide them like records, and they sort last, after all records of restores."""

TXN_MARKER: Final = RESERVED_PREFIX + b"b7bc9a25542f3451"
RAW_MARKER: Final = RESERVED_PREFIX + b"cf8c836b283ebcb3"
BOTH_MARKER: Final = RESERVED_PREFIX + b"cdad5a8620442fe5"


class RestoreUnfinished(TikvError):
    """A restore or a copy is unfinished: into the keyspace that a client connects to, or into the table of a job."""

    _quotes_values = False


def hides_records(start: bytes, end: bytes) -> bool:
    """Return whether a scan or watch of `[start, end)` skips the records. It does unless it begins at reserved keys."""
    return start < RESERVED_PREFIX and (not end or end > RECORD_PREFIX)


async def refuse_unfinished(backend: Backend, url: str, *, is_raw: bool) -> None:
    """Raise RestoreUnfinished if all raw or all transactional keys are being restored, or copied for the first time."""
    # A marker is a transactional key, except for raw data with API v1.
    is_marker_raw = is_raw and backend.config.api_version != 2
    keys = [RAW_MARKER if is_raw else TXN_MARKER, BOTH_MARKER]
    try:
        markers = await backend.peek(keys, is_raw=is_marker_raw)
    except TikvError:
        # An application must be able to start while a part of the cluster is down.
        return
    for operation in filter(None, map(_unfinished_operation, markers)):
        problem = f"{url} has only a part of its data, because of {operation}"
        error = RestoreUnfinished(
            f"{problem}: wait until that operation has finished, or run it again with the URL as its target. "
            "`pytikv restore --give-up` accepts the data as it is"
        )
        report(Hazard.UNFINISHED_RESTORE, error, strict=backend.config.strict, text=problem)


def _unfinished_operation(value: bytes) -> str | None:
    """Describe a marker. Return None for that of a standby, whose first copy is complete, and for any other value."""
    # The import is here because there is usually no marker.
    import json

    try:
        marker = json.loads(value)
        description = f"an unfinished {marker['operation']} from {marker['source']}"
    except ValueError, TypeError, KeyError:
        return None
    return description if marker.get("position") is None else None
