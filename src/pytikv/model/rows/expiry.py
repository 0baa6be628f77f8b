"""The rule for rows that expire. Every read, write and sweep of a table with `schema.expires` judges by it.

A row is expired if the time in that field is not after the time of the reader's timestamp. The program's clock does not
matter, so a snapshot always shows the same rows. The field is read as a record has it: with its default and upgrades.
"""

from __future__ import annotations

import datetime
from typing import Any, Final

from pytikv.model.catalog.table_catalog import read_ts
from pytikv.types import Timestamp

__all__ = ["is_expired", "time_at", "time_of"]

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
