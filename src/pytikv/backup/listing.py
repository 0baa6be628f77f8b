"""`BackupInfo`, the entry that `list_backups` returns for each backup."""

import dataclasses
import datetime
from collections.abc import Iterable
from typing import Literal

from pytikv.backup.spans import Kind
from pytikv.types import Timestamp

State = Literal["complete", "empty", "damaged", "unfinished", "unreadable"]


@dataclasses.dataclass(frozen=True, slots=True)
class BackupInfo:
    """A backup, as its manifest and the list of its files describe it. Its parts have not been read.

    Attributes:
        folder: Its path or URL, without secrets.
        state: "complete"; "empty" if it is complete but has no pairs; "damaged" if a part or a file of its log is
            missing or has the wrong size, or a log has no manifest; "unfinished" if it is running or was interrupted;
            "unreadable" if nothing else is known about it.
        time: The moment that it saves: that of `ts`, or its start if it has only raw data.
        ts: Timestamp of the transactional data.
        origin: URL of the store.
        keyspace: Name of the keyspace, if the URL had one.
        kinds: "txn", "raw" or both.
        partial: Whether it holds only a prefix or a range.
        encrypted: Whether a restore needs an identity.
        pairs: Number of pairs. None without a manifest.
        stored_bytes: Size of its files.
        problem: Why it is damaged or unreadable.
        until: The last moment that its log covers. None without a log.
        until_ts: The timestamp of that moment.
        ended: Why its log cannot be continued, if that is so.
        store_id: A text that is the same for all backups of one store, keyspace and column family, whatever their URL.
        range_id: A text that is the same for its partial backups of one range. Empty unless `partial`.
    """

    folder: str
    state: State
    time: datetime.datetime | None = None
    ts: Timestamp | None = None
    origin: str | None = None
    keyspace: str | None = None
    kinds: tuple[Kind, ...] = ()
    partial: bool = False
    encrypted: bool = False
    pairs: int | None = None
    stored_bytes: int = 0
    problem: str | None = None
    until: datetime.datetime | None = None
    until_ts: Timestamp | None = None
    ended: str | None = None
    store_id: str | None = None
    range_id: str = ""


def newest_backup(
    found: Iterable[BackupInfo], *, allow_empty: bool = False
) -> tuple[BackupInfo, datetime.datetime] | None:
    """Return the complete backup that can restore the latest time, counting its log, together with that time."""
    states = ("complete", "empty") if allow_empty else ("complete",)
    ends = [(info, end) for info in found if info.state in states and (end := info.until or info.time)]
    return max(reversed(ends), key=lambda one: one[1], default=None)
