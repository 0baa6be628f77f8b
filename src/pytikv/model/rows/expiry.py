"""The rule for rows that expire. Every read, write and sweep of a table with `schema.expires` judges by it.

A row is expired if the time in that field is not after the time of the reader's timestamp. The program's clock does not
matter, so a snapshot always shows the same rows. The field is read as a record has it: with its default and upgrades.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from pytikv._dates import datetime
from pytikv.client.txn.access import read_ts
from pytikv.model.storage.layout import Entry, Layout
from pytikv.model.storage.tuples import decode, encode
from pytikv.types import Timestamp

LATE_S: Final = 10
"""Part of the table format: the next sweep finds the rows of a transaction that commits within this time."""

_ENTRIES_IN_NOTE: Final = 256
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def is_expired(until: object, now: datetime.datetime) -> bool:
    """Tell whether a row with the value `until` in its field is expired at `now`.

    None never expires. Neither does a time without a zone, which only a program without expiry can have stored.
    """
    return isinstance(until, datetime.datetime) and until.tzinfo is not None and until <= now


def time_at(ts: int) -> datetime.datetime:
    """Return the time of a timestamp, in UTC."""
    return _EPOCH + datetime.timedelta(milliseconds=Timestamp(ts).physical_ms)


async def time_of(txn: Any) -> datetime.datetime:
    """Return the time by which a transaction or snapshot judges rows.

    A reader whose reads each see the newest data asks PD for the time, so call this once for a page of rows.
    """
    return time_at(await read_ts(txn))


def late_notes(layout: Layout, start_ts: int, entries: Iterable[Entry]) -> dict[bytes, bytes]:
    """Return the notes that a transaction stores with new index entries (see `schema.sweep`).

    They list the entries of the index on the time that a sweep may have passed when the transaction commits.
    """
    name, soon = layout.schema.expiry_index or "", time_at(start_ts) + datetime.timedelta(seconds=LATE_S)
    late = [entry.key for entry in entries if entry.index_name == name and is_expired(entry.values[0], soon)]
    values = [encode(late[at : at + _ENTRIES_IN_NOTE]) for at in range(0, len(late), _ENTRIES_IN_NOTE)]
    return {layout.late_key(name, int(start_ts), value): value for value in values}


def noted_entries(note: bytes) -> tuple[bytes, ...]:
    """Return the stored keys of the entries in a late note."""
    return decode(note)
