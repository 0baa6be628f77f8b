"""Tables in the target of a copy that follows its source.

Their writers use the source, and never see what a program stores in the copy's catalog row. So only the follower may
change that row. `docs/reference/backup-format.md` describes the markers that show such a range.
"""

from __future__ import annotations

import base64
import json

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.client.txn.reads.restores import RECORD_PREFIX
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RESERVED_PREFIX
from pytikv.model.errors import SchemaError


class Followed(SchemaError):
    """A table was not changed, because a follower copies it from another store."""


async def is_followed(backend: TxnBackend, key: bytes, moment: int) -> bool:
    """Tell whether a follower writes to the range of this key, as of a timestamp."""
    markers = snapshot_at(backend, moment).scan(RESERVED_PREFIX, RECORD_PREFIX)
    return any([_follows_into(value, key) async for _, value in markers])


def _follows_into(value: bytes, key: bytes) -> bool:
    try:
        marker = json.loads(value)
        spans = marker["spans"] if marker["follows"] else []
        ranges = [(base64.b64decode(span["start"]), base64.b64decode(span["end"])) for span in spans]
    except (ValueError, TypeError, KeyError):
        return False
    return any(start <= key and (not end or key < end) for start, end in ranges)


async def refuse_followed(txn: AsyncTransaction, table: str, catalog_key: bytes) -> None:
    """Raise Followed if a transaction must not change the catalog row or the description of a table."""
    if await is_followed(backend_of(txn), catalog_key, txn.start_ts):
        raise Followed(
            f"table {table!r} is in a copy that follows another store, whose writers would not see this change: make "
            "it in that store, or finish the copy first"
        )
